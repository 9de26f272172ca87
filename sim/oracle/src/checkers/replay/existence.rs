//! Bounds the time at which each revision was made, for checks against real time. No response may contain a revision
//! before its maker (the write that made it) had begun, or an old revision when a newer revision already existed. The
//! checkers get these times from `Case::truth`.

use std::ops::RangeInclusive;

use quorate_sim_world::clock::SimTime;

use super::{FIRST_WRITE, MadeRevision, Replay};
use crate::checkers::Evidence;

/// For each revision the earliest and the latest time at which it can have come to exist. A revision exists only if all
/// lower ones do.
pub struct RevisionTimes {
    /// The revisions that were made.
    numbers: Vec<i64>,
    /// For each revision, the time at which the makers of this revision and of all lower ones had begun.
    begun: Vec<SimTime>,
    /// For each revision, the time at which it or a higher one was first in a response or an event.
    existed: Vec<SimTime>,
}

impl RevisionTimes {
    /// The times that follow from a replay.
    pub fn of(replay: &Replay, evidence: &Evidence) -> Self {
        let mut begun: Vec<SimTime> = replay.made.iter().map(|made| made.start).collect();
        for index in 1..begun.len() {
            begun[index] = begun[index].max(begun[index - 1]);
        }
        let mut existed: Vec<SimTime> = replay.made.iter().map(MadeRevision::effective_end).collect();
        for (revision, at) in evidence.sightings() {
            if let Ok(index) = replay.numbers.binary_search(&revision) {
                existed[index] = existed[index].min(at);
            }
        }
        for index in (1..existed.len()).rev() {
            existed[index - 1] = existed[index - 1].min(existed[index]);
        }
        Self { numbers: replay.numbers.clone(), begun, existed }
    }

    /// The latest time at which `revision` can have come to exist.
    pub fn by(&self, revision: i64) -> SimTime {
        // A skipped revision is passed when the next one is made.
        let index = (revision >= FIRST_WRITE).then(|| self.numbers.partition_point(|number| *number < revision));
        index.and_then(|index| self.existed.get(index)).copied().unwrap_or(SimTime::NEVER)
    }

    /// The earliest time at which `revision` can have come to exist.
    pub fn begun(&self, revision: i64) -> SimTime {
        self.numbers.binary_search(&revision).map(|index| self.begun[index]).unwrap_or_default()
    }

    /// The newest revision that may have existed at `at`.
    pub fn newest(&self, at: SimTime) -> i64 {
        self.last_of(self.begun.partition_point(|&begun| begun <= at))
    }

    /// The revisions whose state a linearizable call between these times may see.
    pub fn window(&self, start: SimTime, end: SimTime) -> RangeInclusive<i64> {
        let oldest = self.last_of(self.existed.partition_point(|&existed| existed < start));
        oldest..=self.newest(end).max(oldest)
    }

    /// The newest revision after `count` were made.
    fn last_of(&self, count: usize) -> i64 {
        self.numbers[..count].last().copied().unwrap_or(FIRST_WRITE - 1)
    }
}
