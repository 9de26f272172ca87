//! The entries that a member has applied, and has not seen in the archive yet. The apply loop adds to it and
//! never waits: beyond the limit, the oldest entries are dropped.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{invariant_in_tests, mark, tunable};

use crate::format::{Fingerprint, Record, RecordKind};

/// Records are kept in chunks of about this size, so that freeing them is short.
const CHUNK_BYTES: usize = 128 << 10;
/// A chunk has the time of its first record. This limits the error of the lag.
const CHUNK_TIME: Duration = Duration::from_millis(250);
/// The fingerprints of this many entries are kept, also after the entries are archived.
const FINGERPRINTS: usize = 1 << 20;

/// Applied entries that wait for the archive.
pub struct Backlog {
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Consecutive records. Those in `open` follow.
    chunks: VecDeque<Chunk>,
    chunk_bytes: usize,
    open: Vec<u8>,
    /// The index and the time of the first record in `open`, if it has one.
    opened: Option<(u64, MonoTime)>,
    /// The last entry that was added.
    last: u64,
    /// The fingerprints at the entries up to `last`.
    fingerprints: VecDeque<Fingerprint>,
    /// The first request that was added. Earlier fingerprints are from before the member's start.
    first_request: Option<u64>,
    /// When the oldest entry was applied that was dropped and may not be archived.
    dropped_since: Option<MonoTime>,
    /// The last entry that was seen in the archive.
    archived: u64,
    /// The last entry of a leader's snapshot that no record follows yet, and since when its state may wait.
    skipped: Option<(u64, MonoTime)>,
}

/// Encoded records.
#[derive(Clone)]
pub(crate) struct Chunk {
    pub first: u64,
    pub last: u64,
    /// The fingerprint at the entry before `first`.
    pub before: Fingerprint,
    pub records: Bytes,
    since: MonoTime,
}

