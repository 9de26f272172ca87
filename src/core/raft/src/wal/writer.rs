//! Writes the log: appends batches and snapshot records, begins new segments, and removes old ones. It runs on the
//! worker `wal`.
//!
//! Every change of the disk goes through [`Wal::change`]. After the first error it refuses all later changes with that
//! error, for two reasons. After a failed write the contents of the file are unknown. After a failed sync the kernel
//! may have dropped the bytes and forgotten the error, so a second sync would succeed without making anything durable.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use quorate_proto::{raftpb, walpb};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::{File, FileLock, OpenMode, parent_dir};
use quorate_runtime::{Rt, bug, invariant, invariant_in_tests, mark, tunable};
use quorate_types::LogIndex;

use super::record::{OVERHEAD_BYTES_MAX, RECORD_BYTES_MAX, RecordEncoder, RecordType};
use super::recover::lock;
use super::segment::{self, Preallocator, PreparedFile, SegmentName};
use super::{Batch, FilePosition, Recovered, SnapshotPosition, WalError, WalOptions, WriteCost};

/// An upper bound of the bytes of a state record.
const STATE_BYTES_MAX: u64 = 128;

/// Enough for what accompanies entries: records of states and snapshots, and the header of a segment.
const SMALL_RECORDS_BYTES: u64 = 1 << 10;

/// File systems hand out space in blocks of this size.
const BLOCK_BYTES: u64 = 4 << 10;

/// In a segment that is only reserved, so many zeros are written ahead of small entries at a time. Unlike a prepared segment,
/// that still makes a sync wait for the file system's journal now and then.
const ZEROS_AHEAD_BYTES: u64 = 256 << 10;

/// From this mean size of its entries on, a segment is followed by one without written zeros.
const LARGE_ENTRY_BYTES: u64 = 4 << 10;

/// A log that is open for appending. One thread owns it, and its calls block.
pub struct Wal {
    rt: Rt,
    dir: PathBuf,
    options: WalOptions,
    /// The data of the metadata record. Every segment repeats these bytes.
    metadata: Bytes,
    hard_state: raftpb::HardState,
    /// The index of the last entry, or of an installed snapshot beyond it.
    last_index: LogIndex,
    /// The snapshot records in the segments that still exist, in the order of the log.
    snapshots: Vec<SnapshotPosition>,
    /// The segments that still exist; records go to the last one.
    segments: Vec<OpenSegment>,
    tail: Box<dyn File>,
    /// The size that the last segment may reach.
    tail_bytes_max: u64,
    /// The length that the last segment had when it was begun or opened. Records up to here need no free space.
    tail_allocated_bytes: u64,
    /// Up to here the last segment was written, at least with zeros.
    tail_written_bytes: u64,
    /// Where the next record goes.
    offset_bytes: u64,
    /// True if the last segment has records after its header. If it has none, a new segment would not give more room.
    tail_is_used: bool,
    /// Everything before this place survives a crash.
    durable: FilePosition,
    encoder: RecordEncoder,
    preallocator: Preallocator,
    first_error: Option<WalError>,
    /// The cost since the last [`Wal::take_cost`].
    cost: WriteCost,
}

/// A segment file of an open log.
pub(super) struct OpenSegment {
    pub(super) name: SegmentName,
    /// Held while the segment may be read again. Older segments only wait to be removed, and have no lock.
    pub(super) _lock: Option<Box<dyn FileLock>>,
}

impl Wal {
    /// Creates a log in `dir`, and the directory if it is missing. After a crash the log exists completely or not at
    /// all, because its only segment gets its name last.
    pub fn create(rt: Rt, dir: &Path, metadata: walpb::Metadata, options: WalOptions) -> Result<Wal, WalError> {
        Self::create_with(rt, dir, metadata, &Batch::default(), options)
    }

