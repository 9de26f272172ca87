//! Segment files: their names, and how the next one is prepared.
//!
//! A segment is filled with zeros and synced before its first record. Then an `fdatasync` after an append writes data
//! only, neither a file length nor a block map, and a sector that a crash has lost reads as zeros. With large
//! entries the zeros would cost more than the block map, so their space is only reserved. So is that of the first segment,
//! for whose zeros the start would wait.
//!
//! The [`Preallocator`] makes the next segment on its own worker, piece by piece while the log fills the third quarter of
//! the current one. All at once, the zeros would hold up the log's syncs. Until the segment begins, the file
//! has a name that recovery ignores (`0.tmp` or `1.tmp`). When [`Wal`](super::Wal) begins the segment, it takes the
//! file, writes the header, and only then renames the file to the segment's name.
//!
//! The writer (`writer`) owns the preallocator.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_runtime::disk::{File, OpenMode, parent_dir};
use quorate_runtime::spawn::Worker;
use quorate_runtime::{Rt, invariant_in_tests, mark, tunable};
use quorate_types::LogIndex;

use super::WalError;

/// Names of the next segment while it is prepared.
const PREPARED_NAMES: [&str; 2] = ["0.tmp", "1.tmp"];

/// Zeros are written in pieces of this size.
const FILL_CHUNK_BYTES: usize = 1 << 20;

/// An old segment is freed in steps of this size. Each step holds up the log's syncs if the volume has `discard`.
const FREE_STEP_BYTES: u64 = 2 << 20;
/// It is freed at once unless the disk has room for so many segments.
const FREE_SEGMENTS_MIN: u64 = 16;

/// A segment that is shortened for lack of space takes this part of the free space, but at least these bytes.
const SHORT_SEGMENT_PART: u64 = 8;
const SHORT_SEGMENT_BYTES_MIN: u64 = 64 << 10;

static ZEROS: [u8; FILL_CHUNK_BYTES] = [0; FILL_CHUNK_BYTES];

/// The name of a segment: `<seq>-<index>.wal`, both with 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentName {
    /// The segment's number: 0 for the first, one more for each that follows.
    pub(super) seq: u64,
    /// The index of the first entry that the segment can hold.
    pub(super) index: LogIndex,
}

impl SegmentName {
    fn parse(name: &str) -> Option<Self> {
        let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let number = |digits: &str| match digits.len() {
            16 => u64::from_str_radix(digits, 16).ok(),
            _ => None,
        };
        let parsed = Self { seq: number(seq)?, index: LogIndex(number(index)?) };
        // Signs and capital letters parse as hexadecimal numbers, too, but a file with such a name is not a segment.
        (parsed.to_string() == name).then_some(parsed)
    }

    /// The path of this segment in the log's directory `dir`.
    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }

    /// Where recovery keeps a copy of a segment with a torn tail. The name is etcd's.
    pub(super) fn broken_path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{self}.broken"))
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.seq, self.index.0)
    }
}

/// Lists the segments in `dir` in order, and ignores other files. The list is empty if there is no such directory.
pub(super) fn list(rt: &Rt, dir: &Path) -> Result<Vec<SegmentName>, WalError> {
    let names = match rt.list_dir(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(WalError::io("list", dir)(error)),
    };
    let mut segments: Vec<_> = names.iter().filter_map(|name| SegmentName::parse(name)).collect();
    segments.sort_unstable();
    Ok(segments)
}

/// Returns an error if a number is missing from the sequence, or occurs twice.
pub(super) fn check_sequence(dir: &Path, segments: &[SegmentName]) -> Result<(), WalError> {
    for pair in segments.windows(2) {
        let missing_seq = pair[0].seq.wrapping_add(1);
        if pair[1].seq != missing_seq {
            let found = pair[1].path(dir);
            return Err(WalError::MissingSegment { dir: dir.to_path_buf(), missing_seq, found });
        }
    }
    Ok(())
}

