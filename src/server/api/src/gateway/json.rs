//! Converts gRPC messages to JSON and back, by the rules of proto3 with etcd's options.
//!
//! JSON uses the names of the `.proto` files, and lower camel case is accepted, too. Fields that are zero or empty are
//! left out, and unknown fields are ignored. Bytes are base64, and numbers of 64 bits are strings.
//!
//! A whole message in `prost_reflect`'s form takes many times its size. So large messages are converted part by part:
//! requests by `json_request`, and responses here.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use quorate_http_server::Method;
use quorate_http_server::grpc::descriptors;
use quorate_http_server::grpc::frame::PREFIX_BYTES;
use serde_json::{Value, json};
use tonic::Status;

use super::json_request;
use crate::limits::elements::wire_fields;

/// A response of up to this size is converted in one step.
const WHOLE_BYTES_MAX: usize = 16 << 10;

/// [`WHOLE_BYTES_MAX`] for a transaction's response. A level takes two bytes or more, and `prost_reflect` decodes 100 levels.
const WHOLE_TXN_BYTES_MAX: usize = 190;

/// The types of a method's messages.
#[derive(Clone, Debug)]
pub struct MessageTypes {
    method: Method,
    request: MessageDescriptor,
    response: MessageDescriptor,
    elements_max: usize,
}

impl MessageTypes {
    /// The types of `method`, which must have a path in the gateway. The lists of a request may have `elements_max`
    /// elements together.
    pub fn of(method: Method, elements_max: usize) -> Self {
        let described = descriptors::of(method).expect("the gateway's methods are described");
        Self { method, request: described.input(), response: described.output(), elements_max }
    }

    /// Converts a JSON request to a gRPC message with its prefix.
    ///
    /// As in grpc-gateway, an empty text is an empty message, and text after the first JSON value is ignored.
    pub fn frame(&self, text: &[u8]) -> Result<Bytes, Status> {
        let message = match text.iter().all(u8::is_ascii_whitespace) {
            true => VecDeque::new(),
            false => json_request::encode(text, self.method, &self.request, self.elements_max)?,
        };
        // The limit on the size of messages refuses this length, too.
        let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
        let (front, back) = message.as_slices();
        Ok([&[0][..], &length.to_be_bytes(), front, back].concat().into())
    }

    /// Converts a response, without its prefix, to JSON.
    pub fn show(&self, message: Bytes) -> Result<Vec<u8>, Status> {
        let mut text = Vec::new();
        write(&self.response, &message, &mut text).map_err(cannot_convert)?;
        Ok(text)
    }

    /// True if the response is one with keys, which [`MessageTypes::show_in_pieces`] can convert.
    pub fn has_rows(&self) -> bool {
        matches!(self.method, Method::Range | Method::Put | Method::DeleteRange | Method::Txn)
    }

    /// Begins to convert a response that has `message_bytes` after its prefix.
    pub fn show_in_pieces(&self, message_bytes: usize) -> Showing {
        let levels = vec![Level::new(self.response.clone(), message_bytes)];
        Showing { levels, buffer: BytesMut::new(), prefix_bytes: PREFIX_BYTES }
    }
}

fn cannot_convert(error: String) -> Status {
    Status::internal(format!("cannot convert the response to JSON: {error}"))
}

/// Converts a response as its bytes come. Its fields must be varints or have a length, and its lists must be of messages.
pub struct Showing {
    /// The messages that have begun and not ended, the innermost last.
    levels: Vec<Level>,
    /// The beginning of the next field.
    buffer: BytesMut,
    /// What is still to be skipped of the prefix.
    prefix_bytes: usize,
}

struct Level {
    kind: MessageDescriptor,
    left_bytes: usize,
    /// The number of the field whose list is open.
    list: Option<u32>,
    separator: u8,
}

impl Level {
    fn new(kind: MessageDescriptor, left_bytes: usize) -> Self {
        Self { kind, left_bytes, list: None, separator: b'{' }
    }
}

