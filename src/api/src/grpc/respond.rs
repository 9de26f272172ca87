//! Builds the HTTP responses of gRPC calls, and of requests that are refused before they become a call.
//!
//! Codes and texts are those of grpc-go, because etcd's clients may compare them.
//!
//! `service`, `dispatch` and `call` use it, and so does the gRPC proxy (`quorate_proxy`).

use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use tonic::Status;

use super::CONTENT_TYPE_GRPC;
use super::compression::{CompressedBody, Encoding, GRPC_ENCODING, compressed};
use crate::body::ApiBody;
use crate::limits::large_answer;
use crate::limits::memory_budget::MemoryBudget;

/// A response with messages in its body.
pub fn answer(body: ApiBody) -> Response<ApiBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    response
}

/// A response that only has an error.
pub fn refuse(status: Status) -> Response<ApiBody> {
    status.into_http()
}

/// Refuses invalid headers.
pub fn refuse_headers(status: Status) -> Response<ApiBody> {
    let mut response = refuse(status);
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

/// Refuses a request whose method is not POST.
pub fn refuse_method(method: &http::Method) -> Response<ApiBody> {
    let mut response =
        refuse(Status::internal(format!("Received a HEADERS frame with :method \"{method}\" which should be POST")));
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Refuses a request that is not gRPC, on a listener for gRPC only.
pub fn refuse_content_type(headers: &HeaderMap) -> Response<ApiBody> {
    let given = headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default();
    let mut response = refuse(Status::internal(format!("invalid gRPC request content-type \"{given}\"")));
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

/// Refuses an unknown path.
pub fn refuse_path(path: &str, knows_service: impl Fn(&str) -> bool) -> Response<ApiBody> {
    let text = match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        None => format!("malformed method name: \"{path}\""),
        Some((service, method)) if knows_service(service) => format!("unknown method {method} for service {service}"),
        Some((service, _)) => format!("unknown service {service}"),
    };
    refuse(Status::unimplemented(text))
}

/// Compresses the messages of a response. A large message keeps its place in `budget` until it is sent.
pub(crate) async fn pack_within(budget: &MemoryBudget, response: Response<ApiBody>) -> Response<ApiBody> {
    let (mut head, body) = response.into_parts();
    let ApiBody::LargeMessage(answer) = body else { return pack(Encoding::Gzip, Response::from_parts(head, body)) };
    head.headers.insert(GRPC_ENCODING, HeaderValue::from_static("gzip"));
    // A compressed message must be whole before its length can be sent. gRPC lets each message be uncompressed.
    if !answer.reserve_whole(budget) {
        return Response::from_parts(head, ApiBody::LargeMessage(answer));
    }
    let (message, mut reservation) = match answer.into_rest().await {
        Ok(whole) => whole,
        Err(failure) => return refuse(failure),
    };
    let message = compressed(message).await;
    reservation.shrink_to(message.len());
    Response::from_parts(head, large_answer::message(budget, message, reservation))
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
    use quorate_runtime_tokio::TokioRuntime;
    use tonic::Code;

    use super::super::frame::{PREFIX_BYTES, framed_bytes};
    use super::*;

    #[test]
    fn errors_for_unknown_paths_name_the_path() {
        let knows = |service: &str| service == "etcdserverpb.KV";
        for (path, text) in [
            ("/etcdserverpb.KV/Drop", "unknown method Drop for service etcdserverpb.KV"),
            ("/etcdserverpb.Auth/AuthStatus", "unknown service etcdserverpb.Auth"),
            ("/nothing", "malformed method name: \"/nothing\""),
        ] {
            let response = refuse_path(path, knows);
            assert_eq!(response.status(), StatusCode::OK);
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!((status.code(), status.message()), (Code::Unimplemented, text));
        }
    }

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
