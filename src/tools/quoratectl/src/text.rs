//! Quotes and parses keys, values and ids by Go's rules, and computes the end of a prefix's range.
//!
//! The quoting is written by hand, because the output must be etcdctl's to the byte.

use std::fmt::Write;
use std::num::{IntErrorKind, ParseIntError};

use quorate_types::Quoted;

/// Formats bytes like Go's `%q`: in quotes, with escapes for control characters and for bytes that are not UTF-8.
pub fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        let valid = Quoted(chunk.valid()).to_string();
        text.push_str(&valid[1..valid.len() - 1]);
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text + "\""
}

/// Quotes a text like Go's `%q`, and so that a shell expands nothing in it. Control characters stay escapes, so the
/// result is one line.
pub fn shell_quoted(text: &str) -> String {
    Quoted(text).to_string().replace('$', "\\$").replace('`', "\\`")
}

/// The end of the range of all keys that begin with `prefix`. `\0` means that the range has no end.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|byte| *byte < 0xff);
    match kept {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

/// Reads a text in double quotes with Go's escapes from the beginning of `text`. Returns its bytes and the rest.
pub fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = text.strip_prefix('"')?;
    let mut bytes = Vec::new();
    loop {
        let letter = rest.chars().next()?;
        rest = &rest[letter.len_utf8()..];
        match letter {
            '"' => return Some((bytes, rest)),
            '\\' => rest = escaped(rest, &mut bytes)?,
            letter => bytes.extend(letter.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Reads the escape sequence after a backslash, and appends its bytes to `bytes`. Returns the rest of the text.
fn escaped<'a>(text: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    let digits =
        |count: usize, radix| Some((u32::from_str_radix(text.get(1..=count)?, radix).ok()?, &text[count + 1..]));
    let byte = match text.bytes().next()? {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        byte @ (b'"' | b'\\') => byte,
        b'x' => {
            let (number, rest) = digits(2, 16)?;
            bytes.push(u8::try_from(number).ok()?);
            return Some(rest);
        }
        b'0'..=b'7' => {
            bytes.push(u8::from_str_radix(text.get(..3)?, 8).ok()?);
            return Some(&text[3..]);
        }
        kind @ (b'u' | b'U') => {
            let (number, rest) = digits(if kind == b'u' { 4 } else { 8 }, 16)?;
            bytes.extend(char::from_u32(number)?.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        _ => return None,
    };
    bytes.push(byte);
    Some(&text[1..])
}

/// Reads a number like Go's `strconv.ParseInt`. The error has Go's text.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| number_error("ParseInt", text, &error))
}

/// Reads the id of a member, in hex. The error has the text of Go's `strconv.ParseUint`.
pub fn parse_id(text: &str) -> Result<u64, String> {
    // Go refuses a plus sign, but Rust accepts it. An empty text makes Rust report the same syntax error.
    let digits = if text.starts_with('+') { "" } else { text };
    u64::from_str_radix(digits, 16).map_err(|error| number_error("ParseUint", text, &error))
}

fn number_error(function: &str, text: &str, error: &ParseIntError) -> String {
    let reason = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {}: {reason}", Quoted(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_quoted_as_in_go() {
        assert_eq!(quoted("ü\n\"".as_bytes()), r#""ü\n\"""#);
        assert_eq!(quoted(&[b'a', 0xff, 0, b'b']), r#""a\xff\x00b""#);
    }

    #[test]
    fn quoted_texts_are_read_with_gos_escapes() {
        assert_eq!(unquote(r#""a b" c"#), Some((b"a b".to_vec(), " c")));
        assert_eq!(unquote(r#""\"\\\n\x00\101\u00fc\U0001F600""#), Some(("\"\\\n\0Aü😀".into(), "")));
        for wrong in ["", "a", "\"a", r#""\q""#, r#""\x0""#, "'a'"] {
            assert_eq!(unquote(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn numbers_are_refused_with_gos_texts() {
        assert_eq!(parse_int("-ff", 16), Ok(-255));
        assert_eq!(parse_int("zz", 16), Err(r#"strconv.ParseInt: parsing "zz": invalid syntax"#.into()));
        assert_eq!(parse_id("8e9e05c52164694d"), Ok(0x8e9e_05c5_2164_694d));
        assert_eq!(parse_id("-1"), Err(r#"strconv.ParseUint: parsing "-1": invalid syntax"#.into()));
        assert!(parse_id("fffffffffffffffff").unwrap_err().ends_with("value out of range"));
    }

    #[test]
    fn a_prefix_ends_before_the_next_larger_one() {
        assert_eq!(prefix_end(b"a/"), b"a0");
        assert_eq!(prefix_end(&[b'a', 0xff]), b"b");
        assert_eq!(prefix_end(&[0xff, 0xff]), [0]);
    }
}
