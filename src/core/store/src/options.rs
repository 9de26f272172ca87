//! The options of a store: limits, intervals and memory. The member sets them from its flags.

use std::time::Duration;

use crate::database::backend::BackendOptions;

/// Limits, intervals and memory of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// The quota: the store must stay below this size in bytes. `None` is no limit.
    pub quota_bytes: Option<u64>,
    /// Entries may exceed the quota by this much before they are reported. [`StoreReader::check_quota`](crate::StoreReader::check_quota) allows
    /// no slack.
    pub quota_slack_bytes: u64,
    /// The shortest time from the end of one flush to the start of the next. It is longer after a flush that took long.
    pub flush_interval: Duration,
    /// The time between two flushes while little is pending. A copy of the file is this far behind the log.
    pub quiet_flush_interval: Duration,
    /// Bytes of rows that may be pending, which means applied and not yet in the database; see
    /// [`Store::pending_full`](crate::Store::pending_full).
    pub pending_bytes_max: usize,
    /// Memory in bytes for rows and pages that were read from the database.
    pub cache_bytes: usize,
    /// The cache of v2 keys takes as much again, but at most this.
    pub v2_cache_bytes_max: usize,
    /// The number of rows that one compaction job deletes.
    pub compaction_batch_rows: usize,
    /// Time from the end of one compaction job to the start of the next.
    pub compaction_interval: Duration,
    /// Bytes of rows that one job of a defragmentation copies.
    pub defragment_slice_bytes: u64,
    /// The number of learners that the cluster may have. Must be equal on all members.
    pub max_learners: usize,
    /// The shortest time to live of a lease, in seconds. Must be equal on all members.
    pub lease_ttl_min_secs: i64,
    /// Skips all syncs: a crash may lose or damage the whole database.
    pub unsafe_no_fsync: bool,
    /// Opens a file even if redb's own tables are damaged, so that a defragmentation can copy its rows.
    pub salvages: bool,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            quota_bytes: Some(2 << 30),
            quota_slack_bytes: 0,
            flush_interval: Duration::from_millis(100),
            quiet_flush_interval: Duration::from_millis(250),
            pending_bytes_max: 64 << 20,
            cache_bytes: 64 << 20,
            v2_cache_bytes_max: usize::MAX,
            compaction_batch_rows: 1000,
            compaction_interval: Duration::from_millis(10),
            defragment_slice_bytes: if cfg!(test) { 300 } else { 8 << 20 },
            max_learners: 1,
            lease_ttl_min_secs: 2,
            unsafe_no_fsync: false,
            salvages: false,
        }
    }
}

impl StoreOptions {
    /// The part of `cache_bytes` for rows; the rest is for pages. Most of it is for rows, because the kernel caches
    /// pages too.
    pub(crate) fn row_cache_bytes(&self) -> usize {
        self.cache_bytes / 4 * 3
    }

    /// The options for opening the database. Its page cache gets the memory that the row cache leaves.
    pub(crate) fn backend(&self) -> BackendOptions {
        BackendOptions {
            cache_bytes: self.cache_bytes - self.row_cache_bytes(),
            unsafe_no_fsync: self.unsafe_no_fsync,
            salvages: self.salvages,
        }
    }
}
