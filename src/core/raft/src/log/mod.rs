//! The Raft log as raft-rs reads it: the newest entries in memory, older ones in the log's files.
//!
//! [`Node`](crate::node::Node) owns the log and adds each entry when raft-rs hands it out to be written. Once the
//! database durably holds the effect of an entry, only a follower that is behind can still need that entry. The entry
//! then passes through two more stages:
//!
//! 1. It stays in memory while there is room. After that only the log's files have it. If a follower needs it, the
//!    member reads it in the background (`fetches`).
//! 2. When no follower should need it any more, it is given up. The last entry that was given up is the *oldest*
//!    position. The log still knows its index and term, but nothing of the entries before it.
//!
//! ```text
//!   oldest                     base                         last
//!     | in the files only        | in memory, and in the files  |
//!     | terms are known          |                              |
//! ```
//!
//! Invariants. The first two are checked at each change, the last one when the log is created:
//! - Entries are contiguous: `entries[i].index == base.index + 1 + i`.
//! - Terms never fall from one entry to the next.
//! - The commit index is not beyond the last entry.

mod fetches;
mod terms;

use std::cell::RefCell;
use std::collections::VecDeque;

use quorate_runtime::invariant_in_tests;
use quorate_types::LogIndex;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use fetches::Fetches;
use terms::TermRuns;

/// Index and term of an entry. Two entries with the same index and term are the same entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The entry's index; 0 is the place before the first entry.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
}

/// A range of entries to be read from the log's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRange {
    /// The first index.
    pub low: LogIndex,
    /// The index after the last. The reader may return fewer entries, but at least one.
    pub high: LogIndex,
    /// For each term in the range, the first position that has it. The files can have several entries with the same
    /// index; the term tells which of them is wanted.
    pub terms: Vec<EntryId>,
}

impl EntryRange {
    /// The term of the entry at `index`, which must be in the range.
    pub fn term_of(&self, index: LogIndex) -> u64 {
        let begun = self.terms.partition_point(|run| run.index <= index.0);
        self.terms[begun - 1].term
    }
}

/// The log, from the oldest entry that can still be sent to a follower.
#[derive(Debug)]
pub struct LogStorage {
    /// The terms from the oldest position to `base`.
    terms: TermRuns,
    /// The entries after `base`.
    entries: VecDeque<Entry>,
    entries_bytes: usize,
    /// In a cell, because raft-rs asks for entries through a shared reference.
    fetches: RefCell<Fetches>,
    hard_state: HardState,
    conf_state: ConfState,
    /// Snapshot metadata for raft-rs. A snapshot made now would have this position or a later one. `None` until the
    /// caller calls `offer_snapshot`.
    offer: Option<Snapshot>,
}

impl LogStorage {
    /// Creates the log from the recovered state: `entries` follow `base`, and `conf_state` is the configuration at the
    /// applied index.
    ///
    /// # Panics
    /// If an invariant of this module does not hold.
    pub fn new(base: EntryId, entries: Vec<Entry>, hard_state: HardState, conf_state: ConfState) -> Self {
        let mut log = Self {
            terms: TermRuns::new(base),
            entries: VecDeque::new(),
            entries_bytes: 0,
            fetches: RefCell::default(),
            hard_state,
            conf_state,
            offer: None,
        };
        log.append(&entries);
        assert!(
            log.hard_state.commit <= log.last().index,
            "commit {} is beyond the last entry {}",
            log.hard_state.commit,
            log.last().index
        );
        log
    }

