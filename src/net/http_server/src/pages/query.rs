//! Reads the query parameters of a URL.
//!
//! The v2 API has stricter rules (`v2::form`).

use std::borrow::Cow;

use http::Uri;

/// The decoded values of parameter `name`. Empty values are left out.
pub fn values<'a>(uri: &'a Uri, name: &'a str) -> impl Iterator<Item = String> + 'a {
    uri.query().unwrap_or_default().split('&').filter_map(move |pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decoded(key) == name && !value.is_empty()).then(|| decoded(value).into_owned())
    })
}

/// True if the parameter `name` exists, with or without a value.
pub fn has(uri: &Uri, name: &str) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| decoded(pair.split_once('=').map_or(pair, |(key, _)| key)) == name)
}

/// Decodes the URL encoding of `text`. Invalid sequences stay as they are.
fn decoded(text: &str) -> Cow<'_, str> {
    if !text.contains(['%', '+']) {
        return text.into();
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        let hex = after.get(..2).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let hex = hex.and_then(|digits| std::str::from_utf8(digits).ok());
        (bytes, rest) = match (byte, hex.and_then(|digits| u8::from_str_radix(digits, 16).ok())) {
            (b'%', Some(value)) => (pushed(bytes, value), &after[2..]),
            (b'+', _) => (pushed(bytes, b' '), after),
            _ => (pushed(bytes, byte), after),
        };
    }
    String::from_utf8_lossy(&bytes).into_owned().into()
}

fn pushed(mut bytes: Vec<u8>, byte: u8) -> Vec<u8> {
    bytes.push(byte);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_decoded() {
        let uri: Uri =
            "/health?exclude=NOSPACE&serializable=true&exclude=CORR%55PT&exclude=&x=%zz+%+1%".parse().unwrap();
        assert_eq!(values(&uri, "exclude").collect::<Vec<_>>(), ["NOSPACE", "CORRUPT"]);
        assert_eq!(values(&uri, "serializable").collect::<Vec<_>>(), ["true"]);
        assert_eq!(values(&uri, "x").collect::<Vec<_>>(), ["%zz % 1%"]);
        assert_eq!(values(&"/health".parse().unwrap(), "exclude").count(), 0);
        let given = |text: &str| has(&text.parse().unwrap(), "verbose");
        assert!(
            given("/livez?verbose") && given("/livez?a=b&verbose=0") && !given("/livez?verbos=e") && !given("/livez")
        );
    }
}
