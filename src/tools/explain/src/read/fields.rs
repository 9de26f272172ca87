//! The fields of a JSON object in a log line.
//!
//! serde_json would refuse a line that was cut off, and would copy the many values that are never needed.

use std::borrow::Cow;

/// Names and values, as they stand in the line. Strings have no quotes, but still have their escapes.
#[derive(Default)]
pub struct Fields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Fields<'a> {
    /// Reads as many fields as `text` has.
    pub fn of(text: &'a str) -> Self {
        let (bytes, mut fields, mut at) = (text.as_bytes(), Vec::with_capacity(16), 0);
        let skip = |at: usize, skipped: fn(u8) -> bool| at + bytes[at..].iter().take_while(|b| skipped(**b)).count();
        loop {
            at = skip(at, |byte| matches!(byte, b'{' | b',' | b' '));
            if bytes.get(at) != Some(&b'"') {
                return Self(fields);
            }
            let name_end = string_end(bytes, at + 1);
            let name = &text[at + 1..name_end];
            at = skip((name_end + 1).min(bytes.len()), |byte| matches!(byte, b':' | b' '));
            let is_string = bytes.get(at) == Some(&b'"');
            let start = at + usize::from(is_string);
            let end = if is_string { string_end(bytes, start) } else { value_end(bytes, start) };
            fields.push((name, &text[start..end]));
            at = (end + usize::from(is_string)).min(bytes.len());
        }
    }

    /// The value of the field `name`.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    /// The name of the last field.
    pub fn last_name(&self) -> Option<&'a str> {
        self.0.last().map(|(name, _)| *name)
    }

    /// The text at `path`, in any case of its letters. A dot is a part of a name, or leads into an object.
    pub fn text_at(&self, path: &str) -> Option<&'a str> {
        self.0.iter().find_map(|(name, value)| {
            let (_, rest) = path.split_at_checked(name.len()).filter(|(first, _)| first.eq_ignore_ascii_case(name))?;
            let is_object = value.strip_prefix('{').is_some_and(|inner| inner.trim_start().starts_with(['"', '}']));
            match rest.strip_prefix('.') {
                Some(rest) if is_object => Self::of(value).text_at(rest),
                _ => (rest.is_empty() && !is_object && !value.is_empty()).then_some(*value),
            }
        })
    }

    /// The value of the first of `names` that is there.
    pub fn any(&self, names: &[&str]) -> Option<&'a str> {
        names.iter().find_map(|name| self.get(name))
    }
}

/// The place of the quote that ends a string, or the end of `bytes`.
fn string_end(bytes: &[u8], mut at: usize) -> usize {
    while let Some(found) = bytes.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if bytes[at + found] == b'"' {
            return at + found;
        }
        at += found + 2;
    }
    bytes.len()
}

/// The end of a value that is not a string.
fn value_end(bytes: &[u8], mut at: usize) -> usize {
    let mut depth = 0_usize;
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'"' => at = string_end(bytes, at + 1),
            b'[' | b'{' => depth += 1,
            b',' | b']' | b'}' if depth == 0 => return at,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    bytes.len()
}

/// A string without its escapes.
pub fn unescaped(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    serde_json::from_str::<String>(&format!("\"{text}\"")).unwrap_or_else(|_| text.replace("\\\"", "\"")).into()
}
