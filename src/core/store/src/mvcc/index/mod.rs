//! The key index, which is in memory. For each key it has the current state, and the revisions of its older rows.
//!
//! The database stores values by the revision of their row, `(main, sub)`. The index tells what the database cannot
//! tell quickly: which row a key had at a revision, which keys are in a range, and how many. A write gets the key's
//! create revision and version from the index, and records its row in it. A read finds rows here, and then fetches
//! their values. A compaction learns here which rows it may delete.
//!
//! [`KeyIndex::clone`] makes a snapshot, at the cost of one pointer. The writer continues with its own index and copies
//! only the nodes that it changes. So a reader can keep a snapshot for any time, and neither waits for the other.
//!
//! - `range`: the keys that a request means
//! - `tree`: the shared nodes, and how they split and join; `keys`: the keys of one node
//! - `key_history`: all rows of one key; `older_rows`: those before the newest one
//! - `scan`: walks and counts; `compact`: removes rows in slices; `build`: builds the index at the start
//!
//! The caller must refuse reads below the compacted revision and above the current one. The index would serve them
//! from the rows that it has.

mod build;
mod compact;
mod key_history;
mod keys;
mod older_rows;
mod range;
mod scan;
mod tree;

#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_types::{LeaseId, Revision};

pub use self::build::{IndexBuilder, IndexRow};
pub use self::compact::CompactSlice;
use self::key_history::KeyHistory;
pub use self::key_history::{KeyMetadata, KeyState, PutEffect};
pub use self::range::KeyRange;
use self::scan::{AliveAt, AliveNow};
use self::tree::{IndexTree, SubtreeSummary};
use super::revision::RowRevision;

/// The key index. A clone is a snapshot: it takes constant time, and later changes do not affect it.
#[derive(Clone, Debug, Default)]
pub struct KeyIndex {
    tree: IndexTree,
}