    /// Creates a log in `dir` that begins with the batch `first`. No crash leaves the log without that batch.
    ///
    /// # Panics
    /// If the entries of `first` do not count up from index 1, or one has a higher term than its hard state.
    pub fn create_with(
        rt: Rt,
        dir: &Path,
        metadata: walpb::Metadata,
        first: &Batch,
        options: WalOptions,
    ) -> Result<Wal, WalError> {
        create_dir_durably(&rt, dir, options)?;
        if super::exists(&rt, dir)? {
            return Err(WalError::Exists { dir: dir.to_path_buf() });
        }
        check_entries(first, LogIndex(0), &raftpb::HardState::default())?;
        let preallocator =
            Preallocator::new(rt.clone(), dir.to_path_buf(), options.segment_bytes, !options.unsafe_no_fsync);
        preallocator.remove_leftovers()?;
        let prepared = preallocator.prepare_now(options.segment_bytes)?;
        let name = SegmentName { seq: 0, index: LogIndex(0) };
        let metadata = Bytes::from(metadata.encode_to_vec());
        let mut encoder = RecordEncoder::new(0);
        encoder.push_chain();
        encoder.push_bytes(RecordType::Metadata, &metadata);
        encoder.push(RecordType::Snapshot, &walpb::Snapshot { index: Some(0), term: Some(0), conf_state: None });
        let mut hard_state = raftpb::HardState::default();
        push_state(&mut encoder, &hard_state, FilePosition::default());
        if !first.entries.is_empty() || first.hard_state.is_some() {
            for entry in &first.entries {
                encoder.push(RecordType::Entry, entry);
            }
            hard_state = first.hard_state.unwrap_or_default();
            // The whole segment is durable before it gets its name. So a batch that is found damaged later was not a
            // torn write.
            let entries_end = encoder.bytes().len() as u64;
            push_state(&mut encoder, &hard_state, durable_end(name, entries_end, options));
        }
        let (offset_bytes, tail_written_bytes) = (encoder.bytes().len() as u64, prepared.written_bytes);
        let (tail, segment) = publish(&rt, dir, name, prepared, encoder.bytes(), options)?;
        Ok(Wal {
            rt,
            dir: dir.to_path_buf(),
            options,
            metadata,
            hard_state,
            last_index: first.entries.last().map_or(LogIndex(0), |last| LogIndex(last.index())),
            snapshots: vec![SnapshotPosition::START],
            segments: vec![segment],
            tail,
            tail_bytes_max: options.segment_bytes,
            tail_allocated_bytes: options.segment_bytes,
            tail_written_bytes,
            offset_bytes,
            tail_is_used: !first.entries.is_empty(),
            durable: durable_end(name, offset_bytes, options),
            encoder,
            preallocator,
            first_error: None,
            cost: WriteCost { written_bytes: offset_bytes, ..WriteCost::default() },
        })
    }

    /// Makes a recovered log writable. Recovery must have read it to its end and synced it.
    #[expect(clippy::too_many_arguments, reason = "the one place where a recovered log becomes a writable one")]
    pub(super) fn resume(
        rt: Rt,
        dir: &Path,
        options: WalOptions,
        metadata: Bytes,
        recovered: &Recovered,
        last_index: LogIndex,
        segments: Vec<OpenSegment>,
        tail: Box<dyn File>,
        offset_bytes: u64,
        chain: u32,
    ) -> Result<Wal, WalError> {
        let name = segments.last().expect("a log has a segment").name;
        let preallocator =
            Preallocator::new(rt.clone(), dir.to_path_buf(), options.segment_bytes, !options.unsafe_no_fsync);
        preallocator.remove_leftovers()?;
        let tail_allocated_bytes = tail.len_bytes().map_err(WalError::io("measure", &name.path(dir)))?;
        let tail_written_bytes = tail.written_len_bytes().map_err(WalError::io("measure", &name.path(dir)))?;
        invariant_in_tests!(
            recovered.entries.last().is_none_or(|last| last.index() <= last_index.0),
            "appends follow all recovered entries"
        );
        invariant_in_tests!(offset_bytes <= tail_allocated_bytes, "appends leave no hole in the segment");
        Ok(Wal {
            rt,
            dir: dir.to_path_buf(),
            options,
            metadata,
            hard_state: recovered.hard_state,
            last_index,
            snapshots: recovered.snapshots.iter().map(SnapshotPosition::of).collect(),
            segments,
            tail,
            tail_bytes_max: options.segment_bytes,
            tail_allocated_bytes,
            tail_written_bytes,
            offset_bytes,
            tail_is_used: true,
            durable: durable_end(name, offset_bytes, options),
            encoder: RecordEncoder::new(chain),
            preallocator,
            first_error: None,
            cost: WriteCost::default(),
        })
    }

    /// The index of the last entry, or of an installed snapshot beyond it.
    pub fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// Where the next record goes.
    pub fn end(&self) -> FilePosition {
        FilePosition { segment_seq: self.tail_name().seq, offset_bytes: self.offset_bytes }
    }

