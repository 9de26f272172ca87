//! Compresses the responses of gRPC calls, within the memory budget.

use http::Response;
use http::header::HeaderValue;
use quorate_http_server::grpc::compression::{CompressedBody, Encoding, GRPC_ENCODING, compressed};
use quorate_http_server::grpc::respond::refuse;

use crate::body::ApiBody;
use crate::limits::large_response;
use crate::limits::memory_budget::MemoryBudget;

/// Compresses the messages of a response. A large message keeps its place in `budget` until it is sent.
pub(crate) async fn pack_within(budget: &MemoryBudget, response: Response<ApiBody>) -> Response<ApiBody> {
    let (mut head, body) = response.into_parts();
    let ApiBody::LargeMessage(response) = body else { return pack(Encoding::Gzip, Response::from_parts(head, body)) };
    head.headers.insert(GRPC_ENCODING, HeaderValue::from_static("gzip"));
    // A compressed message must be whole before its length can be sent. gRPC lets each message be uncompressed.
    if !response.reserve_whole(budget) {
        return Response::from_parts(head, ApiBody::LargeMessage(response));
    }
    let (message, mut reservation) = match response.into_rest().await {
        Ok(whole) => whole,
        Err(failure) => return refuse(failure),
    };
    let message = compressed(message).await;
    reservation.shrink_to(message.len());
    Response::from_parts(head, large_response::message(budget, message, reservation))
}

/// Compresses the messages of a response if the client has named a compression.
pub fn pack(encoding: Encoding, mut response: Response<ApiBody>) -> Response<ApiBody> {
    // A response that only has an error contains no messages.
    if encoding == Encoding::Identity || matches!(response.body(), ApiBody::Empty) {
        return response;
    }
    response.headers_mut().insert(GRPC_ENCODING, HeaderValue::from_static("gzip"));
    response.map(|body| ApiBody::Packed(Box::new(CompressedBody::new(body))))
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut as _, Bytes, BytesMut};
    use http_body_util::BodyExt as _;
    use quorate_http_server::grpc::frame::{PREFIX_BYTES, framed_bytes};
    use quorate_runtime_tokio::TokioRuntime;
    use tonic::Status;

    use super::*;

    #[test]
    fn each_message_of_a_response_is_compressed_separately() {
        TokioRuntime::run(1, async |_| {
            for message in [&b"sesame"[..], &vec![b'x'; 5 * (32 << 10) + 7]] {
                let mut framed = BytesMut::new();
                framed.put_u8(0);
                framed.put_u32(message.len() as u32);
                framed.extend_from_slice(message);
                let response = pack(Encoding::Gzip, Response::new(ApiBody::Message(framed.freeze())));
                assert_eq!(response.headers()[GRPC_ENCODING], "gzip");
                let collected = response.into_body().collect().await.unwrap();
                assert_eq!(collected.trailers().unwrap()[Status::GRPC_STATUS], "0");
                let packed = collected.to_bytes();
                assert_eq!((packed[0], framed_bytes(&packed)), (1, Some(packed.len())));
                assert_eq!(
                    Encoding::Gzip.unpack(packed.slice(PREFIX_BYTES..)).unwrap().all(message.len()).await.unwrap(),
                    message
                );
            }
            let empty = pack(Encoding::Gzip, Response::new(ApiBody::Message(Bytes::from_static(&[0; PREFIX_BYTES]))));
            assert_eq!(empty.into_body().collect().await.unwrap().to_bytes(), [0; PREFIX_BYTES][..]);
            let refused = pack(Encoding::Gzip, Response::new(ApiBody::Empty));
            assert!(!refused.headers().contains_key(GRPC_ENCODING));
        });
    }
}
