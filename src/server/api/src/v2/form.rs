//! Reads the parameters of a request: those of the query, and those of a form in the body.
//!
//! The rules and the texts of errors are those of Go's `Request.ParseForm`. If a parameter is in both the query and the
//! body, the body's value comes first.

use std::collections::BTreeSet;

use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Method};
use quorate_types::Quoted;

use super::path::decode;

/// The largest body of a form, as in Go.
pub const BODY_BYTES_MAX: usize = 10 << 20;

const FORM: &str = "application/x-www-form-urlencoded";

/// The parameters that the API has. Others are only checked, because a form can have millions of them.
const NAMES: [&str; 14] = [
    "value",
    "prevValue",
    "prevIndex",
    "prevExist",
    "waitIndex",
    "recursive",
    "sorted",
    "wait",
    "dir",
    "quorum",
    "stream",
    "noValueOnSuccess",
    "ttl",
    "refresh",
];

/// The first value of each parameter in [`NAMES`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RequestParameters(Vec<(String, String)>);

/// True if the body of a request is a form.
///
/// # Errors
/// If the content type is invalid. The text is Go's.
pub fn has_form(parts: &Parts) -> Result<bool, String> {
    Ok((parts.method == Method::POST || parts.method == Method::PUT) && is_form(&parts.headers)?)
}

impl RequestParameters {
    /// The first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        assert!(NAMES.contains(&name), "the parameter {name} is not kept");
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Reads the parameters of a request. `body` is empty unless the request [has a form](has_form).
    ///
    /// # Errors
    /// If the query or the body is invalid. The text is Go's.
    pub fn read(parts: &Parts, body: &[u8]) -> Result<RequestParameters, String> {
        let mut form = RequestParameters::default();
        form.add(body)?;
        form.add(parts.uri.query().unwrap_or_default().as_bytes())?;
        Ok(form)
    }

    /// Adds the parameters of a query or a body.
    fn add(&mut self, text: &[u8]) -> Result<(), String> {
        // As in Go, this error comes before all others.
        if text.contains(&b';') {
            return Err("invalid semicolon separator in query".to_owned());
        }
        for pair in text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
            let end = pair.iter().position(|byte| *byte == b'=');
            let (name, value) = end.map_or((pair, &b""[..]), |end| (&pair[..end], &pair[end + 1..]));
            // Without an escape there is nothing to check, and most of the time would go into two copies.
            if !pair.contains(&b'%') && !NAMES.iter().any(|known| known.as_bytes() == name) {
                continue;
            }
            let (name, value) = (decoded(name)?, decoded(value)?);
            if NAMES.contains(&name.as_str()) && self.get(&name).is_none() {
                self.0.push((name, value));
            }
        }
        Ok(())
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
    let mut known = BTreeSet::new();
    let mut rest = parameters.trim_start();
    while !rest.is_empty() {
        let Some((name, after)) = parameter(rest) else {
            // One semicolon at the end is ignored.
            return if rest.trim() == ";" { Ok(()) } else { Err("mime: invalid media parameter".to_owned()) };
        };
        if !known.insert(name) {
            return Err("mime: duplicate parameter name".to_owned());
        }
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
    let is_missing = value.is_empty() && after.len() == rest.len();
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
    use http::{HeaderValue, Request};

    use super::*;

    fn read(method: Method, query: &str, content_type: &str, body: &'static str) -> Result<RequestParameters, String> {
        let mut request = Request::builder().method(method).uri(format!("/v2/keys/a?{query}")).body(()).unwrap();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_str(content_type).unwrap());
        let (parts, ()) = request.into_parts();
        RequestParameters::read(&parts, if has_form(&parts)? { body.as_bytes() } else { b"" })
    }

    #[test]
    fn the_body_comes_before_the_query() {
        let form = read(Method::PUT, "value=query&ttl=b+c%21&&dir&x=y", FORM, "value=body&value=again").unwrap();
        assert_eq!(form.get("value"), Some("body"));
        assert_eq!((form.get("ttl"), form.get("dir"), form.get("wait")), (Some("b c!"), Some(""), None));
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
}
