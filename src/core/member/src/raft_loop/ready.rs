//! Does the work that Raft hands out: what is sent and applied at once, what is written, and what waits for that write.
//! These functions are a part of the raft loop.

use std::sync::atomic::Ordering;

use quorate_proto::raftpb;
use quorate_raft::node::{Committed, ReadyWork};
use quorate_runtime::assertion::IS_CHECKED;
use quorate_runtime::spawn::WorkerGone;
use quorate_runtime::{bug, invariant, invariant_in_tests};
use quorate_types::{LogIndex, Term};

use super::log_writer::FinishedWrite;
use super::{DelayedCommit, RaftLoop};
use crate::shared::messages::RaftToApply;
use crate::stopping::StopReason;

impl RaftLoop {
    pub(super) fn take(&mut self, work: ReadyWork) {
        for (context, index) in work.reads {
            let Some(readers) = self.reads.on_confirmed(context, index) else {
                self.context.metrics.slow_read_indexes.inc();
                continue;
            };
            for confirmed in readers.iter_mut().filter_map(|reader| reader.confirmed.take()) {
                // The caller may have gone away.
                let _ = confirmed.send(());
            }
        }
        if work.commits_change {
            invariant_in_tests!(
                work.must_sync && work.hard_state.is_some(),
                "the commit of a membership change is synced"
            );
            let delayed_commit = self.delayed_commit.get_or_insert_with(|| DelayedCommit {
                number: work.number,
                messages: Vec::new(),
                committed: Vec::new(),
            });
            delayed_commit.number = work.number;
        }
        match &mut self.delayed_commit {
            Some(delayed_commit) => {
                delayed_commit.messages.extend(work.messages);
                delayed_commit.committed.extend(work.committed);
            }
            None => {
                self.send(work.messages);
                self.hand_to_apply(work.committed);
            }
        }
        let races = self.raft_status.is_leader && !self.raft_status.is_alone && self.context.limits.fast_failover;
        if let Some(last) = work.entries.last().filter(|_| races) {
            self.slow_disk.on_sent(|| self.context.rt.mono_now(), LogIndex(last.index()));
        }
        if !work.entries.is_empty() && self.raft_status.is_leader && !self.context.limits.batch_delay_max.is_zero() {
            self.appended_at = Some(self.context.rt.mono_now());
        }
        self.queues.on_appended(&work.entries);
        self.context.status.revocations.on_appended(&work.entries);
        let next = &mut self.log.next;
        if let Some(snapshot) = work.snapshot {
            invariant_in_tests!(next.install.is_none(), "one snapshot is installed at a time");
            // The snapshot replaces everything that was to be written before it.
            next.entries.clear();
            next.snapshot_record = None;
            next.install = Some(snapshot);
        }
        let writes_nothing = work.entries.is_empty() && !work.must_sync;
        if let Some(state) = work.hard_state {
            invariant_in_tests!(state.term() >= self.applied.1.0, "no applied entry is of a later term");
            invariant_in_tests!(state.commit() >= self.applied.0.0, "the saved commit index covers what is applied");
            next.hard_state = Some(state);
        }
        if let Some(first) = work.entries.first() {
            invariant_in_tests!(first.index() > self.applied.0.0, "an applied entry is never replaced");
            invariant_in_tests!(first.index() > self.snapshot_index.0, "no entry is written below a snapshot record");
            // A new leader may replace entries that are not even written yet.
            next.entries.retain(|entry| entry.index() < first.index() || bug!("replaced-entries-written-too"));
        }
        if let (Some(last), Some(first)) = (next.entries.last(), work.entries.first()) {
            invariant!(first.index() <= last.index() + 1, "each entry follows the last");
        }
        next.entries.extend(work.entries);
        next.must_sync |= work.must_sync;
        invariant!(work.number > next.number, "the numbers of writes rise");
        next.number = work.number;
        self.log.next.messages.extend(work.messages_when_durable);
        // Work that writes nothing is durable at once, unless earlier work is still being written: Raft must be told of
        // durable work in order.
        if writes_nothing && !self.log.next.is_due() && self.log.is_idle() {
            let messages = std::mem::take(&mut self.log.next.messages);
            self.node.on_persisted(work.number);
            self.send(messages);
        }
    }

