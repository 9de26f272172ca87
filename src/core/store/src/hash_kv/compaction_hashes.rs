//! The hashes that are computed at each compaction. A `HashKV` request for the revision of a compaction gets
//! such a hash.
//!
//! etcd finishes each compaction before it starts the next one. While it deletes rows, it hashes everything that was
//! written since the compaction before. Here rows are deleted later. By then more compactions may have been applied,
//! and only the newest of them deletes rows. So each compaction is recorded when its entry is applied, and the hashes
//! of all recorded compactions are computed before the first row is deleted. A request that arrives before then
//! computes the same hash itself.
//!
//! If an etcd has not finished a compaction when the next one comes, it stores no hash for the next one; here each
//! compaction gets its hash. Neither program stores a hash for a compaction that a restart has interrupted. The hashes
//! and the recorded compactions are in the memory of this member only, as in etcd.
//!
//! A hash reads all rows. So a large database computes none until somebody has wanted one, and responds meanwhile like
//! an etcd that has just restarted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_runtime::{invariant_in_tests, mark, tunable};

use crate::hash_kv::CompactionHash;

/// The number of hashes that are kept.
const KEPT: usize = 10;

/// Up to so many bytes of rows, each compaction leaves its hash, even if nobody has wanted one.
const UNASKED_BYTES_MAX: u64 = 64 << 20;

/// A compaction whose hash is not computed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueHash {
    /// The revision of the compaction before; -1 if there was none.
    pub(crate) before: i64,
    pub(crate) at: i64,
}

/// The hashes of compactions, and the compactions whose hash is still due. While a hash is due, all rows above its
/// [`DueHash::before`] exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct CompactionHashes {
    /// The computed hashes, ordered by revision.
    left: Vec<CompactionHash>,
    /// The compactions whose hash is due, ordered by revision.
    due: VecDeque<DueHash>,
    /// Shared by all copies.
    are_wanted: Arc<AtomicBool>,
}

impl CompactionHashes {
    /// From now on each compaction leaves its hash.
    pub(crate) fn want(&self) {
        self.are_wanted.store(true, Ordering::Relaxed);
    }

    /// Records a compaction at revision `at`, of a store with `row_bytes`. The one before it was at `before`.
    pub(crate) fn compacted(&mut self, before: i64, at: i64, row_bytes: u64) {
        invariant_in_tests!(before < at, "each compaction goes further than the last");
        invariant_in_tests!(
            self.due.back().is_none_or(|last| last.at <= before),
            "hashes are due in the order of their compactions"
        );
        if row_bytes > tunable!("hashed-unasked-bytes", UNASKED_BYTES_MAX, 0..=64 << 10)
            && !self.are_wanted.load(Ordering::Relaxed)
        {
            mark!("compaction_leaves_no_hash");
            return;
        }
        if self.due.len() == KEPT {
            self.due.pop_front();
        }
        self.due.push_back(DueHash { before, at });
    }

    /// The next hash that must be computed before any row up to `until` is deleted.
    pub(crate) fn next_due(&self, until: i64) -> Option<DueHash> {
        self.due.front().copied().filter(|due| due.at <= until)
    }

    /// The compaction at `at`, if its hash is still due.
    pub(crate) fn due_at(&self, at: i64) -> Option<DueHash> {
        self.due.iter().copied().find(|due| due.at == at)
    }

    /// Adds a hash that was due.
    pub(crate) fn made(&mut self, hash: CompactionHash) {
        self.due.retain(|due| due.at > hash.hash_revision.0);
        self.left.push(hash);
        self.left.sort_unstable_by_key(|hash| hash.hash_revision);
        self.left.drain(..self.left.len().saturating_sub(KEPT));
    }

    /// The computed hashes.
    pub(crate) fn left(&self) -> &[CompactionHash] {
        &self.left
    }

    /// A copy without the due hashes. The store keeps this copy when a received snapshot replaces the state. The
    /// computed hashes stay valid, because they cover data that all members share. The rows for the due hashes are
    /// gone.
    pub(crate) fn without_due(&self) -> Self {
        Self { due: VecDeque::new(), ..self.clone() }
    }
}
