//! Decodes transactions and their responses that are nested deeper than prost's limit of 100 messages.
//!
//! This module follows the nesting, and leaves all other fields to prost. So the rules are the same at any depth.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key};
use prost::{DecodeError, Message};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{RequestOp, ResponseOp, TxnRequest, TxnResponse};

/// The most levels of a client's transaction, the outermost included. Each level but the last uses up one of
/// `--max-txn-ops`, so this limit counts only if that is raised. It bounds the stack of all code that follows the
/// levels: a level of JSON takes over 2 KiB of a reactor's 2 MiB.
pub const TXN_DEPTH_MAX: usize = 256;

/// The most levels of messages in a request: a transaction and an operation for each level, and the last one's content.
pub const MESSAGE_DEPTH_MAX: usize = 2 * TXN_DEPTH_MAX + 1;

/// The field of an operation, or of its response, that has a transaction.
const NESTED_FIELD: u32 = 4;

/// A message with operations that can contain a message of its own type.
pub trait Nesting: Message + Default {
    /// An operation.
    type Op: Message + Default;

    /// The list of operations in the field `number`, if that is one.
    fn ops(&mut self, number: u32) -> Option<&mut Vec<Self::Op>>;

    /// Takes the nested message out of `op`.
    fn take_nested(op: &mut Self::Op) -> Option<Self>;

    /// The operation that consists of this message.
    fn into_op(self) -> Self::Op;
}

impl Nesting for TxnRequest {
    type Op = RequestOp;

    fn ops(&mut self, number: u32) -> Option<&mut Vec<RequestOp>> {
        match number {
            2 => Some(&mut self.success),
            3 => Some(&mut self.failure),
            _ => None,
        }
    }

    fn take_nested(op: &mut RequestOp) -> Option<Self> {
        if let Request::RequestTxn(nested) = op.request.take()? { Some(nested) } else { None }
    }

    fn into_op(self) -> RequestOp {
        RequestOp { request: Some(Request::RequestTxn(self)) }
    }
}

impl Nesting for TxnResponse {
    type Op = ResponseOp;

    fn ops(&mut self, number: u32) -> Option<&mut Vec<ResponseOp>> {
        (number == 3).then_some(&mut self.responses)
    }

    fn take_nested(op: &mut ResponseOp) -> Option<Self> {
        if let Response::ResponseTxn(nested) = op.response.take()? { Some(nested) } else { None }
    }

    fn into_op(self) -> ResponseOp {
        ResponseOp { response: Some(Response::ResponseTxn(self)) }
    }
}

/// Why a transaction cannot be decoded.
#[derive(Debug)]
pub enum NestedError {
    /// It has more than [`TXN_DEPTH_MAX`] levels.
    TooDeep,
    /// It is not valid protobuf.
    Invalid(DecodeError),
}

impl From<DecodeError> for NestedError {
    fn from(error: DecodeError) -> Self {
        Self::Invalid(error)
    }
}

/// Adds the fields in `data` to `txn`.
pub fn merge<T: Nesting>(txn: &mut T, data: Bytes) -> Result<(), NestedError> {
    merge_level(txn, data, TXN_DEPTH_MAX)
}

fn merge_level<T: Nesting>(txn: &mut T, mut data: Bytes, levels_left: usize) -> Result<(), NestedError> {
    let levels_left = levels_left.checked_sub(1).ok_or(NestedError::TooDeep)?;
    while !data.is_empty() {
        let (number, wire_type) = decode_key(&mut data)?;
        match txn.ops(number) {
            Some(ops) => ops.push(operation::<T>(content(wire_type, &mut data)?, levels_left)?),
            None => merge_plain(txn, number, wire_type, &mut data)?,
        }
    }
    Ok(())
}

fn operation<T: Nesting>(mut data: Bytes, levels_left: usize) -> Result<T::Op, NestedError> {
    let mut op = T::Op::default();
    while !data.is_empty() {
        let (number, wire_type) = decode_key(&mut data)?;
        if number == NESTED_FIELD {
            // In protobuf, a message that comes twice is merged.
            let mut nested = T::take_nested(&mut op).unwrap_or_default();
            merge_level(&mut nested, content(wire_type, &mut data)?, levels_left)?;
            op = nested.into_op();
        } else {
            merge_plain(&mut op, number, wire_type, &mut data)?;
        }
    }
    Ok(op)
}

/// Not inlined, so that the stack does not have its variables at each level.
#[inline(never)]
fn merge_plain(into: &mut impl Message, number: u32, wire_type: WireType, data: &mut Bytes) -> Result<(), DecodeError> {
    into.merge_field(number, wire_type, data, DecodeContext::default())
}

fn content(wire_type: WireType, data: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut content = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut content, data, DecodeContext::default())?;
    Ok(content)
}
