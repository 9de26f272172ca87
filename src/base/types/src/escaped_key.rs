//! Shows keys, which may have any bytes, as text.

use std::fmt::Write as _;

/// A key as text that is safe in a terminal. A backslash is doubled. Bytes that are not UTF-8, control characters, and
/// characters that change the direction or the lines of a text become `\xNN`.
pub fn escaped_key(key: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    for chunk in key.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let is_layout =
                matches!(letter, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            match letter {
                '\\' => text.push_str("\\\\"),
                _ if letter.is_control() || is_layout => escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
                _ => text.push(letter),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_text_in_a_terminal() {
        assert_eq!(escaped_key("größe\x1b[2J\\\u{202e}".as_bytes()), r"größe\x1b[2J\\\xe2\x80\xae");
        assert_eq!(escaped_key(b"a\xff\n"), r"a\xff\x0a");
    }
}
