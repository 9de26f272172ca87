//! Receives the only message of a call, within the memory budget.
//!
//! The prefix of a message tells its length. If that exceeds the limit, the message is refused before it takes memory.
//! Most messages arrive in one HTTP/2 frame and are decoded in place. If a message spans several frames, they are
//! joined in one buffer.

use std::fmt::Display;
use std::pin::pin;

use bytes::{Buf, Bytes, BytesMut};
use http_body::Body;
use quorate_http_server::grpc::compression::Encoding;
use quorate_http_server::grpc::frame::{PREFIX_BYTES, total_bytes};
use quorate_runtime::clock;
use tonic::Status;

use crate::limits::arrival::{Arrival, ArrivalError};
use crate::limits::memory_budget::{MemoryBudget, Reservation};
use crate::limits::turns::Client;

/// Receives the only request of a call, without its prefix. Reserves memory for it. Data after the message is
/// ignored.
pub async fn receive<B>(
    body: B,
    encoding: Encoding,
    limit_bytes: usize,
    budget: &MemoryBudget,
    client: &Client,
) -> Result<(Bytes, Reservation), Status>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let (is_packed, message, reservation) = receive_as_it_is(body, limit_bytes, budget, client).await?;
    if is_packed {
        unpack_into(encoding, budget, client, reservation, message, limit_bytes).await
    } else {
        Ok((message, reservation))
    }
}

/// Receives the message as it was sent, and tells whether it is compressed.
async fn receive_as_it_is<B>(
    body: B,
    limit_bytes: usize,
    budget: &MemoryBudget,
    client: &Client,
) -> Result<(bool, Bytes, Reservation), Status>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let reserved_bytes = |is_packed, total| match is_packed {
        false => total,
        true => packed_reservation_bytes(budget, total, limit_bytes),
    };
    let (mut body, mut arrival) = (pin!(body), Arrival::new(budget, client));
    let missing =
        || Status::internal("cardinality violation: received no request message from non-client-streaming RPC");
    let first = arrival.next(&mut body).await?.ok_or_else(missing)?;
    let (is_packed, mut message) = match total_bytes(&first, limit_bytes)? {
        Some((is_packed, total)) if first.len() >= total => (is_packed, first.slice(..total)),
        _ => {
            let mut joined = BytesMut::from(first);
            loop {
                if let Some((is_packed, total)) = total_bytes(&joined, limit_bytes)? {
                    if joined.len() >= total {
                        joined.truncate(total);
                        break (is_packed, joined.freeze());
                    }
                    arrival.reserve(joined.len(), reserved_bytes(is_packed, total)).await?;
                }
                let more = arrival.next(&mut body).await?.ok_or_else(|| Status::internal("unexpected EOF"))?;
                joined.extend_from_slice(&more);
            }
        }
    };
    let needed_bytes = reserved_bytes(is_packed, message.len());
    arrival.reserve(needed_bytes, needed_bytes).await?;
    message.advance(PREFIX_BYTES);
    Ok((is_packed, message, arrival.reservation))
}

/// How much memory to reserve for a compressed message. Unless the message is small, this includes `limit_bytes`
/// for its decompressed form.
fn packed_reservation_bytes(budget: &MemoryBudget, packed_bytes: usize, limit_bytes: usize) -> usize {
    if budget.is_small(packed_bytes) { packed_bytes } else { packed_bytes.saturating_add(limit_bytes) }
}