impl Backlog {
    /// An empty backlog that keeps about `bytes_max` bytes of entries.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, state: Mutex::default() }
    }

    /// Tells the last entry that the member applied before it was restarted, so that it can continue a series that ends there.
    pub fn resume(&self, index: u64, _revision: i64, fingerprint: Fingerprint) {
        *self.state() = State { last: index, fingerprints: [fingerprint].into(), ..State::default() };
    }

    /// True if a request was added up to the entry `index`. Before that, each copy of a data directory has the same log.
    pub(crate) fn has_request_by(&self, index: u64) -> bool {
        self.state().first_request.is_some_and(|first| first <= index)
    }

    /// Adds an entry that was applied at `now`. If it does not follow the last one, because a snapshot of the leader has
    /// replaced the state, all earlier entries are forgotten, but not since when they have waited.
    pub fn push(&self, record: &Record, now: MonoTime) {
        let mut state = self.state();
        invariant_in_tests!(record.index > state.last, "the applied index never falls");
        if record.index != state.last + 1 {
            state.forget_entries();
        }
        let before = match state.fingerprints.back() {
            Some(before) => *before,
            None if record.kind == RecordKind::Request => Fingerprint::default(),
            // The fingerprint is unknown until the next request.
            None => return,
        };
        if let Some((_, since)) = state.skipped.take() {
            state.dropped_since.get_or_insert(since);
        }
        let is_full = state.open.len() >= CHUNK_BYTES.min(self.bytes_max / 4);
        if state.opened.is_some_and(|(_, since)| {
            is_full || now - since >= tunable!("archive-chunk-time", CHUNK_TIME, ms = 20..=250)
        }) {
            state.seal();
        }
        while state.chunk_bytes > self.bytes_max {
            mark!("archive_backlog_overflows");
            let since = state.pop().since;
            state.dropped_since.get_or_insert(since);
        }
        if state.fingerprints.len() == FINGERPRINTS {
            state.fingerprints.pop_front();
        }
        state.fingerprints.push_back(before.then(record));
        if record.kind == RecordKind::Request {
            state.first_request.get_or_insert(record.index);
        }
        state.opened.get_or_insert((record.index, now));
        state.last = record.index;
        record.encode(&mut state.open);
        invariant_in_tests!(state.fingerprints.len() as u64 <= state.last + 1, "each fingerprint belongs to an entry");
    }

    /// Tells that a snapshot of the leader has brought the state to the entry `index` at `now`. The earlier entries are
    /// forgotten at once: no snapshot of this member could follow them, and an idle cluster adds no further entry.
    pub fn skip_to(&self, index: u64, now: MonoTime) {
        let mut state = self.state();
        state.skipped = Some((index, state.skipped.map_or(now, |(_, since)| since)));
        state.forget_entries();
    }

    /// The entry of such a snapshot and the time since which it waits, until a record follows it.
    pub(crate) fn skipped(&self) -> Option<(u64, MonoTime)> {
        self.state().skipped
    }

    /// Tells that the archive reaches the entry `index` of such a snapshot.
    pub(crate) fn skipped_is_archived(&self, index: u64) {
        self.state().skipped.take_if(|(skipped, _)| *skipped == index);
    }

    /// The fingerprint of this member's log at an entry, if it is known.
    pub(crate) fn fingerprint(&self, index: u64) -> Option<Fingerprint> {
        self.state().fingerprint(index)
    }

    /// The first entry that is kept, and the last one that was added. Without entries the first is higher.
    pub(crate) fn range(&self) -> (u64, u64) {
        let state = self.state();
        (state.first(), state.last)
    }

    pub(crate) fn is_empty(&self) -> bool {
        let (first, last) = self.range();
        first > last
    }

    /// When the entry after `index` was applied, or a little earlier. `None` if there is none yet.
    pub(crate) fn since_after(&self, index: u64) -> Option<MonoTime> {
        self.state().since_after(index)
    }

    /// Frees the entries up to `seen`, which the archive has. The last chunk stays, so that a member can begin a series
    /// while nothing changes.
    pub(crate) fn archived(&self, seen: u64) {
        let mut state = self.state();
        state.seal();
        state.archived = seen;
        if seen + 1 >= state.first() {
            state.dropped_since = None;
        }
        while state.chunks.len() > 1 && state.chunks[0].last <= seen {
            state.pop();
        }
    }

    /// Chunks with about `bytes_max` bytes, beginning with the one that has entry `first`. Empty if that is not kept.
    pub(crate) fn chunks_from(&self, first: u64, bytes_max: usize) -> Vec<Chunk> {
        let mut state = self.state();
        state.seal();
        let (is_kept, mut bytes) = (first >= state.first(), 0);
        let fits = |chunk: &&Chunk| {
            let fits = is_kept && bytes < bytes_max;
            bytes += chunk.records.len();
            fits
        };
        state.chunks.iter().skip_while(|chunk| chunk.last < first).take_while(fits).cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn forget_entries(&mut self) {
        let dropped_since = self.since_after(self.archived).or(self.dropped_since);
        // Until the next request there is no record, and only `skipped` counts for the lag.
        let skipped = self.skipped.map(|(index, since)| (index, dropped_since.map_or(since, |it| it.min(since))));
        *self = Self { dropped_since, skipped, ..Self::default() };
    }

    fn since_after(&self, index: u64) -> Option<MonoTime> {
        let chunk = self.chunks.get(self.chunks.partition_point(|chunk| chunk.last <= index));
        let kept = chunk.map(|chunk| chunk.since).or(self.opened.map(|(_, since)| since));
        self.dropped_since.filter(|_| index + 1 < self.first()).or(kept).filter(|_| index < self.last)
    }

    fn first(&self) -> u64 {
        let kept = self.chunks.front().map(|chunk| chunk.first).or(self.opened.map(|(first, _)| first));
        kept.unwrap_or(self.last + 1)
    }

    fn fingerprint(&self, index: u64) -> Option<Fingerprint> {
        let age = usize::try_from(self.last.checked_sub(index)?).ok()?;
        self.fingerprints.iter().nth_back(age).copied()
    }

    fn seal(&mut self) {
        let Some((first, since)) = self.opened.take() else { return };
        invariant_in_tests!(first <= self.last && !self.open.is_empty(), "a chunk has a record");
        invariant_in_tests!(self.chunks.back().is_none_or(|before| before.last + 1 == first), "the chunks have no gap");
        let records = Bytes::from(std::mem::take(&mut self.open).into_boxed_slice());
        self.chunk_bytes += records.len() + size_of::<Chunk>();
        let before = self.fingerprint(first - 1).unwrap_or_default();
        self.chunks.push_back(Chunk { first, last: self.last, before, records, since });
    }

    fn pop(&mut self) -> Chunk {
        let chunk = self.chunks.pop_front().expect("the caller has seen a chunk");
        self.chunk_bytes -= chunk.records.len() + size_of::<Chunk>();
        invariant_in_tests!(self.chunks.is_empty() == (self.chunk_bytes == 0), "the bytes of the chunks add up");
        chunk
    }
}
