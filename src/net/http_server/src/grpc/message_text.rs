//! Shows gRPC messages as text, for logs. Values, passwords and tokens may be secret, so only their lengths are shown.

use std::fmt::Write as _;

use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor, Value};
use quorate_types::Quoted;
use quorate_types::secrets::without_url_passwords;

use crate::Method;
use crate::grpc::descriptors;

/// The fields whose content is not shown.
const SECRETS: [&str; 4] = ["value", "password", "hashedPassword", "token"];

/// The text of a request of `method`. Empty if the message is damaged.
pub fn request_text(method: Method, message: Bytes) -> String {
    descriptors::of(method).map_or_else(String::new, |method| shown(method.input(), message))
}

/// The text of a response of `method`. Empty if the message is damaged.
pub fn response_text(method: Method, message: Bytes) -> String {
    descriptors::of(method).map_or_else(String::new, |method| shown(method.output(), message))
}

fn shown(kind: MessageDescriptor, message: Bytes) -> String {
    let mut text = String::new();
    if let Ok(message) = DynamicMessage::decode(kind, message) {
        show(&message, &mut text);
    }
    text.trim_end().to_owned()
}

fn show(message: &DynamicMessage, text: &mut String) {
    for (field, value) in message.fields() {
        let name = field.name();
        match value {
            Value::Bytes(bytes) if SECRETS.contains(&name) => {
                let _ = write!(text, "{name}_size:{} ", bytes.len());
            }
            Value::String(string) if SECRETS.contains(&name) => {
                let _ = write!(text, "{name}_size:{} ", string.len());
            }
            Value::List(values) => values.iter().for_each(|value| show_field(name, value, &field, text)),
            value => show_field(name, value, &field, text),
        }
    }
}

/// Appends a field. Writing to a string cannot fail.
fn show_field(name: &str, value: &Value, field: &prost_reflect::FieldDescriptor, text: &mut String) {
    let _ = match value {
        Value::Message(message) => {
            let _ = write!(text, "{name}:<");
            show(message, text);
            text.truncate(text.trim_end().len());
            write!(text, "> ")
        }
        Value::Bytes(bytes) => write!(text, "{name}:{} ", Quoted(&String::from_utf8_lossy(bytes))),
        Value::String(string) => write!(text, "{name}:{} ", Quoted(&without_url_passwords(string))),
        Value::EnumNumber(number) => {
            let kind = field.kind();
            match kind.as_enum().and_then(|names| names.get_value(*number)) {
                Some(named) => write!(text, "{name}:{} ", named.name()),
                None => write!(text, "{name}:{number} "),
            }
        }
        Value::Bool(on) => write!(text, "{name}:{on} "),
        Value::I32(number) => write!(text, "{name}:{number} "),
        Value::I64(number) => write!(text, "{name}:{number} "),
        Value::U32(number) => write!(text, "{name}:{number} "),
        Value::U64(number) => write!(text, "{name}:{number} "),
        // No request has fields of other types.
        other => write!(text, "{name}:{other:?} "),
    };
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

    use super::*;

    #[test]
    fn passwords_and_tokens_are_not_shown() {
        let request = AuthenticateRequest { name: "ann".into(), password: "secret".into() };
        assert_eq!(request_text(Method::Authenticate, request.encode_to_vec().into()), r#"name:"ann" password_size:6"#);
        let response = AuthenticateResponse { token: "abc.17".into(), ..Default::default() };
        assert_eq!(response_text(Method::Authenticate, response.encode_to_vec().into()), "token_size:6");
    }
}