/// A file full of zeros that is not a segment yet.
pub(super) struct PreparedFile {
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    pub(super) len_bytes: u64,
    /// Up to here its zeros are written, and not only reserved.
    pub(super) written_bytes: u64,
}

/// Writes zeros over `from..to`. With `sync`, it syncs after each piece, so that no large write-back delays the log.
pub(super) fn fill_zeros(file: &dyn File, from: u64, to: u64, sync: bool) -> io::Result<()> {
    fill_zeros_unless(file, from, to, sync, &AtomicBool::new(false))
}

fn fill_chunk_bytes() -> u64 {
    tunable!("log-fill-bytes", FILL_CHUNK_BYTES, 64 << 10..=1 << 20) as u64
}

fn fill_zeros_unless(file: &dyn File, from: u64, to: u64, sync: bool, abandoned: &AtomicBool) -> io::Result<()> {
    let mut at = from;
    while at < to {
        if abandoned.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let chunk = &ZEROS[..fill_chunk_bytes().min(to - at) as usize];
        file.write_all_at(chunk, at)?;
        if sync && at > 0 {
            mark!("log_filled_in_steps");
        }
        at += chunk.len() as u64;
        if sync {
            file.sync_data()?;
        }
    }
    Ok(())
}

/// True if all `bytes` are zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(FILL_CHUNK_BYTES).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

/// Makes the file of the next segment ahead of time, on a worker of its own.
pub(super) struct Preallocator {
    rt: Rt,
    dir: PathBuf,
    segment_bytes: u64,
    sync: bool,
    worker: Arc<dyn Worker>,
    /// Another worker, so that no fill waits for it. Started when it is needed.
    freeing: Option<Arc<dyn Worker>>,
    shared: Arc<PreallocatorState>,
    /// The file that the worker makes, or has made, and up to where it was asked to fill it.
    ordered: Option<(Arc<Mutex<Filling>>, u64)>,
    /// False if the next file is only reserved, where the file system can do that.
    pub(super) writes_zeros: bool,
}

#[derive(Default)]
struct PreallocatorState {
    /// The worker's result: `None` while it works, `Some(None)` if it failed.
    finished: Mutex<Option<Option<PreparedFile>>>,
    /// Set when the log is dropped: the worker may stop.
    abandoned: AtomicBool,
}

/// A file on its way to become a [`PreparedFile`].
struct Filling {
    rt: Rt,
    path: PathBuf,
    writes_zeros: bool,
    sync: bool,
    progress: FillProgress,
}

enum FillProgress {
    /// The file will have at most so many bytes.
    Planned(u64),
    /// The file has a part of its zeros.
    Begun(PreparedFile),
    /// It is complete, or has failed.
    Over,
}

impl Filling {
    /// Fills the file up to `target_bytes`. Returns it if this call has completed it.
    fn go_on(&mut self, target_bytes: u64, abandoned: &AtomicBool) -> io::Result<Option<PreparedFile>> {
        let mut prepared = match std::mem::replace(&mut self.progress, FillProgress::Over) {
            FillProgress::Planned(_) if abandoned.load(Ordering::Relaxed) => {
                return Err(io::ErrorKind::Interrupted.into());
            }
            FillProgress::Planned(len_bytes) => {
                // Always a new file: the old name may lead to a file that a crash left half filled, or to a segment whose
                // rename was only half durable.
                remove_if_there(&self.rt, &self.path)?;
                let file = self.rt.open(&self.path, OpenMode::CreateNew)?;
                let prepared = PreparedFile { path: self.path.clone(), file, len_bytes, written_bytes: 0 };
                // The sync of the segment's header makes the length durable.
                if !self.writes_zeros && prepared.file.reserve(len_bytes).is_ok() {
                    mark!("wal_segment_only_reserved");
                    return Ok(Some(prepared));
                }
                prepared
            }
            FillProgress::Begun(prepared) => prepared,
            FillProgress::Over => return Ok(None),
        };
        let to = target_bytes.min(prepared.len_bytes);
        invariant_in_tests!(to >= prepared.written_bytes, "the zeros of a segment only grow");
        if let Err(error) = fill_zeros_unless(&*prepared.file, prepared.written_bytes, to, self.sync, abandoned) {
            // If the disk is full, other files need this space. An error of the removal is ignored: the error of the write
            // is the one to report.
            let _ = self.rt.remove_file(&self.path);
            return Err(error);
        }
        prepared.written_bytes = to;
        if to < prepared.len_bytes {
            self.progress = FillProgress::Begun(prepared);
            return Ok(None);
        }
        Ok(Some(prepared))
    }