impl Showing {
    /// Takes the next bytes of the response with its prefix, and returns the text that follows from them.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<u8>, Status> {
        let skipped = self.prefix_bytes.min(bytes.len());
        self.prefix_bytes -= skipped;
        self.buffer.extend_from_slice(&bytes[skipped..]);
        let mut text = Vec::new();
        while self.step(&mut text).map_err(cannot_convert)? {}
        Ok(text)
    }

    /// Converts one field, or begins or ends a message. False if that needs more bytes.
    fn step(&mut self, text: &mut Vec<u8>) -> Result<bool, String> {
        let Some(level) = self.levels.last_mut() else { return Ok(false) };
        if level.left_bytes == 0 {
            text.extend(level.list.map(|_| b']'));
            text.extend_from_slice(if level.separator == b'{' { b"{}" } else { b"}" });
            self.levels.pop();
            return Ok(true);
        }
        let mut rest = &self.buffer[..];
        let Ok((number, wire_type)) = decode_key(&mut rest) else { return Ok(false) };
        let Ok(value) = decode_varint(&mut rest) else { return Ok(false) };
        let content_bytes = if wire_type == WireType::LengthDelimited { value as usize } else { 0 };
        let (head_bytes, is_whole) = (self.buffer.len() - rest.len(), rest.len() >= content_bytes);
        let field = level.kind.get_field(number).ok_or("an unknown field")?;
        let nested = field.kind().as_message().cloned();
        if !is_whole && nested.is_none() {
            return Ok(false);
        }
        level.left_bytes = level.left_bytes.checked_sub(head_bytes + content_bytes).ok_or("a field is too long")?;
        text.extend(level.list.take_if(|open| *open != number).map(|_| b']'));
        let Some(nested) = nested else {
            let field = self.buffer.split_to(head_bytes + content_bytes).freeze();
            return write_member(&level.kind, field, &mut level.separator, text).map(|()| true);
        };
        text.push(std::mem::replace(&mut level.separator, b','));
        if level.list.is_none() {
            level.list = field.is_list().then_some(number);
            text.extend_from_slice(format!("\"{}\":", field.name()).as_bytes());
            text.extend(level.list.map(|_| b'['));
        }
        self.buffer.advance(head_bytes);
        match is_whole {
            true => write(&nested, &self.buffer.split_to(content_bytes).freeze(), text)?,
            false => self.levels.push(Level::new(nested, content_bytes)),
        }
        Ok(true)
    }
}

/// Appends an encoded `field` of a message of this `kind` as a member of an object, unless it is zero.
fn write_member(kind: &MessageDescriptor, field: Bytes, separator: &mut u8, text: &mut Vec<u8>) -> Result<(), String> {
    let mut object = Vec::new();
    write_whole(kind, field, &mut object)?;
    if let [b'{', member @ .., b'}'] = &object[..]
        && !member.is_empty()
    {
        text.push(std::mem::replace(separator, b','));
        text.extend_from_slice(member);
    }
    Ok(())
}

/// Appends a message as JSON. The elements of a list must follow each other, as this server encodes them.
fn write(kind: &MessageDescriptor, message: &Bytes, text: &mut Vec<u8>) -> Result<(), String> {
    let can_nest = matches!(kind.name(), "TxnResponse" | "ResponseOp");
    if message.len() <= if can_nest { WHOLE_TXN_BYTES_MAX } else { WHOLE_BYTES_MAX } {
        return write_whole(kind, message.clone(), text);
    }
    let (mut fields, mut at) = (wire_fields(message).peekable(), 0);
    let mut separator = b'{';
    while let Some(number) = fields.peek().map(|wire| wire.number) {
        let start = at;
        let same = std::iter::from_fn(|| fields.next_if(|wire| wire.number == number));
        let same = same.inspect(|wire| at += wire.len_bytes);
        if let Some(field) = kind.get_field(number)
            && let Kind::Message(nested) = field.kind()
        {
            let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
            text.push(std::mem::replace(&mut separator, b','));
            text.extend_from_slice(format!("\"{}\":{open}", field.name()).as_bytes());
            for (index, wire) in same.enumerate() {
                text.extend((index > 0).then_some(b','));
                write(&nested, &message.slice_ref(wire.content), text)?;
            }
            text.extend_from_slice(close.as_bytes());
        } else {
            same.for_each(drop);
            write_member(kind, message.slice(start..at), &mut separator, text)?;
        }
    }
    text.extend_from_slice(if separator == b'{' { b"{}" } else { b"}" });
    if at == message.len() { Ok(()) } else { Err(format!("an invalid field at byte {at}")) }
}

