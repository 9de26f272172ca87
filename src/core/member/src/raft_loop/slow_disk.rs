//! Finds out that a leader's disk is much slower than those of a majority, so that the leader transfers leadership.
//!
//! The leader and its followers write the same entries at the same time. So each write is a race, and needs no history of
//! what is normal. If all disks are slow, nobody wins it, and the leader stays.

use std::time::Duration;

use quorate_raft::node::Node;
use quorate_runtime::clock::MonoTime;
use quorate_types::{LogIndex, MemberId};

use crate::raft_loop::limits::RaftLimits;

/// A write is slow if it takes this many times as long as the followers need, and at least a heartbeat interval.
const SLOWER_TIMES: u32 = 5;

/// Compares the leader's writes with those of its followers.
#[derive(Default)]
pub struct SlowDisk {
    /// The first entries that wait for the leader's next write. The followers write them already.
    next: Option<Race>,
    /// The first entries of the write that is under way, and when that began.
    writing: Option<(Race, MonoTime)>,
    /// The number and the total time of the slow writes since the last one that was not slow.
    slow: (u32, Duration),
}

/// Entries that the leader has sent to its followers.
struct Race {
    sent_at: MonoTime,
    last: LogIndex,
    /// How long a quorum of other voters has needed for them, and one of these voters.
    others: Option<(Duration, MemberId)>,
}

impl SlowDisk {
    /// Notes that the leader sends new entries, up to `last`.
    pub(crate) fn on_sent(&mut self, now: impl FnOnce() -> MonoTime, last: LogIndex) {
        self.next.get_or_insert_with(|| Race { sent_at: now(), last, others: None });
    }

    /// Notes that a write of all waiting entries begins.
    pub fn begin(&mut self, now: impl FnOnce() -> MonoTime) {
        self.writing = self.next.take().map(|race| (race, now()));
    }

    /// Looks whether the followers have finished. Called after their messages.
    pub fn look(&mut self, now: MonoTime, node: &Node) {
        let races = self.next.iter_mut().chain(self.writing.as_mut().map(|(race, _)| race));
        for race in races.filter(|race| race.others.is_none()) {
            race.others = node.others_have(race.last).map(|one| (now - race.sent_at, one));
        }
    }

    /// Notes that a write has ended. Returns the member to transfer leadership to, and how long the write took, if slow
    /// writes have followed each other for an election timeout. A single one counts only if it hangs.
    pub fn end(&mut self, now: MonoTime, limits: &RaftLimits) -> Option<(MemberId, Duration)> {
        let (Race { others, .. }, began_at) = self.writing.take()?;
        let took = now - began_at;
        let is_slow = |(needed, _): &(Duration, MemberId)| took >= limits.heartbeat.max(SLOWER_TIMES * *needed);
        let (count, total) = std::mem::take(&mut self.slow);
        let (_, faster) = others.filter(is_slow)?;
        if count == 0 || total + took < limits.election {
            self.slow = (count + 1, total + took);
            return None;
        }
        Some((faster, took))
    }
}
