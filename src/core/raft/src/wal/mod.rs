//! The write-ahead log of one member: everything that Raft must not forget. The log makes it durable before any other
//! member or client hears of it.
//!
//! The files have etcd's format: etcd's `wal` package reads what is written here, and this module reads what etcd
//! wrote.
//!
//! # How a batch becomes durable
//!
//! 1. The caller gives [`Wal::append`] a [`Batch`]: entries, and the hard state if it has changed. The log encodes the
//!    batch into one buffer: one record for each entry, and then a state record (`record.rs`).
//! 2. The log writes the buffer after the last record with one write, and syncs it with one `fdatasync`. The bytes that
//!    it overwrites are zeros, written ahead of time (`segment.rs`). The batch is durable when the sync has returned.
//!    Only then may the caller announce it. After a failed write or sync, every later call fails with that first error.
//! 3. A batch that does not fit into the segment goes into the next one. The log truncates the old segment after its
//!    last record and syncs it. It writes the header of the next segment, syncs it, and only then gives that segment
//!    its name.
//! 4. [`Wal::record_snapshot`] writes a *snapshot record*: the database durably holds everything up to that index, so a
//!    start can read the log from there. [`Wal::release_below`] removes the segments that no start and no follower will
//!    read again.
//! 5. After a crash, [`Wal::open`] reads the log from a snapshot record on (`recover.rs`) and rebuilds Raft's log from
//!    the records (`assemble.rs`). If the end is unreadable, `tail.rs` decides: an interrupted write is cut off, damage
//!    to durable bytes is an error.
//! 6. An [`EntryReader`] reads old entries for followers that are behind, while the log is being written
//!    (`entries.rs`).
//!
//! # Files
//!
//! ```text
//! 0000000000000000-0000000000000000.wal    number and first index; a segment ends at 64,000,000 bytes
//! 0000000000000001-0000000000002f3a.wal
//! 0.tmp, 1.tmp                             the next segment, being filled with zeros
//! *.wal.broken                             copy of a segment, made before a torn tail was cut off
//! ```
//!
//! A segment begins with a crc record (the checksum chain so far), the metadata and a state record. The very first
//! segment has the snapshot record of index 0 before that state. Batches follow.
//!
//! The files differ from those that etcd writes in one point: a state record has three more fields, which etcd skips.
//! Two of them give the position up to which the log was known to be durable when the record was written; the third is
//! the checksum chain before the record. To carry these fields, each batch and each header ends with a state record,
//! even if the hard state has not changed.
//!
//! # Invariants
//!
//! - A segment that has its name has a durable header, and all segments before it are durable to their last byte.
//! - When a batch is appended, all bytes after the last record of the last segment are zero.
//! - Segments are removed oldest first. A segment stays if it is needed to read the log from the newest snapshot record
//!   at or below the index given to [`Wal::release_below`].
//! - The term never falls, and no entry has a higher term than the state record that follows it.

mod assemble;
mod entries;
mod error;
mod reader;
mod record;
mod recover;
mod segment;
mod tail;
mod writer;

#[cfg(any(test, feature = "testing"))]
pub mod test_disk;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quorate_proto::{raftpb, walpb};
use quorate_types::{LogIndex, Term};

pub use entries::EntryReader;
pub use error::WalError;
pub use recover::{LoggedRecord, exists, newest_snapshot, read_all, verify_records, visit_records};
pub use writer::Wal;

/// Settings of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The log begins a new segment before the current one outgrows this many bytes. A segment holds at least one
    /// batch, however large that is.
    pub segment_bytes: u64,
    /// Never sync. A crash can then destroy what was appended, and the whole log with it.
    pub unsafe_no_fsync: bool,
}

impl Default for WalOptions {
    fn default() -> Self {
        // etcd's size.
        Self { segment_bytes: 64_000_000, unsafe_no_fsync: false }
    }
}

/// Index and term of a snapshot record: the database durably holds everything up to this entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotPosition {
    /// The last entry that the database holds; 0 if it holds none.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
}

impl SnapshotPosition {
    /// The start of a log, before its first entry.
    pub const START: Self = Self { index: LogIndex(0), term: Term(0) };

    /// Reads index and term from a snapshot record.
    pub fn of(snapshot: &walpb::Snapshot) -> Self {
        Self { index: LogIndex(snapshot.index()), term: Term(snapshot.term()) }
    }
}

/// The entries and the hard state that [`Wal::append`] writes with one write and, if asked to, one sync. The log
/// encodes each entry as it is, so recovery returns the same bytes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Batch {
    /// The new hard state, if it has changed.
    pub hard_state: Option<raftpb::HardState>,
    /// New entries with consecutive indexes. If the log already has the first index, the new entries replace that entry
    /// and all after it.
    pub entries: Vec<raftpb::Entry>,
    /// Return only when this batch, and everything appended before it, is durable.
    pub sync: bool,
}

/// The contents of a log, as recovery has read them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// The ids of the member that wrote the log and of its cluster.
    pub metadata: walpb::Metadata,
    /// The last hard state; empty if there was none.
    pub hard_state: raftpb::HardState,
    /// The entries after the snapshot position from which the log was read, with consecutive indexes. Their data are
    /// slices of the buffers that the file was read into.
    pub entries: Vec<raftpb::Entry>,
    /// All snapshot records that were read, in the order of the log.
    pub snapshots: Vec<walpb::Snapshot>,
    /// The interrupted write at the end of the log, if there was one.
    pub torn: Option<TornTail>,
}

/// The remains of a write that a crash interrupted, at the end of the log. Nothing in it was ever acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment that holds the torn write.
    pub file: PathBuf,
    /// Where the last intact record ends.
    pub offset_bytes: u64,
    /// The number of bytes from `offset_bytes` to the last byte that is not zero.
    pub lost_bytes: u64,
}

/// The bytes, writes and syncs of the log, with their times, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteCost {
    /// Bytes of all records and headers.
    pub written_bytes: u64,
    /// Number of writes.
    pub writes: u32,
    /// Time that all writes took together.
    pub writing: Duration,
    /// Number of syncs.
    pub syncs: u32,
    /// Time that all syncs took together.
    pub syncing: Duration,
}

/// A place in the log's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePosition {
    /// The number of the segment.
    pub segment_seq: u64,
    /// The offset in that segment.
    pub offset_bytes: u64,
}

impl fmt::Display for SnapshotPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{index {}, term {}}}", self.index, self.term)
    }
}