    /// Adds `entries`. They replace all entries with the same or a higher index.
    ///
    /// # Panics
    /// If they leave a gap, begin at or below `base`, or their terms fall.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.base().index && first.index <= self.last().index + 1,
            "entries from {} do not join a log of {}..={}",
            first.index,
            self.base().index + 1,
            self.last().index
        );
        while self.last().index >= first.index {
            let dropped = self.entries.pop_back().expect("the last entry is above the base");
            self.entries_bytes -= weight_bytes(&dropped);
        }
        for entry in entries {
            let last = self.last();
            assert!(
                entry.index == last.index + 1 && entry.term >= last.term,
                "entry {} of term {} cannot follow entry {} of term {}",
                entry.index,
                entry.term,
                last.index,
                last.term
            );
            self.entries_bytes += weight_bytes(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Gives up the entries up to `index`, or all entries if the last one is before it.
    pub fn release_to(&mut self, index: u64) {
        self.drop_from_memory(|log| log.base().index < index);
        self.forget_files_to(index.min(self.base().index));
    }

    fn forget_files_to(&mut self, index: u64) {
        self.terms.begin_at(index);
        let oldest = self.oldest().index;
        self.fetches.get_mut().forget_to(oldest);
    }

    /// Removes entries up to `limit` from memory until the rest takes at most `budget_bytes`. The removed entries stay
    /// in the log's files.
    pub fn shrink_to(&mut self, budget_bytes: usize, limit: u64) {
        self.drop_from_memory(|log| log.entries_bytes > budget_bytes && log.base().index < limit);
    }

    fn drop_from_memory(&mut self, wanted: impl Fn(&Self) -> bool) {
        while wanted(self)
            && let Some(entry) = self.entries.pop_front()
        {
            self.entries_bytes -= weight_bytes(&entry);
            self.terms.push(EntryId { index: entry.index, term: entry.term });
        }
        invariant_in_tests!(
            self.entries.front().is_none_or(|first| first.index == self.base().index + 1),
            "the entries in memory follow the base"
        );
        invariant_in_tests!(self.entries.is_empty() == (self.entries_bytes == 0), "the bytes of the entries add up");
    }

    /// Replaces the whole log by a snapshot at `base`.
    pub(crate) fn restart_at(&mut self, base: EntryId, conf_state: ConfState) {
        invariant_in_tests!(base.index >= self.base().index, "a snapshot never takes the log back");
        self.entries.clear();
        self.entries_bytes = 0;
        self.terms = TermRuns::new(base);
        self.fetches.get_mut().clear();
        self.conf_state = conf_state;
    }

    /// Returns a range of entries that a follower waits for and that only the files have. Returns each range once.
    pub fn next_wanted(&mut self) -> Option<EntryRange> {
        let (low, high) = self.fetches.get_mut().next()?;
        invariant_in_tests!(low > self.oldest().index, "no entry is read that was given up");
        invariant_in_tests!(high <= self.base().index + 1, "no entry is read that is in memory");
        Some(EntryRange { low: LogIndex(low), high: LogIndex(high), terms: self.terms.runs_of(low, high) })
    }

    /// Takes the entries that were read for `wanted`, the first of them at `wanted.low`. `None` means that they could
    /// not be read. Then all entries that only the files have are given up, and a follower that needs one gets a
    /// snapshot.
    ///
    /// Returns the requests that wait for the range. The caller passes them to raft-rs, which repeats them.
    pub fn arrived(&mut self, wanted: &EntryRange, entries: Option<Vec<Entry>>) -> Vec<GetEntriesContext> {
        let low = wanted.low.0;
        if low <= self.oldest().index {
            // The entries were given up meanwhile, and perhaps removed from the files for that reason. No request waits
            // for them.
            return Vec::new();
        }
        let Some(mut entries) = entries else {
            let waiters = self.fetches.get_mut().arrived(low, Vec::new());
            self.forget_files_to(self.base().index);
            return waiters;
        };
        // The log may have been replaced meanwhile.
        let are_ours = entries
            .iter()
            .zip(low..)
            .all(|(entry, index)| entry.index == index && self.terms.get(index) == Some(entry.term));
        if !are_ours {
            entries.clear();
        }
        self.fetches.get_mut().arrived(low, entries)
    }

    /// Drops all requests for entries that only the files have, and the chunks that were read, because this member no
    /// longer serves followers.
    pub(crate) fn forget_wanted(&mut self) {
        self.fetches.get_mut().clear();
    }

    /// Tells Raft that a snapshot can be made whose position is `position` or later.
    pub fn offer_snapshot(&mut self, position: EntryId, conf_state: ConfState) {
        invariant_in_tests!(position.index >= self.offered_index(), "the offered snapshot never gets older");
        let mut offer = Snapshot::default();
        let metadata = offer.mut_metadata();
        metadata.set_index(position.index);
        metadata.set_term(position.term);
        metadata.set_conf_state(conf_state);
        self.offer = Some(offer);
    }

    /// The position of the last [`LogStorage::offer_snapshot`]; 0 before the first one.
    pub(crate) fn offered_index(&self) -> u64 {
        self.offer.as_ref().map_or(0, |offer| offer.get_metadata().index)
    }

    /// The hard state that raft-rs has handed out last.
    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Replaces the hard state by the one that raft-rs hands out now.
    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        invariant_in_tests!(hard_state.commit <= self.last().index, "the log has every committed entry");
        self.hard_state = hard_state;
    }

    /// Replaces the configuration, after a change was applied.
    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// The last entry.
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base(), |entry| EntryId { index: entry.index, term: entry.term })
    }

    /// The last entry that is no longer in memory.
    pub fn base(&self) -> EntryId {
        self.terms.newest()
    }

    /// The last entry that was given up. The log's files must have everything after it.
    pub fn oldest(&self) -> EntryId {
        self.terms.oldest()
    }

    fn slot(&self, index: u64) -> usize {
        usize::try_from(index - self.base().index - 1).expect("the index is in memory")
    }
}

