//! Decodes messages that etcd has accepted and written, and that prost refuses. A member that could not read such an
//! entry would stop at it, and again at each start.
//!
//! | what etcd writes | which releases | what it becomes |
//! |---|---|---|
//! | a field that it has not understood, with the client's bytes: a known number with another wire type, or an unknown one that breaks the rules of protobuf | all | nothing |
//! | a string that is not UTF-8 | up to 3.6 | a string with a stand-in for each invalid byte ([`text`]) |
//! | transactions that are nested deeper than prost's limit | all | the same transactions |
//!
//! prost tries first, so ordinary messages cost nothing more.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::{Buf as _, Bytes};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost::{DecodeError, Message};
use prost_types::field_descriptor_proto::Type;
use prost_types::{FieldDescriptorProto, FileDescriptorSet};

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest};

/// The deepest nesting of transactions. etcd 3.7 reads half as many levels, and no release accepts more than its
/// `--max-txn-ops`.
pub const TXN_DEPTH_MAX: usize = 10_000;

/// A byte that is no part of valid UTF-8 becomes this character plus its value: the last ones for private use.
const FIRST_STAND_IN: u32 = 0x10_FF00;

const TXN: &str = ".etcdserverpb.TxnRequest";

/// The fields of each message, by the message's full name with a dot before it.
static FIELDS: LazyLock<BTreeMap<String, Vec<FieldDescriptorProto>>> = LazyLock::new(|| {
    let files = FileDescriptorSet::decode(crate::DESCRIPTORS).expect("the build has encoded them").file;
    let mut fields = BTreeMap::new();
    for file in &files {
        for message in &file.message_type {
            fields.insert(format!(".{}.{}", file.package(), message.name()), message.field.clone());
        }
    }
    fields
});

/// Decodes the message with the full name `name`, such as `.authpb.User`. It must not contain transactions.
///
/// # Errors
/// etcd cannot read the data either.
pub fn decode<M: Message + Default>(name: &str, data: Bytes) -> Result<M, DecodeError> {
    M::decode(data.clone()).or_else(|error| decode_cleaned(name, data).ok_or(error))
}

/// Decodes the request in a log entry, if prost has refused it. `None` if etcd cannot read it either.
pub fn request(data: Bytes) -> Option<InternalRaftRequest> {
    let mut request: InternalRaftRequest = decode_cleaned(".etcdserverpb.InternalRaftRequest", data.clone())?;
    if let Some(txn) = message_in(data, 6) {
        request.txn = Some(transaction(txn)?);
    }
    Some(request)
}

/// Returns the bytes of a Go string as text. Different bytes give different texts, so two names never become one.
pub fn text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().filter_map(|byte| char::from_u32(FIRST_STAND_IN + u32::from(*byte))));
    }
    text
}

