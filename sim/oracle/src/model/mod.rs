//! A model of the store: etcd's rules for the KV service, over an ordered map that keeps the whole history of each key.
//!
//! It is simple and slow, and shares no code with `quorate-store`. It keeps every version of every key, and serves any
//! request at any revision. Writes are executed in the order of their revisions, and reads at the revision in their
//! header. The checkers judge the end of leases and compacted revisions. Only scripted tests, which know when these
//! happen, tell the model of them.

mod range;
mod shape;
#[cfg(test)]
mod tests;
pub mod v2;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{request_op, response_op};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Error;

use crate::history::{KvRequest, KvResponse, RevisionDiff, contains};

pub(crate) use range::shows_all;
pub use shape::{MAX_TXN_OPS, check_shape};

/// The history of all keys.
#[derive(Clone, Default)]
pub struct Model {
    revision: i64,
    keys: BTreeMap<Bytes, Vec<KeyVersion>>,
    /// The leases that may have been granted. The checkers judge when each of them existed.
    leases: BTreeSet<i64>,
    /// The revision of the last compaction that the model was told of.
    compacted: Option<i64>,
}

/// One version of a key. A version without a key-value is a deletion.
#[derive(Clone, Debug)]
struct KeyVersion {
    revision: i64,
    alive: Option<KeyValue>,
}

/// The row of a key at `revision`.
fn state_at(history: &[KeyVersion], revision: i64) -> Option<&KeyValue> {
    let later = history.partition_point(|row| row.revision <= revision);
    history[..later].last()?.alive.as_ref()
}

/// The changes of a request: the new row of each key, or `None` if it is deleted, in the order of the writes.
pub type KeyChanges = Vec<(Bytes, Option<KeyValue>)>;

impl Model {
    /// An empty store at revision 1.
    pub fn new() -> Self {
        Self::with_leases(BTreeSet::new())
    }

    /// An empty store in which keys can be attached to these leases at any time.
    pub(crate) fn with_leases(leases: BTreeSet<i64>) -> Self {
        Self { revision: 1, keys: BTreeMap::new(), leases, compacted: None }
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Executes a request as the next one. The header of the response contains only the revision.
    pub fn execute(&mut self, request: &KvRequest) -> Result<KvResponse, Error> {
        self.execute_and_tell(request).0
    }

    /// Executes a request as the next one, and also returns its changes.
    pub(crate) fn execute_and_tell(&mut self, request: &KvRequest) -> (Result<KvResponse, Error>, KeyChanges) {
        let (response, changes) = self.try_at(request, self.revision);
        self.commit(&changes);
        (response, changes)
    }

    fn commit(&mut self, changes: &KeyChanges) {
        self.revision += i64::from(!changes.is_empty());
        for (key, alive) in changes {
            self.keys
                .entry(key.clone())
                .or_default()
                .push(KeyVersion { revision: self.revision, alive: alive.clone() });
        }
    }

    /// Makes `revision` the newest one, without a change.
    pub(crate) fn skip_to(&mut self, revision: i64) {
        self.revision = revision;
    }

    /// Lets keys be attached to a lease from now on.
    pub fn grant(&mut self, lease: i64) {
        self.leases.insert(lease);
    }

    /// Ends a lease, and returns the deletions of its keys.
    pub fn revoke(&mut self, lease: i64) -> KeyChanges {
        self.leases.remove(&lease);
        let changes = self.keys_of_lease(lease, self.revision).into_iter().map(|key| (key, None)).collect();
        self.commit(&changes);
        changes
    }

    /// Refuses reads below `revision` from now on.
    pub fn compact(&mut self, revision: i64) {
        self.compacted = Some(revision);
    }

    /// The revision of the last compaction, or -1 as in etcd.
    pub fn compacted(&self) -> i64 {
        self.compacted.unwrap_or(-1)
    }

    /// The response and the changes that a request would have right after `revision`.
    pub(crate) fn try_at(&self, request: &KvRequest, revision: i64) -> (Result<KvResponse, Error>, KeyChanges) {
        let mut execution = Execution { model: self, before: revision, changes: Vec::new() };
        let response = execution.run(request);
        if response.is_err() {
            execution.changes.clear();
        }
        (response, execution.changes)
    }

    /// Adds the next revision from its known changes, whatever request made them.
    pub(crate) fn apply_diff(&mut self, diff: &RevisionDiff) -> Result<(), prost::DecodeError> {
        self.revision += 1;
        for (key, row) in diff {
            let alive = row.as_ref().map(|row| KeyValue::decode(row.clone())).transpose()?;
            self.keys.entry(key.clone()).or_default().push(KeyVersion { revision: self.revision, alive });
        }
        Ok(())
    }

    /// The difference that a reader sees if `changes` are applied after revision `before`. A key that `changes` both
    /// creates and deletes is left out.
    pub fn effect(&self, before: i64, changes: &KeyChanges) -> RevisionDiff {
        let mut diff: RevisionDiff =
            changes.iter().map(|(key, row)| (key.clone(), row.as_ref().map(encoded))).collect();
        let existed = |key: &Bytes| self.at(key, before).is_some();
        diff.retain(|key, row| row.is_some() || existed(key));
        diff
    }

    /// The row of a key at `revision`.
    pub fn at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        state_at(self.keys.get(key)?, revision).cloned()
    }

