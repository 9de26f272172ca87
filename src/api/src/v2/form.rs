//! Reads the parameters of a request: those of the query, and those of a form in the body.
//!
//! The rules and the texts of errors are those of Go's `Request.ParseForm`. If a parameter is in both the query and the
//! body, the body's value comes first.
//!
//! `keys` reads the parameters with it, and `key_request` checks them.

use std::fmt::Display;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Method};
use http_body::Body;
use http_body_util::LengthLimitError;
use quorate_types::Quoted;

use super::path::decode;
use crate::whole_body;

/// The largest body of a form, as in Go.
pub const BODY_BYTES_MAX: usize = 10 << 20;

const FORM: &str = "application/x-www-form-urlencoded";

/// The parameters of a request, in their order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RequestParameters(Vec<(String, String)>);

impl RequestParameters {
    /// The first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Reads the parameters of a request.
    ///
    /// # Errors
    /// If the query, the body or its content type is invalid. The text is Go's.
    pub async fn read<B>(parts: &Parts, body: B) -> Result<RequestParameters, String>
    where
        B: Body<Data = Bytes, Error: Display>,
    {
        let mut form = RequestParameters::default();
        let has_body = parts.method == Method::POST || parts.method == Method::PUT;
        if has_body && is_form(&parts.headers)? {
            let body = whole_body::read(body, BODY_BYTES_MAX).await.map_err(|error| {
                if error.is::<LengthLimitError>() { "http: POST too large".to_owned() } else { error.to_string() }
            })?;
            form.add(&body)?;
        }
        form.add(parts.uri.query().unwrap_or_default().as_bytes())?;
        Ok(form)
    }

