//! Writes within one entry: puts and deletes under one new revision.
//!
//! The writes of an entry have the revision after the current one. The current revision changes when the entry is
//! complete. Until then readers see none of the writes, because no view is published in between. So a long delete can
//! stop after any key and continue later ([`RangeDelete`]).

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use quorate_runtime::{invariant, invariant_in_tests};
use quorate_types::{Error, LeaseId};

use super::KeySnapshot;
use super::encode::KeyValueRef;
use super::index::{KeyRange, KeyState};
use super::limits::ReadLimits;
use super::lookahead::KeptRows;
use super::range::{header, range, stored};
use super::revision::RowRevision;
use super::unread::{UnreadPart, of_checked_range};
use crate::database::format::ROW_OVERHEAD_BYTES;
use crate::error::StoreError;
use crate::rows::pending::KeyValueRow;
use crate::state::StoreState;
use crate::state::operations::Operations;

/// A range in an entry with more bytes of rows is left to the entry's caller.
const AT_ONCE_BYTES: usize = 64 << 10;

/// The writes of one entry so far.
pub(crate) struct EntryWrites {
    /// The revision before the entry.
    begin: i64,
    /// The number of rows written.
    count: u32,
    /// The operations that the entry has done.
    done: Operations,
    /// The number of ranges, puts and deletes that have their responses.
    served: u32,
    kept: KeptRows,
}

impl EntryWrites {
    /// An entry that has written nothing yet.
    pub(crate) fn begin(state: &StoreState, kept: KeptRows) -> Self {
        Self { begin: state.revision, count: 0, done: Operations::default(), served: 0, kept }
    }

    /// The revision for reads inside the entry and for its responses.
    pub(crate) fn revision(&self) -> i64 {
        if self.count == 0 { self.begin } else { self.begin + 1 }
    }

