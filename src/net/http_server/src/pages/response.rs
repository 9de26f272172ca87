//! Builds responses of plain HTTP, with the headers and texts of Go's server.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};

/// The content type of text, as Go's server writes it.
pub const TEXT: &str = "text/plain; charset=utf-8";
/// The content type of HTML pages, as Go's server writes it.
pub const HTML: &str = "text/html; charset=utf-8";
/// The content type of JSON, as etcd writes it.
pub const JSON: &str = "application/json";

/// Room for the headers of the usual responses, so that their map does not grow.
const HEADERS_USUAL: usize = 12;

/// A response with a body.
pub fn respond<B: From<Bytes>>(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<B> {
    let mut response = Response::new(B::from(body));
    *response.status_mut() = status;
    response.headers_mut().reserve(HEADERS_USUAL);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An error, as Go's `http.Error` writes it.
pub fn error<B: From<Bytes>>(status: StatusCode, text: &str) -> Response<B> {
    let mut response = respond(status, TEXT, Bytes::from(format!("{text}\n")));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The error for a page that allows only the method `allowed`.
pub fn refuse_method<B: From<Bytes>>(allowed: &'static str) -> Response<B> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_gos_headers_and_text() {
        let response: Response<Bytes> = error(StatusCode::NOT_FOUND, "404 page not found");
        assert_eq!(response.headers()[CONTENT_TYPE], TEXT);
        assert_eq!(response.headers()[X_CONTENT_TYPE_OPTIONS], "nosniff");
        assert_eq!(response.into_body(), "404 page not found\n");
    }
}
