//! The errors of the log. Each message names the file, what was found there, and what the operator can do.
//!
//! All parts of `wal` return them. The member and `quorateutl` show the messages to the operator.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_runtime::disk::FAILED_SYNC_ADVICE;
use quorate_types::LogIndex;

use super::SnapshotPosition;

/// The log cannot be read, or can no longer be written. Nothing was overwritten before the error was found.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WalError {
    /// The operating system reported an error. After a failed write or sync the log refuses every later call with this
    /// first error, because a second sync does not bring back the bytes that a failed one has dropped.
    #[error("wal: cannot {doing} {}: {source}", file.display())]
    Io {
        /// The operation that failed, as a verb.
        doing: &'static str,
        /// The file or directory.
        file: PathBuf,
        /// The system's error.
        source: Arc<io::Error>,
    },

    /// A sync failed. The log then refuses every later call with this error.
    #[error("wal: cannot sync {}: {source}. {FAILED_SYNC_ADVICE}", file.display())]
    Unsynced {
        /// The file or directory.
        file: PathBuf,
        /// The system's error.
        source: Arc<io::Error>,
    },

    /// The directory in which a log was to be created already has one.
    #[error("wal: {} already holds a log: open it, or choose an empty directory", dir.display())]
    Exists {
        /// The log's directory.
        dir: PathBuf,
    },

    /// The directory has no log.
    #[error("wal: no log in {}: is the path right? If the member is new, let it create one", dir.display())]
    NotFound {
        /// The log's directory.
        dir: PathBuf,
    },

    /// Another process has the log open.
    #[error("wal: {} is locked: another process uses this log; stop it first", file.display())]
    Locked {
        /// The segment that is locked.
        file: PathBuf,
    },

    /// Bytes that had been durable are missing or changed.
    #[error(
        "wal: {} is damaged at offset {offset_bytes}: {reason}. Nothing was changed. Restore this member from a snapshot \
         or a backup, or remove it from the cluster and add it again with an empty data directory",
        file.display()
    )]
    Damaged {
        /// The segment.
        file: PathBuf,
        /// The lowest offset at which the damage can be.
        offset_bytes: u64,
        /// What is wrong, and how it is known that the bytes had been durable.
        reason: String,
    },

    /// The numbers of the segments have a gap, or one number occurs twice.
    #[error(
        "wal: segment {missing_seq:016x} is not in {} but {} is. Put the missing file back, or restore this member from \
         a snapshot or a backup, or replace it",
        dir.display(), found.display()
    )]
    MissingSegment {
        /// The log's directory.
        dir: PathBuf,
        /// The number that should come next.
        missing_seq: u64,
        /// The segment that was found instead.
        found: PathBuf,
    },

    /// The log begins after the snapshot position from which it was to be read.
    #[error(
        "wal: the log in {} begins at entry {first}, after {}: the storage is older than the log that was kept for it. \
         Restore this member from a snapshot or a backup, or replace it",
        dir.display(), from.index
    )]
    StartsLater {
        /// The log's directory.
        dir: PathBuf,
        /// The snapshot position that was asked for.
        from: SnapshotPosition,
        /// The first index of the oldest segment.
        first: LogIndex,
    },

    /// An entry's index leaves a gap after the entry before it.
    #[error(
        "wal: {} goes on with entry {found} at offset {offset_bytes} where at most {expected} can follow: entries are \
         missing, or a snapshot was installed there and the log must be opened from its snapshot record. Restore this \
         member from a snapshot or a backup, or replace it",
        file.display()
    )]
    IndexGap {
        /// The segment.
        file: PathBuf,
        /// Where the record of the entry begins.
        offset_bytes: u64,
        /// The highest index that is allowed at this offset.
        expected: LogIndex,
        /// The index of the entry.
        found: LogIndex,
    },

    /// Two segments were written by different members, or for different clusters.
    #[error(
        "wal: metadata in {} at offset {offset_bytes} differs from the metadata before it: segments of two logs are \
         mixed, or it is damaged. Keep the files of one log only, or restore this member",
        file.display()
    )]
    MetadataMismatch {
        /// The segment.
        file: PathBuf,
        /// Where the second metadata record begins.
        offset_bytes: u64,
    },

    /// A segment does not continue the checksum chain of the segment before it.
    #[error(
        "wal: crc mismatch: {} begins with chain {found:08x}, the segment before it ends with {expected:08x}: the end of \
         that segment is missing or damaged, or one of the two is from another log. Restore this member from a \
         snapshot or a backup, or replace it",
        file.display()
    )]
    ChainBroken {
        /// The later segment.
        file: PathBuf,
        /// The checksum at the end of the segment before it.
        expected: u32,
        /// The checksum in its first record.
        found: u32,
    },

    /// The log has no snapshot record at the position from which it was to be read.
    #[error(
        "wal: no snapshot record for index {} and term {} in {}: the database and the log belong to different members, \
         or the log was cut. Restore this member from a snapshot or a backup, or replace it",
        wanted.index, wanted.term, dir.display()
    )]
    SnapshotNotFound {
        /// The log's directory.
        dir: PathBuf,
        /// The snapshot position that was asked for.
        wanted: SnapshotPosition,
    },

    /// The log has a snapshot record with the right index, but another term.
    #[error(
        "wal: snapshot mismatch in {}: index {} has term {} there, the storage says {}: storage and log are not of \
         one member. Restore this member from a snapshot or a backup, or replace it",
        file.display(), found.index, found.term, wanted.term
    )]
    SnapshotMismatch {
        /// The segment.
        file: PathBuf,
        /// The snapshot position that was asked for.
        wanted: SnapshotPosition,
        /// The snapshot position that was found.
        found: SnapshotPosition,
    },

    /// An entry is too large for a record, so it could not be read back. The log refuses it before it writes anything,
    /// and stays usable.
    #[error("wal: entry {index} has {record_bytes} bytes, more than the {limit_bytes} that a record may have")]
    TooLarge {
        /// The index of the entry.
        index: LogIndex,
        /// The size of its record.
        record_bytes: u64,
        /// The largest size that a record may have.
        limit_bytes: u64,
    },
}

impl WalError {
    /// Makes an I/O error for `map_err`, from the operation and the file.
    pub(super) fn io(doing: &'static str, file: &Path) -> impl FnOnce(io::Error) -> WalError {
        let file = file.to_path_buf();
        move |source| WalError::Io { doing, file, source: Arc::new(source) }
    }

    /// Makes the error of a failed sync for `map_err`.
    pub(super) fn unsynced(file: &Path) -> impl FnOnce(io::Error) -> WalError {
        let file = file.to_path_buf();
        move |source| WalError::Unsynced { file, source: Arc::new(source) }
    }
}