    /// Everything before this place survives a crash. With `unsafe_no_fsync` it is the start of the log, because
    /// nothing is synced.
    pub fn durable(&self) -> FilePosition {
        self.durable
    }

    /// True if no record waits for a sync.
    pub fn is_synced(&self) -> bool {
        self.options.unsafe_no_fsync || self.durable == self.end()
    }

    /// The first index that the last segment can have. Earlier segments can go once a snapshot record has reached it.
    pub fn segment_index(&self) -> LogIndex {
        self.tail_name().index
    }

    /// The number of segment files.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the cost of all writes and syncs since the last call.
    pub fn take_cost(&mut self) -> WriteCost {
        std::mem::take(&mut self.cost)
    }

    /// The hard state that was appended last.
    pub fn hard_state(&self) -> &raftpb::HardState {
        &self.hard_state
    }

    /// How many bytes must be freed on the volume before `entries` can be appended, with a hard state and a snapshot
    /// record. A write that fails ends the log, so ask first. 0 if the free space cannot be measured.
    pub fn lacking_bytes(&self, entries: &[raftpb::Entry]) -> u64 {
        let records_bytes = entries_bytes_max(entries) + SMALL_RECORDS_BYTES;
        let end_bytes = self.offset_bytes + records_bytes;
        let needed_bytes = match self.is_cut_before(end_bytes) {
            true => self.preallocator.needed_bytes(records_bytes),
            false => end_bytes.saturating_sub(self.tail_allocated_bytes.max(self.offset_bytes)),
        };
        if needed_bytes == 0 {
            return 0;
        }
        let free_bytes = self.rt.free_space_bytes(&self.dir).unwrap_or(u64::MAX);
        needed_bytes.next_multiple_of(BLOCK_BYTES).saturating_sub(free_bytes)
    }

    /// Appends a batch with one write and, if the batch asks for it, one sync. A batch with neither entries nor hard
    /// state only syncs.
    ///
    /// # Panics
    /// If the entries leave a gap, or a term falls, because such a log could not be read back.
    pub fn append(&mut self, batch: &Batch) -> Result<(), WalError> {
        check_entries(batch, self.last_index, &self.hard_state)?;
        self.change(|wal| {
            let mut written_at = None;
            if !batch.entries.is_empty() || batch.hard_state.is_some() {
                wal.make_room(entries_bytes_max(&batch.entries))?;
                wal.encoder.clear();
                for entry in &batch.entries {
                    wal.encoder.push(RecordType::Entry, entry);
                }
                invariant_in_tests!(
                    wal.encoder.bytes().len() as u64 <= entries_bytes_max(&batch.entries),
                    "the entries fit into the room that was made"
                );
                if let Some(last) = batch.entries.last() {
                    wal.last_index = LogIndex(last.index());
                }
                if let Some(hard_state) = batch.hard_state {
                    wal.hard_state = hard_state;
                }
                written_at = Some(wal.write_encoded()?);
            }
            if batch.sync { wal.sync(written_at) } else { Ok(()) }
        })
    }

    /// Writes a snapshot record and syncs it: the database durably holds everything up to `snapshot`, so the log can be
    /// opened from there. If `snapshot` is beyond the last entry, it came from a leader, and the log continues after
    /// the snapshot.
    ///
    /// # Panics
    /// If `snapshot` lacks its index or term, or if its index is above 0 and it lacks the configuration. etcd would not
    /// read such a record.
    pub fn record_snapshot(&mut self, snapshot: walpb::Snapshot) -> Result<(), WalError> {
        assert!(snapshot.index.is_some() && snapshot.term.is_some(), "a snapshot record needs an index and a term");
        assert!(snapshot.index() == 0 || snapshot.conf_state.is_some(), "a snapshot record needs a configuration");
        self.change(|wal| {
            wal.make_room(record_bytes_max(snapshot.encoded_len()))?;
            wal.encoder.clear();
            wal.encoder.push(RecordType::Snapshot, &snapshot);
            let position = SnapshotPosition::of(&snapshot);
            wal.last_index = wal.last_index.max(position.index);
            let written_at = wal.write_encoded()?;
            wal.sync(Some(written_at))?;
            invariant_in_tests!(wal.is_synced(), "no segment is removed for a record that a crash could lose");
            wal.snapshots.push(position);
            Ok(())
        })
    }

