//! Reads a log back after a start, and makes it writable again.
//!
//! Recovery begins with the newest segment that can hold the entry at the snapshot position, and reads all later
//! segments in order. A segment begins with a crc record that continues the chain, then the metadata. Every segment but
//! the last was synced before the next one got its name, so a bad record in it is damage. For a bad record in the last
//! segment, [`super::tail`] decides whether it is damage or a torn write.
//!
//! Recovery writes nothing until all checks have passed. It copies a torn tail aside, overwrites it with zeros, and
//! syncs. Then it syncs the whole log, because a killed process may have left bytes in the page cache only. From then
//! on all of the log counts as durable.

use std::io;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::{raftpb, walpb};
use quorate_runtime::disk::{File, FileLock, OpenMode};
use quorate_runtime::{Rt, invariant_in_tests, mark, tunable};
use quorate_types::LogIndex;

use super::assemble::{Assembler, RecordLocation, parse_entry, parse_snapshot, parse_state};
use super::reader::{NextRecord, SegmentReader};
use super::record::{Record, RecordType};
use super::segment::{self, SegmentName};
use super::tail::{SegmentEnd, judge};
use super::writer::{OpenSegment, Wal};
use super::{Recovered, SnapshotPosition, TornTail, WalError, WalOptions};

/// A segment with a torn tail is copied in pieces of this size.
const COPY_CHUNK_BYTES: u64 = 1 << 20;

impl Wal {
    /// Opens the log in `dir` for appending, and returns what it holds after `from`. The log must have a snapshot
    /// record at `from`.
    ///
    /// `consistent_index` is the last entry that the database durably holds. A log that ends before it is damaged.
    ///
    /// A torn tail is cut off, and reported in the result.
    ///
    /// # Errors
    /// The log cannot be opened, or is damaged. Nothing was written then, unless the disk itself reported the error.
    pub fn open(
        rt: Rt,
        dir: &Path,
        from: SnapshotPosition,
        consistent_index: LogIndex,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        let names = segment::list(&rt, dir)?;
        let first = first_to_read(dir, &names, from)?;
        segment::check_sequence(dir, &names[first..])?;
        let mut segments = Vec::with_capacity(names.len());
        for (position, name) in names.iter().enumerate() {
            let lock = if position < first { None } else { Some(lock(&rt, dir, *name)?) };
            segments.push(OpenSegment { name: *name, _lock: lock });
        }

        let mut assembler = Assembler::new(Some(from));
        let mut walk = SegmentWalk::new(&rt, dir);
        let (mut reader, ending) =
            walk.run(&names[first..], OpenMode::ReadWrite, |record, at| assembler.on_record(record, at))?;
        let torn = judge(&mut reader, &ending)?;
        let metadata = assembler.metadata();
        let last_index = assembler.last_index();
        let (offset_bytes, path) = (reader.offset_bytes(), reader.path().to_path_buf());
        let mut recovered = assembler.finish(dir, RecordLocation { file: &path, offset_bytes }, consistent_index)?;

        let tail = reader.into_file();
        let name = *names.last().expect("a segment was read");
        if let Some(torn) = &torn {
            invariant_in_tests!(
                torn.offset_bytes == offset_bytes,
                "the cut begins at the end of the last intact record"
            );
            cut_tail(&rt, dir, name, &*tail, torn, options)?;
        }
        recovered.torn = torn;
        if !options.unsafe_no_fsync {
            tail.sync_data().map_err(WalError::unsynced(&path))?;
            rt.sync_dir(dir).map_err(WalError::unsynced(dir))?;
        }
        let chain = walk.chain.expect("a segment begins with a crc record");
        let wal = Wal::resume(rt, dir, options, metadata, &recovered, last_index, segments, tail, offset_bytes, chain)?;
        Ok((wal, recovered))
    }
}

/// Reads everything that the log in `dir` holds, for tools and tests. It writes nothing: a torn tail is reported, not
/// cut off. The first entry can have an index above 1, because older segments may have been removed.
pub fn read_all(rt: &Rt, dir: &Path) -> Result<Recovered, WalError> {
    let mut assembler = Assembler::new(None);
    let (mut reader, ending) = walk_all(rt, dir, |record, at| assembler.on_record(record, at))?;
    let torn = judge(&mut reader, &ending)?;
    let at = RecordLocation { file: reader.path(), offset_bytes: reader.offset_bytes() };
    Ok(Recovered { torn, ..assembler.finish(dir, at, LogIndex(0))? })
}

/// A record of the log, for tools that show it.
#[derive(Clone, Debug, PartialEq)]
pub enum LoggedRecord {
    /// The ids of the member and its cluster. Each segment repeats them.
    Metadata(walpb::Metadata),
    /// An entry. It replaces an earlier one with the same index, and all entries after that one.
    Entry(raftpb::Entry),
    /// Term, vote and commit index.
    HardState(raftpb::HardState),
    /// The database durably holds everything up to this entry.
    Snapshot(walpb::Snapshot),
}