/// Not inlined, so that the stack does not have its variables at each level of a transaction.
#[inline(never)]
fn write_whole(kind: &MessageDescriptor, message: Bytes, text: &mut Vec<u8>) -> Result<(), String> {
    let message = DynamicMessage::decode(kind.clone(), message).map_err(|error| error.to_string())?;
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(true);
    message.serialize_with_options(&mut serde_json::Serializer::new(text), &options).map_err(|error| error.to_string())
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
    use quorate_proto::etcdserverpb::{RangeResponse, ResponseOp, TxnResponse, response_op};
    use quorate_proto::mvccpb::KeyValue;
    use tonic::Code;

    use super::*;
    use quorate_http_server::grpc::frame;

    fn read<M: prost::Message + Default>(method: Method, text: &str) -> Result<M, Status> {
        let framed = MessageTypes::of(method, 10).frame(text.as_bytes())?;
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
    fn lists_are_limited_and_an_operation_has_one_kind() {
        let txn = |ops: &str| read::<TxnRequest>(Method::Txn, &format!(r#"{{"success":[{ops}],"failure":null}}"#));
        assert_eq!(txn(&["{}"; 10].join(",")).unwrap().success.len(), 10);
        assert_eq!(txn(&["{}"; 11].join(",")).unwrap_err().message(), quorate_types::Error::TooManyOps.message());
        let empty = txn(r#"{"request_put":{},"request_range":null}"#).unwrap();
        assert_eq!(empty.success[0].request, Some(Request::RequestPut(PutRequest::default())));
        for wrong in [r#"{"request_put":{},"request_range":{}}"#, "null", "[]", r#"{"request_put":{"key":[]}}"#] {
            assert_eq!(txn(wrong).unwrap_err().code(), Code::InvalidArgument, "{wrong}");
        }
    }

    #[test]
    fn a_large_response_has_the_same_text_as_if_it_were_converted_in_one_step() {
        let kv = |bytes| KeyValue { key: "k".into(), value: vec![7; bytes].into(), version: 3, ..Default::default() };
        let kvs = [0, 1, 2 * WHOLE_BYTES_MAX, 5].map(|bytes| kv(bytes).encode_to_vec().into()).into();
        let range = RangeResponse { header: Some(ResponseHeader::default()), kvs, more: true, count: 9 };
        let op = ResponseOp { response: Some(response_op::Response::ResponseRange(range)) };
        let txn = TxnResponse { header: None, succeeded: true, responses: vec![op.clone(), ResponseOp::default(), op] };
        let (types, message) = (MessageTypes::of(Method::Txn, 0), Bytes::from(txn.encode_to_vec()));
        let mut whole = Vec::new();
        write_whole(&types.response, message.clone(), &mut whole).unwrap();
        let framed = frame::encode(&txn).unwrap();
        for piece_bytes in [1, 7, 1000, framed.len()] {
            let mut showing = types.show_in_pieces(message.len());
            let pieces = framed.chunks(piece_bytes).flat_map(|piece| showing.push(piece).unwrap());
            assert!(pieces.collect::<Vec<u8>>() == whole, "{piece_bytes}");
        }
        assert!(types.show(message).unwrap() == whole);
    }

    #[test]
    fn zero_and_empty_fields_are_left_out_of_responses() {
        let header = ResponseHeader { cluster_id: u64::MAX, member_id: 1, revision: 0, raft_term: 2 };
        let response = StatusResponse { header: Some(header), version: "3.7.1".into(), ..Default::default() };
        let text = MessageTypes::of(Method::Status, 0).show(response.encode_to_vec().into()).unwrap();
        let told: Value = serde_json::from_slice(&text).unwrap();
        let header = json!({"cluster_id": "18446744073709551615", "member_id": "1", "raft_term": "2"});
        assert_eq!(told, json!({"header": header, "version": "3.7.1"}));
    }
}
