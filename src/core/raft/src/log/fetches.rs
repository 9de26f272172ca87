//! Entries that a follower needs and that are no longer in memory: requests for them, and chunks that were read.
//!
//! raft-rs calls [`raft::Storage::entries`]. If no chunk has the first entry, the log reports that the entries are
//! temporarily unavailable, and keeps the request. The member reads a chunk from the log's files in the background.
//! Then [`raft::RawNode::on_entries_fetched`] makes raft-rs repeat the request.
//!
//! A chunk is larger than one message, so most requests after the first are served at once. A chunk is dropped when
//! its last entry has been handed out. Some followers stop asking, so the number of chunks is limited.
//!
//! The in-memory log (`log`) owns the requests and the chunks.

use std::collections::{BTreeMap, VecDeque};

use quorate_runtime::{invariant_in_tests, mark, tunable};
use raft::GetEntriesContext;
use raft::eraftpb::Entry;

use super::within;

/// The largest number of chunks that are kept. That many followers can be served at once without reading any entry
/// twice.
const CHUNKS_MAX: usize = 4;

/// The largest number of requests that may wait for one chunk. A further request is dropped, and Raft repeats it at the
/// next heartbeat of its follower.
const WAITERS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// The ranges that were asked for, by their first index.
    asked: BTreeMap<u64, RangeRequest>,
    /// The chunks that were read, the newest last. No chunk is empty, and the entries of each are contiguous.
    chunks: VecDeque<Vec<Entry>>,
}

#[derive(Debug)]
struct RangeRequest {
    /// The index after the last entry of the range.
    high: u64,
    is_under_way: bool,
    waiters: Vec<GetEntriesContext>,
}

impl Fetches {
    /// Returns the first entries of `low..high` that fit into `bytes_max`, but at least one. `None` if no chunk has the
    /// entry at `low`.
    pub(super) fn take(&mut self, low: u64, high: u64, bytes_max: u64) -> Option<Vec<Entry>> {
        let holds_low = |chunk: &Vec<Entry>| chunk[0].index <= low && low < chunk[0].index + chunk.len() as u64;
        let which = self.chunks.iter().position(holds_low)?;
        let chunk = &self.chunks[which];
        let from = usize::try_from(low - chunk[0].index).expect("the first entry is within the chunk");
        let wanted = chunk[from..].iter().take_while(|entry| entry.index < high);
        let taken: Vec<Entry> = within(bytes_max, wanted).cloned().collect();
        invariant_in_tests!(
            taken.first().is_some_and(|first| first.index == low),
            "a follower gets the entry that it needs"
        );
        if from + taken.len() == chunk.len() {
            self.chunks.remove(which);
        }
        Some(taken)
    }

    /// Requests the entries from `low` on and below `high`. raft-rs identifies the request by `context`.
    pub(super) fn ask(&mut self, low: u64, high: u64, context: GetEntriesContext) {
        invariant_in_tests!(low < high, "no read is for nothing");
        let asked =
            self.asked.entry(low).or_insert_with(|| RangeRequest { high, is_under_way: false, waiters: Vec::new() });
        if asked.waiters.len() < tunable!("log-chunk-waiters", WAITERS_MAX, 1..=8) {
            asked.waiters.push(context);
        }
    }

    /// Returns a range that is not being read yet, as its first index and the index after its last. Marks it as being
    /// read.
    pub(super) fn next(&mut self) -> Option<(u64, u64)> {
        let (low, asked) = self.asked.iter_mut().find(|(_, asked)| !asked.is_under_way)?;
        asked.is_under_way = true;
        Some((*low, asked.high))
    }

    /// Takes the entries that were read from `low` on; they are empty if none could be read. Returns the requests that
    /// wait for them.
    pub(super) fn arrived(&mut self, low: u64, entries: Vec<Entry>) -> Vec<GetEntriesContext> {
        let Some(asked) = self.asked.remove(&low) else { return Vec::new() };
        if !entries.is_empty() {
            invariant_in_tests!(entries[0].index == low, "a chunk begins where it was asked for");
            if self.chunks.len() >= tunable!("log-chunks-kept", CHUNKS_MAX, 1..=4) {
                mark!("log_chunk_makes_room");
                self.chunks.pop_front();
            }
            self.chunks.push_back(entries);
        }
        asked.waiters
    }

    /// Drops all chunks and requests that begin at or below `index`. Raft repeats the requests.
    pub(super) fn forget_to(&mut self, index: u64) {
        self.asked.retain(|low, _| *low > index);
        self.chunks.retain(|chunk| chunk[0].index > index);
    }

    /// Drops all chunks and requests.
    pub(super) fn clear(&mut self) {
        self.asked.clear();
        self.chunks.clear();
    }
}
