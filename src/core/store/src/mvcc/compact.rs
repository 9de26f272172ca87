//! Deletes the rows that a compaction has made unreadable.
//!
//! Applying a compaction at revision c only sets a bound: from then on, reads below c are refused. The rows are deleted
//! later, in an order that keeps everything readable after a crash at any point:
//!
//! 1. A flush makes all rows up to c durable, and stores c as `compact_scheduled`.
//! 2. Jobs compute the hash of this compaction, and the hashes that are still due for earlier compactions
//!    (`compaction_hashes`).
//! 3. The index removes rows that no read at c or later can see, slice by slice in key order. When it has found a
//!    *round* of them, jobs delete these from the database in the order of their revisions, so that each page is
//!    written once. The rows of one key are deleted oldest first. So after a crash the rest of the key's history is
//!    complete from some revision on, and the index can be built from it.
//! 4. The last job stores c as `compact_finished`.
//!
//! If a store opens with `compact_finished` below `compact_scheduled`, the compaction starts again at the first key. A
//! compaction that is applied meanwhile starts after the current one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{invariant_in_tests, tunable};
use quorate_types::Revision;

use super::index::KeyIndex;
use super::revision::RowRevision;
use crate::sync::Arc;

/// The number of keys that one slice may look at, for each row that it may delete. Most keys have no row to delete.
const KEYS_PER_ROW: usize = 10;

/// The rows that one transaction deletes in a quiet store. Each may rewrite a page, and the log's syncs wait for all of them.
const COMMIT_ROWS: usize = 256;

/// A row that follows the one before it shares its pages, and counts as this part of a row.
const NEIGHBOUR_PART: usize = 8;
const PAGE_BYTES: u64 = 4 << 10;

/// The number of rows that are sorted together. They take 32 MiB, about as much as they have taken in the index.
const ROUND_ROWS: usize = if cfg!(test) { 5 } else { 2 << 20 };

/// A compaction that is deleting rows.
pub(crate) struct RunningCompaction {
    pub(crate) at: i64,
    /// The time of its first job.
    pub(crate) begun_at: MonoTime,
    /// The number of deleted rows.
    pub(crate) rows: u64,
    /// The key at which the next slice of the index begins.
    from: Option<Arc<[u8]>>,
    /// True once the index has removed all rows of this compaction.
    walked: bool,
    /// The rows of the present round that the database still contains. A heap sorts them in small steps.
    to_delete: BinaryHeap<Reverse<RowRevision>>,
    /// True if the index has removed all rows of the present round.
    is_round_complete: bool,
    /// What the rows of the last slice count as, in rows.
    slice_rows: usize,
    /// The rows by which the next transactions are larger than [`COMMIT_ROWS`].
    extra_rows: usize,
}

/// The rows to delete in one transaction.
pub(crate) struct RowDeletion {
    pub(crate) to_delete: Vec<RowRevision>,
    /// The revision of the compaction, if these are its last rows.
    pub(crate) finishes: Option<i64>,
}

impl RunningCompaction {
    /// A compaction at revision `at` that has deleted no row yet.
    pub(crate) fn new(at: i64, begun_at: MonoTime) -> Self {
        Self {
            at,
            begun_at,
            rows: 0,
            from: None,
            walked: false,
            to_delete: BinaryHeap::new(),
            is_round_complete: false,
            slice_rows: 0,
            extra_rows: 0,
        }
    }

    /// Notes new rows in the database. Two more are deleted for each, up to a whole batch in a transaction.
    pub(crate) fn on_written(&mut self, rows: u64) {
        self.extra_rows += 2 * rows as usize;
    }

    /// Notes that the last slice has deleted these rows. Returns how many scattered rows would have cost as much.
    pub(crate) fn on_deleted(&mut self, rows: u64, row_bytes: u64) -> u64 {
        self.rows += rows;
        // Large neighbours share no page.
        (self.slice_rows as u64).max(row_bytes / PAGE_BYTES).min(rows)
    }

    /// True if rows may have been deleted.
    pub(crate) fn has_begun(&self) -> bool {
        self.walked || self.from.is_some()
    }

    /// Takes back the last rows of the last slice, which were not deleted.
    pub(crate) fn put_back(&mut self, rows: Vec<RowRevision>) {
        invariant_in_tests!(rows.is_empty() || self.is_round_complete, "only rows of a complete round were out");
        self.to_delete.extend(rows.into_iter().map(Reverse));
    }

    /// True if the next slice must walk through a part of the index.
    pub(crate) fn walks_next(&self) -> bool {
        !self.walked && (!self.is_round_complete || self.to_delete.is_empty())
    }

    /// The next rows to delete, at most `batch_rows`. `None` if the round is not complete yet.
    pub(crate) fn next_slice(&mut self, index: &mut KeyIndex, batch_rows: usize) -> Option<RowDeletion> {
        let batch_rows = batch_rows.max(1);
        if self.walks_next() {
            let keys_max = batch_rows.saturating_mul(tunable!("compaction-keys-per-row", KEYS_PER_ROW, 1..=10));
            let slice = index.compact(Revision(self.at), self.from.take(), keys_max);
            invariant_in_tests!(
                slice.dropped.iter().all(|row| row.main <= self.at),
                "a compaction keeps all later rows"
            );
            self.to_delete.extend(slice.dropped.into_iter().map(Reverse));
            self.walked = slice.next.is_none();
            self.from = slice.next;
            self.is_round_complete =
                self.walked || self.to_delete.len() >= tunable!("compaction-round-rows", ROUND_ROWS, 1..=1000);
        }
        let usual_rows = tunable!("compaction-commit-rows", COMMIT_ROWS, 16..=256);
        let (mut to_delete, mut parts) = (Vec::new(), 0);
        while self.is_round_complete
            && to_delete.len() < batch_rows
            && parts < (usual_rows + self.extra_rows) * NEIGHBOUR_PART
            && let Some(Reverse(row)) = self.to_delete.pop()
        {
            let is_neighbour = to_delete.last().is_some_and(|last| row.follows(*last));
            parts += if is_neighbour { 1 } else { NEIGHBOUR_PART };
            to_delete.push(row);
        }
        invariant_in_tests!(
            to_delete.is_sorted_by(|one, next| one < next),
            "each row is deleted once, and the oldest first"
        );
        self.slice_rows = parts.div_ceil(NEIGHBOUR_PART);
        self.extra_rows = self.extra_rows.saturating_sub(self.slice_rows.saturating_sub(usual_rows));
        let finishes = (self.walked && self.to_delete.is_empty()).then_some(self.at);
        (!to_delete.is_empty() || finishes.is_some()).then_some(RowDeletion { to_delete, finishes })
    }
}
