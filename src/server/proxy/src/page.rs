//! Responses of plain HTTP, in the type of body that the proxies use.

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use http_body_util::Full;
use prometheus::{Registry, TextEncoder};
use quorate_http_server::pages::metrics::metrics_response;
use quorate_http_server::pages::response;
use tonic::body::Body;

/// Converts a response of `quorate_http_server`.
pub fn boxed(response: Response<Bytes>) -> Response<Body> {
    response.map(|content| Body::new(Full::new(content)))
}

/// A response with this status, content type and body.
pub fn page(status: StatusCode, content_type: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    boxed(response::respond(status, content_type, content.into()))
}

/// An error, as Go's `http.Error` writes it.
pub fn error(status: StatusCode, text: &str) -> Response<Body> {
    boxed(response::error(status, text))
}

/// The error 405 for a page that allows only GET.
pub fn refuse_method() -> Response<Body> {
    boxed(response::refuse_method("GET"))
}

/// The page with the metrics of `registries`. It is compressed if the request's `headers` accept gzip.
pub fn metrics(registries: &[Registry], headers: &HeaderMap) -> Response<Body> {
    let mut families: Vec<_> = registries.iter().flat_map(Registry::gather).collect();
    families.sort_by(|left, right| left.name().cmp(right.name()));
    match TextEncoder::new().encode_to_string(&families) {
        Ok(text) => boxed(metrics_response(text.into(), headers)),
        Err(failure) => error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to print the metrics: {failure}")),
    }
}
