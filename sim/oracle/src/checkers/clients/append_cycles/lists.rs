//! Collects the appends and reads of lists in a history, and checks that all versions of a list agree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response;

use crate::checkers::{decode_row, judges};
use crate::history::{KvOp, KvRequest, KvResponse, Operation, Outcome, contains};
use crate::lists::{decode, is_list};
use crate::model::shows_all;

/// An append, with the whole list that it wrote. The last element of the list is the appended element.
pub(super) struct ListAppend {
    pub(super) operation: usize,
    pub(super) key: usize,
    list: Vec<Bytes>,
    /// The branch of the transaction. All appends of one branch happened, or none.
    group: usize,
    fate: AppendFate,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AppendFate {
    Happened,
    /// The outcome is unknown.
    Unknown,
    /// The call was refused, or the branch was not taken.
    Never,
}

/// A list that an operation read.
pub(super) struct ListRead {
    pub(super) operation: usize,
    pub(super) key: usize,
    pub(super) list: Vec<Bytes>,
}

/// A range of lists that an operation found missing, by their positions in the order of keys.
pub(super) struct AbsentLists {
    pub(super) operation: usize,
    pub(super) keys: std::ops::Range<usize>,
}

/// How a list grew from nothing: its elements, and for each the operation that appended it.
pub(super) struct ListHistory {
    pub(super) key: usize,
    pub(super) elements: Vec<Bytes>,
    pub(super) writers: Vec<usize>,
}

/// Everything that a history tells about lists.
#[derive(Default)]
pub(super) struct ListEvidence<'a> {
    operations: &'a [Operation],
    /// The keys of all lists, in order.
    pub(super) keys: Vec<Bytes>,
    appends: Vec<ListAppend>,
    /// Maps each element to its append.
    by_element: BTreeMap<Bytes, usize>,
    groups: Vec<Vec<usize>>,
    pub(super) reads: Vec<ListRead>,
    pub(super) absents: Vec<AbsentLists>,
    deletions: Vec<(Bytes, Bytes)>,
}

impl<'a> ListEvidence<'a> {
    /// Collects the appends, reads and deletions of all operations.
    pub(super) fn collect(operations: &'a [Operation]) -> Result<Self, String> {
        let mut lists = Self { operations, keys: keys_of(operations), ..Self::default() };
        for (index, operation) in operations.iter().enumerate() {
            let fate = match operation.outcome {
                Outcome::Served(_) => AppendFate::Happened,
                Outcome::Unknown => AppendFate::Unknown,
                Outcome::Refused { .. } => AppendFate::Never,
            };
            match (&operation.request, operation.response()) {
                (KvRequest::Put(put), _) => {
                    let group = lists.new_group();
                    lists.note_put(index, put, group, fate)?;
                }
                (KvRequest::Delete(delete), _) => lists.note_delete(delete, fate),
                (KvRequest::Txn(txn), response) => {
                    let response = response.and_then(|response| match response {
                        KvResponse::Txn(response) => Some(response),
                        _ => None,
                    });
                    lists.note_txn(index, txn, response, fate)?;
                    if let Some(response) = response {
                        lists.note_txn_reads(index, txn, response, &mut BTreeMap::new())?;
                    }
                }
                (KvRequest::Range(range), Some(KvResponse::Range(response))) => {
                    lists.note_range(index, range, response, &BTreeMap::new())?;
                }
                (KvRequest::Range(_) | KvRequest::Compact(_), _) => {}
            }
        }
        Ok(lists)
    }

    /// Counts the appends. One whose outcome stays unknown has no place in the order.
    pub(super) fn count_judged(&self) {
        self.appends
            .iter()
            .for_each(|append| _ = judges!("append_cycles: appends", append.fate != AppendFate::Unknown));
    }

    /// True if no operation tried to append to a list.
    pub(super) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    fn key(&self, name: &[u8]) -> Option<usize> {
        self.keys.binary_search_by(|key| key[..].cmp(name)).ok()
    }

    fn new_group(&mut self) -> usize {
        self.groups.push(Vec::new());
        self.groups.len() - 1
    }

    fn note_put(
        &mut self,
        operation: usize,
        put: &pb::PutRequest,
        group: usize,
        fate: AppendFate,
    ) -> Result<(), String> {
        let (Some(key), Some(list)) = (self.key(&put.key), decode(&put.value)) else { return Ok(()) };
        let element = list.last().expect("a list has elements").clone();
        let append = ListAppend { operation, key, list, group, fate };
        self.groups[group].push(self.appends.len());
        match self.by_element.insert(element, self.appends.len()) {
            Some(other) => Err(format!(
                "two operations append the same element, so that nothing can be judged: {} and {}",
                self.describe(self.appends[other].operation),
                self.describe(operation)
            )),
            None => {
                self.appends.push(append);
                Ok(())
            }
        }
    }

