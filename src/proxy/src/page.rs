//! Builds responses of plain HTTP, with the headers of Go's server.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::Full;
use prometheus::{Registry, TextEncoder};
use quorate_api::metrics_response;
use tonic::body::Body;

/// The content type of text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// A response with this status, content type and body.
pub fn page(status: StatusCode, content_type: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(content.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An error, as Go's `http.Error` writes it.
pub fn error(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = page(status, TEXT, format!("{text}\n"));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The error 405 for a page that allows only GET.
pub fn refuse_method() -> Response<Body> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

/// The page with the metrics of `registries`. It is compressed if the request's `headers` accept gzip.
pub fn metrics(registries: &[Registry], headers: &HeaderMap) -> Response<Body> {
    let mut families: Vec<_> = registries.iter().flat_map(Registry::gather).collect();
    families.sort_by(|left, right| left.name().cmp(right.name()));
    match TextEncoder::new().encode_to_string(&families) {
        Ok(text) => metrics_response(text.into(), headers).map(Body::new),
        Err(failure) => error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to print the metrics: {failure}")),
    }
}
