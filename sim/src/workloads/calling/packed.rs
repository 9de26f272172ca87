//! Calls of the KV service with messages that are compressed with gzip, in both directions. In full depth, some clients
//! of a run (`client`) call the KV service this way.

use std::io::{Read as _, Write as _};

use bytes::{BufMut as _, Bytes, BytesMut};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use quorate_sim_oracle::history::{KvRequest, KvResponse};
use tonic::{Code, Status};
use tower_service::Service as _;

use crate::workloads::calling::connection::Connection;

/// The length of the prefix of a gRPC message. It contains a flag, which tells whether the message is compressed, and
/// the length of the message.
const PREFIX_BYTES: usize = 5;

/// Calls the KV service with a compressed request.
pub async fn kv(connection: &Connection, request: KvRequest) -> Result<KvResponse, Status> {
    Ok(match request {
        KvRequest::Range(range) => KvResponse::Range(call(connection, "/etcdserverpb.KV/Range", &range).await?),
        KvRequest::Put(put) => KvResponse::Put(call(connection, "/etcdserverpb.KV/Put", &put).await?),
        KvRequest::Delete(delete) => {
            KvResponse::Delete(call(connection, "/etcdserverpb.KV/DeleteRange", &delete).await?)
        }
        KvRequest::Txn(txn) => KvResponse::Txn(call(connection, "/etcdserverpb.KV/Txn", &txn).await?),
        KvRequest::Compact(compact) => {
            KvResponse::Compact(call(connection, "/etcdserverpb.KV/Compact", &compact).await?)
        }
    })
}

/// Sends one message, and returns the one that responds to it.
async fn call<A: Message + Default>(connection: &Connection, path: &str, asked: &impl Message) -> Result<A, Status> {
    let uri = format!("{}{path}", connection.origin().to_string().trim_end_matches('/'));
    let request = http::Request::post(uri)
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", "gzip")
        .header("grpc-accept-encoding", "gzip")
        .body(tonic::body::Body::new(Full::new(pack(&asked.encode_to_vec()))))
        .expect("the parts are right");
    let (head, body) = connection.clone().call(request).await?.into_parts();
    check(&head.headers)?;
    let response = body.collect().await?;
    check(response.trailers().ok_or_else(|| Status::unavailable("the response ends without a status"))?)?;
    A::decode(unpack(&response.to_bytes()).map_err(Status::internal)?)
        .map_err(|error| Status::internal(error.to_string()))
}

fn check(headers: &http::HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(()),
    }
}

fn pack(message: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(message);
    let packed = written.and_then(|()| encoder.finish()).expect("memory takes everything");
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + packed.len());
    framed.put_u8(1);
    framed.put_u32(packed.len() as u32);
    framed.put_slice(&packed);
    framed.freeze()
}

fn unpack(framed: &[u8]) -> Result<Bytes, String> {
    let (&[flag, length @ ..], packed) =
        framed.split_first_chunk::<PREFIX_BYTES>().ok_or("a response without a message")?;
    if u32::from_be_bytes(length) as usize != packed.len() {
        return Err(format!("a message of {} bytes says that it has {}", packed.len(), u32::from_be_bytes(length)));
    }
    let mut message = Vec::new();
    if flag == 0 {
        message.extend_from_slice(packed);
    } else {
        GzDecoder::new(packed).read_to_end(&mut message).map_err(|error| format!("no gzip: {error}"))?;
    }
    Ok(message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_message_can_be_unpacked_and_a_truncated_one_cannot() {
        let packed = pack(b"aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa");
        assert!(packed.len() < 40);
        assert_eq!(unpack(&packed).unwrap(), &[b'a'; 60][..]);
        assert_eq!(unpack(b"\0\0\0\0\x02ab").unwrap(), "ab");
        assert!(unpack(&packed[..20]).unwrap_err().contains("says that it has"));
        assert!(unpack(b"\x01\0\0\0\x02ab").unwrap_err().contains("no gzip"));
    }
}
