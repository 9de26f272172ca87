//! The setting of automatic compaction.

use std::time::Duration;

/// The history that the leader keeps when it compacts automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep all revisions that are younger than this period, which is not zero.
    Periodic(Duration),
    /// Keep a number of the newest revisions.
    Revision {
        /// The number of revisions. At least 1.
        kept: i64,
        /// Time between two compactions; five minutes in etcd.
        interval: Duration,
    },
}
