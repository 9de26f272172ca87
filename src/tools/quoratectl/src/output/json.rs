//! JSON in the form of Go's `encoding/json` for etcd's messages: names as in the `.proto` files, fields in their order,
//! numbers as numbers, bytes as base64, and no fields with a zero value.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

/// A value that has a form in JSON.
pub trait Json {
    /// Appends the value to `out`.
    fn write(&self, out: &mut String);

    /// True if a message leaves out a field with this value.
    fn is_zero(&self) -> bool {
        false
    }
}

macro_rules! numbers {
    ($($type:ty)*) => {
        $(impl Json for $type {
            fn write(&self, out: &mut String) {
                let _ = write!(out, "{self}");
            }

            fn is_zero(&self) -> bool {
                *self == 0
            }
        })*
    };
}
numbers!(i32 u32 i64 u64);

impl Json for bool {
    fn write(&self, out: &mut String) {
        let _ = write!(out, "{self}");
    }

    fn is_zero(&self) -> bool {
        !self
    }
}

impl Json for String {
    fn write(&self, out: &mut String) {
        out.push_str(&quoted(self));
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

impl Json for Bytes {
    fn write(&self, out: &mut String) {
        let _ = write!(out, "\"{}\"", STANDARD.encode(self));
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, out: &mut String) {
        out.push('[');
        for (at, item) in self.iter().enumerate() {
            if at > 0 {
                out.push(',');
            }
            item.write(out);
        }
        out.push(']');
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

/// An absent message is `null`, and is left out if it is a field of another message.
impl<T: Json> Json for Option<T> {
    fn write(&self, out: &mut String) {
        match self {
            Some(value) => value.write(out),
            None => out.push_str("null"),
        }
    }

    fn is_zero(&self) -> bool {
        self.is_none()
    }
}

impl<T: Json + ?Sized> Json for &T {
    fn write(&self, out: &mut String) {
        (**self).write(out);
    }

    fn is_zero(&self) -> bool {
        (**self).is_zero()
    }
}

/// Writes an object.
pub struct Object<'a> {
    out: &'a mut String,
    is_first: bool,
}

impl<'a> Object<'a> {
    /// Begins an object.
    pub fn new(out: &'a mut String) -> Self {
        out.push('{');
        Self { out, is_first: true }
    }

    /// Adds a field unless its value is zero.
    pub fn field(self, name: &str, value: &dyn Json) -> Self {
        if value.is_zero() { self } else { self.always(name, value) }
    }

    /// Adds a field, even if its value is zero.
    pub fn always(mut self, name: &str, value: &dyn Json) -> Self {
        if !std::mem::take(&mut self.is_first) {
            self.out.push(',');
        }
        let _ = write!(self.out, "\"{name}\":");
        value.write(self.out);
        self
    }

    /// Ends the object.
    pub fn end(self) {
        self.out.push('}');
    }
}

/// Describes how messages are written: their fields, each with its name in JSON.
macro_rules! json {
    ($($message:ty { $($field:ident $name:literal)* })*) => {
        $(impl $crate::output::json::Json for $message {
            fn write(&self, out: &mut String) {
                $crate::output::json::Object::new(out)$(.field($name, &self.$field))*.end();
            }
        })*
    };
}
pub(crate) use json;

/// A text in quotes. Like Go, it also escapes characters that have a meaning in HTML.
pub fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x08' => out.push_str("\\b"),
            '\x0c' => out.push_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..' ' => {
                let _ = write!(out, "\\u{:04x}", u32::from(character));
            }
            shown => out.push(shown),
        }
    }
    out + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_escaped_as_in_go() {
        assert_eq!(quoted("a\"b\\c\n<x>&\x01\u{2028}ü"), r#""a\"b\\c\n\u003cx\u003e\u0026\u0001\u2028ü""#);
    }
}