    /// The keys that reads inside the entry see.
    pub(crate) fn snapshot<'a>(&self, state: &'a StoreState) -> KeySnapshot<'a> {
        KeySnapshot::new(&state.index, &state.rows, self.revision(), state.compacted)
    }

    /// Completes the entry: its revision becomes the current one.
    pub(crate) fn finish(&self, state: &mut StoreState) {
        assert_eq!(state.revision, self.begin, "one entry at a time");
        state.revision = self.revision();
        state.operations.add_entry(self.done);
    }

    fn next_row(&mut self) -> RowRevision {
        let row = RowRevision::new(self.begin + 1, self.count);
        self.count = self.count.checked_add(1).expect("an entry writes fewer than 2^32 rows");
        row
    }

    /// Notes that an operation has its response, and what that lacks.
    fn respond(&mut self, state: &mut StoreState, unread: Option<UnreadPart>) {
        if let Some(part) = unread {
            state.unread.add(self.begin, self.served, part);
        }
        self.served += 1;
    }

    /// Responds to a range whose revision was checked. Also returns the number of keys that it may have looked at.
    pub(crate) fn range(
        &mut self,
        state: &mut StoreState,
        request: RangeRequest,
    ) -> Result<(RangeResponse, usize), StoreError> {
        self.done.ranges += 1;
        let (keys, limits) = (self.snapshot(state), ReadLimits::at_once(AT_ONCE_BYTES));
        let read = keys.within(limits, |keys| range(keys, &request)).map_err(of_checked_range)?;
        // A range may look at all keys that it counts, even if it returns fewer.
        let looked_at = read.as_ref().map_or(usize::MAX, |response| response.count.max(1) as usize);
        let unread = read.is_none().then(|| UnreadPart::Range(keys.keep(), Box::new(request)));
        self.respond(state, unread);
        Ok((read.unwrap_or_default(), looked_at))
    }

    /// Responds to a put or a delete with the previous values in `rows`. Returns the value if there is only one, and it
    /// is in memory. Otherwise they stay unread.
    fn respond_with_previous(&mut self, state: &mut StoreState, rows: &[RowRevision]) -> Option<Bytes> {
        let kv = if let [row] = rows { state.rows.in_memory(*row) } else { None };
        let is_unread = kv.is_none() && !rows.is_empty();
        self.respond(state, is_unread.then(|| UnreadPart::Previous(state.rows.clone(), rows.to_vec())));
        kv
    }

    /// Puts a key. The request must have passed [`check_put`].
    pub(crate) fn put(&mut self, state: &mut StoreState, request: &PutRequest) -> Result<PutResponse, StoreError> {
        let previous = if needs_previous(request) { state.index.get(&request.key) } else { None };
        // `check_put` sees the state before the transaction, so an earlier delete in the same transaction may have
        // removed the key. The API and the leader refuse such requests. If such a request is applied all the same,
        // there is no old value or lease to keep.
        let kept = previous.filter(|_| request.ignore_value).map(|current| {
            let kept = self.kept.iter().find(|(row, _)| *row == current.row);
            // A row that was not read ahead is one that this entry has written.
            kept.map_or_else(|| state.rows.get(current.row), |(_, kv)| Ok(kv.clone()))
        });
        let kept = kept.transpose()?;
        let value = kept.as_ref().map_or(&request.value[..], |kv| stored(kv).value);
        let lease = previous.filter(|_| request.ignore_lease).map_or(LeaseId(request.lease), |current| current.lease);

        invariant_in_tests!(
            request.ignore_lease || lease == LeaseId::NONE || state.leases.exists(lease),
            "the lease of a put was checked"
        );
        self.done.puts += 1;
        self.done.put_bytes += (request.key.len() + value.len()) as u64;
        let at = self.next_row();
        let put = state.index.put(&request.key, at, lease);
        invariant_in_tests!(
            put.previous.is_some() || (put.create, put.version) == (at.main, 1),
            "a new key begins with version 1"
        );
        invariant_in_tests!(
            put.previous.is_none_or(|old| (put.create, put.version) == (old.create, old.version + 1)),
            "a put keeps the create revision and counts the version"
        );
        invariant_in_tests!(
            previous.is_none() || previous == put.previous,
            "the previous value is the one that is replaced"
        );
        let encoded = KeyValueRef {
            key: &request.key,
            create_revision: put.create,
            mod_revision: at.main,
            version: put.version,
            value,
            lease: lease.0,
        }
        .encode();
        append(state, KeyValueRow { revision: at, tombstone: false, encoded });
        let old_lease = put.previous.map_or(LeaseId::NONE, |current| current.lease);
        if (old_lease, lease) != (LeaseId::NONE, LeaseId::NONE) {
            state.leases.moved(&request.key, old_lease, lease);
        }
        let previous = previous.filter(|_| request.prev_kv).map(|current| current.row);
        let prev_kv = self.respond_with_previous(state, previous.as_slice()).unwrap_or_default();
        Ok(PutResponse { header: header(self.revision()), prev_kv })
    }

    /// Deletes one key. False if it does not exist.
    fn delete(&mut self, state: &mut StoreState, key: &[u8]) -> bool {
        let at = RowRevision::new(self.begin + 1, self.count);
        let Some(previous) = state.index.delete(key, at) else { return false };
        assert_eq!(self.next_row(), at, "the row has the revision that the index has recorded");
        let encoded = KeyValueRef { key, ..KeyValueRef::default() }.encode();
        append(state, KeyValueRow { revision: at, tombstone: true, encoded });
        if previous.lease != LeaseId::NONE {
            state.leases.moved(key, previous.lease, LeaseId::NONE);
        }
        true
    }

    /// Deletes up to `budget_rows` of the keys that are attached to a lease. True once none is left.
    pub(crate) fn delete_attached(&mut self, state: &mut StoreState, lease: LeaseId, budget_rows: &mut usize) -> bool {
        let keys = state.leases.first_keys(lease, *budget_rows);
        for key in &keys {
            invariant_in_tests!(
                state.index.get(key).is_some_and(|current| current.lease == lease),
                "a revocation deletes only keys of its lease"
            );
            let deleted = self.delete(state, key);
            assert!(deleted, "a key that is attached to lease {lease} exists");
        }
        *budget_rows -= keys.len();
        self.done.deletes += keys.len() as u64;
        state.leases.keys(lease).next().is_none()
    }
}

