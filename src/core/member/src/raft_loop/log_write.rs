//! One write of the log: its content, and the order of its parts, which keeps the log valid after a crash at any point.
//! The raft loop gathers the content, and `log_writer` starts the write.

use quorate_proto::{raftpb, walpb};
use quorate_raft::wal::{Batch, Wal, WalError};
use quorate_runtime::{bug, invariant_in_tests};
use quorate_types::LogIndex;

/// The most segments that one write removes. Each removal takes a sync, for which the next entries wait.
const REMOVALS_MAX: usize = 2;

/// Everything that has gathered for the next write.
#[derive(Default)]
pub struct NextWrite {
    pub hard_state: Option<raftpb::HardState>,
    pub entries: Vec<raftpb::Entry>,
    pub must_sync: bool,
    /// The number of the newest `ReadyWork` in this write.
    pub number: u64,
    /// The snapshot record to write after the entries. It says that the database durably holds everything up to its
    /// index.
    pub snapshot_record: Option<walpb::Snapshot>,
    /// Entries up to this index may be deleted from the log's files, after that record if there is one. 0 for none.
    pub release_to: LogIndex,
    /// Messages to send when this write is durable.
    pub messages: Vec<raftpb::Message>,
    /// The received snapshot that replaces the state. The entries follow it.
    pub install: Option<raftpb::SnapshotMetadata>,
    /// True if this write should begin a new segment.
    pub begins_segment: bool,
}

impl NextWrite {
    /// True if the write must be synced before it counts as done.
    pub fn syncs(&self) -> bool {
        self.must_sync || self.snapshot_record.is_some() || self.install.is_some() || self.release_to > LogIndex(0)
    }

    /// True if the write must start now. A commit index alone can wait for the next entries, or for a quiet time.
    pub fn is_due(&self) -> bool {
        self.syncs() || !self.entries.is_empty()
    }

    /// How many bytes must be freed before this write fits into `wal`. Blocking.
    pub fn lacking_bytes(&self, wal: &Wal) -> u64 {
        let has_snapshot = self.snapshot_record.is_some() || self.install.is_some();
        let appends = has_snapshot || self.hard_state.is_some() || !self.entries.is_empty();
        if appends { wal.lacking_bytes(&self.entries) } else { 0 }
    }
}

