//! Decides whether a path belongs to the v2 API, and decodes it.
//!
//! etcd 3.4 decodes a path before it routes the request. If the path is not in its shortest form, it redirects with the
//! status 301, and so does this module. Newer versions of etcd use 307, as this server does for all other paths
//! ([`clean_path`](crate::pages::clean_path)).

use std::borrow::Cow;

use http::{Method, Response, StatusCode, Uri};

use crate::body::ApiBody;
use crate::pages::clean_path;

/// The directory of the store with the keys of clients.
pub const KEYS: &str = "/1";

/// The beginning of all paths of the API.
const PREFIX: &str = "/v2";

/// The path of a request to the v2 API.
#[derive(Debug, PartialEq, Eq)]
pub enum V2Path {
    /// A decoded path in its shortest form.
    Clean(String),
    /// The path is not in its shortest form. The client is redirected to this decoded path.
    Elsewhere(String),
    /// The path has a percent sign that is not followed by two hex digits.
    Malformed,
    /// The decoded path is not UTF-8.
    NoText,
}

impl V2Path {
    /// The path in `uri`. `None` if it does not belong to the v2 API.
    pub fn of(uri: &Uri) -> Option<V2Path> {
        let given = uri.path();
        if !given.contains('%') {
            return Self::of_decoded(given);
        }
        let Some(decoded) = decode(given.as_bytes(), false) else {
            return is_below(given, PREFIX).then_some(V2Path::Malformed);
        };
        match String::from_utf8(decoded) {
            Ok(decoded) => Self::of_decoded(&decoded),
            Err(_) => is_below(given, PREFIX).then_some(V2Path::NoText),
        }
    }

    fn of_decoded(given: &str) -> Option<V2Path> {
        // Most requests are for other pages.
        if !given.starts_with(PREFIX) && !given.contains(PREFIX) {
            return None;
        }
        let clean = clean_path::clean(given);
        if !is_below(given, PREFIX) && !is_below(&clean, PREFIX) {
            return None;
        }
        Some(if clean == given { V2Path::Clean(clean.into()) } else { V2Path::Elsewhere(clean.into()) })
    }
}

/// True if `path` is `folder` or begins with `folder` and a slash.
pub fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The redirect to `path`.
pub fn redirect(method: &Method, path: &str, uri: &Uri) -> Response<ApiBody> {
    clean_path::send_to(method, path, uri.query(), StatusCode::MOVED_PERMANENTLY).unwrap_or_default()
}

/// Decodes URL encoding. `None` if two hex digits are missing after a percent sign. In forms, `+` means a space.
pub fn decode(text: &[u8], is_form: bool) -> Option<Vec<u8>> {
    if !text.contains(&b'%') && !text.contains(&b'+') {
        return Some(text.to_vec());
    }
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        decoded.push(match byte {
            b'%' => {
                let (digits, after) = rest.split_first_chunk::<2>()?;
                rest = after;
                (hex_digit(digits[0])? << 4) | hex_digit(digits[1])?
            }
            b'+' if is_form => b' ',
            plain => plain,
        });
    }
    Some(decoded)
}

fn hex_digit(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

/// Joins `path` to `folder`, and removes empty segments, `.` and `..`, like Go's `path.Join`.
pub fn join(folder: &str, path: &str) -> String {
    let mut joined = [folder, "/", path.trim_start_matches('/')].concat();
    if let Cow::Owned(cleaned) = clean_path::clean(&joined) {
        joined = cleaned;
    }
    match joined.strip_suffix('/') {
        Some(shorter) if !shorter.is_empty() => shorter.to_owned(),
        _ => joined,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(path: &str) -> Option<V2Path> {
        V2Path::of(&path.parse().unwrap())
    }

    #[test]
    fn only_paths_below_v2_belong_to_it() {
        for path in ["/", "/v3/v2", "/v2x", "/v2x/y", "//health", "/v3/kv/range", "/%zz", "/%ff", "*"] {
            assert_eq!(of(path), None, "{path}");
        }
        let clean = |path: &str| Some(V2Path::Clean(path.to_owned()));
        assert_eq!(of("/v2"), clean("/v2"));
        assert_eq!(of("/v2/keys/a%20b%2Fc"), clean("/v2/keys/a b/c"));
        assert_eq!(of("/%76%32/keys/%F0%9F%98%80/"), clean("/v2/keys/😀/"));
        assert_eq!(of("/v2/keys/100%"), Some(V2Path::Malformed));
        assert_eq!(of("/v2/keys/%f"), Some(V2Path::Malformed));
        assert_eq!(of("/v2/keys/%ff"), Some(V2Path::NoText));
    }

    #[test]
    fn paths_that_are_not_in_their_shortest_form_are_redirected() {
        for (path, clean) in [
            ("//v2/keys", "/v2/keys"),
            ("/v2/keys//a", "/v2/keys/a"),
            ("/v2/keys/a%2f%2fb/", "/v2/keys/a/b/"),
            ("/v2/keys/%2e%2e/b", "/v2/b"),
            ("/v2/../health", "/health"),
            ("/x/../v2/keys/./a", "/v2/keys/a"),
        ] {
            assert_eq!(of(path), Some(V2Path::Elsewhere(clean.to_owned())), "{path}");
        }
    }

    #[test]
    fn joined_paths_have_no_way_up() {
        for (path, joined) in [("a/b/", "/1/a/b"), ("/", "/1"), ("", "/1"), ("../x", "/x"), ("../../..", "/")] {
            assert_eq!(join("/1", path), joined, "{path}");
        }
    }
}
