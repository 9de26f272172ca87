//! Reads JSON into Go's structs of strings and lists of strings, and keeps only what such a struct would keep.
//!
//! Names of fields may have any case, and the last one counts. Unknown fields are skipped, so that they take no memory.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// No struct of the v2 API has more levels of objects.
const DEPTH_MAX: usize = 3;

/// A JSON value.
#[derive(Debug, PartialEq, Eq)]
pub enum Loose {
    Null,
    Text(String),
    /// A list of strings, in which `null` is an empty string.
    List(Vec<String>),
    /// The known fields of an object.
    Object(BTreeMap<&'static str, Loose>),
    /// A value that no field may have.
    Other,
}

impl Loose {
    /// Reads the first value of `text`. `names` are the known fields of all objects in it.
    pub fn read(text: &[u8], names: &'static [&'static str]) -> serde_json::Result<Self> {
        Reader { names, depth_left: DEPTH_MAX }.deserialize(&mut serde_json::Deserializer::from_slice(text))
    }
}

#[derive(Clone, Copy)]
struct Reader {
    names: &'static [&'static str],
    /// At 0, the content of objects is skipped.
    depth_left: usize,
}

impl<'de> DeserializeSeed<'de> for Reader {
    type Value = Loose;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Loose, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader {
    type Value = Loose;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Loose, E> {
        Ok(Loose::Null)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Loose, E> {
        Ok(Loose::Other)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Loose, E> {
        Ok(Loose::Other)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Loose, E> {
        Ok(Loose::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Loose, E> {
        Ok(Loose::Other)
    }

    fn visit_str<E>(self, text: &str) -> Result<Loose, E> {
        Ok(Loose::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Loose, A::Error> {
        let mut texts = Vec::new();
        while let Some(element) = elements.next_element_seed(Self { depth_left: 0, ..self })? {
            match element {
                Loose::Text(text) => texts.push(text),
                Loose::Null => texts.push(String::new()),
                _ => return IgnoredAny.visit_seq(elements).map(|_| Loose::Other),
            }
        }
        Ok(Loose::List(texts))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Loose, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(given) = members.next_key::<String>()? {
            match self.names.iter().find(|name| self.depth_left > 0 && name.eq_ignore_ascii_case(&given)) {
                Some(name) => {
                    fields.insert(*name, members.next_value_seed(Self { depth_left: self.depth_left - 1, ..self })?);
                }
                None => _ = members.next_value::<IgnoredAny>()?,
            }
        }
        Ok(Loose::Object(fields))
    }
}
