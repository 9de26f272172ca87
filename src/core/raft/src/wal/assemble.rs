//! Rebuilds Raft's log from the records of the write-ahead log.
//!
//! [`Wal::open`](super::Wal::open) and the tools give an [`Assembler`] one record after the other. Its rules:
//!
//! - An entry at index i replaces all entries from i on: a later leader has overwritten an uncommitted tail.
//! - The last state record counts. The term in state records never falls, and is never below the term of an entry
//!   before it.
//! - A log is read from a *snapshot position*, and must have a snapshot record there. Entries up to that position are
//!   skipped. If the log has no entry there, or an entry of another term, then the snapshot came from a leader. In that
//!   case, entries with higher indexes that were written before the snapshot record are no longer part of the log.
//! - Each record must have exactly the fields of its type. This is checked because the crc does not cover the type
//!   byte.
//!
//! Only records with a valid crc arrive here. So a record that breaks a rule is damage, not a torn write.

use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quorate_proto::{raftpb, walpb};
use quorate_types::{LogIndex, Term};

use super::record::{FieldEncoding, Record, RecordType, has_shape};
use super::{Recovered, SnapshotPosition, WalError};

const ENTRY_SHAPE: &[(u64, FieldEncoding)] =
    &[(1, FieldEncoding::Varint), (2, FieldEncoding::Varint), (3, FieldEncoding::Varint), (4, FieldEncoding::Bytes)];
const SNAPSHOT_SHAPE: &[(u64, FieldEncoding)] =
    &[(1, FieldEncoding::Varint), (2, FieldEncoding::Varint), (3, FieldEncoding::Bytes)];
const STATE_SHAPE: &[(u64, FieldEncoding)] = &[
    (1, FieldEncoding::Varint),
    (2, FieldEncoding::Varint),
    (3, FieldEncoding::Varint),
    (1001, FieldEncoding::Varint),
    (1002, FieldEncoding::Varint),
    (1003, FieldEncoding::Fixed32),
];

/// Decodes the data of a state record. `None` if it is something else.
pub(super) fn parse_state(data: Bytes) -> Option<walpb::State> {
    if !has_shape(&data, STATE_SHAPE) {
        return None;
    }
    walpb::State::decode(data).ok()
}

/// Decodes the data of a snapshot record. `None` if it is something else.
pub(super) fn parse_snapshot(data: Bytes) -> Option<walpb::Snapshot> {
    if !has_shape(&data, SNAPSHOT_SHAPE) {
        return None;
    }
    walpb::Snapshot::decode(data).ok()
}

/// Decodes the data of an entry record. `None` if it is something else.
pub(super) fn parse_entry(data: Bytes) -> Option<raftpb::Entry> {
    if !has_shape(&data, ENTRY_SHAPE) {
        return None;
    }
    raftpb::Entry::decode(data).ok()
}

/// Where a record was found, for error messages.
#[derive(Clone, Copy)]
pub(super) struct RecordLocation<'a> {
    pub(super) file: &'a Path,
    pub(super) offset_bytes: u64,
}

impl RecordLocation<'_> {
    /// The error for damage at this location.
    pub(super) fn damaged(self, reason: impl Into<String>) -> WalError {
        WalError::Damaged { file: self.file.to_path_buf(), offset_bytes: self.offset_bytes, reason: reason.into() }
    }
}

/// Raft's log, rebuilt from the records that were read so far.
#[derive(Default)]
pub(super) struct Assembler {
    /// The snapshot position to read from. `None` reads everything.
    from: Option<SnapshotPosition>,
    metadata: Option<Bytes>,
    hard_state: raftpb::HardState,
    entries: Vec<raftpb::Entry>,
    snapshots: Vec<walpb::Snapshot>,
    /// Index and term of the last entry, whether it was kept or skipped.
    last_entry: Option<(LogIndex, Term)>,
    /// The highest index that the next entry can have; `None` before the first entry.
    next_index_max: Option<LogIndex>,
    /// The term of the entry at `from`, if the log has that entry.
    term_at_from: Option<Term>,
    from_found: bool,
    /// True after the crc record that begins a segment. The metadata must follow.
    awaits_metadata: bool,
    /// Set if a snapshot beyond `from` has replaced the log since the last entry. The entry after that snapshot does
    /// not continue the entries that were kept.
    replaced_by: Option<SnapshotPosition>,
}

