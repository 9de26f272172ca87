//! Bounds the entries that a member holds in memory while one of its disks is slow or hangs: those that wait to be
//! applied, and those that wait for the log's next write.
//!
//! Beyond either limit a follower drops its leader's appends, so the rest stays in the leader's log. Both queues drain
//! without another message, and the leader then sends the entries again. A leader holds proposals meanwhile.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_raft::node::{Committed, Payload};
use quorate_runtime::{bug, invariant_in_tests, tunable};
use quorate_types::LogIndex;

use crate::admission::shares;
use crate::status::health::Backlog;

/// The limit of each queue.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The memory of an entry besides its data: in Raft's log, and in the queue.
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// A longer lag is not measured.
const LAG_TICKS_MAX: usize = 1 << 16;

/// The sizes of the two queues, and the age of the first.
#[derive(Default)]
pub struct EntryQueues {
    memory_limit_bytes: Option<usize>,
    /// What the apply loop has got and not finished.
    to_apply: Batches,
    /// What was appended and is not applied, committed or not.
    unapplied: Batches,
    to_write_bytes: usize,
    /// The last entry that the apply loop has got, and the last that it has finished.
    committed: LogIndex,
    applied: LogIndex,
    applied_at_last_tick: LogIndex,
    ticks_without_progress: u32,
    /// `committed` at each of the last ticks, as long as it is not applied. Ticks do not count a pause of the process.
    committed_at_ticks: VecDeque<LogIndex>,
}

/// The last index and the bytes of each batch of entries, and the sum.
#[derive(Default)]
struct Batches {
    each: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

impl Batches {
    fn push(&mut self, last: Option<LogIndex>, bytes: usize) {
        self.each.extend(last.map(|last| (last, bytes)));
        self.bytes += bytes;
    }

    fn remove_to(&mut self, index: LogIndex) {
        while let Some((_, bytes)) = self.each.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
        }
        invariant_in_tests!(self.each.is_empty() == (self.bytes == 0), "the bytes of the batches add up");
    }
}

impl EntryQueues {
    /// Empty queues of a member with this memory limit.
    pub fn new(memory_limit_bytes: Option<usize>) -> Self {
        Self { memory_limit_bytes, ..Self::default() }
    }

    /// Notes entries that go to the apply loop.
    pub(crate) fn on_committed(&mut self, entries: &[Committed]) {
        invariant_in_tests!(
            entries.first().is_none_or(|first| first.index > self.committed),
            "each entry goes to the apply loop once"
        );
        let data_bytes = |entry: &Committed| if let Payload::Request(data) = &entry.payload { data.len() } else { 0 };
        let bytes = entries.iter().map(|entry| self.weight_bytes(data_bytes(entry))).sum();
        self.to_apply.push(entries.last().map(|last| last.index), bytes);
        self.committed = entries.last().map_or(self.committed, |last| last.index);
    }

    /// Notes that everything up to `index` is applied.
    pub fn on_applied(&mut self, index: LogIndex) {
        invariant_in_tests!(index >= self.applied, "the applied index never falls");
        self.to_apply.remove_to(index);
        self.unapplied.remove_to(index);
        invariant_in_tests!(index < self.committed || self.to_apply.bytes == 0, "applied entries leave their queue");
        self.applied = index;
    }

    /// Notes a tick.
    pub(crate) fn on_tick(&mut self) {
        if self.committed_at_ticks.len() < LAG_TICKS_MAX {
            self.committed_at_ticks.push_back(self.committed);
        }
        while self.committed_at_ticks.pop_front_if(|committed| *committed <= self.applied).is_some() {}
        let has_applied = std::mem::replace(&mut self.applied_at_last_tick, self.applied) != self.applied;
        self.ticks_without_progress = if has_applied { 0 } else { self.ticks_without_progress.saturating_add(1) };
    }

    /// How the apply loop stood at the last tick, rounded down to ticks of the length `tick`. `None` if no entry waited.
    pub fn backlog(&self, tick: Duration) -> Option<Backlog> {
        let lag_ticks = self.committed_at_ticks.len().checked_sub(1)? as u32;
        Some(Backlog { lag: tick * lag_ticks, stall: tick * lag_ticks.min(self.ticks_without_progress) })
    }

    /// Notes entries that wait for the log's next write.
    pub(crate) fn on_appended(&mut self, entries: &[raftpb::Entry]) {
        let bytes = entries.iter().map(|entry| self.weight_bytes(entry.data().len())).sum();
        self.unapplied.push(entries.last().map(|last| LogIndex(last.index())), bytes);
        self.to_write_bytes += bytes;
    }

    /// Notes that a write has taken all entries that waited for it.
    pub(crate) fn on_write_begun(&mut self) {
        self.to_write_bytes = 0;
    }

    /// True if the entries that wait to be applied have reached their limit.
    pub(crate) fn is_apply_full(&self) -> bool {
        self.to_apply.bytes >= self.bytes_max()
    }

    /// True if a follower must take no more entries.
    pub(crate) fn is_any_full(&self) -> bool {
        // Entries that are not committed count only behind committed ones: their commit may need a further entry.
        let is_filling = self.to_apply.bytes > 0 && self.unapplied.bytes >= self.bytes_max();
        self.is_apply_full() || is_filling || self.to_write_bytes >= self.bytes_max()
    }

    /// One entry alone never fills a queue, or a member that applies it would refuse the next small write.
    fn weight_bytes(&self, data_bytes: usize) -> usize {
        (ENTRY_OVERHEAD_BYTES + data_bytes).min(self.bytes_max().div_ceil(2))
    }

    fn bytes_max(&self) -> usize {
        let share_bytes = shares::ENTRY_QUEUE.of(self.memory_limit_bytes);
        if bug!("apply-queue-without-a-limit") {
            usize::MAX
        } else {
            tunable!("apply-queue-bytes", QUEUE_BYTES_MAX, 16 << 10..=4 << 20).min(share_bytes)
        }
    }
}