    /// The keys that are attached to a lease at `revision`.
    pub(crate) fn keys_of_lease(&self, lease: i64, revision: i64) -> BTreeSet<Bytes> {
        let attached = |key: &&Bytes| self.at(key, revision).is_some_and(|row| row.lease == lease);
        self.keys.keys().filter(attached).cloned().collect()
    }

    /// Every key that begins with `prefix` and exists at `revision`, as it was then.
    pub(crate) fn rows_with_prefix(&self, prefix: &[u8], revision: i64) -> Vec<KeyValue> {
        let names = self.keys.keys().filter(|key| key.starts_with(prefix));
        names.filter_map(|key| self.at(key, revision)).collect()
    }
}

/// A request that is executed on the state at `before`.
struct Execution<'a> {
    model: &'a Model,
    before: i64,
    changes: KeyChanges,
}

impl Execution<'_> {
    fn run(&mut self, request: &KvRequest) -> Result<KvResponse, Error> {
        check_shape(request)?;
        match request {
            KvRequest::Range(range) => {
                self.check_range(range)?;
                Ok(KvResponse::Range(self.range(range)))
            }
            KvRequest::Put(put) => {
                self.check_put(put)?;
                Ok(KvResponse::Put(self.put(put)))
            }
            KvRequest::Delete(delete) => Ok(KvResponse::Delete(self.delete(delete))),
            KvRequest::Txn(txn) => {
                let path = self.decide(txn);
                self.check_txn(txn, &path)?;
                let mut response = self.txn(txn, &path);
                response.header = header(self.revision_now());
                Ok(KvResponse::Txn(response))
            }
            KvRequest::Compact(compact) if compact.revision <= self.model.compacted() => Err(Error::Compacted),
            KvRequest::Compact(compact) if compact.revision > self.before => Err(Error::FutureRev),
            KvRequest::Compact(_) => Ok(KvResponse::Compact(pb::CompactionResponse { header: header(self.before) })),
        }
    }

    /// The revision that the request itself would read now.
    fn revision_now(&self) -> i64 {
        self.before + i64::from(!self.changes.is_empty())
    }

    /// The row of a key as the request itself would read it now.
    fn newest(&self, key: &[u8]) -> Option<KeyValue> {
        match self.changes.iter().rev().find(|(changed, _)| changed == key) {
            Some((_, alive)) => alive.clone(),
            None => self.model.at(key, self.before),
        }
    }

    /// The existing rows of a range at `revision`, in the order of keys. `None` means now.
    fn select(&self, key: &Bytes, range_end: &Bytes, revision: Option<i64>) -> Vec<KeyValue> {
        let covered = |name: &Bytes| contains(key, range_end, name);
        let histories = self.model.keys.range(key.clone()..).take_while(|(name, _)| covered(name));
        let known = histories.map(|(name, history)| (name, state_at(history, revision.unwrap_or(self.before))));
        if revision.is_some() || self.changes.is_empty() {
            return known.filter_map(|(_, alive)| alive.cloned()).collect();
        }
        let mut now: BTreeMap<&Bytes, Option<&KeyValue>> = known.collect();
        let changed = self.changes.iter().filter(|(name, _)| covered(name));
        now.extend(changed.map(|(name, alive)| (name, alive.as_ref())));
        now.into_values().flatten().cloned().collect()
    }

    fn check_range(&self, range: &pb::RangeRequest) -> Result<(), Error> {
        match range.revision {
            revision if revision > self.before => Err(Error::FutureRev),
            revision if revision > 0 && revision < self.model.compacted() => Err(Error::Compacted),
            _ => Ok(()),
        }
    }

    fn check_put(&self, put: &pb::PutRequest) -> Result<(), Error> {
        if put.lease != 0 && !self.model.leases.contains(&put.lease) {
            return Err(Error::LeaseNotFound);
        }
        if (put.ignore_value || put.ignore_lease) && self.model.at(&put.key, self.before).is_none() {
            return Err(Error::KeyNotFound);
        }
        Ok(())
    }

    fn put(&mut self, put: &pb::PutRequest) -> pb::PutResponse {
        let previous = self.newest(&put.key);
        let revision = self.before + 1;
        let kept = previous.clone().unwrap_or_default();
        let row = KeyValue {
            key: put.key.clone(),
            create_revision: if previous.is_some() { kept.create_revision } else { revision },
            mod_revision: revision,
            version: kept.version + 1,
            value: if put.ignore_value { kept.value } else { put.value.clone() },
            lease: if put.ignore_lease { kept.lease } else { put.lease },
        };
        self.changes.push((put.key.clone(), Some(row)));
        let prev_kv = previous.filter(|_| put.prev_kv).map(|row| encoded(&row)).unwrap_or_default();
        pb::PutResponse { header: header(revision), prev_kv }
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let doomed = self.select(&delete.key, &delete.range_end, None);
        self.changes.extend(doomed.iter().map(|row| (row.key.clone(), None)));
        pb::DeleteRangeResponse {
            header: header(self.revision_now()),
            deleted: doomed.len() as i64,
            prev_kvs: if delete.prev_kv { doomed.iter().map(encoded).collect() } else { Vec::new() },
        }
    }

    /// Returns whether the comparisons succeed, first for `txn` and then for each transaction nested in the taken
    /// branch. All comparisons see the state before the request.
    fn decide(&self, txn: &pb::TxnRequest) -> Vec<bool> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let mut path = vec![succeeded];
        for op in branch(txn, succeeded) {
            if let Some(request_op::Request::RequestTxn(inner)) = &op.request {
                path.extend(self.decide(inner));
            }
        }
        path
    }

    fn holds(&self, compare: &pb::Compare) -> bool {
        let rows = self.select(&compare.key, &compare.range_end, Some(self.before));
        if rows.is_empty() {
            // A comparison of values fails if the key is missing. A missing number counts as 0.
            return compare.target() != CompareTarget::Value && compare_row(compare, &KeyValue::default());
        }
        rows.iter().all(|row| compare_row(compare, row))
    }

    fn check_txn(&self, txn: &pb::TxnRequest, path: &[bool]) -> Result<usize, Error> {
        let mut used = 1;
        for op in branch(txn, path[0]) {
            match &op.request {
                // Only inside a transaction does etcd compare a negative revision with the compacted one.
                Some(request_op::Request::RequestRange(range)) if range.revision < self.model.compacted().min(0) => {
                    return Err(Error::Compacted);
                }
                Some(request_op::Request::RequestRange(range)) => self.check_range(range)?,
                Some(request_op::Request::RequestPut(put)) => self.check_put(put)?,
                Some(request_op::Request::RequestTxn(inner)) => used += self.check_txn(inner, &path[used..])?,
                Some(request_op::Request::RequestDeleteRange(_)) | None => {}
            }
        }
        Ok(used)
    }

    fn txn(&mut self, txn: &pb::TxnRequest, path: &[bool]) -> pb::TxnResponse {
        self.txn_and_path_used(txn, path).0
    }

    fn txn_and_path_used(&mut self, txn: &pb::TxnRequest, path: &[bool]) -> (pb::TxnResponse, usize) {
        let mut used = 1;
        let mut responses = Vec::new();
        for op in branch(txn, path[0]) {
            let response = op.request.as_ref().map(|request| match request {
                request_op::Request::RequestRange(range) => response_op::Response::ResponseRange(self.range(range)),
                request_op::Request::RequestPut(put) => response_op::Response::ResponsePut(self.put(put)),
                request_op::Request::RequestDeleteRange(delete) => {
                    response_op::Response::ResponseDeleteRange(self.delete(delete))
                }
                request_op::Request::RequestTxn(inner) => {
                    let (response, inner_used) = self.txn_and_path_used(inner, &path[used..]);
                    used += inner_used;
                    response_op::Response::ResponseTxn(response)
                }
            });
            responses.push(pb::ResponseOp { response });
        }
        // Only the outermost header contains a revision.
        (pb::TxnResponse { header: header(0), succeeded: path[0], responses }, used)
    }
}

