//! Forms and queries in URL encoding (`application/x-www-form-urlencoded`).

use std::fmt::Write as _;

/// Encodes one field as `name=value`.
pub fn encode(name: &str, value: &str) -> String {
    let mut text = format!("{name}=");
    for byte in value.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => text.push(char::from(byte)),
            byte => {
                let _ = write!(text, "%{byte:02X}");
            }
        }
    }
    text
}

/// The decoded value of field `name`, if `form` has it.
pub fn value(form: &str, name: &str) -> Option<String> {
    let mut fields = form.split('&').map(|field| field.split_once('=').unwrap_or((field, "")));
    fields.find(|(field, _)| *field == name).map(|(_, value)| decode(value))
}

/// Decodes `%XX` and `+`. Invalid sequences stay as they are.
fn decode(text: &str) -> String {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let [first, after @ ..] = rest {
        let digit = |at: usize| after.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        rest = after;
        match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high << 4 | low) as u8);
                rest = &after[2..];
            }
            (b'+', ..) => bytes.push(b' '),
            _ => bytes.push(*first),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn fields_are_found_and_decoded() {
        let form = "wait=true&value=a%3Dhttp%3a%2F%2Fb:1+c%zz%4&value=second&empty=&flag";
        assert_eq!(value(form, "value").as_deref(), Some("a=http://b:1 c%zz%4"));
        assert_eq!((value(form, "empty"), value(form, "flag")), (Some(String::new()), Some(String::new())));
        assert_eq!((value(form, "other"), value("", "value")), (None, None));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn an_encoded_value_is_decoded_again(text in any::<String>()) {
            prop_assert_eq!(value(&encode("value", &text), "value"), Some(text));
        }
    }
}
