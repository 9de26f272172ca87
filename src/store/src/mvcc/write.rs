//! Writes within one entry: puts and deletes under one new revision. `apply` and `txn` call it.
//!
//! The writes of an entry have the revision after the current one. The current revision changes when the entry is
//! complete. Until then readers see none of the writes, because no view is published in between. So a long delete can
//! stop after any key and continue later ([`RangeDelete`]).

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse};
use quorate_runtime::bug;
use quorate_types::{Error, LeaseId};

use super::KeySnapshot;
use super::encode::KeyValueRef;
use super::index::{KeyRange, KeyState};
use super::range::{header, stored};
use super::revision::RowRevision;
use crate::error::StoreError;
use crate::format::ROW_OVERHEAD_BYTES;
use crate::operations::Operations;
use crate::pending::KeyValueRow;
use crate::state::StoreState;

/// The number of rows that one slice of an entry may write before other tasks run.
pub(crate) const SLICE_ROWS: usize = if cfg!(test) { 3 } else { 1000 };

/// The writes of one entry so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryWrites {
    /// The revision before the entry.
    begin: i64,
    /// The number of rows written.
    count: u32,
    /// The operations that the entry has done.
    pub(crate) done: Operations,
}

impl EntryWrites {
    /// An entry that has written nothing yet.
    pub(crate) fn begin(state: &StoreState) -> Self {
        Self { begin: state.revision, count: 0, done: Operations::default() }
    }

    /// The revision for reads inside the entry and for its answers.
    pub(crate) fn revision(&self) -> i64 {
        if self.count == 0 { self.begin } else { self.begin + 1 }
    }

    /// The keys that reads inside the entry see.
    pub(crate) fn snapshot<'a>(&self, state: &'a StoreState) -> KeySnapshot<'a> {
        KeySnapshot { revision: self.revision(), ..state.snapshot() }
    }

    /// Completes the entry: its revision becomes the current one.
    pub(crate) fn finish(self, state: &mut StoreState) {
        assert_eq!(state.revision, self.begin, "one entry at a time");
        state.revision = self.revision();
        state.operations.add_entry(self.done);
    }

    fn next_row(&mut self) -> RowRevision {
        let row = RowRevision::new(self.begin + 1, self.count);
        self.count = self.count.checked_add(1).expect("an entry writes fewer than 2^32 rows");
        row
    }

    /// Puts a key. The request must have passed [`check_put`].
    pub(crate) fn put(&mut self, state: &mut StoreState, request: &PutRequest) -> Result<PutResponse, StoreError> {
        let previous = match (needs_previous(request), state.index.get(&request.key)) {
            (true, Some(current)) => Some((current, state.rows.get(current.row)?)),
            _ => None,
        };
        // `check_put` sees the state before the transaction, so an earlier delete in the same transaction may have
        // removed the key. The API and the leader refuse such requests. If such a request is applied all the same,
        // there is no old value or lease to keep.
        let value = match (&previous, request.ignore_value) {
            (Some((_, kv)), true) => stored(kv).value,
            _ => &request.value,
        };
        let lease = match (&previous, request.ignore_lease) {
            (Some((current, _)), true) => current.lease,
            _ => LeaseId(request.lease),
        };

        self.done.puts += 1;
        self.done.put_bytes += (request.key.len() + value.len()) as u64;
        let at = self.next_row();
        let put = state.index.put(&request.key, at, lease);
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
        let prev_kv = previous.filter(|_| request.prev_kv).map_or_else(Bytes::new, |(_, kv)| kv);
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
            let deleted = self.delete(state, key);
            assert!(deleted, "a key that is attached to lease {lease} exists");
        }
        *budget_rows -= keys.len();
        self.done.deletes += keys.len() as u64;
        state.leases.keys(lease).next().is_none()
    }
}

fn append(state: &mut StoreState, row: KeyValueRow) {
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
    prev_kvs: Vec<Bytes>,
}

impl RangeDelete {
    /// A delete that has removed no key yet.
    pub(crate) fn new(request: DeleteRangeRequest) -> Self {
        Self { request, next_key: None, deleted: 0, prev_kvs: Vec::new() }
    }

    /// True if readers could see the delete half done. False for a single key, which is read before it is deleted.
    pub(crate) fn may_stop_halfway(&self) -> bool {
        !self.request.range_end.is_empty()
    }

    /// Deletes up to `budget_rows` keys. Returns the answer once all keys of the range are deleted.
    pub(crate) fn step(
        &mut self,
        state: &mut StoreState,
        writes: &mut EntryWrites,
        budget_rows: &mut usize,
    ) -> Result<Option<DeleteRangeResponse>, StoreError> {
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
                self.prev_kvs.push(state.rows.get(current.row)?);
            }
            let deleted = writes.delete(state, key);
            assert!(deleted, "a key that the scan found exists");
        }
        self.deleted += found.len() as i64;
        *budget_rows -= found.len();
        if more && !bug!("long-delete-ends-with-its-first-slice") {
            if let Some((key, _)) = found.last() {
                // The smallest key above the last deleted one.
                self.next_key = Some([key, &[0][..]].concat());
            }
            return Ok(None);
        }
        writes.done.deletes += 1;
        Ok(Some(DeleteRangeResponse {
            header: header(writes.revision()),
            deleted: self.deleted,
            prev_kvs: std::mem::take(&mut self.prev_kvs),
        }))
    }
}
