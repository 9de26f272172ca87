//! Adds a prefix to the keys in requests, and removes it from the keys in responses (`--namespace`).
//!
//! Clients of the proxy then see only the keys with this prefix, and cannot reach others.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{RequestOp, ResponseOp, TxnRequest, TxnResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Error;

/// The prefix of all keys. Without one, keys stay as they are.
#[derive(Clone, Debug, Default)]
pub struct Namespace(Bytes);

/// The `range_end` of an unbounded range, which has all keys from its start key on.
const NO_END: &[u8] = &[0];

impl Namespace {
    /// The namespace with this prefix.
    pub fn new(prefix: &str) -> Self {
        Self(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    /// True if there is no prefix.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Puts a key below the prefix.
    pub fn wrap(&self, key: &mut Bytes) {
        if !self.is_empty() {
            let mut whole = BytesMut::with_capacity(self.0.len() + key.len());
            whole.put_slice(&self.0);
            whole.put_slice(key);
            *key = whole.freeze();
        }
    }

    /// Puts a required key below the prefix. An empty key is an error.
    pub fn wrap_key(&self, key: &mut Bytes) -> Result<(), Error> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        self.wrap(key);
        Ok(())
    }

    /// Puts the end of a range below the prefix. An empty `end` means a single key, and stays empty.
    pub fn wrap_end(&self, end: &mut Bytes) {
        if self.is_empty() || end.is_empty() {
            return;
        }
        if **end == *NO_END {
            *end = self.end();
        } else {
            self.wrap(end);
        }
    }

    /// The first key that sorts after all keys with the prefix.
    fn end(&self) -> Bytes {
        match self.0.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => {
                let mut end = self.0[..=last].to_vec();
                end[last] += 1;
                end.into()
            }
            None => Bytes::from_static(NO_END),
        }
    }

    /// Takes the prefix off a key. `None` if the key does not have it.
    pub fn unwrap(&self, key: &Bytes) -> Option<Bytes> {
        key.starts_with(&self.0).then(|| key.slice(self.0.len()..))
    }

    /// Takes the prefix off the key of an encoded [`KeyValue`]. An empty `row` means that there is no key-value, and
    /// stays empty.
    pub fn unwrap_row(&self, row: &mut Bytes) {
        if self.is_empty() || row.is_empty() {
            return;
        }
        if let Ok(mut decoded) = KeyValue::decode(row.clone())
            && let Some(key) = self.unwrap(&decoded.key)
        {
            decoded.key = key;
            *row = decoded.encode_to_vec().into();
        }
    }

    /// Puts all keys of a transaction below the prefix.
    pub fn wrap_txn(&self, txn: &mut TxnRequest) -> Result<(), Error> {
        for compare in &mut txn.compare {
            self.wrap_key(&mut compare.key)?;
            self.wrap_end(&mut compare.range_end);
        }
        for RequestOp { request } in txn.success.iter_mut().chain(&mut txn.failure) {
            match request {
                Some(Request::RequestRange(range)) => {
                    self.wrap_key(&mut range.key)?;
                    self.wrap_end(&mut range.range_end);
                }
                Some(Request::RequestPut(put)) => self.wrap_key(&mut put.key)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.wrap_key(&mut delete.key)?;
                    self.wrap_end(&mut delete.range_end);
                }
                Some(Request::RequestTxn(nested)) => self.wrap_txn(nested)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Takes the prefix off all keys in the response to a transaction.
    pub fn unwrap_txn(&self, txn: &mut TxnResponse) {
        for ResponseOp { response } in &mut txn.responses {
            match response {
                Some(Response::ResponseRange(range)) => range.kvs.iter_mut().for_each(|row| self.unwrap_row(row)),
                Some(Response::ResponsePut(put)) => self.unwrap_row(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => {
                    delete.prev_kvs.iter_mut().for_each(|row| self.unwrap_row(row));
                }
                Some(Response::ResponseTxn(nested)) => self.unwrap_txn(nested),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, PutResponse, RangeResponse};

    use super::*;

    fn interval(prefix: &'static [u8], key: &'static [u8], end: &'static [u8]) -> (Vec<u8>, Vec<u8>) {
        let namespace = Namespace(Bytes::from_static(prefix));
        let (mut key, mut end) = (Bytes::from_static(key), Bytes::from_static(end));
        namespace.wrap(&mut key);
        namespace.wrap_end(&mut end);
        (key.into(), end.into())
    }

    #[test]
    fn a_range_stays_within_the_prefix() {
        let cases: [[&[u8]; 5]; 7] = [
            [b"pfx/", b"a", b"", b"pfx/a", b""],
            [b"pfx/", b"abc", b"def", b"pfx/abc", b"pfx/def"],
            [b"pfx/", b"abc", b"\0", b"pfx/abc", b"pfx0"],
            [b"pfx/", b"\0", b"\0", b"pfx/\0", b"pfx0"],
            [b"\xff\xff", b"abc", b"\0", b"\xff\xffabc", b"\0"],
            [b"a\xff", b"abc", b"\0", b"a\xffabc", b"b"],
            [b"", b"abc", b"\0", b"abc", b"\0"],
        ];
        for [prefix, key, end, wrapped, wrapped_end] in cases {
            assert_eq!(interval(prefix, key, end), (wrapped.to_vec(), wrapped_end.to_vec()), "{prefix:?} {key:?}");
        }
    }

    #[test]
    fn all_keys_of_a_transaction_are_translated_at_every_depth() {
        let namespace = Namespace::new("p/");
        let put = |key: &'static str| PutRequest { key: key.into(), ..Default::default() };
        let op = |request| RequestOp { request: Some(request) };
        let nested = |key| TxnRequest { failure: vec![op(Request::RequestPut(put(key)))], ..Default::default() };
        let txn = |compare: &'static str, deleted: &'static str, end: &'static str, nested: TxnRequest| TxnRequest {
            compare: vec![Compare { key: compare.into(), ..Default::default() }],
            success: vec![
                op(Request::RequestDeleteRange(DeleteRangeRequest {
                    key: deleted.into(),
                    range_end: end.into(),
                    ..Default::default()
                })),
                op(Request::RequestTxn(nested)),
            ],
            ..Default::default()
        };
        let mut wrapped = txn("c", "d", "e", nested("f"));
        namespace.wrap_txn(&mut wrapped).unwrap();
        assert_eq!(wrapped, txn("p/c", "p/d", "p/e", nested("p/f")));
        assert_eq!(namespace.wrap_txn(&mut txn("c", "d", "e", nested(""))), Err(Error::EmptyKey));
    }

    #[test]
    fn the_prefix_is_taken_off_rows_in_responses() {
        let row = |key: &'static str| {
            Bytes::from(
                KeyValue { key: key.into(), value: "v".into(), version: 3, ..Default::default() }.encode_to_vec(),
            )
        };
        let response = |of: fn(&'static str) -> &'static str| TxnResponse {
            responses: vec![
                ResponseOp {
                    response: Some(Response::ResponseRange(RangeResponse {
                        kvs: vec![row(of("a")), row(of("b"))],
                        ..Default::default()
                    })),
                },
                ResponseOp { response: Some(Response::ResponsePut(PutResponse::default())) },
            ],
            ..Default::default()
        };
        let mut txn = response(|key| if key == "a" { "p/a" } else { "p/b" });
        Namespace::new("p/").unwrap_txn(&mut txn);
        assert_eq!(txn, response(|key| key));
        assert_eq!(Namespace::new("p/").unwrap(&"q/a".into()), None);
    }
}
