//! Encodes a JSON request as a protobuf message while it is parsed, so that it takes little more memory than its text.
//!
//! Unknown fields are skipped, and each nested object is encoded as soon as it ends. `prost_reflect` converts the
//! numbers, names and bytes of one object at a time.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use tonic::Status;

use crate::elements;
use crate::method::Method;

/// Encodes the first JSON value of `text` as a message of type `kind`.
pub fn encode(text: &[u8], method: Method, kind: &MessageDescriptor, elements_max: usize) -> Result<Vec<u8>, Status> {
    let reading = Reading { method, elements_left: Cell::new(elements_max), refusal: Cell::new(None) };
    let encoded = Object { kind, reading: &reading }.deserialize(&mut serde_json::Deserializer::from_slice(text));
    encoded.map_err(|error| reading.refusal.take().unwrap_or_else(|| Status::invalid_argument(error.to_string())))
}

/// The state of one request.
struct Reading {
    method: Method,
    elements_left: Cell<usize>,
    /// The error for the client, if it is not the parser's.
    refusal: Cell<Option<Status>>,
}

impl Reading {
    fn refuse<E: Error>(&self, status: Status) -> E {
        self.refusal.set(Some(status));
        E::custom("refused")
    }

    fn count_element<E: Error>(&self) -> Result<(), E> {
        let left = self.elements_left.get().checked_sub(1);
        self.elements_left.set(left.ok_or_else(|| self.refuse::<E>(elements::too_many(self.method)))?);
        Ok(())
    }
}

/// Reads an object, and returns the encoded message.
#[derive(Clone, Copy)]
struct Object<'a> {
    kind: &'a MessageDescriptor,
    reading: &'a Reading,
}

impl<'de> DeserializeSeed<'de> for Object<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Vec<u8>, A::Error> {
        let Self { kind, reading } = self;
        let (mut plain, mut nested) = (Map::new(), BTreeMap::new());
        while let Some(name) = members.next_key::<String>()? {
            let Some(field) = kind.get_field_by_json_name(&name).or_else(|| kind.get_field_by_name(&name)) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            let value = match field.kind() {
                Kind::Message(kind) => {
                    let object = Object { kind: &kind, reading };
                    let encoded = members.next_value_seed(Nested { field: &field, object })?;
                    // An empty object stands in, so that `prost_reflect` finds two fields of one `oneof`.
                    let stands_in = !encoded.is_empty() && field.containing_oneof().is_some();
                    nested.insert(field.number(), encoded);
                    if stands_in { Value::Object(Map::new()) } else { Value::Null }
                }
                _ => members.next_value_seed(Plain { field: &field, is_list: field.is_list(), reading })?,
            };
            plain.insert(name, value);
        }
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message = DynamicMessage::deserialize_with_options(kind.clone(), Value::Object(plain), &options);
        let mut message =
            message.map_err(|error| reading.refuse::<A::Error>(Status::invalid_argument(error.to_string())))?;
        nested.keys().for_each(|number| message.clear_field_by_number(*number));
        let mut encoded = message.encode_to_vec();
        nested.into_values().for_each(|field| encoded.extend(field));
        Ok(encoded)
    }
}

/// Reads a field with a message or a list of messages, and returns the encoded field. It is empty for `null`.
struct Nested<'a> {
    field: &'a FieldDescriptor,
    object: Object<'a>,
}

impl Nested<'_> {
    fn append(&self, message: &[u8], encoded: &mut Vec<u8>) {
        encode_key(self.field.number(), WireType::LengthDelimited, encoded);
        encode_varint(message.len() as u64, encoded);
        encoded.extend_from_slice(message);
    }
}

impl<'de> DeserializeSeed<'de> for Nested<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Nested<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_none<E>(self) -> Result<Vec<u8>, E> {
        Ok(Vec::new())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        if self.field.is_list() {
            return deserializer.deserialize_seq(self);
        }
        let mut encoded = Vec::new();
        self.append(&self.object.deserialize(deserializer)?, &mut encoded);
        Ok(encoded)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<u8>, A::Error> {
        let mut encoded = Vec::new();
        while let Some(message) = elements.next_element_seed(self.object)? {
            self.object.reading.count_element()?;
            self.append(&message, &mut encoded);
        }
        Ok(encoded)
    }
}

/// Reads a field that contains no messages.
#[derive(Clone, Copy)]
struct Plain<'a> {
    field: &'a FieldDescriptor,
    is_list: bool,
    reading: &'a Reading,
}

impl<'de> DeserializeSeed<'de> for Plain<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Plain<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for the field {}", self.field.name())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    /// Prepares base64, so that `prost_reflect` reads it by Go's rules. Go ignores line breaks, which many tools write.
    /// It refuses a text that ends with `=` if its length is not a multiple of 4.
    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        let mut text = text.to_owned();
        if self.field.kind() == Kind::Bytes {
            if text.as_bytes().contains(&b'\n') || text.as_bytes().contains(&b'\r') {
                text.retain(|letter| !matches!(letter, '\r' | '\n'));
            }
            if !text.len().is_multiple_of(4) && text.ends_with('=') {
                let why = format!("invalid value for bytes field {}: bad padding", self.field.name());
                return Err(self.reading.refuse(Status::invalid_argument(why)));
            }
        }
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        if !self.is_list {
            return Err(A::Error::invalid_type(serde::de::Unexpected::Seq, &self));
        }
        let mut values = Vec::new();
        while let Some(value) = elements.next_element_seed(Self { is_list: false, ..self })? {
            self.reading.count_element()?;
            values.push(value);
        }
        Ok(Value::Array(values))
    }
}
