//! Limits the elements in the lists of a request before it is decoded.
//!
//! An empty operation of a transaction takes two bytes in a request, and more than a hundred once it is decoded. So the
//! limit on the size of a request alone would not limit its memory.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};
use quorate_http_server::Method;
use quorate_http_server::grpc::nested::MESSAGE_DEPTH_MAX;
use quorate_http_server::grpc::{self, descriptors};
use quorate_types::Error;
use tonic::Status;

/// The limit, unless `--max-txn-ops` is very high.
const ELEMENTS_MAX: usize = 1 << 16;

/// The most elements in all lists of a request. `txn_ops_max` is the limit for each of the three lists of a
/// transaction.
pub fn most(txn_ops_max: usize) -> usize {
    ELEMENTS_MAX.max(txn_ops_max.saturating_mul(3))
}

/// The error for a request of `method` with too many elements.
pub fn too_many(method: Method) -> Status {
    grpc::status(if method == Method::Txn { Error::TooManyOps } else { Error::RequestTooLarge })
}

/// Refuses a request with more than `elements_max` elements.
pub fn check(method: Method, message: &[u8], elements_max: usize) -> Result<(), Status> {
    // An element takes at least two bytes.
    let may_exceed = message.len() / 2 > elements_max;
    if may_exceed
        && descriptors::of(method).is_some_and(|it| count(&it.input(), message, MESSAGE_DEPTH_MAX) > elements_max)
    {
        return Err(too_many(method));
    }
    Ok(())
}

/// Does not count below `depth_left` levels, which the decoder refuses.
fn count(kind: &MessageDescriptor, message: &[u8], depth_left: usize) -> usize {
    let Some(depth_left) = depth_left.checked_sub(1) else { return 0 };
    let in_field = |wire: WireField<'_>| {
        let field = kind.get_field(wire.number)?;
        let nested = match field.kind() {
            Kind::Message(kind) => count(&kind, wire.content, depth_left),
            _ => 0,
        };
        Some(usize::from(field.is_list()) + nested)
    };
    wire_fields(message).filter_map(in_field).sum()
}

/// A field of an encoded message.
#[derive(Clone, Copy)]
pub struct WireField<'a> {
    pub number: u32,
    /// The length of the field with its tag.
    pub len_bytes: usize,
    /// The content of a field that has a length. Empty for other fields.
    pub content: &'a [u8],
}

/// The fields of an encoded message, up to the first invalid one.
pub fn wire_fields(mut rest: &[u8]) -> impl Iterator<Item = WireField<'_>> {
    std::iter::from_fn(move || {
        let before = rest.len();
        if before == 0 {
            return None;
        }
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let mut content = &rest[..0];
        if wire_type == WireType::LengthDelimited {
            let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            (content, rest) = rest.split_at_checked(len)?;
        } else {
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        }
        Some(WireField { number, len_bytes: before - rest.len(), content })
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, request_op};

    use super::*;

    #[test]
    fn the_elements_of_nested_transactions_count_together() {
        let inner = TxnRequest { compare: vec![Compare::default(); 9], ..Default::default() };
        let op = RequestOp { request: Some(request_op::Request::RequestTxn(inner)) };
        let txn = TxnRequest { success: vec![op.clone(); 5], failure: vec![op; 5], ..Default::default() };
        assert!(check(Method::Txn, &txn.encode_to_vec(), 100).is_ok());
        let refused = check(Method::Txn, &txn.encode_to_vec(), 99).unwrap_err();
        assert_eq!(refused.message(), Error::TooManyOps.message());
        assert!(check(Method::Txn, &[0xff; 1000], 1).is_ok(), "the decoder reports invalid bytes");
    }
}