    fn note_delete(&mut self, delete: &pb::DeleteRangeRequest, fate: AppendFate) {
        if fate != AppendFate::Never {
            self.deletions.push((delete.key.clone(), delete.range_end.clone()));
        }
    }

    fn note_txn(
        &mut self,
        operation: usize,
        txn: &pb::TxnRequest,
        response: Option<&pb::TxnResponse>,
        fate: AppendFate,
    ) -> Result<(), String> {
        for (branch, success) in [(&txn.success, true), (&txn.failure, false)] {
            let taken = response.is_none_or(|response| response.succeeded == success);
            let fate = if taken { fate } else { AppendFate::Never };
            let group = self.new_group();
            for (at, op) in branch.iter().enumerate() {
                match &op.request {
                    Some(Op::RequestPut(put)) => self.note_put(operation, put, group, fate)?,
                    Some(Op::RequestDeleteRange(delete)) => self.note_delete(delete, fate),
                    Some(Op::RequestTxn(inner)) => {
                        let response = response.filter(|_| taken).and_then(|response| {
                            match response.responses.get(at)?.response.as_ref()? {
                                Response::ResponseTxn(response) => Some(response),
                                _ => None,
                            }
                        });
                        self.note_txn(operation, inner, response, fate)?;
                    }
                    Some(Op::RequestRange(_)) | None => {}
                }
            }
        }
        Ok(())
    }

