//! Converts gRPC messages to JSON and back, by the rules of proto3 with etcd's options.
//!
//! JSON uses the names of the `.proto` files, and lower camel case is accepted, too. Fields that are zero or empty are
//! left out, and unknown fields are ignored. Bytes are base64, and numbers of 64 bits are strings.
//!
//! The gateway converts single messages with it, and `streams` converts those of streaming calls.

use bytes::{Bytes, BytesMut};
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde::Deserialize as _;
use serde_json::{Value, json};
use tonic::Status;

use crate::descriptors;
use crate::grpc::frame;
use crate::method::Method;

/// The types of a method's messages.
#[derive(Clone, Debug)]
pub struct MessageTypes {
    request: MessageDescriptor,
    response: MessageDescriptor,
}

impl MessageTypes {
    /// The types of `method`, which must have a path in the gateway.
    pub fn of(method: Method) -> Self {
        let method = descriptors::of(method).expect("the gateway's methods are described");
        Self { request: method.input(), response: method.output() }
    }

    /// Converts a JSON request to a gRPC message with its prefix.
    ///
    /// As in grpc-gateway, an empty text is an empty message, and text after the first JSON value is ignored.
    pub fn frame(&self, text: &[u8]) -> Result<Bytes, Status> {
        let message = if text.iter().all(u8::is_ascii_whitespace) {
            DynamicMessage::new(self.request.clone())
        } else {
            let wrong = |error: serde_json::Error| Status::invalid_argument(error.to_string());
            let options = DeserializeOptions::new().deny_unknown_fields(false);
            let mut value = Value::deserialize(&mut serde_json::Deserializer::from_slice(text)).map_err(wrong)?;
            read_base64(&mut value, &self.request)?;
            DynamicMessage::deserialize_with_options(self.request.clone(), value, &options).map_err(wrong)?
        };
        let mut framed = BytesMut::new();
        frame::append(&mut framed, &message)?;
        Ok(framed.freeze())
    }

    /// Converts a response, without its prefix, to JSON.
    pub fn show(&self, message: Bytes) -> Result<Vec<u8>, Status> {
        let wrong =
            |error: &dyn std::fmt::Display| Status::internal(format!("cannot convert the response to JSON: {error}"));
        let message = DynamicMessage::decode(self.response.clone(), message).map_err(|error| wrong(&error))?;
        let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(true);
        let mut text = Vec::new();
        message
            .serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options)
            .map_err(|error| wrong(&error))?;
        Ok(text)
    }
}

