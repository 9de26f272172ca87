//! Finds the keys of an encoded request, without decoding it: the handler has consumed the decoded one, and to decode
//! it again would allocate.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_http_server::Method;

/// The name of a call's operation, and the bytes with which all its keys begin. A transaction counts for its first key.
pub fn by(method: Method, request: &[u8]) -> (&'static str, Option<&[u8]>) {
    match method {
        Method::Range | Method::RangeStream => {
            let (key, end) = key_and_end(request, 1, 2);
            (if end.is_empty() { "get" } else { "list" }, Some(shared_prefix(key, end)))
        }
        Method::Put => ("put", last(request, 1)),
        Method::DeleteRange => ("delete", Some(range(request))),
        Method::Txn => ("txn", first_of_txn(request)),
        Method::Lock | Method::Unlock | Method::Campaign | Method::Leader | Method::Observe => {
            (method.name(), last(request, 1))
        }
        Method::Proclaim | Method::Resign => (method.name(), last(request, 1).and_then(|leader| last(leader, 1))),
        _ => (method.name(), None),
    }
}

/// The bytes with which all keys of a range begin. For a later page of a list, that is the prefix of the whole list.
pub fn shared_prefix<'a>(key: &'a [u8], end: &[u8]) -> &'a [u8] {
    if end.is_empty() {
        return key;
    }
    let equal = key.iter().zip(end).take_while(|(left, right)| left == right).count();
    // The range from `a/` to `a0` only has keys that begin with `a/`.
    let is_next = end.len() == equal + 1 && key.get(equal).is_some_and(|byte| byte.checked_add(1) == Some(end[equal]));
    if end == [0] { &[] } else { &key[..equal + usize::from(is_next)] }
}

/// The keys of a RangeRequest or a DeleteRangeRequest.
fn range(request: &[u8]) -> &[u8] {
    let (key, end) = key_and_end(request, 1, 2);
    shared_prefix(key, end)
}

fn first_of_txn(mut txn: &[u8]) -> Option<&[u8]> {
    loop {
        let (number, first) = fields(txn).find(|(number, _)| (1..=3).contains(number))?;
        if number == 1 {
            let (key, end) = key_and_end(first, 3, 64);
            return Some(shared_prefix(key, end));
        }
        match fields(first).last()? {
            (1 | 3, request) => return Some(range(request)),
            (2, put) => return last(put, 1),
            (_, nested) => txn = nested,
        }
    }
}

fn key_and_end(message: &[u8], key_number: u32, end_number: u32) -> (&[u8], &[u8]) {
    fields(message).fold((&[], &[]), |(key, end), (number, content)| match number {
        _ if number == key_number => (content, end),
        _ if number == end_number => (key, content),
        _ => (key, end),
    })
}

/// If a field is repeated, protobuf takes the last one.
fn last(message: &[u8], wanted: u32) -> Option<&[u8]> {
    fields(message).filter(|(number, _)| *number == wanted).last().map(|(_, content)| content)
}

/// The fields of `message` that have a length, with their numbers. They end at the first mistake.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        // At the end `decode_key` would allocate an error.
        while !message.is_empty() {
            let (number, kind) = decode_key(&mut message).ok()?;
            if kind == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                return Some((number, message.split_off(..length)?));
            }
            skip_field(kind, number, &mut message, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_proto::etcdserverpb::request_op::Request;
    use quorate_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};

    use super::*;

    #[test]
    fn a_range_counts_for_the_prefix_of_all_its_keys() {
        for (key, end, wanted) in [
            ("/a/b", "", "/a/b"),
            ("/a/", "/a0", "/a/"),
            ("/a/b/c\0", "/a0", "/a/"),
            ("/a/b", "/a/x", "/a/"),
            ("/a/b", "/a/c/d", "/a/"),
            ("/a/", "\0", ""),
            ("\0", "\0", ""),
            ("a", "a", "a"),
        ] {
            assert_eq!(shared_prefix(key.as_bytes(), end.as_bytes()), wanted.as_bytes(), "{key:?} to {end:?}");
        }
    }

    #[test]
    fn a_transaction_counts_for_its_first_key_and_never_for_a_value() {
        let only = |request| TxnRequest { failure: vec![RequestOp { request: Some(request) }], ..Default::default() };
        let put = |key: &'static str| PutRequest { key: key.into(), value: "secret".into(), ..Default::default() };
        let nested = only(Request::RequestTxn(only(Request::RequestPut(put("p")))));
        let compare = Compare { key: "c/".into(), range_end: "c0".into(), ..Default::default() };
        for (txn, wanted) in [
            (TxnRequest { compare: vec![compare], ..nested.clone() }, Some("c/")),
            (nested, Some("p")),
            (only(Request::RequestPut(put(""))), None),
            (TxnRequest::default(), None),
        ] {
            assert_eq!(by(Method::Txn, &txn.encode_to_vec()), ("txn", wanted.map(str::as_bytes)));
        }
    }
}
