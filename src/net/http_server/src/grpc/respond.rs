//! Builds the HTTP responses of gRPC calls, and of requests that are refused before they become a call.
//!
//! Codes and texts are those of grpc-go, because etcd's clients may compare them.

use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use tonic::Status;

use super::CONTENT_TYPE_GRPC;

/// A response with messages in its body.
pub fn response<B>(body: B) -> Response<B> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    response
}

/// A response that only has an error.
pub fn refuse<B: Default>(status: Status) -> Response<B> {
    status.into_http()
}

/// Refuses invalid headers.
pub fn refuse_headers<B: Default>(status: Status) -> Response<B> {
    let mut response = refuse(status);
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

/// Refuses a request whose method is not POST.
pub fn refuse_method<B: Default>(method: &http::Method) -> Response<B> {
    let mut response =
        refuse(Status::internal(format!("Received a HEADERS frame with :method \"{method}\" which should be POST")));
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Refuses a request that is not gRPC, on a listener for gRPC only.
pub fn refuse_content_type<B: Default>(headers: &HeaderMap) -> Response<B> {
    let given = headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default();
    let mut response = refuse(Status::internal(format!("invalid gRPC request content-type \"{given}\"")));
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

/// Refuses an unknown path.
pub fn refuse_path<B: Default>(path: &str, knows_service: impl Fn(&str) -> bool) -> Response<B> {
    let text = match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        None => format!("malformed method name: \"{path}\""),
        Some((service, method)) if knows_service(service) => format!("unknown method {method} for service {service}"),
        Some((service, _)) => format!("unknown service {service}"),
    };
    refuse(Status::unimplemented(text))
}

/// The trailers of a call that has succeeded.
#[inline]
pub fn went_well() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// The trailers of a call that ends with `status`.
pub fn trailers_of(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    if status.add_header(&mut trailers).is_err() {
        // Only a status with metadata can be invalid as headers, and ours have none. The code alone is always valid.
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from(status.code() as i32));
    }
    trailers
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn errors_for_unknown_paths_name_the_path() {
        let knows = |service: &str| service == "etcdserverpb.KV";
        for (path, text) in [
            ("/etcdserverpb.KV/Drop", "unknown method Drop for service etcdserverpb.KV"),
            ("/etcdserverpb.Auth/AuthStatus", "unknown service etcdserverpb.Auth"),
            ("/nothing", "malformed method name: \"/nothing\""),
        ] {
            let response: Response<()> = refuse_path(path, knows);
            assert_eq!(response.status(), StatusCode::OK);
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!((status.code(), status.message()), (Code::Unimplemented, text));
        }
    }
}