/// Prepares the base64 fields of a request, so that `prost_reflect` reads them by Go's rules.
///
/// Go ignores line breaks, which many tools write, so this function removes them. Go also refuses a text that ends with
/// `=` if its length is not a multiple of 4, so that is an error here. `prost_reflect` itself reads the standard
/// alphabet and the one for URLs.
fn read_base64(value: &mut Value, kind: &MessageDescriptor) -> Result<(), Status> {
    let Value::Object(members) = value else { return Ok(()) };
    for (name, value) in members {
        let Some(field) = kind.get_field_by_json_name(name).or_else(|| kind.get_field_by_name(name)) else { continue };
        let values = match value {
            Value::Array(values) => values.as_mut_slice(),
            value => std::slice::from_mut(value),
        };
        for value in values {
            match (field.kind(), value) {
                (Kind::Message(kind), value) => read_base64(value, &kind)?,
                (Kind::Bytes, Value::String(text)) => {
                    if text.contains(['\r', '\n']) {
                        text.retain(|letter| !matches!(letter, '\r' | '\n'));
                    }
                    if !text.len().is_multiple_of(4) && text.ends_with('=') {
                        return Err(Status::invalid_argument(format!(
                            "invalid value for bytes field {name}: bad padding"
                        )));
                    }
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// A gRPC status as JSON. As in proto3, an empty message is left out.
pub fn error(status: &Status) -> Value {
    match status.message() {
        "" => json!({ "code": status.code() as i32 }),
        message => json!({ "code": status.code() as i32, "message": message }),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_proto::etcdserverpb::request_op::Request;
    use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, ResponseHeader, StatusResponse, TxnRequest};
    use tonic::Code;

    use super::*;

    fn read<M: prost::Message + Default>(method: Method, text: &str) -> Result<M, Status> {
        let framed = MessageTypes::of(method).frame(text.as_bytes())?;
        Ok(M::decode(&framed[frame::PREFIX_BYTES..]).unwrap())
    }

    #[test]
    fn names_and_numbers_are_accepted_in_both_forms() {
        let expected = RangeRequest { key: "foo".into(), range_end: "fop".into(), limit: 7, ..Default::default() };
        for text in [
            r#"{"key":"Zm9v","range_end":"Zm9w","limit":"7"}"#,
            r#"{"key":"Zm9v","rangeEnd":"Zm9w","limit":7,"nobody":{"knows":[1]}} and more"#,
            r#"{"key":"Zm9v","range_end":"Zm9w","limit":7.0,"sort_order":null}"#,
        ] {
            assert_eq!(read::<RangeRequest>(Method::Range, text).unwrap(), expected, "{text}");
        }
        let sorted: RangeRequest =
            read(Method::Range, r#"{"sort_order":"DESCEND","sort_target":1,"serializable":true}"#).unwrap();
        assert_eq!((sorted.sort_order, sorted.sort_target, sorted.serializable), (2, 1, true));
        assert_eq!(read::<PutRequest>(Method::Put, " \n").unwrap(), PutRequest::default());
    }

    #[test]
    fn base64_is_read_by_gos_rules() {
        let key = |text: &str| {
            let text =
                json!({ "compare": [{ "key": text }], "success": [{ "requestPut": { "key": text } }] }).to_string();
            let txn: TxnRequest = read(Method::Txn, &text)?;
            let Some(Request::RequestPut(put)) = txn.success[0].request.clone() else { panic!("a put") };
            assert_eq!(txn.compare[0].key, put.key);
            Ok::<_, Status>(put.key)
        };
        let long = "QUJD".repeat(19) + "\n" + &"QUJD".repeat(3) + "Zg==\n";
        for (text, bytes) in [
            ("Zm9v\n", &b"foo"[..]),
            ("Zm9v\r\n", b"foo"),
            ("Zg==\n", b"f"),
            (&long, &[b"ABC".repeat(22), b"f".to_vec()].concat()),
            ("Zg", b"f"),
            ("Zm8", b"fo"),
            ("Zh==", b"f"),
            ("-_-_", &[0xfb, 0xff, 0xbf]),
            ("_w", &[0xff]),
            ("+/+/", &[0xfb, 0xff, 0xbf]),
            ("", b""),
        ] {
            assert_eq!(key(text).unwrap(), bytes, "{text}");
        }
        for wrong in ["Zg=", "Zm9v=", "Zg==Zg==", "====", "Z", "Zm9v Zg==", "+-+-", "_/__", "Zm9v\t", "Zg=\n=="] {
            assert_eq!(key(wrong).unwrap_err().code(), Code::InvalidArgument, "{wrong}");
        }
    }

    #[test]
    fn invalid_json_is_an_invalid_argument() {
        for text in ["{", "[]", "7", r#"{"key":1}"#, r#"{"key":"&&"}"#, r#"{"lease":"x"}"#] {
            assert_eq!(read::<PutRequest>(Method::Put, text).unwrap_err().code(), Code::InvalidArgument, "{text}");
        }
    }

    #[test]
    fn zero_and_empty_fields_are_left_out_of_responses() {
        let header = ResponseHeader { cluster_id: u64::MAX, member_id: 1, revision: 0, raft_term: 2 };
        let answer = StatusResponse { header: Some(header), version: "3.7.1".into(), ..Default::default() };
        let text = MessageTypes::of(Method::Status).show(answer.encode_to_vec().into()).unwrap();
        let told: Value = serde_json::from_slice(&text).unwrap();
        let header = json!({"cluster_id": "18446744073709551615", "member_id": "1", "raft_term": "2"});
        assert_eq!(told, json!({"header": header, "version": "3.7.1"}));
    }
}