impl Assembler {
    /// Creates an assembler that reads from the snapshot position `from`. With `None` it keeps all entries.
    pub(super) fn new(from: Option<SnapshotPosition>) -> Self {
        Self { from, next_index_max: from.map(|position| position.index.next()), ..Self::default() }
    }

    /// The data of the metadata record; empty before the first one.
    pub(super) fn metadata(&self) -> Bytes {
        self.metadata.clone().unwrap_or_default()
    }

    /// The index of the last entry, or of a later snapshot record. The next entry can have at most the index after it.
    pub(super) fn last_index(&self) -> LogIndex {
        LogIndex(self.next_index_max.map_or(0, |next| next.0 - 1))
    }

    /// The last index that the caller gets: that of the last entry kept, or else `from`.
    fn last_index_kept(&self) -> LogIndex {
        let last_kept = self.entries.last().map(index_of);
        last_kept.or(self.from.map(|position| position.index)).unwrap_or_default()
    }

    /// Adds the next record, which was found at `at`. Returns an error if the record breaks a rule of the log.
    pub(super) fn on_record(&mut self, record: Record, at: RecordLocation<'_>) -> Result<(), WalError> {
        let is_second = std::mem::replace(&mut self.awaits_metadata, record.kind == Some(RecordType::Crc));
        match record.kind {
            Some(kind) if is_second && kind != RecordType::Metadata => {
                Err(at.damaged("no metadata follow the crc record"))
            }
            Some(RecordType::Crc) if !record.data.is_empty() => Err(at.damaged("a crc record holds data")),
            Some(RecordType::Metadata) => self.on_metadata(record.data, at),
            Some(RecordType::Entry) => self.on_entry(record.data, at),
            Some(RecordType::State) => self.on_state(record.data, at),
            Some(RecordType::Snapshot) => self.on_snapshot(record.data, at),
            // The caller has checked the crc record when it read the segment.
            Some(RecordType::Crc) => Ok(()),
            // The checksum was right, and it does not cover the type. So this is not a torn write.
            None => Err(at.damaged("the record is of no known type (a newer one?); this is no torn write")),
        }
    }

    fn on_metadata(&mut self, data: Bytes, at: RecordLocation<'_>) -> Result<(), WalError> {
        match &self.metadata {
            Some(metadata) if *metadata != data => {
                let (file, offset_bytes) = (at.file.to_path_buf(), at.offset_bytes);
                Err(WalError::MetadataMismatch { file, offset_bytes })
            }
            _ => {
                self.metadata = Some(data);
                Ok(())
            }
        }
    }

