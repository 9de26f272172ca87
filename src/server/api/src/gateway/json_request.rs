//! Encodes a JSON request as a protobuf message while it is parsed, so that it takes little more memory than its text.
//!
//! Unknown fields are skipped, and each nested object is encoded as soon as it ends. `prost_reflect` converts the
//! numbers, names and bytes of one object at a time.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use quorate_http_server::Method;
use quorate_http_server::grpc::nested::MESSAGE_DEPTH_MAX;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use tonic::Status;

use crate::limits::elements;

/// Encoded fields. They grow at both ends, so that a large value is not copied once for each level around it.
type Encoded = VecDeque<u8>;

/// Appends `back` to `front`. The shorter one is copied.
fn join(front: &mut Encoded, mut back: Encoded) {
    if front.len() >= back.len() {
        return front.append(&mut back);
    }
    front.iter().rev().for_each(|byte| back.push_front(*byte));
    *front = back;
}

/// Encodes the first JSON value of `text` as a message of type `kind`.
pub fn encode(text: &[u8], method: Method, kind: &MessageDescriptor, elements_max: usize) -> Result<Encoded, Status> {
    let reading = Reading { method, elements_left: Cell::new(elements_max), refusal: Cell::new(None) };
    let mut parser = serde_json::Deserializer::from_slice(text);
    // `Object` has the limit instead. The parser skips unknown fields without recursion.
    parser.disable_recursion_limit();
    let encoded = Object { kind, reading: &reading, depth_left: MESSAGE_DEPTH_MAX }.deserialize(&mut parser);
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

    fn too_many<E: Error>(&self) -> E {
        self.refuse(elements::too_many(self.method))
    }

    fn count_element<E: Error>(&self) -> Result<(), E> {
        let left = self.elements_left.get().checked_sub(1);
        self.elements_left.set(left.ok_or_else(|| self.too_many::<E>())?);
        Ok(())
    }
}

/// Makes a visitor the seed that passes itself to this method of the parser.
macro_rules! seed {
    ($visitor:ident, $method:ident) => {
        impl<'de> DeserializeSeed<'de> for $visitor<'_> {
            type Value = <Self as Visitor<'de>>::Value;

            fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Self::Value, D::Error> {
                parser.$method(self)
            }
        }
    };
}

/// Reads an object, and returns the encoded message.
#[derive(Clone, Copy)]
struct Object<'a> {
    kind: &'a MessageDescriptor,
    reading: &'a Reading,
    depth_left: usize,
}

impl Object<'_> {
    /// Encodes the object from its fields. Not inlined, so that the stack does not have its variables at each level.
    #[inline(never)]
    fn finish<E: Error>(self, plain: Map<String, Value>, nested: BTreeMap<u32, Encoded>) -> Result<Encoded, E> {
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message = DynamicMessage::deserialize_with_options(self.kind.clone(), Value::Object(plain), &options);
        let mut message =
            message.map_err(|error| self.reading.refuse::<E>(Status::invalid_argument(error.to_string())))?;
        nested.keys().for_each(|number| message.clear_field_by_number(*number));
        let mut encoded = message.encode_to_vec().into();
        nested.into_values().for_each(|field| join(&mut encoded, field));
        Ok(encoded)
    }
}

seed!(Object, deserialize_map);

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Encoded;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Encoded, A::Error> {
        let Self { kind, reading, depth_left } = self;
        let depth_left = depth_left.checked_sub(1).ok_or_else(|| reading.too_many::<A::Error>())?;
        let (mut plain, mut nested) = (Map::new(), BTreeMap::new());
        while let Some(name) = members.next_key::<String>()? {
            let Some(field) = kind.get_field_by_json_name(&name).or_else(|| kind.get_field_by_name(&name)) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            let value = match field.kind() {
                Kind::Message(kind) => {
                    let object = Object { kind: &kind, reading, depth_left };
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
        self.finish(plain, nested)
    }
}

/// Reads a field with a message or a list of messages, and returns the encoded field. It is empty for `null`.
struct Nested<'a> {
    field: &'a FieldDescriptor,
    object: Object<'a>,
}

impl Nested<'_> {
    fn append(&self, message: Encoded, encoded: &mut Encoded) {
        let mut head = Vec::new();
        encode_key(self.field.number(), WireType::LengthDelimited, &mut head);
        encode_varint(message.len() as u64, &mut head);
        encoded.extend(head);
        join(encoded, message);
    }
}

seed!(Nested, deserialize_option);

impl<'de> Visitor<'de> for Nested<'_> {
    type Value = Encoded;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_none<E>(self) -> Result<Encoded, E> {
        Ok(Encoded::new())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Encoded, D::Error> {
        if self.field.is_list() {
            return deserializer.deserialize_seq(self);
        }
        let mut encoded = Encoded::new();
        self.append(self.object.deserialize(deserializer)?, &mut encoded);
        Ok(encoded)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Encoded, A::Error> {
        let mut encoded = Encoded::new();
        while let Some(message) = elements.next_element_seed(self.object)? {
            self.object.reading.count_element()?;
            self.append(message, &mut encoded);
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

seed!(Plain, deserialize_any);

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
