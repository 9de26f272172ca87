//! gRPC's framing. Before each message come a flag byte, which is 1 if the message is compressed, and four bytes with
//! the length.
//!
//! This crate does not use tonic's server for that. tonic copies each message, takes two 8 KiB buffers and four
//! allocations for each call, and refuses large messages with an error text that differs from etcd's. Errors here have
//! the texts of grpc-go, because etcd's clients may compare them.
//!
//! The member's handlers, the JSON gateway and the gRPC proxy encode and decode messages with it.

use std::any::Any;

use bytes::{Bytes, BytesMut};
use prost::{DecodeError, Message};
use quorate_proto::etcdserverpb::{TxnRequest, TxnResponse};
use quorate_types::Error;
use tonic::Status;

use super::nested::{self, NestedError};
use super::status;

/// The length of a message's prefix.
pub const PREFIX_BYTES: usize = 5;

/// Reads the prefix of a message: whether the message is compressed, and its length with the prefix. `None` if the
/// prefix is incomplete.
#[inline]
pub fn total_bytes(received: &[u8], limit_bytes: usize) -> Result<Option<(bool, usize)>, Status> {
    let Some(prefix) = received.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let [flag, length @ ..] = *prefix;
    let length = u32::from_be_bytes(length) as usize;
    if length > limit_bytes {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message larger than max ({length} vs. {limit_bytes})"
        )));
    }
    match flag {
        0 | 1 => Ok(Some((flag == 1, PREFIX_BYTES + length))),
        other => Err(Status::internal(format!("grpc: received unexpected payload format {other}"))),
    }
}

/// The length of the first message in `responses`, including its prefix. This server must have encoded `responses`,
/// because the prefix is not validated. `None` if the prefix is incomplete.
#[inline]
pub fn framed_bytes(responses: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *responses.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES + u32::from_be_bytes(length) as usize)
}

/// Decodes a message. Errors are those of grpc-go, and a transaction with too many levels has too many operations.
pub fn decode<M: Message + Default + 'static>(message: Bytes) -> Result<M, Status> {
    M::decode(message.clone()).or_else(|error| {
        let mut decoded = M::default();
        decode_deep(&mut decoded, message, error).map(|()| decoded)
    })
}

/// Decodes a message that prost has refused with `error`, if it is a transaction or a response with many levels.
fn decode_deep(into: &mut dyn Any, message: Bytes, error: DecodeError) -> Result<(), Status> {
    let merged = if !is_too_deep(&error) {
        Err(NestedError::Invalid(error))
    } else if let Some(request) = into.downcast_mut::<TxnRequest>() {
        nested::merge(request, message)
    } else if let Some(response) = into.downcast_mut::<TxnResponse>() {
        nested::merge(response, message)
    } else {
        Err(NestedError::Invalid(error))
    };
    merged.map_err(|error| match error {
        NestedError::TooDeep => status(Error::TooManyOps),
        NestedError::Invalid(error) => Status::internal(format!("grpc: error unmarshalling request: {error}")),
    })
}

/// True if prost has stopped at its limit of 100 levels of messages.
pub fn is_too_deep(error: &DecodeError) -> bool {
    error.to_string().ends_with("recursion limit reached")
}

/// Encodes a message with its prefix, in one allocation.
pub fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
    append(&mut buffer, message)?;
    Ok(buffer.freeze())
}

/// The prefix of an uncompressed message of `length` bytes.
#[inline]
pub fn prefix(length: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let announced = i32::try_from(length).map_err(|_| {
        Status::resource_exhausted(format!("grpc: trying to send message larger than max ({length} vs. {})", i32::MAX))
    })?;
    let [a, b, c, d] = announced.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// Appends a message with its prefix to `buffer`. An error leaves `buffer` unchanged.
pub fn append(buffer: &mut BytesMut, message: &impl Message) -> Result<(), Status> {
    let length = message.encoded_len();
    let (prefix, end) = (prefix(length)?, buffer.len() + PREFIX_BYTES + length);
    buffer.reserve(PREFIX_BYTES + length);
    buffer.extend_from_slice(&prefix);
    message.encode_raw(buffer);
    quorate_runtime::work::on_bytes(length);
    assert!(buffer.len() == end, "a message has the length that it announced");
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op};
    use tonic::Code;

    use super::*;

    #[test]
    fn invalid_protobuf_is_an_internal_error() {
        let status = decode::<RangeRequest>(Bytes::from_static(b"\xff\xff\xff")).unwrap_err();
        assert_eq!(status.code(), Code::Internal);
        assert!(status.message().starts_with("grpc: error unmarshalling request: "), "{status}");
    }

    #[test]
    fn transactions_are_decoded_up_to_the_limit_of_levels() {
        let nest = |child| TxnRequest {
            success: vec![RequestOp { request: Some(request_op::Request::RequestTxn(child)) }],
            ..Default::default()
        };
        let deepest = (1..nested::TXN_DEPTH_MAX).fold(TxnRequest::default(), |child, _| nest(child));
        assert!(decode::<TxnRequest>(deepest.encode_to_vec().into()).unwrap() == deepest);
        let status = decode::<TxnRequest>(nest(deepest).encode_to_vec().into()).unwrap_err();
        assert_eq!(status.message(), Error::TooManyOps.message());
    }
}
