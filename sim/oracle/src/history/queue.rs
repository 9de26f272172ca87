//! The writes that the lock service and the election service make for their callers, as KV requests. With them the
//! checkers find the call that made a revision.
//!
//! Both services keep a queue for each name: every caller puts a key, and the oldest key wins.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;

use super::KvRequest;

/// The prefix of all keys in the queue of `name`.
pub fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key of the caller with this lease in the queue of `name`.
pub fn key(name: &[u8], lease: i64) -> Bytes {
    [name, format!("/{lease:x}").as_bytes()].concat().into()
}

/// Enters the queue: puts `key` if it does not exist.
pub fn enter(key: &Bytes, value: &Bytes, lease: i64) -> KvRequest {
    put_if(key, CompareResult::Equal, 0, value, lease)
}

/// Replaces the value of `key` if its create revision is `created`. If `created` is `None`, the key only has to exist.
pub fn replace(key: &Bytes, created: Option<i64>, value: &Bytes, lease: i64) -> KvRequest {
    match created {
        Some(revision) => put_if(key, CompareResult::Equal, revision, value, lease),
        None => put_if(key, CompareResult::Greater, 0, value, lease),
    }
}

/// Leaves the queue: deletes `key`.
pub fn leave(key: &Bytes) -> KvRequest {
    KvRequest::Delete(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() })
}

/// Compares the revision at which `key` was created. It is 0 if the key does not exist.
pub fn created(key: &Bytes, result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn put_if(key: &Bytes, result: CompareResult, revision: i64, value: &Bytes, lease: i64) -> KvRequest {
    let put = pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
    KvRequest::Txn(pb::TxnRequest {
        compare: vec![created(key, result, revision)],
        success: vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }],
        failure: Vec::new(),
    })
}