    /// Sends messages. What they promise must be durable by now.
    fn send(&mut self, messages: Vec<raftpb::Message>) {
        use raftpb::MessageType::{MsgAppResp, MsgPreVote, MsgPreVoteResp, MsgVote, MsgVoteResp};
        for message in messages.iter().filter(|_| IS_CHECKED) {
            let (kind, term, log) = (message.r#type(), Term(message.term()), &self.log);
            invariant_in_tests!(
                term <= log.term || matches!(kind, MsgPreVote | MsgPreVoteResp),
                "a term is durable before a peer hears of it"
            );
            // A later term may have replaced what a message of an earlier one confirms.
            if term == log.term && !message.reject() {
                invariant_in_tests!(
                    kind != MsgAppResp || message.index() <= log.last_index.0,
                    "confirmed entries are durable"
                );
                invariant_in_tests!(
                    kind != MsgVoteResp || message.to() == log.vote.0,
                    "a vote is durable before it is sent"
                );
                invariant_in_tests!(
                    kind != MsgVote || self.context.own == log.vote,
                    "a candidate's own vote is durable"
                );
            }
        }
        self.outbox.send(messages);
    }

    fn hand_to_apply(&mut self, committed: Vec<Committed>) {
        invariant_in_tests!(committed.is_sorted_by(|one, next| one.index.0 + 1 == next.index.0), "commits have no gap");
        invariant_in_tests!(
            committed.last().is_none_or(|last| last.index <= self.log.last_index),
            "an entry is in the WAL before it is applied"
        );
        if !committed.is_empty() {
            self.queues.on_committed(&committed);
            // The apply loop ends only when the member stops.
            let _ = self.context.to_apply.send(RaftToApply::Committed(committed));
        }
    }

    pub(super) fn write_commit_if_quiet(&mut self) {
        if self.log.has_commit_to_write() && self.log.was_quiet() {
            self.start_write();
        }
    }

    pub(super) fn start_write_if_due(&mut self) {
        if self.log.next.is_due() {
            self.start_write();
        }
    }

    fn start_write(&mut self) {
        let leads_others = self.raft_status.is_leader && !self.raft_status.is_alone;
        let Some(number) = self.log.start(leads_others) else { return };
        self.queues.on_write_begun();
        self.slow_disk.begin(|| self.context.rt.mono_now());
        if bug!("own-disk-counted-before-its-sync") {
            self.node.on_persisted(number);
        }
    }

    /// Handles the end of a write. Returns false if the member cannot go on.
    pub(super) fn on_written(&mut self, written: Result<FinishedWrite, WorkerGone>) -> bool {
        let Ok(FinishedWrite { result, number, cost, messages, installed, is_short, .. }) = written else {
            self.context.stopping.ask(StopReason::Failed("the log's worker ended".to_owned()));
            return false;
        };
        self.context.metrics.log.observe(&cost);
        self.record.on_written(cost.writing + cost.syncing);
        if is_short {
            self.delays.in_own_writes += cost.writing + cost.syncing;
        }
        if let Err(error) = result {
            // After a failed sync, the disk's content is unknown, and a second sync may report success without writing.
            // So the member stops.
            tracing::error!(error = %error, "the log failed; this member stops");
            self.context.stopping.ask(StopReason::Failed(error.to_string()));
            return false;
        }
        self.context.status.durable_term.store(self.log.term.0, Ordering::Release);
        self.node.on_persisted(number);
        self.send(messages);
        let now = self.context.rt.mono_now();
        if let Some(faster) = self.slow_disk.end(now, &self.context.limits) {
            self.look_at_health(now, Some(faster));
        }
        if let Some(confirmed) = self.delayed_commit.take_if(|delayed_commit| delayed_commit.number <= number) {
            self.send(confirmed.messages);
            self.hand_to_apply(confirmed.committed);
        }
        if let Some((index, term)) = installed {
            invariant!(index >= self.applied.0, "a snapshot never takes the state back");
            invariant_in_tests!(index >= self.snapshot_index, "a received snapshot is newer than all snapshot records");
            invariant_in_tests!(index <= self.log.last_index, "the WAL has the record of an installed snapshot");
            self.context.snapshot_slot.end();
            self.node.on_applied(index);
            self.applied = (index, term);
            self.snapshot_index = index;
        }
        if !self.log.next.is_due() && self.log.next.number > number {
            // Raft's work that came during the write needs no write itself.
            self.node.on_persisted(self.log.next.number);
            let messages = std::mem::take(&mut self.log.next.messages);
            self.send(messages);
        }
        true
    }

    /// Finishes the write that is under way, and writes the last commit index.
    pub(super) async fn close_log(mut self) {
        if !self.log.is_idle() {
            self.log.stop_waiting_for_room();
            let written = self.log.written().await;
            if written.as_ref().is_ok_and(|write| write.is_given_up) || !self.on_written(written) {
                return;
            }
        }
        self.log.write_last().await;
    }
}