fn branch(txn: &pb::TxnRequest, succeeded: bool) -> &[pb::RequestOp] {
    if succeeded { &txn.success } else { &txn.failure }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

fn encoded(row: &KeyValue) -> Bytes {
    row.encode_to_vec().into()
}

fn compare_row(compare: &pb::Compare, row: &KeyValue) -> bool {
    let number = |target: i64, pick: fn(&TargetUnion) -> Option<i64>| {
        target.cmp(&compare.target_union.as_ref().and_then(pick).unwrap_or(0))
    };
    // In etcd an unknown result always holds, and an unknown target is equal to everything.
    let Ok(result) = CompareResult::try_from(compare.result) else { return true };
    let ordering = match compare.target() {
        _ if CompareTarget::try_from(compare.target).is_err() => Ordering::Equal,
        CompareTarget::Value => match &compare.target_union {
            Some(TargetUnion::Value(value)) => row.value.cmp(value),
            _ => row.value.cmp(&Bytes::new()),
        },
        CompareTarget::Version => {
            number(row.version, |union| if let TargetUnion::Version(at) = union { Some(*at) } else { None })
        }
        CompareTarget::Create => {
            number(
                row.create_revision,
                |union| if let TargetUnion::CreateRevision(at) = union { Some(*at) } else { None },
            )
        }
        CompareTarget::Mod => {
            number(row.mod_revision, |union| if let TargetUnion::ModRevision(at) = union { Some(*at) } else { None })
        }
        CompareTarget::Lease => {
            number(row.lease, |union| if let TargetUnion::Lease(at) = union { Some(*at) } else { None })
        }
    };
    match result {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::NotEqual => ordering != Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
    }
}
