//! Reads the log in a copy that `etcdctl backup` made.
//!
//! Such a log begins with the entry after the snapshot, and has the record of that snapshot at its end. The rules for a
//! member's log would discard these entries: there, a snapshot record whose entry is not in the log means that a leader
//! has sent the snapshot, and that the entries before the record do not count.

use std::path::Path;

use quorate_proto::{raftpb, walpb};
use quorate_raft::wal::{LoggedRecord, SnapshotPosition, visit_records};
use quorate_runtime::Rt;

use crate::failure::Outcome;

/// The ids, the hard state, and the entries of a log after its snapshot.
#[derive(Default)]
pub struct CopiedLog {
    pub metadata: walpb::Metadata,
    pub hard_state: raftpb::HardState,
    pub entries: Vec<raftpb::Entry>,
}

/// Reads the log after the snapshot `base`. `None` if the log is a member's own, and not such a copy.
pub fn read(rt: &Rt, wal_dir: &Path, base: SnapshotPosition) -> Outcome<Option<CopiedLog>> {
    let (mut log, mut first_entry, mut is_copy) = (CopiedLog::default(), None, false);
    visit_records(rt, wal_dir, |record| match record {
        LoggedRecord::Metadata(metadata) => log.metadata = metadata,
        LoggedRecord::HardState(state) => log.hard_state = state,
        LoggedRecord::Snapshot(snapshot) => {
            let is_base = SnapshotPosition::of(&snapshot) == base && base != SnapshotPosition::START;
            is_copy |= is_base && first_entry == Some(base.index.next().0);
        }
        LoggedRecord::Entry(entry) => {
            first_entry.get_or_insert(entry.index());
            // A later leader has replaced the entries from this index on.
            log.entries.truncate(log.entries.partition_point(|before| before.index() < entry.index()));
            log.entries.push(entry);
        }
    })?;
    Ok(is_copy.then_some(log))
}