/// Gives all records in `dir` to `visit`, in their order. Writes nothing, and keeps nothing in memory. Returns the torn
/// end of the log, if there is one.
pub fn visit_records(rt: &Rt, dir: &Path, visit: impl FnMut(LoggedRecord)) -> Result<Option<TornTail>, WalError> {
    visit_with(rt, dir, None, visit)
}

/// Visits the records like [`visit_records`], and checks them with the code that [`Wal::open`] uses.
pub fn verify_records(rt: &Rt, dir: &Path, visit: impl FnMut(LoggedRecord)) -> Result<Option<TornTail>, WalError> {
    visit_with(rt, dir, Some(Assembler::new(None)), visit)
}

fn visit_with(
    rt: &Rt,
    dir: &Path,
    mut rules: Option<Assembler>,
    mut visit: impl FnMut(LoggedRecord),
) -> Result<Option<TornTail>, WalError> {
    let (mut reader, ending) = walk_all(rt, dir, |record, at| {
        if let Some(rules) = &mut rules {
            rules.on_record(Record { data: record.data.clone(), ..record }, at)?;
            rules.drop_entries_from(LogIndex(0));
        }
        let Record { kind: Some(kind), data, .. } = record else {
            return Err(at.damaged("the record is of no known type (a newer one?)"));
        };
        let parsed = match kind {
            RecordType::Crc => return Ok(()),
            RecordType::Metadata => walpb::Metadata::decode(data).ok().map(LoggedRecord::Metadata),
            RecordType::Entry => parse_entry(data).map(LoggedRecord::Entry),
            RecordType::Snapshot => parse_snapshot(data).map(LoggedRecord::Snapshot),
            RecordType::State => parse_state(data).map(|state| {
                let walpb::State { term, vote, commit, .. } = state;
                LoggedRecord::HardState(raftpb::HardState { term, vote, commit })
            }),
        };
        visit(parsed.ok_or_else(|| at.damaged("the record holds something other than its type says"))?);
        Ok(())
    })?;
    judge(&mut reader, &ending)
}

/// Finds the newest snapshot record at or below `at_most`, the last entry that the database durably holds.
/// [`Wal::open`] can begin there. Writes nothing, and keeps none of the entries in memory.
pub fn newest_snapshot(rt: &Rt, dir: &Path, at_most: LogIndex) -> Result<Option<SnapshotPosition>, WalError> {
    let mut newest = None;
    let (mut reader, ending) = walk_all(rt, dir, |record, at| {
        if record.kind == Some(RecordType::Snapshot) {
            let snapshot = parse_snapshot(record.data)
                .ok_or_else(|| at.damaged("a snapshot record holds something other than a snapshot"))?;
            newest = newest.max(Some(SnapshotPosition::of(&snapshot)).filter(|position| position.index <= at_most));
        }
        Ok(())
    })?;
    // If there is a snapshot record, opening the log from there will examine the log's end. If there is none, damage
    // may be the reason, so the end is examined here.
    if newest.is_none() {
        judge(&mut reader, &ending)?;
    }
    Ok(newest)
}

/// True if `dir` has a log.
pub fn exists(rt: &Rt, dir: &Path) -> Result<bool, WalError> {
    Ok(!segment::list(rt, dir)?.is_empty())
}

fn walk_all(
    rt: &Rt,
    dir: &Path,
    visit: impl FnMut(Record, RecordLocation<'_>) -> Result<(), WalError>,
) -> Result<(SegmentReader, SegmentEnd), WalError> {
    let names = segment::list(rt, dir)?;
    if names.is_empty() {
        return Err(WalError::NotFound { dir: dir.to_path_buf() });
    }
    segment::check_sequence(dir, &names)?;
    SegmentWalk::new(rt, dir).run(&names, OpenMode::ReadOnly, visit)
}

/// Finds the newest segment that can hold the entry at `from`. It searches from the end, because after an overwritten
/// tail a later segment can begin at a lower index than the one before it.
fn first_to_read(dir: &Path, names: &[SegmentName], from: SnapshotPosition) -> Result<usize, WalError> {
    let Some(oldest) = names.first() else {
        return Err(WalError::NotFound { dir: dir.to_path_buf() });
    };
    names.iter().rposition(|name| name.index <= from.index).ok_or_else(|| WalError::StartsLater {
        dir: dir.to_path_buf(),
        from,
        first: oldest.index,
    })
}

/// Locks one segment against other processes.
pub(super) fn lock(rt: &Rt, dir: &Path, name: SegmentName) -> Result<Box<dyn FileLock>, WalError> {
    let file = name.path(dir);
    rt.lock_exclusive(&file).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => WalError::Locked { file },
        _ => WalError::io("lock", &file)(error),
    })
}

struct SegmentWalk<'a> {
    rt: &'a Rt,
    dir: &'a Path,
    /// The crc of the last intact record.
    chain: Option<u32>,
}

impl<'a> SegmentWalk<'a> {
    fn new(rt: &'a Rt, dir: &'a Path) -> Self {
        Self { rt, dir, chain: None }
    }

