//! Decides when the log gets a snapshot record, and which of its entries may go. Only entries that the database durably
//! holds ever do. These functions are a part of the raft loop.

use quorate_proto::{raftpb, walpb};
use quorate_raft::log::EntryId;
use quorate_runtime::{bug, invariant_in_tests, mark};
use quorate_types::{LogIndex, Term};

use super::RaftLoop;

impl RaftLoop {
    /// Notes that the database durably holds everything up to `index`. After enough entries or segments, has a snapshot
    /// record written there, so that the log below it may be deleted.
    pub(super) fn on_durable(&mut self, index: LogIndex, conf_state: raftpb::ConfState) {
        let index = if bug!("log-marked-past-the-database") { self.applied.0 } else { index };
        invariant_in_tests!(index <= self.node.status().committed, "the database has only committed entries");
        invariant_in_tests!(self.durable.as_ref().is_none_or(|last| last.0 <= index), "the database never goes back");
        if let Some(term) = self.node.term_of(index) {
            self.node.offer_snapshot(EntryId { index: index.0, term: term.0 }, &conf_state);
        }
        self.node.shrink_to(self.context.limits.log_memory_bytes, index);
        if index > self.applied.0 {
            // A snapshot is being installed, and has its record already.
            return;
        }
        self.durable = Some(Box::new((index, conf_state.clone())));
        let segments = self.log.segment_seq - self.snapshot_segment_seq;
        let is_log_long = segments >= self.context.limits.snapshot_segments;
        if !self.outbox.needs_old_entries() {
            let catchup_entries = if is_log_long { 0 } else { self.context.limits.catchup_entries };
            let keep_from = LogIndex(index.0.saturating_sub(catchup_entries));
            let needed_from = if bug!("log-marked-past-the-database") { index } else { self.snapshot_index };
            self.node.release_to(keep_from.min(needed_from));
        }
        let has_raise = self.snapshot_index < self.raised_at && self.raised_at <= index;
        if is_log_long || has_raise || index.0 >= self.snapshot_index.0 + self.context.limits.snapshot_count {
            self.record_snapshot(index, conf_state);
        }
    }

    /// Has a snapshot record written at `index`, up to which the database durably holds everything.
    fn record_snapshot(&mut self, index: LogIndex, conf_state: raftpb::ConfState) {
        if index <= self.snapshot_index {
            return;
        }
        invariant_in_tests!(index <= self.applied.0, "a snapshot record covers only applied entries");
        invariant_in_tests!(
            self.durable.as_ref().is_none_or(|flushed| index <= flushed.0),
            "a snapshot record covers only flushed entries"
        );
        let Some(term) = self.node.term_of(index) else { return };
        invariant_in_tests!((Term(1)..=self.applied.1).contains(&term), "a snapshot record has the term of its entry");
        mark!("snapshot_recorded");
        self.snapshot_index = index;
        self.snapshot_segment_seq = self.log.segment_seq;
        self.log.next.snapshot_record =
            Some(walpb::Snapshot { index: Some(index.0), term: Some(term.0), conf_state: Some(conf_state) });
        self.log.next.release_to = self.node.oldest();
    }

    /// Deletes everything from the log that the database durably holds. A follower that needs it gets a snapshot.
    pub(super) fn shorten_log(&mut self) {
        if let Some(durable) = self.durable.take() {
            let (index, conf_state) = *durable;
            mark!("log_shortened_for_room");
            self.node.release_to(index);
            self.record_snapshot(index, conf_state);
        }
    }

    /// See [`RaftCommand::SealSegments`].
    pub(super) fn seal_segments(&mut self, last: u64) -> Option<LogIndex> {
        if self.log.segment_seq <= last {
            self.log.next.begins_segment = true;
            return None;
        }
        if let Some((index, conf_state)) = self.durable.as_deref().filter(|(index, _)| *index >= self.log.segment_index)
        {
            self.record_snapshot(*index, conf_state.clone());
        }
        Some(self.snapshot_index).filter(|index| *index >= self.log.segment_index)
    }

    /// Removes the expired part of the log. A long transfer of a snapshot ends first, or each one would be in vain.
    pub(super) fn release_expired(&mut self) {
        if let Some(index) = self.expired_to.take_if(|index| !self.node.sends_snapshot_before(*index)) {
            self.node.release_to(index);
            self.log.next.release_to = self.node.oldest().min(self.snapshot_index);
        }
    }
}
