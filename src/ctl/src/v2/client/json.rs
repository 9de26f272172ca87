//! Parses answers in JSON, with the error texts of Go. The v2 calls for members, users and roles use it.

use serde::de::DeserializeOwned;

use super::error::V2CallError;

/// Reads a value. The error has the text of Go's `encoding/json`, at least for the bodies that a server without the v2
/// API sends.
pub fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, V2CallError> {
    serde_json::from_slice(body).map_err(|error| V2CallError::Answer(error_text(body, &error)))
}

fn error_text(body: &[u8], error: &serde_json::Error) -> String {
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<serde_json::Value>();
    let (first, at) = (values.next(), values.byte_offset());
    let next = String::from_utf8_lossy(&body[at..]).trim_start().chars().next();
    match (first, next) {
        (None, _) => "unexpected end of JSON input".into(),
        (Some(Ok(_)), Some(letter)) => format!("invalid character '{letter}' after top-level value"),
        (Some(Err(error)), _) if error.is_eof() => "unexpected end of JSON input".into(),
        (Some(Err(_)), Some(letter)) => format!("invalid character '{letter}' looking for beginning of value"),
        _ => format!("json: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_gos_texts() {
        for (body, text) in [
            ("", "unexpected end of JSON input"),
            ("{\"a\":", "unexpected end of JSON input"),
            ("<html>", "invalid character '<' looking for beginning of value"),
            ("404 page not found\n", "invalid character 'p' after top-level value"),
        ] {
            assert_eq!(read::<Vec<u8>>(body.as_bytes()), Err(V2CallError::Answer(text.into())), "{body}");
        }
        assert_eq!(read::<Vec<u8>>(b"[1]\n"), Ok(vec![1]));
    }
}
