//! Validates requests before they reach the store. The checks and their order are etcd's.
//!
//! Source: etcd `server/etcdserver/api/v3rpc/key.go`, `server/etcdserver/txn/util.go`. The order decides which error a
//! client gets for a request with two mistakes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_http_server::grpc;
use quorate_http_server::grpc::nested::TXN_DEPTH_MAX;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_types::Error;
use tonic::Status;

/// Checks a Range request.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Checks a RangeStream request. Only a range in key order and without revision filters can be served in pieces.
pub fn range_stream(request: &RangeRequest) -> Result<(), Status> {
    range(request).map_err(grpc::status)?;
    let natural = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !natural {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if filters != [0; 4] {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

/// Checks a Put request.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Checks a DeleteRange request.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Checks a Txn request: first each operation, then whether operations conflict.
pub fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), Error> {
    txn_ops(request, ops_max, TXN_DEPTH_MAX)?;
    overlaps(&request.success)?;
    overlaps(&request.failure)
}

fn txn_ops(request: &TxnRequest, ops_max: usize, depth_left: usize) -> Result<(), Error> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    // A nested transaction shares the limit with its parents: their operations are subtracted from it.
    let Some(left) = ops_max.checked_sub(ops) else { return Err(Error::TooManyOps) };
    let Some(depth_left) = depth_left.checked_sub(1) else { return Err(Error::TooManyOps) };
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestRange(request)) => range(request)?,
            Some(Op::RequestPut(request)) => put(request)?,
            Some(Op::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Op::RequestTxn(request)) => txn_ops(request, left, depth_left)?,
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(())
}

/// Refuses a list of operations that puts a key twice, or puts and deletes it.
fn overlaps(ops: &[RequestOp]) -> Result<(), Error> {
    match ops {
        // The usual transaction has one operation, which cannot conflict.
        [] => Ok(()),
        [op] if !matches!(op.request, Some(Op::RequestTxn(_))) => Ok(()),
        _ => changes(ops).map(drop),
    }
}

/// The keys that a list of operations puts and deletes, with those of nested transactions.
///
/// Only one branch of a nested transaction will run, so both may put the same key. Neither branch may conflict with the
/// list around it. As in etcd, a delete in a nested transaction conflicts with the puts of later nested transactions,
/// and with all puts of this list.
fn changes(ops: &[RequestOp]) -> Result<(BTreeSet<Bytes>, KeyRanges), Error> {
    let mut deletes = KeyRanges::default();
    for op in ops {
        if let Some(Op::RequestDeleteRange(request)) = &op.request {
            deletes.insert_request(request);
        }
    }
    let mut puts = BTreeSet::new();
    for op in ops {
        let Some(Op::RequestTxn(request)) = &op.request else { continue };
        let (puts_then, deletes_then) = changes(&request.success)?;
        let (puts_else, deletes_else) = changes(&request.failure)?;
        if [&puts_then, &puts_else].into_iter().any(|keys| !keys.is_disjoint(&puts) || deletes.contains_any(keys)) {
            return Err(Error::DuplicateKey);
        }
        for mut keys in [puts_then, puts_else] {
            // The smaller set moves, or each key would move once for each level above it.
            if keys.len() > puts.len() {
                std::mem::swap(&mut keys, &mut puts);
            }
            puts.extend(keys);
        }
        deletes.extend(deletes_then);
        deletes.extend(deletes_else);
    }
    for op in ops {
        let Some(Op::RequestPut(request)) = &op.request else { continue };
        if deletes.contains(&request.key) || !puts.insert(request.key.clone()) {
            return Err(Error::DuplicateKey);
        }
    }
    Ok((puts, deletes))
}

/// A set of keys as disjoint ranges, each with its start and its exclusive end.
#[derive(Default)]
struct KeyRanges {
    ends: BTreeMap<Bytes, Bytes>,
}

impl KeyRanges {
    /// Adds the range that a delete names.
    ///
    /// A range end of one zero byte means all keys from the start on. etcd takes it as an ordinary end here, so such a
    /// delete adds nothing, and does not conflict with a put.
    fn insert_request(&mut self, request: &DeleteRangeRequest) {
        let end = if request.range_end.is_empty() {
            let mut next = Vec::with_capacity(request.key.len() + 1);
            next.extend_from_slice(&request.key);
            next.push(0);
            next.into()
        } else {
            request.range_end.clone()
        };
        self.insert(request.key.clone(), end);
    }

    fn insert(&mut self, mut start: Bytes, mut end: Bytes) {
        if start >= end {
            return;
        }
        if let Some((left, left_end)) = self.ends.range::<Bytes, _>(..=&start).next_back()
            && *left_end >= start
        {
            end = end.max(left_end.clone());
            start = left.clone();
        }
        while let Some((right, right_end)) = self.ends.range::<Bytes, _>(&start..=&end).next() {
            end = end.max(right_end.clone());
            let right = right.clone();
            self.ends.remove(&right);
        }
        self.ends.insert(start, end);
    }

    fn extend(&mut self, mut other: KeyRanges) {
        if other.ends.len() > self.ends.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.ends {
            self.insert(start, end);
        }
    }

    fn contains_any(&self, keys: &BTreeSet<Bytes>) -> bool {
        match keys.len() < self.ends.len() {
            true => keys.iter().any(|key| self.contains(key)),
            false => self.ends.iter().any(|(start, end)| keys.range::<Bytes, _>(start..end).next().is_some()),
        }
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.ends.range::<Bytes, _>(..=key).next_back().is_some_and(|(_, end)| key < end)
    }
}

/// True if every operation is a serializable range, which needs no agreement with the cluster.
pub fn is_serializable(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}

#[cfg(test)]
mod tests;