/// Returns the bytes from which [`text`] has made a text.
pub fn bytes_of(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match u8::try_from(u32::from(character).wrapping_sub(FIRST_STAND_IN)) {
            Ok(byte) if !byte.is_ascii() => bytes.push(byte),
            _ => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

fn decode_cleaned<M: Message + Default>(name: &str, data: Bytes) -> Option<M> {
    M::decode(Bytes::from(cleaned(name, data)?)).ok()
}

/// Encodes a message anew, with the fields that etcd understands. Transactions are left out, which bounds the recursion.
fn cleaned(name: &str, mut data: Bytes) -> Option<Vec<u8>> {
    let (known, mut out) = (FIELDS.get(name)?, Vec::new());
    while !data.is_empty() {
        let (number, value) = next_field(&mut data)?;
        let Some(field) = known.iter().find(|field| u64::try_from(field.number()) == Ok(number)) else { continue };
        let number = field.number().unsigned_abs();
        let content = match (field.r#type(), value) {
            (Type::Bytes, Value::Bytes(bytes)) => bytes.into(),
            (Type::String, Value::Bytes(bytes)) => text(&bytes).into_bytes(),
            (Type::Message, Value::Bytes(bytes)) if field.type_name() != TXN => cleaned(field.type_name(), bytes)?,
            (Type::Int64 | Type::Uint64 | Type::Bool | Type::Enum, Value::Number(value)) => {
                encode_key(number, WireType::Varint, &mut out);
                encode_varint(value, &mut out);
                continue;
            }
            _ => continue,
        };
        encode_key(number, WireType::LengthDelimited, &mut out);
        encode_varint(content.len() as u64, &mut out);
        out.extend(content);
    }
    Some(out)
}

/// A transaction that is being decoded.
struct OpenTxn {
    txn: TxnRequest,
    /// Its fields that were not read yet.
    rest: Bytes,
    /// True if it belongs to the operations that its parent runs on success.
    is_on_success: bool,
}

/// Decodes a transaction without recursion.
fn transaction(data: Bytes) -> Option<TxnRequest> {
    let mut open = vec![OpenTxn { txn: TxnRequest::default(), rest: data, is_on_success: true }];
    while open.len() <= TXN_DEPTH_MAX {
        let innermost = open.last_mut()?;
        let (op, is_on_success) = if innermost.rest.is_empty() {
            let OpenTxn { txn, is_on_success, .. } = open.pop()?;
            if open.is_empty() {
                return Some(txn);
            }
            (RequestOp { request: Some(Request::RequestTxn(txn)) }, is_on_success)
        } else {
            match next_field(&mut innermost.rest)? {
                (1, Value::Bytes(compare)) => {
                    innermost.txn.compare.push(decode(".etcdserverpb.Compare", compare).ok()?);
                    continue;
                }
                (number @ (2 | 3), Value::Bytes(op)) => match message_in(op.clone(), 4) {
                    Some(rest) => {
                        open.push(OpenTxn { txn: TxnRequest::default(), rest, is_on_success: number == 2 });
                        continue;
                    }
                    None => (decode(".etcdserverpb.RequestOp", op).ok()?, number == 2),
                },
                _ => continue,
            }
        };
        let parent = &mut open.last_mut()?.txn;
        if is_on_success { &mut parent.success } else { &mut parent.failure }.push(op);
    }
    None
}

/// The message in the field `number`. etcd has encoded the data, so they have at most one.
fn message_in(mut data: Bytes, number: u64) -> Option<Bytes> {
    std::iter::from_fn(|| next_field(&mut data)).find_map(|field| match field {
        (found, Value::Bytes(message)) if found == number => Some(message),
        _ => None,
    })
}

enum Value {
    Number(u64),
    Bytes(Bytes),
    /// A group or a number of fixed size, which no message of etcd has.
    Other,
}

/// Takes the next field. Accepts all that any release of etcd skips: the end of a group may have another number than
/// its beginning, and a number may have more than 64 bits.
fn next_field(data: &mut Bytes) -> Option<(u64, Value)> {
    let (mut group, mut depth) = (None, 0_usize);
    loop {
        let key = varint(data)?;
        let value = match key & 7 {
            0 => Value::Number(varint(data)?),
            1 => take(data, 8).map(|_| Value::Other)?,
            2 => Value::Bytes(varint(data).and_then(|len| take(data, len))?),
            3 => {
                depth += 1;
                group.get_or_insert(key >> 3);
                continue;
            }
            4 => {
                depth = depth.checked_sub(1)?;
                Value::Other
            }
            5 => take(data, 4).map(|_| Value::Other)?,
            _ => return None,
        };
        if depth == 0 {
            return Some((group.unwrap_or(key >> 3), value));
        }
    }
}

fn take(data: &mut Bytes, len: u64) -> Option<Bytes> {
    usize::try_from(len).ok().filter(|len| *len <= data.len()).map(|len| data.split_to(len))
}

fn varint(data: &mut Bytes) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = data.try_get_u8().ok()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::PutRequest;

    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut out);
        out
    }

    fn put() -> PutRequest {
        PutRequest { key: "k".into(), ..PutRequest::default() }
    }

    #[test]
    fn fields_that_etcd_has_not_understood_are_left_out() {
        let odd: [&[u8]; 6] = [
            b"\x10\x01",
            b"\x1a\x02ab",
            b"\x0b\x0a\x01x\x0c",
            b"\x7b\x00\x00\x74",
            b"\x78\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
            b"\xf8\x80\x80\x80\x80\x01\x01",
        ];
        for odd in odd {
            let data = Bytes::from(field(4, &[b"\x0a\x01k", odd].concat()));
            assert!(InternalRaftRequest::decode(data.clone()).is_err(), "prost reads {odd:x?}");
            assert_eq!(request(data).and_then(|request| request.put), Some(put()), "{odd:x?}");
        }
        for broken in [&b"\x12\x05a"[..], b"\x0c", b"\x0b", b"\x0e"] {
            assert_eq!(request(field(4, broken).into()), None, "{broken:x?}");
        }
    }

    #[test]
    fn transactions_keep_their_branches_and_their_order_at_any_depth() {
        let op = |request| RequestOp { request: Some(request) };
        let mut txn = TxnRequest::default();
        for level in 0..128 {
            let ops = vec![op(Request::RequestPut(put())), op(Request::RequestTxn(txn)), RequestOp::default()];
            let (success, failure) = if level % 3 == 0 { (Vec::new(), ops) } else { (ops, Vec::new()) };
            txn = TxnRequest { compare: vec![Default::default(); level % 2], success, failure };
        }
        let sent = InternalRaftRequest { id: 7, txn: Some(txn), ..InternalRaftRequest::default() };
        assert!(request(sent.encode_to_vec().into()) == Some(sent));
    }

    #[test]
    fn names_that_are_not_utf_8_stay_apart_and_come_back() {
        let name = |bytes: &[u8]| request(field(1200, &field(1, bytes)).into()).unwrap().auth_role_add.unwrap().name;
        assert_ne!(name(b"a\xff"), name(b"a\xfe"));
        for bytes in [&b"a\xff"[..], b"\xc3", "äß".as_bytes(), b"\xe2\x82x"] {
            assert_eq!(bytes_of(&name(bytes)), bytes);
        }
    }
}