    /// Begins a new segment, if its file is prepared. Otherwise has it prepared for a later call. So no write waits for
    /// the zeros, and a full disk is no error.
    pub fn begin_segment_if_prepared(&mut self) -> Result<(), WalError> {
        self.change(|wal| {
            wal.choose_zeros();
            wal.preallocator.order();
            if wal.tail_is_used && wal.preallocator.is_ready() { wal.cut() } else { Ok(()) }
        })
    }

    /// Removes the segments that hold only entries below `index`. The log can still be opened from its newest snapshot
    /// record at or below `index`. Without such a record, nothing is removed.
    pub fn release_below(&mut self, index: LogIndex) -> Result<(), WalError> {
        self.release_some_below(index, usize::MAX).map(drop)
    }

    /// As [`Wal::release_below`], but removes at most `count_max` segments. True if further ones could be removed.
    pub fn release_some_below(&mut self, index: LogIndex, count_max: usize) -> Result<bool, WalError> {
        self.change(|wal| {
            let Some(oldest) = wal.snapshots.iter().filter(|position| position.index <= index).max().copied() else {
                return Ok(false);
            };
            let needed = wal.segments.iter().rposition(|segment| segment.name.index <= oldest.index).unwrap_or(0);
            for _ in 0..needed.min(count_max) {
                invariant!(wal.segments.len() > 1, "the last segment is never removed");
                invariant_in_tests!(
                    wal.segments[1..].iter().any(|later| later.name.index <= oldest.index.min(index)),
                    "later segments have all entries that are still needed"
                );
                let segment = wal.segments.remove(0);
                // Each removal is durable before the next one begins, so that a crash leaves no gap between the
                // segments.
                let (path, broken) = (segment.name.path(&wal.dir), segment.name.broken_path(&wal.dir));
                let file = wal.rt.open(&path, OpenMode::ReadWrite);
                wal.remove_durably(&path)?;
                drop(segment);
                file.into_iter().for_each(|file| wal.preallocator.free(file));
                if wal.rt.exists(&broken).map_err(WalError::io("look for", &broken))? {
                    wal.remove_durably(&broken)?;
                }
            }
            wal.snapshots.retain(|kept| *kept >= oldest);
            Ok(needed > count_max)
        })
    }

