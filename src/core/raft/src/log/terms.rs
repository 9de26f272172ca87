//! The terms of entries that only the log's files have.
//!
//! Raft compares terms at any position of the log, even where it reads no entries. The term changes only with the
//! leader, so the terms of millions of entries are a handful of runs.
//!
//! The in-memory log (`log`) adds the term of each entry that leaves memory, and uses the runs to respond to raft-rs's
//! queries for terms.

use std::collections::VecDeque;

use quorate_runtime::invariant_in_tests;

use super::EntryId;

/// The terms of a contiguous range of log positions, run-length encoded.
#[derive(Debug)]
pub(super) struct TermRuns {
    /// The first position of each run of equal terms. Indexes and terms both rise. Never empty: the first run begins at
    /// the oldest position.
    runs: VecDeque<EntryId>,
    newest_index: u64,
}

impl TermRuns {
    /// Creates the terms of a single position.
    pub(super) fn new(position: EntryId) -> Self {
        Self { runs: VecDeque::from([position]), newest_index: position.index }
    }

    /// The first position of the range.
    pub(super) fn oldest(&self) -> EntryId {
        *self.runs.front().expect("there is always an oldest position")
    }

    /// The last position of the range.
    pub(super) fn newest(&self) -> EntryId {
        EntryId { index: self.newest_index, term: self.runs.back().expect("there is always a newest run").term }
    }

    /// Adds the next position.
    ///
    /// # Panics
    /// If `position` leaves a gap, or its term is below the newest one.
    pub(super) fn push(&mut self, position: EntryId) {
        let newest = self.newest();
        assert!(
            position.index == newest.index + 1 && position.term >= newest.term,
            "{position:?} does not follow {newest:?}"
        );
        if position.term > newest.term {
            self.runs.push_back(position);
        }
        self.newest_index = position.index;
    }

    /// Drops all positions before `index`, which becomes the oldest. Does nothing if the oldest position is later.
    ///
    /// # Panics
    /// If `index` is beyond the newest position.
    pub(super) fn begin_at(&mut self, index: u64) {
        if index <= self.oldest().index {
            return;
        }
        let term = self.get(index).expect("the index is not beyond the newest position");
        while self.runs.front().is_some_and(|run| run.index <= index) {
            self.runs.pop_front();
        }
        self.runs.push_front(EntryId { index, term });
        invariant_in_tests!(
            self.runs.iter().is_sorted_by(|one, next| one.index < next.index && one.term < next.term),
            "indexes and terms rise"
        );
    }

    /// The term at `index`; `None` if `index` is before the oldest or after the newest position.
    pub(super) fn get(&self, index: u64) -> Option<u64> {
        let begun = self.runs.partition_point(|run| run.index <= index);
        (begun > 0 && index <= self.newest_index).then(|| self.runs[begun - 1].term)
    }

    /// The terms in `low..high`: for each, the first position of the range that has it.
    pub(super) fn runs_of(&self, low: u64, high: u64) -> Vec<EntryId> {
        let first = self.get(low).map(|term| EntryId { index: low, term });
        let later = self.runs.iter().filter(|run| low < run.index && run.index < high).copied();
        first.into_iter().chain(later).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Positions 10 to 14 with the terms 2, 2, 4, 4 and 5.
    fn terms() -> TermRuns {
        let mut terms = TermRuns::new(EntryId { index: 10, term: 2 });
        for (index, term) in [(11, 2), (12, 4), (13, 4), (14, 5)] {
            terms.push(EntryId { index, term });
        }
        terms
    }

    #[test]
    fn each_position_has_the_term_of_its_run() {
        let found: Vec<_> = (9..=15).map(|index| terms().get(index)).collect();
        assert_eq!(found, [None, Some(2), Some(2), Some(4), Some(4), Some(5), None]);
    }

    #[test]
    fn dropping_old_positions_changes_no_later_term() {
        for begin in 5..=14 {
            let mut shorter = terms();
            shorter.begin_at(begin);
            assert_eq!(shorter.oldest().index, begin.max(10));
            for index in begin.max(10)..=14 {
                assert_eq!(shorter.get(index), terms().get(index));
            }
            assert_eq!(shorter.get(begin.max(10) - 1), None);
            assert_eq!(shorter.newest(), EntryId { index: 14, term: 5 });
        }
    }

    #[test]
    fn the_runs_of_a_range_begin_with_its_first_position() {
        let position = |index, term| EntryId { index, term };
        assert_eq!(terms().runs_of(11, 14), [position(11, 2), position(12, 4)]);
        assert_eq!(terms().runs_of(12, 15), [position(12, 4), position(14, 5)]);
    }
}
