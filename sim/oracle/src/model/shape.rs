//! The rules for a request of the KV service that do not depend on the state of the store.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op;
use quorate_types::Error;

use crate::history::KvRequest;

/// The error for an invalid request.
pub fn check_shape(request: &KvRequest) -> Result<(), Error> {
    match request {
        KvRequest::Range(range) => check_range_shape(range),
        KvRequest::Delete(delete) if delete.key.is_empty() => Err(Error::EmptyKey),
        KvRequest::Put(put) => check_put_shape(put),
        KvRequest::Txn(txn) => check_txn_shape(txn, MAX_TXN_OPS).and_then(|()| check_overlap(txn)),
        KvRequest::Delete(_) | KvRequest::Compact(_) => Ok(()),
    }
}

/// etcd's default for `--max-txn-ops`.
pub const MAX_TXN_OPS: usize = 128;

fn check_range_shape(range: &pb::RangeRequest) -> Result<(), Error> {
    if range.key.is_empty() {
        Err(Error::EmptyKey)
    } else if !(0..3).contains(&range.sort_order) || !(0..5).contains(&range.sort_target) {
        Err(Error::InvalidSortOption)
    } else {
        Ok(())
    }
}

fn check_put_shape(put: &pb::PutRequest) -> Result<(), Error> {
    if put.key.is_empty() {
        Err(Error::EmptyKey)
    } else if put.ignore_value && !put.value.is_empty() {
        Err(Error::ValueProvided)
    } else if put.ignore_lease && put.lease != 0 {
        Err(Error::LeaseProvided)
    } else {
        Ok(())
    }
}

fn check_txn_shape(txn: &pb::TxnRequest, ops_max: usize) -> Result<(), Error> {
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if ops > ops_max {
        return Err(Error::TooManyOps);
    }
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(request_op::Request::RequestRange(range)) => check_range_shape(range)?,
            Some(request_op::Request::RequestDeleteRange(delete)) if delete.key.is_empty() => {
                return Err(Error::EmptyKey);
            }
            Some(request_op::Request::RequestPut(put)) => check_put_shape(put)?,
            Some(request_op::Request::RequestTxn(inner)) => check_txn_shape(inner, ops_max - ops)?,
            Some(_) => {}
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(())
}

/// Checks that no key is put twice, or put and deleted, on one path through the transaction. Deleting twice is allowed.
/// Here etcd takes a `range_end` of one zero byte literally, so such a range covers nothing; everywhere else it means
/// "everything from the key on".
fn check_overlap(txn: &pb::TxnRequest) -> Result<(), Error> {
    written(&txn.success)?;
    written(&txn.failure)?;
    Ok(())
}

#[derive(Default)]
struct WrittenKeys {
    puts: Vec<Bytes>,
    deletes: Vec<(Bytes, Bytes)>,
}

fn written(ops: &[pb::RequestOp]) -> Result<WrittenKeys, Error> {
    let mut all = WrittenKeys::default();
    for op in ops {
        if let Some(request_op::Request::RequestDeleteRange(delete)) = &op.request {
            all.deletes.push((delete.key.clone(), delete.range_end.clone()));
        }
    }
    // Inner transactions come first. Their two branches exclude each other, but neither may overlap with an operation
    // outside.
    for op in ops {
        let Some(request_op::Request::RequestTxn(inner)) = &op.request else { continue };
        let (then, otherwise) = (written(&inner.success)?, written(&inner.failure)?);
        let mut puts = then.puts;
        puts.extend(otherwise.puts.into_iter().filter(|key| !puts.contains(key)).collect::<Vec<_>>());
        for key in puts {
            all.add_put(key)?;
        }
        all.deletes.extend(then.deletes);
        all.deletes.extend(otherwise.deletes);
    }
    for op in ops {
        if let Some(request_op::Request::RequestPut(put)) = &op.request {
            all.add_put(put.key.clone())?;
        }
    }
    Ok(all)
}

impl WrittenKeys {
    fn add_put(&mut self, key: Bytes) -> Result<(), Error> {
        let covers = |from: &Bytes, end: &Bytes| if end.is_empty() { key == from } else { *from <= key && key < *end };
        let deleted = self.deletes.iter().any(|(from, end)| covers(from, end));
        if deleted || self.puts.contains(&key) {
            return Err(Error::DuplicateKey);
        }
        self.puts.push(key);
        Ok(())
    }
}
