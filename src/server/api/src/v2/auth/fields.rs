//! Reads the fields of a JSON object as Go does. Names may have any case, and `null` counts as a missing field. Unknown
//! fields and anything after the first value are ignored.

use std::collections::BTreeMap;

use crate::v2::loose_json::Loose;

/// The names of all fields of users and roles.
const NAMES: &[&str] = &["user", "password", "roles", "grant", "revoke", "role", "permissions", "kv", "read", "write"];

/// The error for invalid JSON, or for a value of an unexpected type.
#[derive(Debug, PartialEq, Eq)]
pub struct WrongForm;

/// The fields of a JSON object that have not been taken yet.
pub struct Fields(BTreeMap<&'static str, Loose>);

impl Fields {
    /// Reads the first value of `text`, which must be an object.
    pub fn read(text: &[u8]) -> Result<Self, WrongForm> {
        Self::of(Loose::read(text, NAMES).map_err(|_| WrongForm)?)
    }

    fn of(value: Loose) -> Result<Self, WrongForm> {
        match value {
            Loose::Object(fields) => Ok(Self(fields)),
            Loose::Null => Ok(Self(BTreeMap::new())),
            _ => Err(WrongForm),
        }
    }

    /// Takes a field. `None` if it is missing or null.
    fn take(&mut self, name: &str) -> Option<Loose> {
        assert!(NAMES.contains(&name), "the field {name} is not kept");
        self.0.remove(name).filter(|value| *value != Loose::Null)
    }

    /// Takes a string field. A missing one is empty.
    pub fn text(&mut self, name: &str) -> Result<String, WrongForm> {
        match self.take(name) {
            None => Ok(String::new()),
            Some(Loose::Text(text)) => Ok(text),
            Some(_) => Err(WrongForm),
        }
    }

    /// Takes a field with a list of strings.
    pub fn texts(&mut self, name: &str) -> Result<Option<Vec<String>>, WrongForm> {
        match self.take(name) {
            None => Ok(None),
            Some(Loose::List(texts)) => Ok(Some(texts)),
            Some(_) => Err(WrongForm),
        }
    }

    /// Takes a field with an object.
    pub fn fields(&mut self, name: &str) -> Result<Option<Fields>, WrongForm> {
        self.take(name).map(Self::of).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_read_as_in_go() {
        let mut fields =
            Fields::read(br#"{"User":"a","user":"b","ROLES":["x",null],"role":1,"other":[{}]} and more"#).unwrap();
        assert_eq!(fields.text("user"), Ok("b".to_owned()));
        assert_eq!(fields.texts("roles"), Ok(Some(vec!["x".to_owned(), String::new()])));
        assert_eq!(fields.text("password"), Ok(String::new()));
        assert_eq!(fields.text("role"), Err(WrongForm));
        assert!(Fields::read(b"null").unwrap().fields("grant").unwrap().is_none());
        for wrong in [&b""[..], b"{", b"[]", b"\"a\"", b"x"] {
            assert_eq!(Fields::read(wrong).err(), Some(WrongForm));
        }
    }
}