    /// Gives every intact record of `names` to `visit`. Returns the reader of the last segment, with its offset at the
    /// end of the last intact record.
    fn run(
        &mut self,
        names: &[SegmentName],
        tail_mode: OpenMode,
        mut visit: impl FnMut(Record, RecordLocation<'_>) -> Result<(), WalError>,
    ) -> Result<(SegmentReader, SegmentEnd), WalError> {
        let (tail, older) = names.split_last().expect("there is a segment to read");
        for name in older {
            let (reader, ending) = self.run_segment(*name, OpenMode::ReadOnly, &mut visit)?;
            if let Some(bad) = ending.bad {
                let at = RecordLocation { file: reader.path(), offset_bytes: reader.offset_bytes() };
                return Err(at.damaged(format!("{bad}; this is no torn write: a later segment follows")));
            }
        }
        self.run_segment(*tail, tail_mode, &mut visit)
    }

    fn run_segment(
        &mut self,
        name: SegmentName,
        mode: OpenMode,
        visit: &mut impl FnMut(Record, RecordLocation<'_>) -> Result<(), WalError>,
    ) -> Result<(SegmentReader, SegmentEnd), WalError> {
        let file = name.path(self.dir);
        let mut reader = SegmentReader::open(self.rt, &file, mode)?;
        let mut last_state = None;
        let ending = |bad: Option<String>, last_state: Option<Bytes>| {
            let last_state = last_state.and_then(parse_state);
            let states_position = last_state.is_some_and(|state| state.durable_offset_bytes.is_some());
            SegmentEnd { segment_seq: name.seq, bad, states_position }
        };
        let mut records = 0u64;
        loop {
            let at = RecordLocation { file: &file, offset_bytes: reader.offset_bytes() };
            let record = match reader.step(&mut self.chain)? {
                NextRecord::Record(record) => record,
                // The header was synced before the segment got its name, so it cannot be torn.
                NextRecord::End if records < 2 => return Err(at.damaged("the segment's header is missing")),
                NextRecord::End => return Ok((reader, ending(None, last_state))),
                NextRecord::Bad(reason) if records < 2 => {
                    return Err(at.damaged(format!("{reason}, in the segment's header")));
                }
                NextRecord::Bad(reason) => return Ok((reader, ending(Some(reason), last_state))),
            };
            match (records, record.kind) {
                (0, Some(RecordType::Crc)) => self.join_chain(&file, record.crc)?,
                (0, _) => return Err(at.damaged("the segment does not begin with a crc record")),
                (1, Some(RecordType::Metadata)) => {}
                (1, _) => return Err(at.damaged("the segment's second record is not its metadata")),
                (_, Some(RecordType::Crc)) if self.chain != Some(record.crc) => {
                    return Err(at.damaged("crc mismatch: the crc record does not state the chain before it"));
                }
                (_, Some(RecordType::State)) => last_state = Some(record.data.clone()),
                _ => {}
            }
            visit(record, at)?;
            records += 1;
        }
    }

    fn join_chain(&mut self, file: &Path, found: u32) -> Result<(), WalError> {
        match self.chain {
            Some(expected) if expected != found => {
                Err(WalError::ChainBroken { file: file.to_path_buf(), expected, found })
            }
            _ => {
                self.chain = Some(found);
                Ok(())
            }
        }
    }
}

/// Copies the segment with its torn tail aside, if there is room, and then overwrites the tail with zeros.
fn cut_tail(
    rt: &Rt,
    dir: &Path,
    name: SegmentName,
    tail: &dyn File,
    torn: &TornTail,
    options: WalOptions,
) -> Result<(), WalError> {
    mark!("wal_torn_tail_cut");
    let end = torn.offset_bytes + torn.lost_bytes;
    let broken = name.broken_path(dir);
    // The torn bytes were never acknowledged. Their copy must not keep a member on a full volume from starting.
    let is_copied = rt.free_space_bytes(dir).unwrap_or(u64::MAX) / 2 >= end;
    if is_copied {
        copy_prefix(rt, tail, &broken, end, options).map_err(WalError::io("write", &broken))?;
        if !options.unsafe_no_fsync {
            rt.sync_dir(dir).map_err(WalError::unsynced(dir))?;
        }
    }
    segment::fill_zeros(tail, torn.offset_bytes, end, false)
        .map_err(WalError::io("clear the torn tail of", &torn.file))?;
    tracing::warn!(
        file = %torn.file.display(),
        offset_bytes = torn.offset_bytes,
        lost_bytes = torn.lost_bytes,
        copy = is_copied.then(|| tracing::field::display(broken.display())),
        "repaired WAL"
    );
    Ok(())
}

fn copy_prefix(rt: &Rt, from: &dyn File, to: &Path, end: u64, options: WalOptions) -> io::Result<()> {
    let copy = rt.open(to, OpenMode::OpenOrCreate)?;
    copy.set_len(0)?;
    let mut buffer = Vec::new();
    let mut at = 0;
    while at < end {
        buffer.resize((end - at).min(tunable!("log-copy-bytes", COPY_CHUNK_BYTES, 512..=1 << 20)) as usize, 0);
        from.read_exact_at(&mut buffer, at)?;
        copy.write_all_at(&buffer, at)?;
        at += buffer.len() as u64;
    }
    if options.unsafe_no_fsync { Ok(()) } else { copy.sync_all() }
}