    /// Runs `work`, which changes the disk, unless an earlier change has failed.
    fn change<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, WalError>) -> Result<T, WalError> {
        if let Some(error) = &self.first_error {
            return Err(error.clone());
        }
        let result = work(self);
        self.first_error = result.as_ref().err().cloned();
        result
    }

    fn tail_name(&self) -> SegmentName {
        self.segments.last().expect("a log has a segment").name
    }

    /// Makes room for `records_bytes` and a state record. If the segment is too small for them, a new one begins. If
    /// they end in its second half, the preallocator starts to make the next segment.
    fn make_room(&mut self, records_bytes: u64) -> Result<(), WalError> {
        let end_bytes = self.offset_bytes + records_bytes + STATE_BYTES_MAX;
        self.choose_zeros();
        if self.is_cut_before(end_bytes) {
            self.cut()?;
        } else if end_bytes > self.tail_bytes_max / 2 {
            self.preallocator.order_share(4.0 * end_bytes as f64 / self.tail_bytes_max as f64 - 2.0);
        }
        invariant_in_tests!(
            !self.tail_is_used || self.offset_bytes + records_bytes + STATE_BYTES_MAX <= self.tail_bytes_max,
            "only its first batch may outgrow a segment"
        );
        Ok(())
    }

    /// Decides by the entries of the last segment whether zeros are worth writing.
    fn choose_zeros(&mut self) {
        let entries = self.last_index.next().0.saturating_sub(self.tail_name().index.0).max(1);
        self.preallocator.writes_zeros =
            self.offset_bytes / entries < tunable!("log-large-entry-bytes", LARGE_ENTRY_BYTES, 1..=4 << 10);
    }

    /// True if records that would end at `end_bytes` of the last segment go to a new one.
    fn is_cut_before(&self, end_bytes: u64) -> bool {
        self.tail_is_used && end_bytes > self.tail_bytes_max
    }

    /// Adds a state record to the batch and writes it. Returns the time at which the write ended, which is the start
    /// time of a following sync.
    fn write_encoded(&mut self) -> Result<MonoTime, WalError> {
        invariant_in_tests!(self.durable <= self.end(), "a state record calls nothing durable that is not written");
        push_state(&mut self.encoder, &self.hard_state, self.durable);
        let (begun_at, written_bytes) = (self.rt.mono_now(), self.encoder.bytes().len() as u64);
        invariant_in_tests!(written_bytes.is_multiple_of(8), "no sector's edge tears the length of a record");
        self.tail
            .write_all_at(self.encoder.bytes(), self.offset_bytes)
            .and_then(|()| self.write_zeros_after(self.offset_bytes + written_bytes))
            .map_err(|error| WalError::io("append to", &self.tail_path())(error))?;
        let written_at = self.rt.mono_now();
        self.cost.written_bytes += written_bytes;
        self.cost.writes += 1;
        self.cost.writing += written_at - begun_at;
        self.offset_bytes += written_bytes;
        self.tail_is_used = true;
        Ok(written_at)
    }

    /// Writes zeros from `end_bytes` on, if the records have used up the earlier ones.
    fn write_zeros_after(&mut self, end_bytes: u64) -> io::Result<()> {
        if end_bytes <= self.tail_written_bytes || !self.preallocator.writes_zeros || self.options.unsafe_no_fsync {
            return Ok(());
        }
        mark!("log_zeros_written_ahead");
        let ahead =
            (end_bytes + tunable!("log-zeros-bytes", ZEROS_AHEAD_BYTES, 0..=16 << 10)).next_multiple_of(BLOCK_BYTES);
        self.tail_written_bytes = ahead.min(self.tail_allocated_bytes);
        segment::fill_zeros(&*self.tail, end_bytes, self.tail_written_bytes, false)
    }

    /// Builds the path of the last segment anew. Only error messages need it.
    fn tail_path(&self) -> PathBuf {
        self.tail_name().path(&self.dir)
    }

    /// Syncs the last segment. `begun_at` is the present time, if the caller has just read the clock.
    fn sync(&mut self, begun_at: Option<MonoTime>) -> Result<(), WalError> {
        if self.is_synced() {
            return Ok(());
        }
        let begun_at = begun_at.unwrap_or_else(|| self.rt.mono_now());
        let synced = self.tail.sync_data().map_err(|error| WalError::unsynced(&self.tail_path())(error));
        if !bug!("failed-fsync-ignored") {
            synced?;
        }
        self.count_sync(begun_at);
        assert!(self.durable <= self.end(), "the durable part of the log never shrinks");
        self.durable = self.end();
        Ok(())
    }

    fn count_sync(&mut self, begun_at: MonoTime) {
        self.cost.syncs += 1;
        self.cost.syncing += self.rt.mono_now() - begun_at;
    }

    fn cut(&mut self) -> Result<(), WalError> {
        mark!("wal_segment_cut");
        invariant_in_tests!(self.tail_is_used, "each segment but the last has records");
        let old = self.tail_name().path(&self.dir);
        self.tail.set_len(self.offset_bytes).map_err(WalError::io("cut", &old))?;
        if !self.options.unsafe_no_fsync {
            let begun_at = self.rt.mono_now();
            self.tail.sync_data().map_err(WalError::unsynced(&old))?;
            self.count_sync(begun_at);
            self.durable = self.end();
        }
        invariant_in_tests!(self.is_synced(), "recovery takes a bad record before the last segment for damage");

        let prepared = self.preallocator.take()?;
        invariant_in_tests!(prepared.written_bytes <= prepared.len_bytes, "no zeros lie beyond the segment");
        (self.tail_bytes_max, self.tail_allocated_bytes) = (prepared.len_bytes, prepared.len_bytes);
        self.tail_written_bytes = prepared.written_bytes;
        let name = SegmentName { seq: self.tail_name().seq + 1, index: self.last_index.next() };
        self.encoder.clear();
        self.encoder.push_chain();
        self.encoder.push_bytes(RecordType::Metadata, &self.metadata);
        push_state(&mut self.encoder, &self.hard_state, self.durable);
        let header = self.encoder.bytes();
        let (tail, segment) = publish(&self.rt, &self.dir, name, prepared, header, self.options)?;
        self.offset_bytes = header.len() as u64;
        self.cost.written_bytes += self.offset_bytes;
        self.tail = tail;
        self.tail_is_used = false;
        self.segments.push(segment);
        self.durable = durable_end(name, self.offset_bytes, self.options);
        Ok(())
    }

    fn remove_durably(&self, path: &Path) -> Result<(), WalError> {
        self.rt.remove_file(path).map_err(WalError::io("remove", path))?;
        sync_dir(&self.rt, &self.dir, self.options)
    }
}

