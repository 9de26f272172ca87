//! A model of the store: etcd's rules for the KV service, over an ordered map that keeps the whole history of each key.
//! The replay (`checkers::replay`) builds it, and the checkers compare all answers with it.
//!
//! It is simple and slow, and shares no code with `quorate-store`. It keeps every version of every key, and answers any
//! request at any revision. Writes are executed in the order of their revisions, and reads at the revision in their
//! header. The model knows nothing of the end of leases or of compacted revisions; the checkers judge these.

mod range;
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

use crate::history::{KvAnswer, KvRequest, RevisionDiff};

pub use crate::history::contains;
pub(crate) use range::shows_all;

/// The history of all keys.
#[derive(Clone, Default)]
pub struct Model {
    revision: i64,
    keys: BTreeMap<Bytes, Vec<KeyVersion>>,
    /// The leases that may have been granted. The checkers judge when each of them existed.
    leases: BTreeSet<i64>,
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
    pub fn with_leases(leases: BTreeSet<i64>) -> Self {
        Self { revision: 1, keys: BTreeMap::new(), leases }
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Executes a request as the next one. The header of the answer contains only the revision.
    pub fn execute(&mut self, request: &KvRequest) -> Result<KvAnswer, Error> {
        self.execute_and_tell(request).0
    }

    /// Executes a request as the next one, and also returns its changes.
    pub fn execute_and_tell(&mut self, request: &KvRequest) -> (Result<KvAnswer, Error>, KeyChanges) {
        let (answer, changes) = self.try_at(request, self.revision);
        if !changes.is_empty() {
            self.revision += 1;
            for (key, alive) in &changes {
                self.keys
                    .entry(key.clone())
                    .or_default()
                    .push(KeyVersion { revision: self.revision, alive: alive.clone() });
            }
        }
        (answer, changes)
    }

    /// The answer and the changes that a request would have right after `revision`.
    pub fn try_at(&self, request: &KvRequest, revision: i64) -> (Result<KvAnswer, Error>, KeyChanges) {
        let mut execution = Execution { model: self, before: revision, changes: Vec::new() };
        let answer = execution.run(request);
        if answer.is_err() {
            execution.changes.clear();
        }
        (answer, execution.changes)
    }
}

impl Model {
    /// Adds the next revision from its known changes, whatever request made them.
    pub fn apply_diff(&mut self, diff: &RevisionDiff) -> Result<(), prost::DecodeError> {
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
    pub fn keys_of_lease(&self, lease: i64, revision: i64) -> BTreeSet<Bytes> {
        let attached = |key: &&Bytes| self.at(key, revision).is_some_and(|row| row.lease == lease);
        self.keys.keys().filter(attached).cloned().collect()
    }

    /// Every key that begins with `prefix` and exists at `revision`, as it was then.
    pub fn rows_with_prefix(&self, prefix: &[u8], revision: i64) -> Vec<KeyValue> {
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
    fn run(&mut self, request: &KvRequest) -> Result<KvAnswer, Error> {
        check(request)?;
        match request {
            KvRequest::Range(range) => {
                self.check_range(range)?;
                Ok(KvAnswer::Range(self.range(range)))
            }
            KvRequest::Put(put) => {
                self.check_put(put)?;
                Ok(KvAnswer::Put(self.put(put)))
            }
            KvRequest::Delete(delete) => Ok(KvAnswer::Delete(self.delete(delete))),
            KvRequest::Txn(txn) => {
                let path = self.decide(txn);
                self.check_txn(txn, &path)?;
                let mut answer = self.txn(txn, &path);
                answer.header = header(self.revision_now());
                Ok(KvAnswer::Txn(answer))
            }
            KvRequest::Compact(compact) if compact.revision > self.before => Err(Error::FutureRev),
            KvRequest::Compact(_) => Ok(KvAnswer::Compact(pb::CompactionResponse { header: header(self.before) })),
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
        if range.revision > self.before { Err(Error::FutureRev) } else { Ok(()) }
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
                    let (answer, inner_used) = self.txn_and_path_used(inner, &path[used..]);
                    used += inner_used;
                    response_op::Response::ResponseTxn(answer)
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
    let ordering = match compare.target() {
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
    match compare.result() {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::NotEqual => ordering != Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
    }
}

/// Checks the rules for a request that do not depend on the state of the store.
fn check(request: &KvRequest) -> Result<(), Error> {
    match request {
        KvRequest::Range(range) if range.key.is_empty() => Err(Error::EmptyKey),
        KvRequest::Delete(delete) if delete.key.is_empty() => Err(Error::EmptyKey),
        KvRequest::Put(put) => check_put_shape(put),
        KvRequest::Txn(txn) => check_txn_shape(txn, MAX_TXN_OPS).and_then(|()| check_overlap(txn)),
        KvRequest::Range(_) | KvRequest::Delete(_) | KvRequest::Compact(_) => Ok(()),
    }
}

/// etcd's default for `--max-txn-ops`.
pub const MAX_TXN_OPS: usize = 128;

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
            Some(request_op::Request::RequestRange(range)) if range.key.is_empty() => return Err(Error::EmptyKey),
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
