//! Turns a request of the log into values that can be printed. Any kind of request works, because the fields are found
//! through the protobuf descriptors. Passwords, their hashes and tokens are never shown.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, Value};
use quorate_proto::etcdserverpb::{InternalRaftRequest, Request as V2Request};
use serde_json::{Map, Value as Json};

use super::text_of;

static REQUEST: LazyLock<MessageDescriptor> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build has checked the descriptors");
    pool.get_message_by_name("etcdserverpb.InternalRaftRequest").expect("the message is described")
});

/// Fields that are never printed: passwords, their hashes, and tokens.
const SECRETS: [&str; 4] = ["password", "hashed_password", "hashedPassword", "simple_token"];

/// A decoded request.
pub struct ShownRequest {
    /// The kind of request, such as `lease-grant`; `empty` if no field is set.
    pub kind: String,
    /// The fields of the request.
    pub content: Json,
    /// All keys that the request names.
    pub keys: Vec<Vec<u8>>,
}

impl ShownRequest {
    /// Decodes a request of the v3 API.
    pub fn of(request: &InternalRaftRequest) -> Self {
        let message = DynamicMessage::decode(REQUEST.clone(), &request.encode_to_vec()[..]);
        let message = message.expect("the bytes are an encoded request");
        let mut keys = Vec::new();
        let asked = message.fields().find(|(field, value)| field.name() != "header" && value.as_message().is_some());
        match asked {
            Some((field, value)) => {
                let content = json(&field, value, &mut keys);
                Self { kind: field.name().replace('_', "-"), content, keys }
            }
            None => Self { kind: "empty".to_owned(), content: Json::Null, keys },
        }
    }
}

/// Below this path are the users of the v2 API, with the hashes of their passwords.
const V2_USERS: &str = "/2/users/";

impl ShownRequest {
    /// A request about v2 keys, with the fields that it uses.
    pub fn of_v2(request: &V2Request) -> Self {
        let V2Request { method, path, val, .. } = request;
        let value = if path.starts_with(V2_USERS) { "(not shown)" } else { val };
        let texts = [("path", path.as_str()), ("value", value), ("prev_value", &request.prev_value)];
        let flags = [("dir", request.dir), ("recursive", request.recursive), ("refresh", request.refresh())];
        let numbers = [("expiration", request.expiration), ("prev_index", request.prev_index.cast_signed())];
        let mut content = Map::new();
        let mut add =
            |name: &str, value: Json, is_used: bool| drop(is_used.then(|| content.insert(name.to_owned(), value)));
        texts.into_iter().for_each(|(name, text)| add(name, text.into(), !text.is_empty()));
        flags.into_iter().for_each(|(name, is_on)| add(name, true.into(), is_on));
        numbers.into_iter().for_each(|(name, number)| add(name, number.into(), number != 0));
        add("prev_exist", request.prev_exist().into(), request.prev_exist.is_some());
        let kind = format!("v2-{}", method.to_lowercase());
        Self { kind, content: Json::Object(content), keys: vec![path.clone().into_bytes()] }
    }
}

fn object(message: &DynamicMessage, keys: &mut Vec<Vec<u8>>) -> Json {
    let fields = message.fields().map(|(field, value)| {
        let value = match SECRETS.contains(&field.name()) {
            true => "(not shown)".into(),
            false => json(&field, value, keys),
        };
        (field.name().to_owned(), value)
    });
    Json::Object(fields.collect::<Map<_, _>>())
}

fn json(field: &FieldDescriptor, value: &Value, keys: &mut Vec<Vec<u8>>) -> Json {
    match value {
        Value::Message(message) => object(message, keys),
        Value::List(values) => values.iter().map(|value| json(field, value, keys)).collect(),
        Value::Bytes(bytes) => {
            if field.name() == "key" {
                keys.push(bytes.to_vec());
            }
            text_of(bytes)
        }
        Value::String(text) => text.as_str().into(),
        Value::EnumNumber(number) => {
            let kind = field.kind();
            let named = kind.as_enum().and_then(|names| names.get_value(*number));
            named.map_or_else(|| (*number).into(), |named| named.name().into())
        }
        Value::Bool(on) => (*on).into(),
        Value::I32(number) => (*number).into(),
        Value::I64(number) => (*number).into(),
        Value::U32(number) => (*number).into(),
        Value::U64(number) => (*number).into(),
        // No request has fields of other types.
        other => format!("{other:?}").into(),
    }
}