    fn on_entry(&mut self, data: Bytes, at: RecordLocation<'_>) -> Result<(), WalError> {
        let Some(entry) = parse_entry(data) else {
            return Err(at.damaged("an entry record holds something other than an entry"));
        };
        let (index, term) = (index_of(&entry), Term(entry.term()));
        if index == LogIndex(0) || term == Term(0) || raftpb::EntryType::try_from(entry.r#type.unwrap_or(0)).is_err() {
            return Err(at.damaged(format!("an entry has index {index}, term {term}, type {:?}", entry.r#type)));
        }
        // If a snapshot has replaced the log, the entry after that snapshot does not continue the entries kept. If the
        // next entry has any other index, the snapshot was never installed, and the old log went on.
        let index_max = match (self.replaced_by.take(), self.from, self.next_index_max) {
            (Some(snapshot), _, _) if index == snapshot.index.next() => snapshot.index,
            (_, Some(from), _) if index > from.index && self.last_entry.is_some() => self.last_index_kept().next(),
            (_, _, Some(next)) => next,
            (_, _, None) => index,
        };
        if index > index_max.min(self.next_index_max.unwrap_or(index)) {
            let (file, offset_bytes) = (at.file.to_path_buf(), at.offset_bytes);
            return Err(WalError::IndexGap { file, offset_bytes, expected: index_max, found: index });
        }
        self.last_entry = Some((index, term));
        self.next_index_max = Some(index.next());
        self.drop_entries_from(index);
        match self.from {
            Some(from) if index <= from.index => self.term_at_from = (index == from.index).then_some(term),
            _ => self.entries.push(entry),
        }
        Ok(())
    }

    fn on_state(&mut self, data: Bytes, at: RecordLocation<'_>) -> Result<(), WalError> {
        let Some(state) = parse_state(data) else {
            return Err(at.damaged("a state record holds something other than a state"));
        };
        if state.term() < self.hard_state.term() {
            return Err(at.damaged(format!("the term falls from {} to {}", self.hard_state.term(), state.term())));
        }
        if let Some((index, term)) = self.last_entry
            && term > Term(state.term())
        {
            return Err(at.damaged(format!("the term is {}, but entry {index} before it has {term}", state.term())));
        }
        // A new log begins with an empty state, which is skipped: Raft needs to know whether a hard state was ever
        // written.
        if (state.term(), state.vote(), state.commit()) != (0, 0, 0) {
            self.hard_state =
                raftpb::HardState { term: Some(state.term()), vote: Some(state.vote()), commit: Some(state.commit()) };
        }
        Ok(())
    }

    fn on_snapshot(&mut self, data: Bytes, at: RecordLocation<'_>) -> Result<(), WalError> {
        let Some(snapshot) = parse_snapshot(data) else {
            return Err(at.damaged("a snapshot record holds something other than a snapshot"));
        };
        let position = SnapshotPosition::of(&snapshot);
        self.snapshots.push(snapshot);
        // A snapshot from a leader can be far beyond the last entry, and the log then continues after the snapshot.
        self.next_index_max = self.next_index_max.map(|next| next.max(position.index.next()));
        match self.from {
            Some(from) if position.index == from.index && position.term != from.term => {
                return Err(WalError::SnapshotMismatch { file: at.file.to_path_buf(), wanted: from, found: position });
            }
            // A second snapshot record at the same position says nothing new, and entries may stand between the two.
            Some(from) if position.index < from.index || (position == from && self.from_found) => return Ok(()),
            Some(from) if position == from => {
                self.from_found = true;
                if position.index > LogIndex(0) && self.term_at_from != Some(position.term) {
                    self.drop_entries_from(position.index.next());
                }
            }
            Some(_) if self.term_at(position.index) != Some(position.term) => self.replaced_by = Some(position),
            Some(_) => {}
            // The entry may be in a segment that was removed. Only an entry with another term shows that the snapshot
            // replaced the log.
            None if self.term_at(position.index).is_some_and(|term| term != position.term) => {
                self.drop_entries_from(position.index.next());
            }
            None => {}
        }
        Ok(())
    }

    pub(super) fn drop_entries_from(&mut self, index: LogIndex) {
        let kept = self.entries.partition_point(|entry| index_of(entry) < index);
        self.entries.truncate(kept);
    }

    /// The term of the entry at `index`, if that entry was kept.
    fn term_at(&self, index: LogIndex) -> Option<Term> {
        let at = self.entries.binary_search_by_key(&index, index_of).ok()?;
        Some(Term(self.entries[at].term()))
    }

    /// Returns the log, which ends at `end`.
    ///
    /// # Errors
    /// The log lacks the snapshot record from which it was to be read. Or the log ends too early: before its own commit
    /// index, or before `consistent_index`, the last entry that the database holds.
    pub(super) fn finish(
        mut self,
        dir: &Path,
        end: RecordLocation<'_>,
        consistent_index: LogIndex,
    ) -> Result<Recovered, WalError> {
        let last_kept = self.last_index_kept();
        if let Some(from) = self.from {
            if !self.from_found {
                return Err(WalError::SnapshotNotFound { dir: dir.to_path_buf(), wanted: from });
            }
            if consistent_index > last_kept {
                return Err(end.damaged(format!(
                    "the log ends here with entry {last_kept}, but the database holds entries up to {consistent_index}. If \
                     a file was copied onto the database, keep the log, and put the member's own database back"
                )));
            }
            if self.hard_state.commit() > last_kept.0 {
                return Err(end.damaged(format!(
                    "the log ends here with entry {last_kept}, but says that entries up to {} are committed",
                    self.hard_state.commit()
                )));
            }
        }
        // A write can tear between an entry and the state record that came with it. The member has then reached the
        // term of that entry. It cannot have voted in that term, because the state record with the vote would have been
        // durable first.
        if let Some(last) = self.entries.last()
            && last.term() > self.hard_state.term()
        {
            let commit = Some(self.hard_state.commit());
            self.hard_state = raftpb::HardState { term: last.term, vote: Some(0), commit };
        }
        let metadata = self.metadata();
        let metadata = walpb::Metadata::decode(metadata)
            .map_err(|error| end.damaged(format!("the metadata record is malformed: {error}")))?;
        Ok(Recovered {
            metadata,
            hard_state: self.hard_state,
            entries: self.entries,
            snapshots: self.snapshots,
            torn: None,
        })
    }
}

fn index_of(entry: &raftpb::Entry) -> LogIndex {
    LogIndex(entry.index())
}