    /// Adds the parameters of a query or a body.
    fn add(&mut self, text: &[u8]) -> Result<(), String> {
        let mut first_error = None;
        for pair in text.split(|byte| *byte == b'&') {
            if pair.contains(&b';') {
                first_error = Some("invalid semicolon separator in query".to_owned());
                continue;
            }
            if pair.is_empty() {
                continue;
            }
            let end = pair.iter().position(|byte| *byte == b'=');
            let (name, value) = end.map_or((pair, &b""[..]), |end| (&pair[..end], &pair[end + 1..]));
            match decoded(name).and_then(|name| Ok((name, decoded(value)?))) {
                Ok(pair) => self.0.push(pair),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

/// Decodes a name or a value. Bytes that are not UTF-8 are replaced: in JSON, etcd replaces them, too.
fn decoded(text: &[u8]) -> Result<String, String> {
    match decode(text, true) {
        Some(decoded) => {
            Ok(String::from_utf8(decoded)
                .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
        }
        None => Err(format!("invalid URL escape {}", Quoted(&String::from_utf8_lossy(bad_escape(text))))),
    }
}

/// The first percent sign without two hex digits, with up to two bytes after it.
fn bad_escape(text: &[u8]) -> &[u8] {
    let is_bad = |at: &usize| text[*at] == b'%' && decode(&text[*at..text.len().min(at + 3)], true).is_none();
    let at = (0..text.len()).find(is_bad).unwrap_or_default();
    &text[at..text.len().min(at + 3)]
}

/// True if the body is a form. Most clients send exactly [`FORM`], which needs no parsing.
fn is_form(headers: &HeaderMap) -> Result<bool, String> {
    Ok(headers.get(CONTENT_TYPE).is_some_and(|given| given == FORM) || media_type(headers)? == FORM)
}

/// The media type of the body, in lower case.
fn media_type(headers: &HeaderMap) -> Result<String, String> {
    let given = headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default();
    if given.is_empty() {
        return Ok("application/octet-stream".to_owned());
    }
    let (media_type, parameters) = given.split_at(given.find(';').unwrap_or(given.len()));
    let media_type = media_type.to_lowercase().trim().to_owned();
    check_media_type(&media_type)?;
    check_parameters(parameters)?;
    Ok(media_type)
}

fn check_media_type(media_type: &str) -> Result<(), String> {
    let (kind, rest) = token(media_type);
    if kind.is_empty() {
        return Err("mime: no media type".to_owned());
    }
    if rest.is_empty() {
        return Ok(());
    }
    let Some(rest) = rest.strip_prefix('/') else {
        return Err("mime: expected slash after first token".to_owned());
    };
    match token(rest) {
        ("", _) => Err("mime: expected token after slash".to_owned()),
        (_, "") => Ok(()),
        _ => Err("mime: unexpected content after media subtype".to_owned()),
    }
}

/// Checks the parameters after the media type, which begin with a semicolon each.
fn check_parameters(parameters: &str) -> Result<(), String> {
    let mut known = Vec::new();
    let mut rest = parameters.trim_start();
    while !rest.is_empty() {
        let Some((name, after)) = parameter(rest) else {
            // One semicolon at the end is ignored.
            return if rest.trim() == ";" { Ok(()) } else { Err("mime: invalid media parameter".to_owned()) };
        };
        if known.contains(&name) {
            return Err("mime: duplicate parameter name".to_owned());
        }
        known.push(name);
        rest = after.trim_start();
    }
    Ok(())
}

/// The name of the first parameter of `text`, and what follows the parameter.
fn parameter(text: &str) -> Option<(String, &str)> {
    let (name, rest) = token(text.strip_prefix(';')?.trim_start());
    let rest = rest.trim_start().strip_prefix('=')?.trim_start();
    if name.is_empty() {
        return None;
    }
    let (value, after) = match rest.strip_prefix('"') {
        Some(quoted) => quoted_value(quoted)?,
        None => {
            let (value, after) = token(rest);
            (value.to_owned(), after)
        }
    };
    let is_missing = value.is_empty() && after == rest;
    (!is_missing).then(|| (name.to_lowercase(), after))
}

/// The rest of a value in quotes, and what follows it.
fn quoted_value(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((value, &text[at + 1..])),
            '\\' => value.push(characters.next()?.1),
            '\r' | '\n' => return None,
            plain => value.push(plain),
        }
    }
    None
}

/// The token at the beginning of `text`, and the rest.
fn token(text: &str) -> (&str, &str) {
    let is_in_token = |character: char| character.is_ascii_graphic() && !"()<>@,;:\\\"/[]?=".contains(character);
    text.split_at(text.find(|character| !is_in_token(character)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http::{HeaderValue, Request};
    use http_body_util::Full;

    use super::*;

    fn read(method: Method, query: &str, content_type: &str, body: &'static str) -> Result<RequestParameters, String> {
        let mut request = Request::builder().method(method).uri(format!("/v2/keys/a?{query}")).body(()).unwrap();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_str(content_type).unwrap());
        let (parts, ()) = request.into_parts();
        // A whole body is always ready.
        RequestParameters::read(&parts, Full::new(Bytes::from_static(body.as_bytes()))).now_or_never().unwrap()
    }

    #[test]
    fn the_body_comes_before_the_query() {
        let form = read(Method::PUT, "value=query&a=b+c%21&&x", FORM, "value=body&value=again").unwrap();
        assert_eq!(form.get("value"), Some("body"));
        assert_eq!((form.get("a"), form.get("x"), form.get("y")), (Some("b c!"), Some(""), None));
        for (method, content_type) in
            [(Method::GET, FORM), (Method::DELETE, FORM), (Method::PUT, "text/plain"), (Method::PUT, "")]
        {
            let form = read(method, "value=query", content_type, "value=%zz").unwrap();
            assert_eq!(form.get("value"), Some("query"));
        }
    }

    #[test]
    fn errors_have_gos_texts() {
        let query = |query: &str| read(Method::GET, query, "", "").unwrap_err();
        assert_eq!(query("a=%zz"), r#"invalid URL escape "%zz""#);
        assert_eq!(query("a=%41%4"), r#"invalid URL escape "%4""#);
        assert_eq!(query("a=%4&b;c"), "invalid semicolon separator in query");
        let kind = |kind: &str| read(Method::PUT, "", kind, "").unwrap_err();
        assert_eq!(kind("/"), "mime: no media type");
        assert_eq!(kind("a b"), "mime: expected slash after first token");
        assert_eq!(kind("a/"), "mime: expected token after slash");
        assert_eq!(kind("a/b c"), "mime: unexpected content after media subtype");
        assert_eq!(kind("a/b; ="), "mime: invalid media parameter");
        assert_eq!(kind("a/b; c=\"d"), "mime: invalid media parameter");
        assert_eq!(kind("a/b; c=d; c=e"), "mime: duplicate parameter name");
        assert!(read(Method::PUT, "", "Application/X-WWW-Form-urlencoded; charset=\"utf-8\";", "a=b").is_ok());
    }

    #[test]
    fn a_form_has_at_most_ten_mebibytes() {
        let body = "a=".to_owned() + &"b".repeat(BODY_BYTES_MAX);
        let error = read(Method::POST, "", FORM, body.leak()).unwrap_err();
        assert_eq!(error, "http: POST too large");
    }
}