/// The approximate number of bytes that an entry takes in memory.
fn weight_bytes(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len() + entry.context.len()
}

/// The longest prefix of `entries` that fits into `bytes_max`. The first entry is always included, however large it is.
fn within<'a>(bytes_max: u64, entries: impl Iterator<Item = &'a Entry>) -> impl Iterator<Item = &'a Entry> {
    let mut size_bytes = 0_u64;
    entries.take_while(move |entry| {
        let is_first = size_bytes == 0;
        size_bytes = size_bytes.saturating_add(weight_bytes(entry) as u64);
        is_first || size_bytes <= bytes_max
    })
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.conf_state.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let base_index = self.base().index;
        if low <= self.oldest().index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last().index + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        if low > base_index {
            return Ok(within(bytes_max, self.entries.range(self.slot(low)..self.slot(high))).cloned().collect());
        }
        // Only a request for a follower can get here. The entries that raft-rs itself needs lie above the applied
        // index, and are therefore in memory.
        assert!(
            context.can_async(),
            "entry {low} is needed at once, but only entries after {base_index} are in memory"
        );
        let mut fetches = self.fetches.borrow_mut();
        let high = high.min(base_index + 1);
        match fetches.take(low, high, bytes_max) {
            Some(entries) => Ok(entries),
            None => {
                fetches.ask(low, high, context);
                Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable))
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index <= self.base().index {
            return self.terms.get(index).ok_or(raft::Error::Store(StorageError::Compacted));
        }
        match self.entries.get(self.slot(index)) {
            Some(entry) => Ok(entry.term),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.oldest().index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().index)
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // Raft asks for a snapshot when a follower needs entries that were given up. If none can be made now, it asks
        // again later.
        match &self.offer {
            // A snapshot below the oldest position would leave a gap between itself and the log.
            Some(offer) if offer.get_metadata().index >= request_index.max(self.oldest().index) => Ok(offer.clone()),
            _ => Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        let mut entry = Entry::default();
        entry.set_index(index);
        entry.set_term(term);
        entry.set_data(vec![0; 100].into());
        entry
    }

    fn log() -> LogStorage {
        let entries = (1..=5).map(|index| entry(index, 1 + index / 3)).collect();
        LogStorage::new(EntryId::default(), entries, HardState::default(), ConfState::default())
    }

    fn indexes(log: &LogStorage, low: u64, high: u64, max: Option<u64>) -> Vec<u64> {
        let context = GetEntriesContext::empty(false);
        log.entries(low, high, max, context).unwrap().iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn a_new_entry_replaces_the_one_at_its_index_and_all_later_ones() {
        let mut log = log();
        log.append(&[entry(4, 3)]);
        assert_eq!(log.last(), EntryId { index: 4, term: 3 });
        assert_eq!(indexes(&log, 1, 5, None), [1, 2, 3, 4]);
    }

    #[test]
    fn released_entries_are_compacted_and_the_base_keeps_its_term() {
        let mut log = log();
        log.release_to(3);
        assert_eq!((log.oldest(), log.base()), (EntryId { index: 3, term: 2 }, EntryId { index: 3, term: 2 }));
        assert_eq!(log.term(3).unwrap(), 2);
        assert!(matches!(log.term(2), Err(raft::Error::Store(StorageError::Compacted))));
        assert_eq!(indexes(&log, 4, 6, None), [4, 5]);
        log.release_to(99);
        assert_eq!((log.first_index().unwrap(), log.last_index().unwrap()), (6, 5));
    }

    #[test]
    fn a_size_limit_still_gives_one_entry() {
        let log = log();
        assert_eq!(indexes(&log, 1, 6, Some(0)), [1]);
        assert_eq!(indexes(&log, 1, 6, Some(2 * weight_bytes(&entry(1, 1)) as u64)), [1, 2]);
    }

    #[test]
    fn shrinking_stops_at_the_limit() {
        let mut log = log();
        log.shrink_to(0, 2);
        assert_eq!((log.base().index, log.oldest().index), (2, 0));
        log.shrink_to(2 * weight_bytes(&entry(1, 1)), 5);
        assert_eq!(log.base().index, 3);
        assert_eq!(indexes(&log, 4, 6, None), [4, 5]);
    }

    fn ask(log: &LogStorage, low: u64, high: u64, max: Option<u64>) -> Option<Vec<u64>> {
        match log.entries(low, high, max, GetEntriesContext::empty(true)) {
            Ok(entries) => Some(entries.iter().map(|entry| entry.index).collect()),
            Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable)) => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// A log whose entries up to 4 are in the files only, after a request for the entries from 2 on.
    fn log_that_wants_entry_two() -> (LogStorage, EntryRange) {
        let mut log = log();
        log.shrink_to(0, 4);
        assert_eq!(ask(&log, 2, 6, None), None);
        let wanted = log.next_wanted().unwrap();
        (log, wanted)
    }

    #[test]
    fn entries_in_the_files_only_are_requested_and_served_once_they_were_read() {
        let (mut log, wanted) = log_that_wants_entry_two();
        assert_eq!((1..=5).map(|index| log.term(index).unwrap()).collect::<Vec<_>>(), [1, 1, 2, 2, 2]);
        assert_eq!(ask(&log, 2, 6, None), None);
        let terms = vec![EntryId { index: 2, term: 1 }, EntryId { index: 3, term: 2 }];
        assert_eq!(wanted, EntryRange { low: LogIndex(2), high: LogIndex(5), terms });
        assert_eq!(log.next_wanted(), None, "it is under way");
        let read = (2..=4).map(|index| entry(index, 1 + index / 3)).collect();
        assert_eq!(log.arrived(&wanted, Some(read)).len(), 2, "both callers are woken");
        assert_eq!(ask(&log, 2, 6, Some(0)), Some(vec![2]));
        // The rest of the chunk is still there for the next message. Entries in memory need a request of their own.
        assert_eq!(ask(&log, 3, 6, None), Some(vec![3, 4]));
        assert_eq!(ask(&log, 5, 6, None), Some(vec![5]));
        assert_eq!(ask(&log, 2, 6, None), None, "a chunk goes with its last entry");
    }

    #[test]
    fn entries_that_cannot_be_read_are_given_up() {
        let (mut log, wanted) = log_that_wants_entry_two();
        assert_eq!(log.arrived(&wanted, None).len(), 1);
        assert_eq!((log.oldest().index, log.first_index().unwrap()), (4, 5));
        let context = GetEntriesContext::empty(true);
        assert!(matches!(log.entries(2, 6, None, context), Err(raft::Error::Store(StorageError::Compacted))));
    }

    #[test]
    fn a_failed_read_of_entries_that_were_given_up_meanwhile_changes_nothing() {
        let (mut log, wanted) = log_that_wants_entry_two();
        log.release_to(2);
        assert!(log.arrived(&wanted, None).is_empty());
        assert_eq!((log.oldest().index, log.base().index), (2, 4), "entries 3 and 4 can still be read");
    }

    #[test]
    fn entries_read_from_a_log_that_was_replaced_meanwhile_are_dropped() {
        let (mut log, wanted) = log_that_wants_entry_two();
        log.restart_at(EntryId { index: 9, term: 7 }, ConfState::default());
        assert!(log.arrived(&wanted, Some(vec![entry(2, 1)])).is_empty());
        log.append(&[entry(10, 7)]);
        assert_eq!(log.term(9).unwrap(), 7);
    }

    #[test]
    #[should_panic(expected = "do not join")]
    fn a_gap_is_refused() {
        log().append(&[entry(7, 3)]);
    }
}