/// Makes `revision` the current one without a change of keys. As after `etcdutl snapshot restore --bump-revision`, it gets
/// a row without bytes, because etcd takes the current revision from the last row of a snapshot.
pub(crate) fn skip_to(state: &mut StoreState, revision: i64) {
    if revision > state.revision {
        let at = RowRevision::new(revision, 0);
        state.index.put_nameless(at);
        append(state, KeyValueRow { revision: at, tombstone: false, encoded: Bytes::new() });
        state.revision = revision;
    }
}

fn append(state: &mut StoreState, row: KeyValueRow) {
    invariant!(row.revision.main > state.revision, "no row is added to a revision that readers may have seen");
    let bytes = row.encoded.len() as u64 + ROW_OVERHEAD_BYTES;
    state.pending.row_bytes += bytes;
    state.pending.rows += 1;
    state.row_bytes += bytes;
    state.row_bytes_high = state.row_bytes_high.max(state.row_bytes);
    state.rows.push(row);
}

/// True if the put must read the previous state of its key.
pub(crate) fn needs_previous(request: &PutRequest) -> bool {
    request.prev_kv || request.ignore_value || request.ignore_lease
}

/// Checks whether a put is allowed. Its lease must exist, and so must the key if the put keeps its value or its lease.
pub(crate) fn check_put(state: &StoreState, request: &PutRequest) -> Result<(), Error> {
    let lease = LeaseId(request.lease);
    if lease != LeaseId::NONE && !state.leases.exists(lease) {
        return Err(Error::LeaseNotFound);
    }
    if (request.ignore_value || request.ignore_lease) && state.index.get(&request.key).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// The delete of a range, which can be interrupted.
pub(crate) struct RangeDelete {
    request: DeleteRangeRequest,
    /// The key at which the next slice begins; `None` for the start of the range.
    next_key: Option<Vec<u8>>,
    deleted: i64,
    /// The rows of the deleted keys, if the response has their values.
    previous: Vec<RowRevision>,
}

impl RangeDelete {
    /// A delete that has removed no key yet.
    pub(crate) fn new(request: DeleteRangeRequest) -> Self {
        Self { request, next_key: None, deleted: 0, previous: Vec::new() }
    }

    /// True if readers could see the delete half done. False for a single key.
    pub(crate) fn may_stop_halfway(&self) -> bool {
        !self.request.range_end.is_empty()
    }

    /// Deletes up to `budget_rows` keys. Returns the response once all keys of the range are deleted.
    pub(crate) fn step(
        &mut self,
        state: &mut StoreState,
        writes: &mut EntryWrites,
        budget_rows: &mut usize,
    ) -> Option<DeleteRangeResponse> {
        let start = self.next_key.as_deref().unwrap_or(&self.request.key);
        let range = KeyRange::from_request(start, &self.request.range_end);
        let mut found: Vec<(Box<[u8]>, KeyState)> = Vec::new();
        let mut more = false;
        state.index.scan(&range, |key, current| {
            if found.len() < *budget_rows {
                found.push((key.into(), *current));
                ControlFlow::Continue(())
            } else {
                more = true;
                ControlFlow::Break(())
            }
        });
        for (key, current) in &found {
            if self.request.prev_kv {
                self.previous.push(current.row);
            }
            let deleted = writes.delete(state, key);
            assert!(deleted, "a key that the scan found exists");
        }
        self.deleted += found.len() as i64;
        *budget_rows -= found.len();
        if more {
            if let Some((key, _)) = found.last() {
                // The smallest key above the last deleted one.
                self.next_key = Some([key, &[0][..]].concat());
            }
            return None;
        }
        invariant_in_tests!(
            state.index.count(&KeyRange::from_request(&self.request.key, &self.request.range_end)) == 0,
            "the slices of a delete skip no key"
        );
        invariant_in_tests!(
            !self.request.prev_kv || self.previous.len() as i64 == self.deleted,
            "each deleted key has its previous value"
        );
        writes.done.deletes += 1;
        let prev_kvs = Vec::from_iter(writes.respond_with_previous(state, &self.previous));
        Some(DeleteRangeResponse { header: header(writes.revision()), deleted: self.deleted, prev_kvs })
    }
}
