//! The response of `/metrics`, compressed if the client accepts that.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use http::{HeaderMap, HeaderValue, Response, StatusCode};

use crate::pages::response::respond;

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The response with the `text` of metrics. It is compressed if the request's `headers` accept gzip.
pub fn metrics_response<B: From<Bytes>>(text: Bytes, headers: &HeaderMap) -> Response<B> {
    if !accepts_gzip(headers) {
        return respond(StatusCode::OK, PROMETHEUS, text);
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let packed = encoder.write_all(&text).and_then(|()| encoder.finish());
    let mut response = respond(StatusCode::OK, PROMETHEUS, packed.expect("writing to memory cannot fail").into());
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

/// True if `Accept-Encoding` names gzip, and not with the weight 0.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|offer| {
        let (name, weight) = offer.split_once(';').unwrap_or((offer, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight != Some(0.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_used_only_if_the_client_accepts_it() {
        let accepts = |list| accepts_gzip(&HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(list))]));
        assert!(accepts("gzip") && accepts("zstd, GZIP ;q=0.5"));
        assert!(!accepts("") && !accepts("identity") && !accepts("gzip; q=0.0") && !accepts("x-gzipped"));
    }
}
