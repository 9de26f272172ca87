//! The input of the checkers: the evidence of a run, and the history that follows from it.

use std::cell::OnceCell;

use quorate_sim_world::clock::SimTime;

use super::Evidence;
use super::replay::{Replay, RevisionTimes};
use crate::history::compaction::PossibleCompaction;

/// A run that is judged. The history is replayed at most once, for all checkers.
pub struct Case<'a> {
    /// The evidence that the run has left.
    pub evidence: &'a Evidence,
    truth: OnceCell<Result<Truth<'a>, String>>,
}

/// The history as it must have happened.
pub(super) struct Truth<'a> {
    pub(super) replay: Replay<'a>,
    pub(super) existence: RevisionTimes,
    /// Every compaction that may have happened.
    pub(super) compactions: Vec<PossibleCompaction<'a>>,
}

impl<'a> Case<'a> {
    /// Wraps the evidence of a run. The history is replayed when a checker first needs it.
    pub fn of(evidence: &'a Evidence) -> Self {
        Self { evidence, truth: OnceCell::new() }
    }

    /// The history as it must have happened. If the writes have no valid order, returns an error that says why. Only
    /// the checker `linearizable` reports that error.
    pub(super) fn truth(&self) -> Result<&Truth<'a>, String> {
        self.truth.get_or_init(|| Truth::new(self.evidence)).as_ref().map_err(Clone::clone)
    }
}

impl<'a> Truth<'a> {
    fn new(evidence: &'a Evidence) -> Result<Self, String> {
        if evidence.lacks_revisions {
            return Err("revisions were skipped".to_owned());
        }
        let replay = Replay::new(evidence)?;
        let existence = RevisionTimes::of(&replay, evidence);
        Ok(Self { replay, existence, compactions: evidence.compactions().collect() })
    }

    /// Checks that a linearizable call from `start` to `end` may be told that `revision` is the newest. With a `start`
    /// of zero this only checks that the revision existed by `end`.
    pub(super) fn check_told(&self, revision: i64, start: SimTime, end: SimTime) -> Result<(), String> {
        let made = |revision| self.replay.at(revision).map_or_else(String::new, |made| made.describe());
        let last = self.replay.last();
        if !(1..=last).contains(&revision) {
            return Err(format!("told of revision {revision}, but the newest is {last}"));
        }
        if revision > 1 && self.replay.at(revision).is_none() {
            return Err(format!("told of revision {revision}, which was skipped"));
        }
        if self.existence.begun(revision) > end {
            let late = self.replay.from(1).find(|(_, made)| made.start > end).map_or(revision, |(late, _)| late);
            return Err(format!(
                "told of the future: revision {revision} needs revision {late}, which was made later by {}",
                made(late)
            ));
        }
        let next = revision + 1;
        if self.existence.by(next) < start {
            return Err(format!("a stale response: revision {next} existed before, made by {}", made(next)));
        }
        Ok(())
    }

    /// Checks that a call that ended at `end` may be told that some member has `revision`.
    pub(super) fn check_made(&self, revision: i64, end: SimTime) -> Result<(), String> {
        let last = self.replay.last();
        if revision > last || self.existence.begun(revision) > end {
            return Err(format!("told of revision {revision}, which does not exist yet; the newest is {last}"));
        }
        Ok(())
    }

    /// True if a compaction that hides `revision` may have begun by `at`.
    pub(super) fn may_be_compacted(&self, revision: i64, at: SimTime) -> bool {
        self.compactions.iter().any(|compaction| compaction.revision > revision && compaction.start <= at)
    }
}
