//! The entries of a node's log: which stay in memory, which are read from the files again, and what they contain.

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_types::{LogIndex, Term};
use raft::StateRole;

use super::Node;
use crate::log::EntryRange;
use crate::wire;

impl Node {
    /// Removes entries up to `durable` from memory until the rest takes at most `budget_bytes`. The removed entries
    /// stay in the log's files.
    pub fn shrink_to(&mut self, budget_bytes: usize, durable: LogIndex) {
        let applied = self.raw.raft.raft_log.applied;
        self.raw.mut_store().shrink_to(budget_bytes, durable.0.min(applied));
    }

    /// Gives up all entries up to `index`. A follower that needs one of them gets a snapshot.
    pub fn release_to(&mut self, index: LogIndex) {
        let applied = self.raw.raft.raft_log.applied;
        self.raw.mut_store().release_to(index.0.min(applied));
    }

    /// Gives up the entries with which a cluster begins. So a member that has never heard from a leader gets a snapshot:
    /// one that joins has no entry, and an initial member has only those of the first term.
    pub fn release_beginning(&mut self) {
        if self.oldest() == LogIndex(0) {
            let first_led = (1..).map(LogIndex).find(|index| self.term_of(*index) != Some(Term(1)));
            self.release_to(first_led.expect("the log ends"));
        }
    }

    /// True if a follower is being sent a snapshot after which it needs the entry at `index`.
    pub fn sends_snapshot_before(&self, index: LogIndex) -> bool {
        self.raw.raft.state == StateRole::Leader
            && self.raw.raft.prs().iter().any(|(_, progress)| (1..index.0).contains(&progress.pending_snapshot))
    }

    /// The index of the last entry that was given up. The log's files must have every entry after it.
    pub fn oldest(&self) -> LogIndex {
        LogIndex(self.raw.store().oldest().index)
    }

    /// Returns entries that a follower waits for and that only the log's files have. The caller reads them and calls
    /// [`Node::on_read`].
    pub fn next_wanted(&mut self) -> Option<EntryRange> {
        let is_leader = self.raw.raft.state == StateRole::Leader;
        let log = self.raw.mut_store();
        if !is_leader {
            log.forget_wanted();
        }
        log.next_wanted()
    }

    /// Takes the entries of `wanted` that the caller has read from the log's files. `None` means that they could not be
    /// read: then every follower that needs entries that are not in memory gets a snapshot.
    ///
    /// # Errors
    /// An entry has no equivalent in raft-rs. The result is as if the entries could not be read.
    pub fn on_read(&mut self, wanted: &EntryRange, entries: Option<Vec<raftpb::Entry>>) -> Result<(), wire::WireError> {
        let entries = entries.map(|entries| {
            entries.into_iter().map(|entry| wire::entry_to_raft(entry, |id| self.is_learner(id))).collect()
        });
        let (entries, result) = match entries.transpose() {
            Ok(entries) => (entries, Ok(())),
            Err(error) => (None, Err(error)),
        };
        for context in self.raw.mut_store().arrived(wanted, entries) {
            self.raw.on_entries_fetched(context);
        }
        self.keep_election_timeout();
        result
    }

    /// The term of the entry at `index`. The term of the last entry that was given up is still known. `None` for
    /// earlier entries, and for those that do not exist.
    pub fn term_of(&self, index: LogIndex) -> Option<Term> {
        // For those, raft-rs reports term 0, which no entry has.
        self.raw.raft.raft_log.term(index.0).ok().filter(|term| *term != 0).map(Term)
    }

    /// The index of the log's last entry, durable or not.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    /// The data of all entries after `index`. `None` if some are not in memory.
    pub fn data_after(&self, index: LogIndex) -> Option<Vec<Bytes>> {
        let (log, context) = (&self.raw.raft.raft_log, raft::GetEntriesContext::empty(false));
        let is_in_memory = index.0 >= self.raw.store().base().index && index.0 + 1 >= log.first_index();
        let entries = is_in_memory.then(|| log.entries(index.0 + 1, None, context))?.ok()?;
        Some(entries.into_iter().map(|entry| entry.data).collect())
    }
}
