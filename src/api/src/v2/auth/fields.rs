//! Reads the fields of a JSON object as Go does. Names may have any case, and `null` counts as a missing field. Unknown
//! fields and anything after the first value are ignored.
//!
//! `user` and `role` read their JSON with it.

use serde_json::{Deserializer, Map, Value};

/// The error for invalid JSON, or for a value of an unexpected type.
#[derive(Debug, PartialEq, Eq)]
pub struct WrongForm;

/// The fields of a JSON object that have not been taken yet.
pub struct Fields(Map<String, Value>);

impl Fields {
    /// Reads the first value of `text`, which must be an object.
    pub fn read(text: &[u8]) -> Result<Self, WrongForm> {
        match Deserializer::from_slice(text).into_iter().next() {
            Some(Ok(value)) => Self::of(value),
            _ => Err(WrongForm),
        }
    }

    fn of(value: Value) -> Result<Self, WrongForm> {
        match value {
            Value::Object(fields) => Ok(Self(fields)),
            Value::Null => Ok(Self(Map::new())),
            _ => Err(WrongForm),
        }
    }

    /// Takes a field. `None` if it is missing or null.
    fn take(&mut self, name: &str) -> Option<Value> {
        let other_case = || self.0.keys().find(|known| known.eq_ignore_ascii_case(name)).cloned();
        let key = if self.0.contains_key(name) { name.to_owned() } else { other_case()? };
        self.0.remove(&key).filter(|value| !value.is_null())
    }

    /// Takes a string field. A missing one is empty.
    pub fn text(&mut self, name: &str) -> Result<String, WrongForm> {
        self.take(name).map_or(Ok(String::new()), text)
    }

    /// Takes a field with a list of strings.
    pub fn texts(&mut self, name: &str) -> Result<Option<Vec<String>>, WrongForm> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Array(values)) => values.into_iter().map(text).collect::<Result<_, _>>().map(Some),
            Some(_) => Err(WrongForm),
        }
    }

    /// Takes a field with an object.
    pub fn fields(&mut self, name: &str) -> Result<Option<Fields>, WrongForm> {
        self.take(name).map(Self::of).transpose()
    }
}

fn text(value: Value) -> Result<String, WrongForm> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(String::new()),
        _ => Err(WrongForm),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_read_as_in_go() {
        let mut fields = Fields::read(br#"{"User":"a","user":"b","ROLES":["x",null],"other":1} and more"#).unwrap();
        assert_eq!(fields.text("user"), Ok("b".to_owned()));
        assert_eq!(fields.texts("roles"), Ok(Some(vec!["x".to_owned(), String::new()])));
        assert_eq!(fields.text("password"), Ok(String::new()));
        assert_eq!(fields.text("other"), Err(WrongForm));
        assert!(Fields::read(b"null").unwrap().fields("grant").unwrap().is_none());
        for wrong in [&b""[..], b"{", b"[]", b"\"a\"", b"x"] {
            assert_eq!(Fields::read(wrong).err(), Some(WrongForm));
        }
    }
}