    /// Records what the taken branch read. `own` contains what the transaction itself has put so far.
    fn note_txn_reads(
        &mut self,
        operation: usize,
        txn: &pb::TxnRequest,
        response: &pb::TxnResponse,
        own: &mut BTreeMap<Bytes, Bytes>,
    ) -> Result<(), String> {
        let branch = if response.succeeded { &txn.success } else { &txn.failure };
        for (op, response) in branch.iter().zip(&response.responses) {
            match (&op.request, &response.response) {
                (Some(Op::RequestPut(put)), _) => {
                    own.insert(put.key.clone(), put.value.clone());
                }
                // A read of an older revision does not see the transaction's own writes.
                (Some(Op::RequestRange(range)), Some(Response::ResponseRange(response))) if range.revision == 0 => {
                    self.note_range(operation, range, response, own)?;
                }
                (Some(Op::RequestTxn(inner)), Some(Response::ResponseTxn(response))) => {
                    self.note_txn_reads(operation, inner, response, own)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn note_range(
        &mut self,
        operation: usize,
        range: &pb::RangeRequest,
        response: &pb::RangeResponse,
        own: &BTreeMap<Bytes, Bytes>,
    ) -> Result<(), String> {
        if range.keys_only || range.count_only || self.keys.is_empty() {
            return Ok(());
        }
        let mut shown = BTreeSet::new();
        for row in &response.kvs {
            let row = decode_row(row).map_err(|error| format!("{error}: {}", self.describe(operation)))?;
            let Some(key) = self.key(&row.key) else { continue };
            shown.insert(key);
            if let Some(own) = own.get(&row.key) {
                if *own != row.value {
                    let what = self.describe(operation);
                    return Err(format!("a transaction does not see its own append to {:?}: {what}", row.key));
                }
                continue;
            }
            let Some(list) = decode(&row.value) else {
                return Err(format!("{:?} holds no list: {}", row.key, self.describe(operation)));
            };
            if list.iter().collect::<BTreeSet<_>>().len() < list.len() {
                return Err(format!("an element is twice in {:?}: {}", row.key, self.describe(operation)));
            }
            self.reads.push(ListRead { operation, key, list });
        }
        if shows_all(range) {
            let covered = self.covered(range);
            let mut from = covered.start;
            for key in shown.into_iter().chain([covered.end]) {
                if from < key {
                    self.absents.push(AbsentLists { operation, keys: from..key });
                }
                from = key + 1;
            }
        }
        Ok(())
    }

    /// The positions of the keys that `range` covers.
    fn covered(&self, range: &pb::RangeRequest) -> std::ops::Range<usize> {
        let start = self.keys.partition_point(|key| *key < range.key);
        let covered = self.keys[start..].partition_point(|key| contains(&range.key, &range.range_end, key));
        start..start + covered
    }

    /// Decides for each append with unknown outcome whether it happened. It has happened if any operation has seen its
    /// element.
    pub(super) fn decide_unknown(&mut self) -> Result<(), String> {
        for read in 0..self.reads.len() {
            let ListRead { operation, key, ref list } = self.reads[read];
            let list = list.clone();
            self.must_have_happened(&list, key, operation)?;
            let last = &self.appends[self.by_element[list.last().expect("a list has elements")]];
            if last.list != list {
                return Err(format!(
                    "no append wrote this list: {} — the last element was appended by {}",
                    self.describe(operation),
                    self.describe(last.operation)
                ));
            }
        }
        for append in 0..self.appends.len() {
            if self.appends[append].fate == AppendFate::Happened {
                let ListAppend { operation, key, ref list, .. } = self.appends[append];
                let list = list.clone();
                self.must_have_happened(&list, key, operation)?;
            }
        }
        Ok(())
    }

    /// `operation` has seen `list`. So all its elements were appended, and so were the lists that these appends
    /// extended.
    fn must_have_happened(&mut self, list: &[Bytes], key: usize, operation: usize) -> Result<(), String> {
        let mut shown: Vec<(Bytes, usize)> = list.iter().map(|element| (element.clone(), key)).collect();
        while let Some((element, key)) = shown.pop() {
            let name = &self.keys[key];
            let Some(&append) = self.by_element.get(&element).filter(|&&append| self.appends[append].key == key) else {
                let what = self.describe(operation);
                return Err(format!("no call ever appended {element:?} to {name:?}: {what}"));
            };
            match self.appends[append].fate {
                AppendFate::Happened => {}
                AppendFate::Never => {
                    return Err(format!(
                        "G1a, an aborted read: {element:?} of {name:?}, which {} did not append, shows in {}",
                        self.describe(self.appends[append].operation),
                        self.describe(operation)
                    ));
                }
                AppendFate::Unknown => {
                    for member in self.groups[self.appends[append].group].clone() {
                        self.appends[member].fate = AppendFate::Happened;
                        let ListAppend { key, ref list, .. } = self.appends[member];
                        shown.extend(list.iter().map(|element| (element.clone(), key)));
                    }
                }
            }
        }
        Ok(())
    }

    /// How each list grew. Fails unless every version that was read or written is a prefix of the longest one.
    pub(super) fn histories(&self) -> Result<Vec<ListHistory>, String> {
        let happened = self.appends.iter().filter(|append| append.fate == AppendFate::Happened);
        let written = happened.map(|append| (append.key, &append.list, append.operation));
        let versions = written.chain(self.reads.iter().map(|read| (read.key, &read.list, read.operation)));
        // After a deletion a list begins anew, with another first element.
        let mut longest: BTreeMap<(usize, &Bytes), (&Vec<Bytes>, usize)> = BTreeMap::new();
        for (key, list, operation) in versions.clone() {
            let (known, of) = longest.entry((key, &list[0])).or_insert((list, operation));
            if known.len() < list.len() {
                (*known, *of) = (list, operation);
            }
        }
        for (key, list, operation) in versions {
            let (known, of) = longest[&(key, &list[0])];
            if !known.starts_with(list) {
                return Err(self.contradiction(key, of, operation));
            }
        }
        for (previous, next) in longest.iter().zip(longest.iter().skip(1)) {
            let ((key, _), (_, one)) = previous;
            let ((other_key, _), (_, other)) = next;
            if key == other_key && !self.may_be_deleted(*key) {
                return Err(self.contradiction(*key, *one, *other));
            }
        }
        let history = |((key, _), (list, _)): ((usize, &Bytes), (&Vec<Bytes>, usize))| {
            let writers = list.iter().map(|element| self.appends[self.by_element[element]].operation).collect();
            ListHistory { key, elements: list.clone(), writers }
        };
        Ok(longest.into_iter().map(history).collect())
    }

    fn contradiction(&self, key: usize, one: usize, other: usize) -> String {
        format!(
            "two lists of {:?} contradict each other, so an append was lost or the order changed: {} and {}",
            self.keys[key],
            self.describe(one),
            self.describe(other)
        )
    }

    /// True if a request may have deleted the key.
    pub(super) fn may_be_deleted(&self, key: usize) -> bool {
        self.deletions.iter().any(|(from, end)| contains(from, end, &self.keys[key]))
    }

    fn describe(&self, operation: usize) -> String {
        self.operations[operation].describe()
    }
}

/// The keys to which only lists were put.
fn keys_of(operations: &[Operation]) -> Vec<Bytes> {
    let mut keys: BTreeMap<Bytes, bool> = BTreeMap::new();
    for op in operations.iter().flat_map(|operation| operation.request.ops()) {
        if let KvOp::Put(put) = op
            && is_list(&put.key)
        {
            *keys.entry(put.key.clone()).or_insert(true) &= decode(&put.value).is_some();
        }
    }
    keys.into_iter().filter_map(|(key, only_lists)| only_lists.then_some(key)).collect()
}
