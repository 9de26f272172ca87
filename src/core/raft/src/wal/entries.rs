//! Reads old entries for followers that are behind, while the log is being written.
//!
//! The in-memory log (`crate::log`) keeps the newest entries only. For older entries the member calls
//! [`EntryReader::read`] on a worker thread. The member asks for durable entries only, so a read never overlaps the
//! next write.
//!
//! A reader can trust a record only if it has followed the checksum chain from the beginning of the segment. The first
//! read for a follower does that. Each read leaves a *cursor* (offset and checksum) from which the next read continues.
//!
//! The log can hold an index more than once: a later leader replaced an entry that was not committed. Two entries with
//! the same index and the same term are the same entry, so the caller says which term it wants.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message as _;
use quorate_proto::raftpb;
use quorate_runtime::disk::OpenMode;
use quorate_runtime::{Rt, invariant_in_tests, mark};
use quorate_types::LogIndex;

use super::assemble::RecordLocation;
use super::reader::{NextRecord, SegmentReader};
use super::record::RecordType;
use super::segment::{self, SegmentName};
use super::{SnapshotPosition, WalError};
use crate::log::EntryRange;

/// The largest number of cursors that are kept. The same number of followers can be served at once without reading any
/// record twice.
const CURSORS_MAX: usize = 4;

/// Reads entries from the log in a directory. It never writes, and the log may be appended to meanwhile.
pub struct EntryReader {
    rt: Rt,
    dir: PathBuf,
    /// In order of use; the one used last is at the end.
    cursors: VecDeque<ReadCursor>,
}

/// Where a read has ended and the next one can continue.
#[derive(Clone, Copy, Debug)]
struct ReadCursor {
    /// The first entry that the record at the offset, or a later one, can hold.
    next: LogIndex,
    segment: SegmentName,
    offset_bytes: u64,
    chain: u32,
}

impl EntryReader {
    /// Creates a reader for the log in `dir`.
    pub fn new(rt: Rt, dir: &Path) -> Self {
        Self { rt, dir: dir.to_path_buf(), cursors: VecDeque::new() }
    }

    /// Returns entries from `wanted.low` on: at least one, and then more until their size reaches `bytes_max` or all of
    /// `wanted` is read.
    ///
    /// # Errors
    /// The entries are not in the log, for example because their segment was removed, or they are damaged.
    pub fn read(&mut self, wanted: &EntryRange, bytes_max: usize) -> Result<Vec<raftpb::Entry>, WalError> {
        match self.try_read(wanted, bytes_max) {
            // The writer has truncated the segment since this reader took the length of the file. A second attempt sees
            // the new length.
            Err(WalError::Io { source, .. }) if source.kind() == io::ErrorKind::UnexpectedEof => {
                self.try_read(wanted, bytes_max)
            }
            result => result,
        }
    }

    fn try_read(&mut self, wanted: &EntryRange, bytes_max: usize) -> Result<Vec<raftpb::Entry>, WalError> {
        let names = segment::list(&self.rt, &self.dir)?;
        let cursor = self.cursors.iter().position(|cursor| cursor.next == wanted.low);
        let cursor = cursor.and_then(|which| self.cursors.remove(which));
        let cursor = cursor.filter(|cursor| names.contains(&cursor.segment));
        // Begin with the last segment whose first index is at or below the wanted one. Earlier segments can hold only
        // replaced entries at that index.
        let oldest = names.first().map_or(LogIndex(0), |name| name.index);
        let first = match cursor {
            Some(cursor) => names.iter().position(|name| *name == cursor.segment),
            None => names.iter().rposition(|name| name.index <= wanted.low),
        };
        let first = first.ok_or_else(|| WalError::StartsLater {
            dir: self.dir.clone(),
            from: SnapshotPosition { index: wanted.low, ..SnapshotPosition::START },
            first: oldest,
        })?;
        let mut taken = FoundEntries { wanted, next: wanted.low, entries: Vec::new(), bytes_left: bytes_max };
        let mut last = None;
        for (position, name) in names[first..].iter().enumerate() {
            let resume = cursor.filter(|_| position == 0);
            let mut reader = SegmentReader::open(&self.rt, &name.path(&self.dir), OpenMode::ReadOnly)?;
            let chain = taken.read_segment(&mut reader, resume)?;
            if taken.is_enough() {
                mark!("entries_read_from_the_log");
                invariant_in_tests!(!taken.entries.is_empty(), "a read finds at least one entry");
                if let Some(chain) = chain {
                    let (next, offset_bytes) = (taken.next, reader.offset_bytes());
                    self.cursors.push_back(ReadCursor { next, segment: *name, offset_bytes, chain });
                }
                while self.cursors.len() > CURSORS_MAX {
                    self.cursors.pop_front();
                }
                return Ok(taken.entries);
            }
            last = Some(reader);
        }
        let reader = last.expect("there is a first segment");
        let at = RecordLocation { file: reader.path(), offset_bytes: reader.offset_bytes() };
        Err(at.damaged(format!(
            "entry {} of term {} is not before the end of the log",
            taken.next,
            wanted.term_of(taken.next)
        )))
    }
}

/// The entries that one read has found so far.
struct FoundEntries<'a> {
    wanted: &'a EntryRange,
    next: LogIndex,
    entries: Vec<raftpb::Entry>,
    bytes_left: usize,
}

impl FoundEntries<'_> {
    fn is_enough(&self) -> bool {
        self.next >= self.wanted.high || (self.bytes_left == 0 && !self.entries.is_empty())
    }

    /// Reads until enough entries are found or the segment ends. Returns the checksum chain at that point.
    fn read_segment(
        &mut self,
        reader: &mut SegmentReader,
        resume: Option<ReadCursor>,
    ) -> Result<Option<u32>, WalError> {
        let mut chain = None;
        if let Some(cursor) = resume {
            reader.skip_to(cursor.offset_bytes);
            chain = Some(cursor.chain);
        }
        while !self.is_enough() {
            let offset_bytes = reader.offset_bytes();
            let record = match reader.step(&mut chain)? {
                NextRecord::Record(record) => record,
                NextRecord::End => break,
                NextRecord::Bad(reason) => {
                    return Err(RecordLocation { file: reader.path(), offset_bytes }.damaged(reason));
                }
            };
            match record.kind {
                // The crc record at the start of a segment sets the chain. Its link to the previous segment needs no
                // check here: either recovery has checked it, or this process has written it.
                Some(RecordType::Crc) if chain.is_none_or(|chain| chain == record.crc) => chain = Some(record.crc),
                Some(RecordType::Crc) => {
                    let at = RecordLocation { file: reader.path(), offset_bytes };
                    return Err(at.damaged("crc mismatch: the crc record does not state the chain before it"));
                }
                Some(RecordType::Entry) => {
                    let record_bytes = record.data.len();
                    let entry = raftpb::Entry::decode(record.data).map_err(|error| {
                        RecordLocation { file: reader.path(), offset_bytes }
                            .damaged(format!("the entry is malformed: {error}"))
                    })?;
                    if entry.index() == self.next.0 && entry.term() == self.wanted.term_of(self.next) {
                        self.bytes_left = self.bytes_left.saturating_sub(record_bytes);
                        self.next = self.next.next();
                        self.entries.push(entry);
                    }
                }
                _ => {}
            }
        }
        Ok(chain)
    }
}