/// Returns an error if an entry is too large for a record.
///
/// # Panics
/// If the batch does not continue a log that ends with `last_index` and the hard state `present`.
fn check_entries(batch: &Batch, last_index: LogIndex, present: &raftpb::HardState) -> Result<(), WalError> {
    let mut next = match batch.entries.first() {
        Some(first) => LogIndex(first.index()),
        None => LogIndex(0),
    };
    assert!(batch.entries.is_empty() || next > LogIndex(0), "the first entry of a log must have index 1");
    assert!(next <= last_index.next(), "entry {next} does not follow {last_index}");
    let hard_state = batch.hard_state.as_ref().unwrap_or(present);
    assert!(hard_state.term() >= present.term(), "the term must not fall");
    for entry in &batch.entries {
        let index = LogIndex(entry.index());
        assert_eq!(index, next, "the indexes of entries must be consecutive");
        assert!(entry.term() > 0, "entry {index} must have a term");
        assert!(entry.term() <= hard_state.term(), "entry {index} must not have a higher term than the hard state");
        next = next.next();
        let record_bytes = entry.encoded_len() as u64 + OVERHEAD_BYTES_MAX as u64;
        if record_bytes > RECORD_BYTES_MAX {
            return Err(WalError::TooLarge { index, record_bytes, limit_bytes: RECORD_BYTES_MAX });
        }
    }
    Ok(())
}

/// Writes the header of a segment into the prepared file, syncs it, and then gives the file its name.
fn publish(
    rt: &Rt,
    dir: &Path,
    name: SegmentName,
    prepared: PreparedFile,
    header: &[u8],
    options: WalOptions,
) -> Result<(Box<dyn File>, OpenSegment), WalError> {
    let PreparedFile { path, file, .. } = prepared;
    file.write_all_at(header, 0).map_err(WalError::io("write", &path))?;
    if !options.unsafe_no_fsync {
        file.sync_data().map_err(WalError::unsynced(&path))?;
    }
    rt.rename(&path, &name.path(dir)).map_err(WalError::io("rename", &path))?;
    sync_dir(rt, dir, options)?;
    Ok((file, OpenSegment { name, _lock: Some(lock(rt, dir, name)?) }))
}

fn push_state(encoder: &mut RecordEncoder, hard_state: &raftpb::HardState, durable: FilePosition) {
    let state = walpb::State {
        term: Some(hard_state.term()),
        vote: Some(hard_state.vote()),
        commit: Some(hard_state.commit()),
        durable_segment_seq: Some(durable.segment_seq),
        durable_offset_bytes: Some(durable.offset_bytes),
        chain_before: Some(encoder.chain()),
    };
    encoder.push(RecordType::State, &state);
}

fn durable_end(name: SegmentName, offset_bytes: u64, options: WalOptions) -> FilePosition {
    match options.unsafe_no_fsync {
        true => FilePosition::default(),
        false => FilePosition { segment_seq: name.seq, offset_bytes },
    }
}

fn entries_bytes_max(entries: &[raftpb::Entry]) -> u64 {
    entries.iter().map(|entry| record_bytes_max(entry.encoded_len())).sum()
}

fn record_bytes_max(data_bytes: usize) -> u64 {
    (data_bytes + OVERHEAD_BYTES_MAX) as u64
}

fn sync_dir(rt: &Rt, dir: &Path, options: WalOptions) -> Result<(), WalError> {
    match options.unsafe_no_fsync || bug!("names-in-the-log-not-synced") {
        true => Ok(()),
        false => rt.sync_dir(dir).map_err(WalError::unsynced(dir)),
    }
}

/// Creates `dir` and all missing directories above it, and syncs the parent of each.
fn create_dir_durably(rt: &Rt, dir: &Path, options: WalOptions) -> Result<(), WalError> {
    let mut created = Vec::new();
    let mut missing = dir.to_path_buf();
    while !rt.exists(&missing).map_err(WalError::io("look for", &missing))? {
        let parent = parent_dir(&missing);
        if parent == missing {
            break;
        }
        created.push(std::mem::replace(&mut missing, parent));
    }
    rt.create_dir_all(dir).map_err(WalError::io("create", dir))?;
    for dir in created.iter().rev() {
        sync_dir(rt, &parent_dir(dir), options)?;
    }
    Ok(())
}
