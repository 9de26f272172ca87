//! Redirects requests whose path is not in its shortest form, such as `//health`, `/v3/./kv/range` or `/a/../version`.
//! Clients send the first form if their endpoint ends with a slash.
//!
//! Go's `http.ServeMux` does this on every port of etcd, with the same headers and body. Since Go 1.26 the status is
//! 307 for all methods, so that a POST stays a POST.

use std::borrow::Cow;
use std::fmt::Write as _;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Method, Response, StatusCode, Uri};
use quorate_http_server::pages::response;

use crate::body::ApiBody;

/// A redirect, if the path of `uri` is not in its shortest form. `folders` are paths that must end with a slash.
pub fn redirect(method: &Method, uri: &Uri, folders: &[&str]) -> Option<Response<ApiBody>> {
    let given = uri.path();
    // A CONNECT request and the target `*` have no path.
    if method == Method::CONNECT || given == "*" {
        return None;
    }
    let mut path = clean(given);
    if folders.iter().any(|folder| folder.strip_suffix('/') == Some(&*path)) {
        path.to_mut().push('/');
    }
    if path == given {
        return None;
    }
    send_to(method, &path, uri.query(), StatusCode::TEMPORARY_REDIRECT)
}

/// The redirect to `path` and `query`, as Go writes it.
pub fn send_to(method: &Method, path: &str, query: Option<&str>, status: StatusCode) -> Option<Response<ApiBody>> {
    let mut location = escape(path);
    if let Some(query) = query.filter(|query| !query.is_empty()) {
        location = format!("{location}?{query}");
    }
    let mut response = match *method {
        Method::GET => {
            let reason = status.canonical_reason().unwrap_or_default();
            let body = format!("<a href=\"{}\">{reason}</a>.\n\n", in_html(&location));
            response::respond(status, response::HTML, Bytes::from(body))
        }
        _ => {
            let mut response = Response::new(ApiBody::Empty);
            *response.status_mut() = status;
            if method == Method::HEAD {
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(response::HTML));
            }
            response
        }
    };
    // An escaped part of a URI is always valid in a header.
    response.headers_mut().insert(LOCATION, HeaderValue::try_from(location).ok()?);
    Some(response)
}

/// Removes empty segments, `.` and `..` from `path`. A slash at the end stays.
pub fn clean(path: &str) -> Cow<'_, str> {
    // Most paths are clean.
    let is_plain = |name: &[u8]| !matches!(name, b"" | b"." | b"..");
    if path.strip_prefix('/').is_some_and(|names| names.as_bytes().split(|byte| *byte == b'/').all(is_plain)) {
        return path.into();
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let end = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    format!("/{}{end}", segments.join("/")).into()
}

/// Escapes a path for a URL as Go does. Paths outside of the v2 API arrive here already escaped. As in Go, each `%` in
/// them is escaped once more.
fn escape(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || b"$&+,-./:;=@_~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

fn in_html(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&#34;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(path: &str) -> Option<String> {
        let redirected = redirect(&Method::POST, &path.parse().unwrap(), &["/v3/"])?;
        assert_eq!(redirected.status(), StatusCode::TEMPORARY_REDIRECT, "{path}");
        Some(redirected.headers()[LOCATION].to_str().unwrap().to_owned())
    }

    #[test]
    fn only_unclean_paths_are_redirected() {
        for path in ["/", "/health", "/v3/", "/v3/kv/range?x=//", "/a/", "/a%2f%2fb", "/...", "/a..b", "*"] {
            assert_eq!(location(path), None, "{path}");
        }
        for (path, clean) in [
            ("//health", "/health"),
            ("//v3/kv/range", "/v3/kv/range"),
            ("/v3//kv///range/", "/v3/kv/range/"),
            ("/./health", "/health"),
            ("/health/.", "/health"),
            ("/a/../health?serializable=true", "/health?serializable=true"),
            ("/../../version", "/version"),
            ("/a/..", "/"),
            ("//", "/"),
            ("/health/..?", "/"),
            ("/v3", "/v3/"),
            ("//v3?a=b", "/v3/?a=b"),
            ("//a%20b!(c)", "/a%2520b%21%28c%29"),
        ] {
            assert_eq!(location(path).as_deref(), Some(clean), "{path}");
        }
    }

    #[test]
    fn only_the_redirect_of_a_get_has_a_body() {
        let uri: Uri = "//health?a=1&b='2'".parse().unwrap();
        let body = |method: Method| {
            let redirected = redirect(&method, &uri, &[]).unwrap();
            let kind = redirected.headers().get(CONTENT_TYPE).map(|kind| kind.to_str().unwrap().to_owned());
            match redirected.into_body() {
                ApiBody::Plain(body) => (kind, String::from_utf8(body.to_vec()).unwrap()),
                ApiBody::Empty => (kind, String::new()),
                _ => panic!("a body of its own"),
            }
        };
        let html = Some(response::HTML.to_owned());
        let link = "<a href=\"/health?a=1&amp;b=&#39;2&#39;\">Temporary Redirect</a>.\n\n".to_owned();
        assert_eq!(body(Method::GET), (html.clone(), link));
        assert_eq!(body(Method::HEAD), (html, String::new()));
        assert_eq!(body(Method::POST), (None, String::new()));
    }
}