/// Writes `next` to the log. Blocking.
///
/// 1. If a received snapshot replaces the state: first the term and the vote, with the old commit index, then the
///    snapshot's record, synced. Term and vote come before the record, so that the record never has a later term than
///    the log knows. The new commit index comes after the record. Otherwise a crash could lose the record and leave a
///    commit index that covers entries which the log does not have.
/// 2. The hard state and the entries.
/// 3. The snapshot record for the member's own database, if there is one. Then the entries that it makes unnecessary
///    are deleted.
///
/// Returns the `release_to` for the next write, which continues to delete.
pub fn write(wal: &mut Wal, next: NextWrite) -> Result<LogIndex, WalError> {
    let NextWrite { hard_state, entries, must_sync, snapshot_record, mut release_to, install, begins_segment, .. } =
        next;
    let before = *wal.hard_state();
    if let Some(first) = entries.first() {
        invariant_in_tests!(must_sync, "entries are synced");
        invariant_in_tests!(first.index() > before.commit(), "the WAL never replaces a committed entry");
        invariant_in_tests!(
            install.as_ref().is_none_or(|snapshot| snapshot.index() + 1 == first.index()),
            "the entries follow the snapshot"
        );
    }
    if begins_segment {
        wal.begin_segment_if_prepared()?;
    }
    let mut batch = Batch { hard_state, entries, sync: must_sync && !bug!("ack-before-fsync") };
    if let Some(hard_state) = batch.hard_state.as_mut().filter(|_| bug!("vote-not-written")) {
        hard_state.vote = Some(0);
    }
    if let Some(metadata) = install {
        if let Some(hard_state) = &batch.hard_state {
            let commit = hard_state.commit().min(wal.hard_state().commit());
            let hard_state = raftpb::HardState { commit: Some(commit), ..*hard_state };
            wal.append(&Batch { hard_state: Some(hard_state), entries: Vec::new(), sync: true })?;
        }
        invariant_in_tests!(metadata.term() <= wal.hard_state().term(), "a snapshot record follows its term");
        invariant_in_tests!(
            metadata.index() >= wal.hard_state().commit(),
            "a received snapshot has all that the WAL calls committed"
        );
        batch.sync = true;
        wal.record_snapshot(walpb::Snapshot {
            index: metadata.index,
            term: metadata.term,
            conf_state: metadata.conf_state,
        })?;
    }
    wal.append(&batch)?;
    let after = wal.hard_state();
    invariant_in_tests!(!must_sync || wal.is_synced(), "a write that promises something is synced");
    invariant_in_tests!(after.commit() <= wal.last_index().0, "the WAL has every committed entry");
    invariant_in_tests!(after.commit() >= before.commit(), "the WAL's commit index never falls");
    invariant_in_tests!(
        after.term() > before.term() || [0, after.vote()].contains(&before.vote()),
        "the WAL has one vote for each term"
    );
    if let Some(record) = snapshot_record {
        let snapshot_index = record.index();
        invariant_in_tests!(snapshot_index <= wal.last_index().0, "the WAL has the entry of its own snapshot record");
        release_to = release_to.min(LogIndex(snapshot_index));
        wal.record_snapshot(record)?;
        tracing::info!(snapshot_index, "saved snapshot to disk");
    }
    let has_more = release_to > LogIndex(0) && wal.release_some_below(release_to, REMOVALS_MAX)?;
    Ok(if has_more { release_to } else { LogIndex(0) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_raft::wal::test_disk::TestDisk;
    use quorate_raft::wal::{SnapshotPosition, WalOptions, newest_snapshot};
    use std::path::Path;

    const OPTIONS: WalOptions = WalOptions { segment_bytes: 1 << 16, unsafe_no_fsync: false };

    fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<raftpb::Entry> {
        let entry = |index| raftpb::Entry {
            r#type: None,
            term: Some(term),
            index: Some(index),
            data: Some(Bytes::from(vec![index as u8; 40])),
        };
        indexes.map(entry).collect()
    }

    fn hard_state(term: u64, commit: u64) -> Option<raftpb::HardState> {
        Some(raftpb::HardState { term: Some(term), vote: Some(2), commit: Some(commit) })
    }

    #[test]
    fn old_segments_are_removed_over_several_writes() {
        let (disk, options) = (TestDisk::default(), WalOptions { segment_bytes: 4096, ..OPTIONS });
        let mut wal = Wal::create(disk.rt(), Path::new("/log"), walpb::Metadata::default(), options).unwrap();
        for index in 1..=500 {
            let (hard_state, entries) = (hard_state(1, index), entries(1, index..=index));
            write(&mut wal, NextWrite { hard_state, entries, must_sync: true, ..NextWrite::default() }).unwrap();
        }
        let record =
            walpb::Snapshot { index: Some(500), term: Some(1), conf_state: Some(raftpb::ConfState::default()) };
        let mut next = NextWrite { snapshot_record: Some(record), release_to: LogIndex(500), ..NextWrite::default() };
        assert!(wal.segment_count() > 2 * REMOVALS_MAX + 2);
        while next.is_due() {
            let before = wal.segment_count();
            next = NextWrite { release_to: write(&mut wal, next).unwrap(), ..NextWrite::default() };
            assert!(wal.segment_count() + REMOVALS_MAX >= before);
        }
        assert!(wal.segment_count() <= 2);
    }

    /// A snapshot at entry 50 is installed over a log that ends at entry 9, and two entries follow it. A crash may
    /// leave any part of that write, with zeros after it. In each case the log can be opened from its newest snapshot
    /// record.
    #[test]
    fn a_crash_within_the_write_of_a_snapshot_leaves_a_log_that_can_be_opened() {
        let dir = Path::new("/log");
        let disk = TestDisk::default();
        let mut wal = Wal::create(disk.rt(), dir, walpb::Metadata::default(), OPTIONS).unwrap();
        let first = NextWrite {
            hard_state: hard_state(3, 8),
            entries: entries(3, 1..=9),
            must_sync: true,
            ..NextWrite::default()
        };
        write(&mut wal, first).unwrap();
        let end_before = wal.end().offset_bytes as usize;
        let conf_state = raftpb::ConfState { voters: vec![1, 2], ..raftpb::ConfState::default() };
        let install = NextWrite {
            // The leader is of a later term, and has committed all that it sent.
            hard_state: hard_state(5, 51),
            entries: entries(5, 51..=52),
            must_sync: true,
            install: Some(raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: Some(50), term: Some(5) }),
            ..NextWrite::default()
        };
        write(&mut wal, install).unwrap();
        let end = wal.end().offset_bytes as usize;
        drop(wal);
        let path = disk.paths().into_iter().find(|path| path.extension().is_some_and(|end| end == "wal")).unwrap();
        let whole = disk.contents(&path).unwrap();
        let mut records = Vec::new();
        for cut in (end_before..=end).step_by(8) {
            let torn = TestDisk::default();
            let mut bytes = whole.clone();
            bytes[cut..end].fill(0);
            torn.put(&path, bytes);
            // The database may have been switched before the crash, or not.
            let newest = newest_snapshot(&torn.rt(), dir, LogIndex(50)).unwrap().expect("the log's first record");
            for (from, storage_has) in [(SnapshotPosition::START, LogIndex(9)), (newest, newest.index)] {
                if from != newest && newest.index == LogIndex(50) {
                    continue;
                }
                let (_wal, recovered) = Wal::open(torn.rt(), dir, from, storage_has, OPTIONS)
                    .unwrap_or_else(|error| panic!("cut at {cut} of {end}: {error}"));
                let last = recovered.entries.last().map_or(from.index.0, raftpb::Entry::index);
                assert!(recovered.hard_state.commit() <= last, "cut at {cut}");
            }
            records.push(newest.index.0);
        }
        records.dedup();
        assert_eq!(records, [0, 50], "the cuts reach from before the record to behind it");
    }
}