    /// Shortens the file if the disk has too little room for its rest.
    fn fit(&mut self) {
        let dir = parent_dir(&self.path);
        match &mut self.progress {
            FillProgress::Planned(len_bytes) => *len_bytes = affordable_bytes(&self.rt, &dir, *len_bytes),
            FillProgress::Begun(PreparedFile { len_bytes, written_bytes: filled, .. }) => {
                *len_bytes = *filled + affordable_bytes(&self.rt, &dir, *len_bytes - *filled);
            }
            FillProgress::Over => {}
        }
    }
}

impl Preallocator {
    /// Starts the worker. It makes no file until `order` is called. With `sync`, the zeros are synced.
    pub(super) fn new(rt: Rt, dir: PathBuf, segment_bytes: u64, sync: bool) -> Self {
        let worker = rt.worker("wal-prealloc");
        Self {
            rt,
            dir,
            segment_bytes,
            sync,
            worker,
            freeing: None,
            shared: Arc::default(),
            ordered: None,
            writes_zeros: false,
        }
    }

    /// Removes the files that an earlier process had prepared, because they may be half filled.
    pub(super) fn remove_leftovers(&self) -> Result<(), WalError> {
        for name in PREPARED_NAMES {
            let path = self.dir.join(name);
            remove_if_there(&self.rt, &path).map_err(WalError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Asks the worker to make the whole next file.
    pub(super) fn order(&mut self) {
        self.order_share(1.0);
    }

    /// Asks the worker to fill this share of the next file, unless that was asked already.
    pub(super) fn order_share(&mut self, share: f64) {
        let target_bytes =
            ((self.segment_bytes as f64 * share.min(1.0)) as u64).max(1).next_multiple_of(fill_chunk_bytes());
        let filling = match &self.ordered {
            Some((_, asked_bytes)) if *asked_bytes >= target_bytes => return,
            Some((filling, _)) => Arc::clone(filling),
            // The first name is free: a file that `prepare_now` has made gets its final name before the next order.
            None => Arc::new(Mutex::new(self.filling(0, self.segment_bytes))),
        };
        self.ordered = Some((Arc::clone(&filling), target_bytes));
        let shared = self.shared.clone();
        self.worker.submit(Box::new(move || {
            let mut filling = filling.lock().unwrap_or_else(PoisonError::into_inner);
            filling.fit();
            let finished = filling.go_on(target_bytes, &shared.abandoned).transpose().map(|result| {
                // Not fatal: the log will make the file itself when it begins the segment, and will report an error then.
                result
                    .inspect_err(|error| tracing::warn!(%error, "failed to prepare the next WAL segment ahead of time"))
                    .ok()
            });
            Box::new(move || {
                if finished.is_some() {
                    *shared.finished.lock().unwrap_or_else(PoisonError::into_inner) = finished;
                }
            })
        }));
    }

    fn filling(&self, name: usize, len_bytes: u64) -> Filling {
        let (rt, path) = (self.rt.clone(), self.dir.join(PREPARED_NAMES[name]));
        Filling {
            rt,
            path,
            writes_zeros: self.writes_zeros,
            sync: self.sync,
            progress: FillProgress::Planned(len_bytes),
        }
    }

    /// Frees an old segment in steps, on a worker. Its removal must be durable. Closing it frees the rest at once, which is
    /// right if the disk is short of space or the log is dropped.
    pub(super) fn free(&mut self, file: Box<dyn File>) {
        let has_room =
            self.rt.free_space_bytes(&self.dir).is_ok_and(|free| free / FREE_SEGMENTS_MIN > self.segment_bytes);
        if !has_room || !self.sync || file.is_shared() {
            return;
        }
        let shared = self.shared.clone();
        self.freeing.get_or_insert_with(|| self.rt.worker("wal-free")).submit(Box::new(move || {
            let (len_bytes, step_bytes) =
                (file.len_bytes().unwrap_or(0), tunable!("log-free-bytes", FREE_STEP_BYTES, 16 << 10..=256 << 10));
            for step in (1..len_bytes.div_ceil(step_bytes)).rev() {
                // Without a sync after each step, the file system would free all steps at once.
                let shrink = || file.set_len(step * step_bytes).and_then(|()| file.sync_data());
                if shared.abandoned.load(Ordering::Relaxed) || shrink().is_err() {
                    break;
                }
                mark!("log_freed_in_steps");
            }
            Box::new(|| {})
        }));
    }

    /// True if [`Preallocator::take`] has nothing to write. Forgets a failed order, so that the next one tries again.
    pub(super) fn is_ready(&mut self) -> bool {
        let mut finished = self.shared.finished.lock().unwrap_or_else(PoisonError::into_inner);
        if finished.take_if(|prepared| prepared.is_none()).is_some() {
            self.ordered = None;
        }
        finished.is_some()
    }

    /// The free space that it takes to write `records_bytes` into the file that [`Preallocator::take`] would return.
    pub(super) fn needed_bytes(&self, records_bytes: u64) -> u64 {
        match &*self.shared.finished.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(Some(prepared)) => records_bytes.saturating_sub(prepared.len_bytes),
            _ => records_bytes.max(SHORT_SEGMENT_BYTES_MIN.min(self.segment_bytes)),
        }
    }

    /// Returns a file full of zeros. If the worker has no file ready, the calling thread makes one.
    pub(super) fn take(&mut self) -> Result<PreparedFile, WalError> {
        let finished = self.shared.finished.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(prepared) = finished {
            self.ordered = None;
            if let Some(prepared) = prepared {
                return Ok(prepared);
            }
        }
        mark!("wal_segment_prepared_in_place");
        self.prepare_now(affordable_bytes(&self.rt, &self.dir, self.segment_bytes))
    }

    /// Makes a file full of zeros on the calling thread.
    pub(super) fn prepare_now(&self, len_bytes: u64) -> Result<PreparedFile, WalError> {
        // The worker may still be writing its file, so this one takes the other name.
        let mut filling = self.filling(usize::from(self.ordered.is_some()), len_bytes);
        let prepared = filling
            .go_on(len_bytes, &AtomicBool::new(false))
            .map_err(WalError::io("fill with zeros", &filling.path))?;
        Ok(prepared.expect("it was filled to its end"))
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.shared.abandoned.store(true, Ordering::Relaxed);
    }
}

/// The size of the next segment. The log's old segments go only when the database has their entries, so a segment that
/// took the space of the database's flush would keep a full member full for ever.
fn affordable_bytes(rt: &Rt, dir: &Path, segment_bytes: u64) -> u64 {
    match rt.free_space_bytes(dir) {
        Ok(free_bytes) if free_bytes / 2 < segment_bytes => {
            mark!("wal_segment_shortened");
            (free_bytes / SHORT_SEGMENT_PART).max(SHORT_SEGMENT_BYTES_MIN).min(segment_bytes)
        }
        _ => segment_bytes,
    }
}

fn remove_if_there(rt: &Rt, path: &Path) -> io::Result<()> {
    match rt.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