impl KeyIndex {
    /// Builds an index from rows in rising order. [`IndexBuilder`] does this row by row.
    pub fn build<'a>(rows: impl IntoIterator<Item = IndexRow<'a>>) -> Self {
        let mut builder = IndexBuilder::default();
        rows.into_iter().for_each(|row| builder.push(row));
        builder.finish()
    }

    /// Records row `at` with a new value of `key`. `at` must be above all rows of this key.
    pub fn put(&mut self, key: &[u8], at: RowRevision, lease: LeaseId) -> PutEffect {
        self.tree.edit(key, |edit| match edit.found {
            Ok(index) => {
                let history = &mut edit.leaf.histories[index];
                let put = history.put(at, lease);
                // The previous row is an old one now. If it was a tombstone, it is already counted as stale.
                edit.summary.stale += u64::from(put.previous.is_some());
                edit.summary.live += u64::from(put.previous.is_none());
                edit.summary.newest = edit.summary.newest.max(at.main);
                put
            }
            Err(index) => {
                let history = KeyHistory::born(at, lease);
                edit.summary.add(SubtreeSummary::of_history(&history));
                edit.leaf.insert(index, key, history);
                PutEffect { create: at.main, version: 1, previous: None }
            }
        })
    }

    /// Records row `at`, which has no bytes. It belongs to the key without a name, and has no create revision or version.
    pub(crate) fn put_nameless(&mut self, at: RowRevision) {
        self.put(b"", at, LeaseId::NONE);
        self.tree.edit(b"", |edit| edit.leaf.histories[edit.found.expect("it was just put")].clear_metadata());
    }

    /// Records row `at` as the tombstone of `key`, and returns the previous state. Does nothing if the key does not
    /// exist. `at` must be above all rows of this key.
    pub fn delete(&mut self, key: &[u8], at: RowRevision) -> Option<KeyState> {
        // The look-up comes first, because a delete of a missing key must not copy nodes.
        let old = self.get(key)?;
        self.tree.edit(key, |edit| {
            let index = edit.found.expect("the key was just found");
            edit.leaf.histories[index].write(at, None);
            edit.summary.live -= 1;
            edit.summary.stale += 2;
            edit.summary.newest = edit.summary.newest.max(at.main);
        });
        Some(old)
    }

    /// The current state of `key`, if it exists.
    pub fn get(&self, key: &[u8]) -> Option<KeyState> {
        self.tree.get(key)?.newest()
    }

    /// The row of `key` at revision `at`, if the key existed then.
    pub(crate) fn get_at(&self, key: &[u8], at: Revision) -> Option<RowRevision> {
        self.tree.get(key)?.get_at(at)
    }

    /// The number of keys in the range. Takes O(log n) for any number of keys.
    pub fn count(&self, range: &KeyRange<'_>) -> u64 {
        self.tree.count(range)
    }

    /// The number of keys in the range at revision `at`. Walks only through subtrees that were changed since.
    pub(crate) fn count_at(&self, range: &KeyRange<'_>, at: Revision) -> u64 {
        self.tree.count_at(range, at)
    }

    /// Calls `visit` for each key of the range, in key order, until `visit` breaks.
    pub fn scan(&self, range: &KeyRange<'_>, mut visit: impl FnMut(&[u8], &KeyState) -> ControlFlow<()>) {
        self.tree.walk(range, AliveNow, |key, history| match history.newest() {
            Some(current) => visit(key, &current),
            None => ControlFlow::Continue(()),
        });
    }

    /// Calls `visit` for each key that the range had at revision `at`, in key order, until `visit` breaks.
    pub(crate) fn scan_at(
        &self,
        range: &KeyRange<'_>,
        at: Revision,
        mut visit: impl FnMut(&[u8], RowRevision) -> ControlFlow<()>,
    ) {
        self.tree.walk(range, AliveAt(at), |key, history| match history.get_at(at) {
            Some(row) => visit(key, row),
            None => ControlFlow::Continue(()),
        });
    }

    /// Calls `visit` for each row of the range that a compaction at `compacted` keeps, until `visit` fails. A tombstone
    /// is `None`.
    pub(crate) fn visit_history<E>(
        &self,
        range: &KeyRange<'_>,
        compacted: Revision,
        mut visit: impl FnMut(&[u8], Option<RowRevision>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.tree.walk(range, AliveAt(Revision(compacted.0 - 1)), |key, history| {
            result = history.rows_after_compaction(compacted).try_for_each(|row| visit(key, row));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result
    }

    /// As [`KeyIndex::visit_history`], but only for the rows that are no current value. `visit` also gets the first
    /// compaction that would remove the row, and whether the key still exists.
    pub(crate) fn visit_old_rows<E>(
        &self,
        range: &KeyRange<'_>,
        compacted: Revision,
        mut visit: impl FnMut(&[u8], Option<RowRevision>, Revision, bool) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.tree.walk(range, scan::WithOldRows, |key, history| {
            let exists = history.get_at(Revision(i64::MAX)).is_some();
            result = history.old_rows(compacted).try_for_each(|(row, gone_at)| visit(key, row, gone_at, exists));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result
    }

    /// Removes rows that no read at revision `at` or later can see, and returns their revisions. Begins at key `from`;
    /// `None` is the first key.
    ///
    /// `budget` limits the work of this slice. A removed row costs one, and so does a key with old rows that is looked
    /// at. Other keys cost nothing. Any number of writes may come between two slices.
    pub fn compact(&mut self, at: Revision, from: Option<Arc<[u8]>>, budget: usize) -> CompactSlice {
        compact::compact(&mut self.tree, at, from, budget)
    }

    /// For each key that existed at revision `at`, the row that it had then, in key order. A hash of revision `at`
    /// counts these rows.
    pub fn keep_at(&self, at: Revision) -> impl Iterator<Item = RowRevision> {
        self.tree.histories().filter_map(move |history| history.get_at(at))
    }

    /// The rows up to `at` that a compaction at `at` keeps, at most one for each key, in key order. These are the rows
    /// of [`KeyIndex::keep_at`], and the tombstones written exactly at `at`.
    pub(crate) fn compaction_keep_at(&self, at: Revision) -> impl Iterator<Item = RowRevision> {
        self.tree.histories().filter_map(move |history| history.kept_at(at))
    }

    /// Panics with a description if an invariant does not hold. Walks through the whole index, so it is for tests and
    /// the simulator.
    pub fn check_invariants(&self) {
        self.tree.check_invariants();
    }
}