/// Decompresses a message to at most `limit_bytes`. Returns it with a reservation of its size. The caller passes
/// the `reservation` that it made for the compressed message.
async fn unpack_into(
    encoding: Encoding,
    budget: &MemoryBudget,
    client: &Client,
    mut reservation: Reservation,
    packed: Bytes,
    limit_bytes: usize,
) -> Result<(Bytes, Reservation), Status> {
    let is_small = budget.is_small(packed.len());
    let mut unpacking = encoding.unpack(packed)?;
    if is_small {
        if let Some(message) = unpacking.up_to(budget.small_bytes().min(limit_bytes)).await? {
            return Ok((message, reservation));
        }
        let growing =
            clock::timeout(&*budget.rt, budget.wait_max, budget.grow(&mut reservation, client.ticket(limit_bytes)));
        Box::pin(growing).await.map_err(|_| ArrivalError::NoRoom)?;
    }
    let message = unpacking.all(limit_bytes).await?;
    reservation.shrink_to(message.len());
    Ok((message, reservation))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use quorate_proto::etcdserverpb::PutRequest;
    use quorate_runtime_tokio::TokioRuntime;
    use tonic::Code;

    use super::*;
    use quorate_http_server::grpc::compression::compressed;
    use quorate_http_server::grpc::frame::{decode, encode};
    use quorate_http_server::grpc::reader::MessageReader;

    const LIMIT: usize = 1000;

    fn received(pieces: Vec<Vec<u8>>) -> Result<Bytes, Status> {
        let frames = pieces.into_iter().map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::from(piece))));
        TokioRuntime::run(1, async |rt| {
            let budget = MemoryBudget::new(rt, LIMIT, Duration::ZERO);
            let (body, client) = (StreamBody::new(stream::iter(frames)), Client::default());
            let receiving = receive(body, Encoding::Identity, LIMIT, &budget, &client);
            receiving.now_or_never().expect("all frames are there").map(|(message, _reservation)| message)
        })
    }

    fn framed(flag: u8, length: u32, message: &[u8]) -> Vec<u8> {
        let mut bytes = vec![flag];
        bytes.extend(length.to_be_bytes());
        bytes.extend(message);
        bytes
    }

    #[test]
    fn a_message_is_received_in_pieces_of_any_length() {
        let whole = framed(0, 6, b"sesame");
        assert_eq!(received(vec![whole.clone()]).unwrap(), "sesame");
        for cut in 0..whole.len() {
            let (left, right) = whole.split_at(cut);
            assert_eq!(received(vec![left.to_vec(), right.to_vec()]).unwrap(), "sesame", "cut at {cut}");
        }
        assert_eq!(received(whole.iter().map(|byte| vec![*byte]).collect()).unwrap(), "sesame");
        assert_eq!(received(vec![framed(0, 0, b"")]).unwrap(), "");
    }

    #[test]
    fn data_after_the_message_is_ignored() {
        let mut two = framed(0, 6, b"sesame");
        two.extend(framed(0, 4, b"open"));
        assert_eq!(received(vec![two.clone()]).unwrap(), "sesame");
        assert_eq!(received(vec![two[..3].to_vec(), two[3..].to_vec()]).unwrap(), "sesame");
    }

    #[test]
    fn several_messages_are_received_in_pieces_of_any_length() {
        let mut all = framed(0, 6, b"sesame");
        all.extend(framed(0, 0, b""));
        all.extend(framed(0, 4, b"open"));
        for cut in 0..=all.len() {
            let (left, right) = all.split_at(cut);
            let frames = [left, right].map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(piece))));
            let mut requests = MessageReader::new(StreamBody::new(stream::iter(frames)), Encoding::Identity, LIMIT);
            let mut next = || requests.next().now_or_never().expect("all frames are there").unwrap();
            assert_eq!(
                (next().unwrap(), next().unwrap(), next().unwrap(), next()),
                ("sesame".into(), "".into(), "open".into(), None)
            );
        }
        let frames = [Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[0, 0, 0, 0, 9, 1])))];
        let mut requests = MessageReader::new(StreamBody::new(stream::iter(frames)), Encoding::Identity, LIMIT);
        assert_eq!(requests.next().now_or_never().unwrap().unwrap_err().message(), "unexpected EOF");
    }

    #[test]
    fn invalid_framing_gets_grpc_gos_errors() {
        let cases: [(Vec<Vec<u8>>, Code, &str); 6] = [
            (
                vec![],
                Code::Internal,
                "cardinality violation: received no request message from non-client-streaming RPC",
            ),
            (vec![vec![0, 0]], Code::Internal, "unexpected EOF"),
            (vec![framed(0, 7, b"sesame")], Code::Internal, "unexpected EOF"),
            (
                vec![framed(0, 1001, b"only the length counts")],
                Code::ResourceExhausted,
                "grpc: received message larger than max (1001 vs. 1000)",
            ),
            (
                vec![framed(1, 6, b"sesame")],
                Code::Internal,
                "grpc: compressed flag set with identity or empty encoding",
            ),
            (vec![framed(7, 6, b"sesame")], Code::Internal, "grpc: received unexpected payload format 7"),
        ];
        for (pieces, code, text) in cases {
            let status = received(pieces).unwrap_err();
            assert_eq!((status.code(), status.message()), (code, text));
        }
    }

    #[test]
    fn a_request_of_exactly_the_limit_is_accepted() {
        assert_eq!(received(vec![framed(0, 1000, &[b'x'; 1000])]).unwrap().len(), 1000);
    }

    #[test]
    fn an_encoded_message_can_be_decoded() {
        let request = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let message = received(vec![encode(&request).unwrap().to_vec()]).unwrap();
        assert_eq!(decode::<PutRequest>(message).unwrap(), request);
    }

    #[test]
    fn a_large_compressed_message_waits_for_free_memory() {
        TokioRuntime::run(1, async |rt| {
            let budget = MemoryBudget::new(rt, 1 << 20, Duration::ZERO);
            let gzip = async |message: &[u8]| {
                compressed(framed(0, message.len() as u32, message).into()).await.slice(PREFIX_BYTES..)
            };
            let message = vec![7; 700 << 10];
            let packed = gzip(&message).await;
            let unpack = async |packed: &Bytes| {
                unpack_into(
                    Encoding::Gzip,
                    &budget,
                    &Client::default(),
                    Reservation::default(),
                    packed.clone(),
                    1 << 20,
                )
                .await
            };
            let (unpacked, reservation) = unpack(&packed).await.unwrap();
            assert_eq!(unpacked, message);
            assert_eq!(unpack(&packed).await.unwrap_err().message(), "etcdserver: too many requests");
            assert_eq!(unpack(&gzip(b"small").await).await.unwrap().0, "small");
            drop(reservation);
            unpack(&packed).await.unwrap();
        });
    }
}
