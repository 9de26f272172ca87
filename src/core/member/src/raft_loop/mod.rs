//! The raft loop: puts proposals into the log, and has entries committed by a quorum.
//!
//! The start of a member (`start`) spawns the loop. The loop owns the Raft node and the log. The member's handles send
//! it proposals and reads, the transport sends it the peers' messages, and the apply loop reports what it has applied.
//!
//! *Writing.* One batch is written to the log at a time, on the log's worker (`log_writer`). New proposals gather
//! meanwhile, so a batch grows with the load: when a write ends, everything that has gathered becomes one proposal, one
//! write and one sync. When a write ends, the loop tells Raft, hands committed entries to the apply loop, and starts
//! the next write, all before it yields. So the disk is busy while entries are applied.
//!
//! *Sending.* A leader sends new entries to its followers before its own disk has them. A follower confirms entries
//! only when its own disk has them. Exception: a committed membership change is announced, and applied, only once the
//! commit index is durable on this member.
//!
//! *Snapshots.* A received snapshot that Raft accepts is part of a write. It counts as durable once its record is in
//! the log and the apply loop has switched to its database (`incoming`). Raft gets it only when the apply loop has applied
//! all membership changes that it was given.
//!
//! *Proposals that must wait.* A proposal that Raft cannot take now is held, not refused (`held`). Membership changes
//! are made one at a time: the leader holds the next change, its own or a forwarded one, until the previous change is
//! applied. A leader that is to be removed first hands leadership over, and passes the change on to the new leader. So
//! no proposal that is under way is lost ([`leaving`]).

mod delays;
mod elections;
pub(crate) mod heard;
pub(crate) mod held;
mod leaving;
mod limits;
pub(crate) mod log_read;
pub(crate) mod log_write;
pub(crate) mod log_writer;
mod own_health;
mod proposing;
mod queues;
#[cfg(test)]
mod scripts;
mod slow_disk;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::{raftpb, walpb};
use quorate_raft::log::EntryId;
use quorate_raft::node::{Committed, Node, NodeStatus, ReadyWork};
use quorate_raft::read_index::{Contexts, ReadQueue};
use quorate_runtime::clock::{MonoTime, WallTime};
use quorate_runtime::spawn::WorkerGone;
use quorate_runtime::sync::mpsc;
use quorate_runtime::{BoxFuture, Rt, bug, invariant, invariant_in_tests, mark, select, tunable, witness};
use quorate_types::{Error, LogIndex, MemberId, Term};

use self::delays::{Delays, Tick};
use self::elections::ElectionReport;
use self::leaving::OwnRemoval;
pub use self::limits::RaftLimits;
use self::own_health::HealthRecord;
use self::queues::EntryQueues;
use self::slow_disk::SlowDisk;
use crate::data::lineage::OwnLineage;
use crate::metrics::Metrics;
use crate::peers::incoming::{self, SnapshotSlot};
use crate::peers::peer_inbox::PeerReport;
use crate::peers::peer_outbox::Outbox;
use crate::raft_loop::heard::PeerContacts;
use crate::raft_loop::held::HeldProposals;
use crate::raft_loop::log_read::OldEntryReader;
use crate::raft_loop::log_writer::{FinishedWrite, LogWriter};
use crate::shared::messages::{ApplyToRaft, Proposal, RaftCommand, RaftToApply, ReadWaiter};
use crate::status::PublishedStatus;
use crate::status::promises::{self, Promises};
use crate::stopping::{StopReason, StopSignal};

/// The most messages that are taken from a queue in one turn of the loop.
const MESSAGES_PER_TURN: usize = 64;

/// The parts of the member that the raft loop uses.
pub struct RaftContext {
    pub rt: Rt,
    /// This member.
    pub own: MemberId,
    pub limits: RaftLimits,
    /// Where old entries are read back from.
    pub wal_dir: PathBuf,
    pub snapshot_slot: Arc<SnapshotSlot>,
    pub to_apply: mpsc::UnboundedSender<RaftToApply>,
    pub lineage: Arc<OwnLineage>,
    pub status: Arc<PublishedStatus>,
    pub stopping: Arc<StopSignal>,
    pub metrics: Metrics,
}

/// The queues through which other parts of the member reach the raft loop.
pub struct RaftInbox {
    pub proposals: mpsc::Receiver<Proposal>,
    pub reads: mpsc::UnboundedReceiver<ReadWaiter>,
    pub commands: mpsc::UnboundedReceiver<RaftCommand>,
    pub from_apply: mpsc::UnboundedReceiver<ApplyToRaft>,
    pub peer_messages: mpsc::Receiver<raftpb::Message>,
    pub peer_reports: mpsc::UnboundedReceiver<PeerReport>,
}

/// The state that the start of the member has recovered for the raft loop.
pub struct RecoveredRaft {
    pub node: Node,
    /// The index of the newest snapshot record in the log.
    pub snapshot_index: LogIndex,
    /// The last applied entry.
    pub applied: (LogIndex, Term),
}

/// Messages and entries that wait until a commit index is durable on this member, because it commits a membership
/// change. See `ReadyWork::commits_change`.
struct DelayedCommit {
    /// The commit index is durable once the `ReadyWork` with this number is durable.
    number: u64,
    messages: Vec<raftpb::Message>,
    committed: Vec<Committed>,
}

/// The state of the raft loop.
pub struct RaftLoop {
    context: RaftContext,
    node: Node,
    log: LogWriter,
    outbox: Box<dyn Outbox>,
    heard: PeerContacts,
    promises: Promises,
    elections: ElectionReport,
    slow_disk: SlowDisk,
    record: HealthRecord,
    delays: Delays,
    /// When this member last appended entries as the leader, if it gathers proposals.
    appended_at: Option<MonoTime>,
    /// When the held proposals are due, if they wait only for further ones.
    gathered_until: Option<MonoTime>,
    queues: EntryQueues,
    /// The last term in which this member knew a leader.
    led_term: Term,
    delayed_commit: Option<DelayedCommit>,
    snapshot_index: LogIndex,
    /// The last applied entry that has raised the revision.
    raised_at: LogIndex,
    /// The segment in which the newest snapshot record was due.
    snapshot_segment_seq: u64,
    /// A snapshot record before which the log is still to be removed.
    expired_to: Option<LogIndex>,
    /// The index and configuration of the last flush. `None` before the first flush, and after `shorten_log` has used
    /// them.
    durable: Option<Box<(LogIndex, raftpb::ConfState)>>,
    applied: (LogIndex, Term),
    held: HeldProposals,
    /// A received snapshot that waits for an older membership change; see [`Node::awaits_change`].
    held_snapshot: Option<Box<raftpb::Message>>,
    reads: ReadQueue<ReadWaiter>,
    read_contexts: Contexts,
    /// This member's own removal, which is committed and waits to be applied.
    own_removal: Option<OwnRemoval>,
    /// When to warn again that a peer takes this member for removed; see `on_removed`.
    removal_doubted_at: Option<MonoTime>,
    /// The commit index at the last change of the configuration; 0 if there was no change since the start.
    configured_at: LogIndex,
    raft_status: NodeStatus,
}

/// Runs the loop until the member is asked to stop, or until the log fails.
pub async fn run(
    context: RaftContext,
    inbox: RaftInbox,
    log: LogWriter,
    outbox: Box<dyn Outbox>,
    recovered: RecoveredRaft,
) {
    // On the heap, because it is large.
    Box::pin(RaftLoop::new(context, log, outbox, recovered).run(inbox)).await;
}

impl RaftLoop {
    fn new(context: RaftContext, log: LogWriter, outbox: Box<dyn Outbox>, recovered: RecoveredRaft) -> Self {
        let RecoveredRaft { node, snapshot_index, applied } = recovered;
        let first_context =
            if bug!("read-contexts-begin-anew") { context.own.0 << 40 } else { context.rt.random_u64() };
        Self {
            raft_status: node.status(),
            node,
            snapshot_segment_seq: log.segment_seq,
            expired_to: None,
            durable: None,
            log,
            outbox,
            heard: PeerContacts::new(&context.status),
            promises: Promises::new(),
            elections: ElectionReport::new(context.rt.mono_now()),
            slow_disk: SlowDisk::default(),
            record: HealthRecord::default(),
            delays: Delays::default(),
            appended_at: None,
            gathered_until: None,
            queues: EntryQueues::new(context.limits.memory_limit_bytes),
            led_term: Term(0),
            delayed_commit: None,
            snapshot_index,
            raised_at: LogIndex(0),
            applied,
            held: HeldProposals::default(),
            held_snapshot: None,
            reads: ReadQueue::default(),
            read_contexts: Contexts::new(first_context),
            own_removal: None,
            removal_doubted_at: None,
            configured_at: LogIndex(0),
            context,
        }
    }

    async fn run(mut self, inbox: RaftInbox) {
        let RaftInbox {
            mut proposals,
            reads: mut new_reads,
            mut commands,
            mut from_apply,
            mut peer_messages,
            mut peer_reports,
        } = inbox;
        let (rt, stopping) = (self.context.rt.clone(), Arc::clone(&self.context.stopping));
        let mut entry_reader = OldEntryReader::new(&rt, &self.context.wal_dir);
        let stop = stopping.asked();
        quorate_runtime::pin!(stop);
        let mut next_tick = rt.mono_now() + self.context.limits.heartbeat;
        let mut tick = rt.sleep_until(next_tick);
        let mut quiet: Option<BoxFuture<'static, ()>> = None;
        let mut gathered: Option<BoxFuture<'static, ()>> = None;
        let mut applied_messages = Vec::with_capacity(MESSAGES_PER_TURN);
        let mut messages = Vec::with_capacity(MESSAGES_PER_TURN);
        self.publish();
        self.node.campaign_if_alone();
        self.work_off();
        loop {
            let log_is_idle = self.log.is_idle();
            select! {
                biased;
                () = &mut stop => break,
                written = self.log.written(), if !log_is_idle => {
                    if !self.on_written(written) {
                        return;
                    }
                    self.take_proposals(&mut proposals);
                }
                count = from_apply.recv_many(&mut applied_messages, tunable!("raft-messages", MESSAGES_PER_TURN, 1..=64)) => {
                    if count == 0 {
                        break;
                    }
                    self.on_apply_messages(&mut applied_messages);
                }
                count = peer_messages.recv_many(&mut messages, tunable!("raft-messages", MESSAGES_PER_TURN, 1..=64)) => {
                    if count == 0 {
                        break;
                    }
                    self.on_peer_messages(&mut messages);
                }
                Some(report) = peer_reports.recv() => self.on_peer_report(report),
                () = &mut tick => {
                    let late = rt.mono_now().max(next_tick) - next_tick;
                    self.node.on_missed_ticks(late.div_duration_f32(self.context.limits.heartbeat) as usize);
                    if late > self.context.limits.heartbeat {
                        self.log.on_pause(late, rt.mono_now());
                    }
                    self.log_delays(rt.mono_now(), rt.wall_now(), late);
                    self.on_tick(&mut proposals);
                    next_tick = next_tick.max(rt.mono_now()) + self.context.limits.heartbeat;
                    tick = rt.sleep_until(next_tick);
                }
                Some(read) = new_reads.recv() => {
                    self.reads.push(read);
                    while let Ok(read) = new_reads.try_recv() {
                        self.reads.push(read);
                    }
                }
                Some(command) = commands.recv() => self.on_command(command, &mut proposals),
                read = entry_reader.done() => entry_reader.finish(read, &mut self.node),
                () = async { quiet.as_mut().expect("checked by the guard").as_mut().await }, if quiet.is_some() => {
                    quiet = None;
                    self.write_commit_if_quiet();
                }
                () = async { gathered.as_mut().expect("checked by the guard").as_mut().await }, if gathered.is_some() => {
                    gathered = None;
                }
                // While a write is under way, proposals stay in their queue and become the next batch.
                Some(proposal) = proposals.recv(), if log_is_idle && self.raft_status.takes_proposals && self.held.has_room() => {
                    self.held.hold(proposal);
                    self.take_proposals(&mut proposals);
                }
            }
            self.work_off();
            let waiting = gathered.take().filter(|_| !self.held.is_empty());
            gathered = waiting.or_else(|| Some(rt.sleep_until(self.gathered_until?)));
            entry_reader.start(&mut self.node);
            if quiet.is_none() && self.log.has_commit_to_write() {
                self.log.watch_for_quiet();
                quiet = Some(rt.sleep(self.context.limits.commit_written_after));
            }
        }
        self.close_log().await;
    }

    /// Handles the end of a write. Returns false if the member cannot go on.
    fn on_written(&mut self, written: Result<FinishedWrite, WorkerGone>) -> bool {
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
        self.outbox.send(messages);
        let now = self.context.rt.mono_now();
        if let Some(faster) = self.slow_disk.end(now, &self.context.limits) {
            self.look_at_health(now, Some(faster));
        }
        if let Some(confirmed) = self.delayed_commit.take_if(|delayed_commit| delayed_commit.number <= number) {
            self.outbox.send(confirmed.messages);
            self.hand_to_apply(confirmed.committed);
        }
        if let Some((index, term)) = installed {
            invariant!(index >= self.applied.0, "a snapshot never takes the state back");
            self.context.snapshot_slot.end();
            self.node.on_applied(index);
            self.applied = (index, term);
            self.snapshot_index = index;
        }
        if !self.log.next.is_due() && self.log.next.number > number {
            // Raft's work that came during the write needs no write itself.
            self.node.on_persisted(self.log.next.number);
            let messages = std::mem::take(&mut self.log.next.messages);
            self.outbox.send(messages);
        }
        true
    }

    fn on_peer_messages(&mut self, messages: &mut Vec<raftpb::Message>) {
        if self.context.status.joins_by_snapshot.load(Ordering::Acquire) || self.node.has_own_changes() {
            // Raft sends the first entries in response to such a message.
            self.node.release_beginning();
        }
        let now = self.context.rt.mono_now();
        self.heard.messages(now, &self.raft_status, messages);
        promises::note(&mut self.promises, messages);
        self.elections.messages(now, &self.raft_status, messages);
        for message in messages.drain(..) {
            if message.r#type() == raftpb::MessageType::MsgSnap {
                self.on_snapshot(message);
                continue;
            }
            if self.stops_at(&message) {
                return;
            }
            if message.r#type() == raftpb::MessageType::MsgProp {
                self.on_forwarded(message);
            } else if message.r#type() == raftpb::MessageType::MsgApp && self.queues.is_any_full() {
                mark!("append_dropped_for_a_full_queue");
            } else {
                self.step(message);
            }
        }
        self.slow_disk.look(now, &self.node);
    }

    fn step(&mut self, message: raftpb::Message) {
        let from = MemberId(message.from());
        if matches!(message.r#type(), raftpb::MessageType::MsgPreVote | raftpb::MessageType::MsgVote) {
            self.context.status.was_asked_to_vote.store(true, Ordering::Relaxed);
        }
        if let Err(error) = self.node.step(message) {
            tracing::warn!(from = %from, error = %error, "dropped a peer's message");
        }
    }

    fn on_command(&mut self, command: RaftCommand, proposals: &mut mpsc::Receiver<Proposal>) {
        match command {
            // The caller may have gone away.
            RaftCommand::Progress(reply) => drop(reply.send(self.node.progress())),
            RaftCommand::TransferLeader(to) if self.raft_status.is_leader || to == self.context.own => {
                self.node.transfer_leader(to)
            }
            RaftCommand::TransferLeader(_) => {}
            RaftCommand::Segments(reply) => drop(reply.send(self.log.segments())),
            RaftCommand::ShedSegments(last) if self.log.segment_seq <= last => self.log.next.begins_segment = true,
            RaftCommand::ShedSegments(_) => self.shorten_log(),
            RaftCommand::SealSegments(last, reply) => drop(reply.send(self.seal_segments(last))),
            RaftCommand::ExpireLog(index) => self.expired_to = Some(index),
            RaftCommand::ProposeAtOnce(term, data) => self.propose_at_once(term, data, proposals),
        }
    }

    fn on_peer_report(&mut self, report: PeerReport) {
        match report {
            PeerReport::Unreachable(peer) => self.node.on_unreachable(peer),
            PeerReport::Gone(peer) => {
                self.heard.on_gone(self.context.rt.mono_now(), peer);
                self.elections.on_gone(peer);
                self.node.on_gone(peer);
            }
            PeerReport::SnapshotSent { peer, arrived } => {
                self.node.on_snapshot_sent(peer, arrived);
                self.outbox.on_snapshot_sent();
            }
            PeerReport::CannotApply(index) => self.node.replace_by_snapshot(index),
            PeerReport::Removed { by } => self.on_removed(by),
        }
    }

    /// Hands a snapshot to Raft, once its database is built. Raft may refuse it because the log has reached beyond it.
    fn on_snapshot(&mut self, message: raftpb::Message) {
        if self.node.awaits_change() {
            self.held_snapshot = Some(Box::new(message));
            return;
        }
        let index = incoming::index_of(&message);
        let stepped = self.node.step(message);
        while let Some(work) = self.node.take_work() {
            self.take(work);
        }
        if self.log.next.install.as_ref().is_none_or(|metadata| metadata.index() != index.0) {
            tracing::info!(index = index.0, refused = ?stepped.err(), "a snapshot is not needed any more");
            self.context.snapshot_slot.end();
        }
    }

    fn on_apply_messages(&mut self, messages: &mut Vec<ApplyToRaft>) {
        for message in messages.drain(..) {
            match message {
                ApplyToRaft::Applied { index, term } => {
                    if index > self.applied.0 {
                        invariant!(index <= self.node.status().committed, "only committed entries are applied");
                        invariant!(term >= self.applied.1, "the terms of applied entries never fall");
                        self.node.on_applied(index);
                        self.applied = (index, term);
                    }
                }
                ApplyToRaft::ConfChange { change, reply } => self.on_conf_change(change, reply),
                ApplyToRaft::Durable { index, conf_state } => self.on_durable(index, conf_state),
                ApplyToRaft::Raised(index) => self.raised_at = index,
                ApplyToRaft::DiskIsFull => self.shorten_log(),
            }
        }
        if let Some(message) = self.held_snapshot.take() {
            self.on_snapshot(*message);
        }
        // The first entry of an initial member's log makes it a voter. If it is alone, it can lead at once, without
        // waiting for a tick.
        self.node.campaign_if_alone();
    }

    /// Notes that the database durably holds everything up to `index`. After enough entries or segments, has a snapshot
    /// record written there, so that the log below it may be deleted.
    fn on_durable(&mut self, index: LogIndex, conf_state: raftpb::ConfState) {
        let index = if bug!("log-marked-past-the-database") { self.applied.0 } else { index };
        invariant_in_tests!(index <= self.node.status().committed, "the database has only committed entries");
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
        let Some(term) = self.node.term_of(index) else { return };
        mark!("snapshot_recorded");
        self.snapshot_index = index;
        self.snapshot_segment_seq = self.log.segment_seq;
        self.log.next.snapshot_record =
            Some(walpb::Snapshot { index: Some(index.0), term: Some(term.0), conf_state: Some(conf_state) });
        self.log.next.release_to = self.node.oldest();
    }

    /// Deletes everything from the log that the database durably holds. A follower that needs it gets a snapshot.
    fn shorten_log(&mut self) {
        if let Some(durable) = self.durable.take() {
            let (index, conf_state) = *durable;
            mark!("log_shortened_for_room");
            self.node.release_to(index);
            self.record_snapshot(index, conf_state);
        }
    }

    /// See [`RaftCommand::SealSegments`].
    fn seal_segments(&mut self, last: u64) -> Option<LogIndex> {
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
    fn release_expired(&mut self) {
        if let Some(index) = self.expired_to.take_if(|index| !self.node.sends_snapshot_before(*index)) {
            self.node.release_to(index);
            self.log.next.release_to = self.node.oldest().min(self.snapshot_index);
        }
    }

    /// Called at each tick, which comes `late`.
    fn log_delays(&mut self, now: MonoTime, wall: WallTime, late: Duration) {
        let raft = &self.raft_status;
        let awaited = if raft.is_leader { self.node.last_index() } else { raft.committed };
        let waits =
            awaited > self.applied.0 || !self.held.is_empty() || self.context.metrics.proposals_pending.get() > 0;
        // A member that starts waits for its first leader, as it should.
        let waits = waits && self.led_term.0 > 0;
        let (write, stalled_at) = (self.log.write_number(), waits.then_some(self.applied.0.0));
        let tick = Tick { now, wall, late, write, stalled_at, heard: self.outbox.heard(), leader: raft.leader };
        self.delays.log(self.context.own, &self.context.limits, tick);
    }

    fn on_tick(&mut self, proposals: &mut mpsc::Receiver<Proposal>) {
        self.node.tick();
        self.node.campaign_if_alone();
        let now = self.context.rt.mono_now();
        self.context.status.promises.send_replace(self.promises.clone());
        let limits = &self.context.limits;
        self.elections.tell_timing(
            self.node.silence_limit_ticks(),
            limits,
            &self.context.metrics.failover_silence_secs,
        );
        self.heard.look_for_returns(|peer| self.outbox.active_since(peer));
        self.heard.tick(now, &self.raft_status, &self.node);
        self.queues.on_tick();
        self.release_expired();
        self.context.status.revocations.on_applied(self.applied.0);
        self.look_at_health(now, None);
        if !self.raft_status.takes_proposals {
            self.hold_proposals(proposals);
            if self.context.status.is_removed() {
                self.held.fail_all(Error::Stopped);
            }
        }
        let failed = self.held.expire(self.context.rt.mono_now());
        self.context.metrics.proposals_failed.inc_by(failed as u64);
        // The apply loop ends only when the member stops.
        let _ = self.context.to_apply.send(RaftToApply::Tick);
    }

    /// The last step of each turn: proposes what is held, asks for reads, takes all of Raft's work, and starts the next
    /// write.
    fn work_off(&mut self) {
        self.leave_if_possible();
        self.queues.on_applied(self.applied.0);
        self.propose_held();
        self.ask_for_reads();
        while let Some(work) = self.node.take_work() {
            let ends_a_question = !work.reads.is_empty();
            self.take(work);
            if ends_a_question {
                // Nothing else may wake this loop for the reads that came meanwhile.
                self.ask_for_reads();
            }
        }
        self.refresh_status();
        for reader in self.reads.take_ready(self.applied.0) {
            // The caller may have gone away.
            let _ = reader.applied.send(Ok(()));
        }
        self.start_write_if_due();
    }

    fn ask_for_reads(&mut self) {
        let now = self.context.rt.mono_now();
        if self.raft_status.leader.is_some() && self.reads.wants_to_ask(now) {
            let context = self.read_contexts.next_context();
            witness::asks(self.context.own.0, context);
            self.reads.ask(context, now);
            let is_fresh = self.raft_status.is_leader && !self.raft_status.has_committed_in_term;
            if (self.raft_status.is_leader && bug!("read-without-quorum")) || (is_fresh && bug!("read-before-own-term"))
            {
                self.reads.on_confirmed(context, self.raft_status.committed);
            }
            self.node.read_index(context);
        }
    }

    fn take(&mut self, work: ReadyWork) {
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
                self.outbox.send(work.messages);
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
            self.outbox.send(messages);
        }
    }

    fn hand_to_apply(&mut self, committed: Vec<Committed>) {
        invariant_in_tests!(committed.is_sorted_by(|one, next| one.index.0 + 1 == next.index.0), "commits have no gap");
        if !committed.is_empty() {
            self.queues.on_committed(&committed);
            // The apply loop ends only when the member stops.
            let _ = self.context.to_apply.send(RaftToApply::Committed(committed));
        }
    }

    fn write_commit_if_quiet(&mut self) {
        if self.log.has_commit_to_write() && self.log.was_quiet() {
            self.start_write();
        }
    }

    fn start_write_if_due(&mut self) {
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

    /// Finishes the write that is under way, and writes the last commit index.
    async fn close_log(mut self) {
        if !self.log.is_idle() {
            self.log.stop_waiting_for_room();
            let written = self.log.written().await;
            if written.as_ref().is_ok_and(|write| write.is_given_up) || !self.on_written(written) {
                return;
            }
        }
        self.log.write_last().await;
    }

    /// Compares Raft's status with the last one, publishes it, and does what follows from a change of leader.
    fn refresh_status(&mut self) {
        let status = self.node.status();
        // A read needs no round to a quorum if this member leads, is the only voter, and shows everything that was ever
        // acknowledged. Two conditions ensure the last part:
        // - It has applied an entry of its own term, and so everything of earlier terms.
        // - It has applied everything that was committed when the configuration last changed. Until then, another voter
        //   may have served clients from entries that this member does not show yet. That is a voter that has just
        //   left, or a learner that has applied its own promotion before this member has.
        let has_applied_in_term = self.applied.1 == status.term;
        let shows_all = self.applied.0 >= self.configured_at;
        let no_round = status.is_leader && status.is_alone && has_applied_in_term && shows_all;
        self.context.status.reads_need_no_round.store(no_round, Ordering::Release);
        if status == self.raft_status {
            return;
        }
        let before = std::mem::replace(&mut self.raft_status, status);
        invariant!(status.term >= before.term, "the term never falls");
        invariant!(status.committed >= before.committed, "the commit index never falls");
        if status.is_leader {
            invariant_in_tests!(status.leader == Some(self.context.own), "a leader names itself");
            witness::leads(self.context.own.0, status.term.0);
            let transfers_in = if status.takes_proposals { 0 } else { status.term.0 };
            self.context.status.transfers_in.store(transfers_in, Ordering::Release);
        }
        let leader_is_new = before.leader != status.leader;
        let has_successor = leader_is_new && status.leader.is_some();
        let given_up = if has_successor { self.reads.give_up_asked() } else { Vec::new() };
        if !before.has_committed_in_term && status.has_committed_in_term {
            self.reads.ask_again();
        }
        if leader_is_new {
            mark!("leader_changed");
            self.outbox.on_new_leader();
        }
        // A leader that comes back after a doubt is no change.
        if let Some(leader) = status.leader
            && std::mem::replace(&mut self.led_term, status.term) != status.term
        {
            self.context.status.leader_since_ns.store(self.context.rt.wall_now().unix_nanos(), Ordering::Release);
            self.context.metrics.leader_changes.inc();
            self.record.on_new_leader(self.context.rt.mono_now());
            if status.is_leader {
                self.context.status.elected_at_ns.store(self.context.rt.mono_now().as_nanos(), Ordering::Release);
            }
            tracing::info!(member_id = %self.context.own, leader = %leader, term = status.term.0, "raft elected a leader");
        }
        if status.is_leader && status.has_committed_in_term && !(before.is_leader && before.has_committed_in_term) {
            self.context.status.tell_version_news();
            let RaftContext { rt, own, metrics, .. } = &self.context;
            self.elections.on_won(rt.mono_now(), *own, &status, &metrics.election_outages);
        }
        self.publish();
        self.context.metrics.read_indexes_failed.inc_by(u64::from(!given_up.is_empty()));
        for reader in given_up {
            mark!("read_outlives_its_leader");
            // The new leader is published by now, so the caller can ask again at once. The caller may have gone away.
            let _ = reader.applied.send(Err(Error::LeaderChanged));
        }
    }

    fn publish(&self) {
        let status = self.raft_status;
        self.context.status.is_learner.store(status.is_learner, Ordering::Release);
        self.context.status.durable_term.store(self.log.term.0, Ordering::Release);
        self.context.status.term.store(status.term.0, Ordering::Release);
        self.context.status.leader.store(status.leader.map_or(0, |id| id.0), Ordering::Release);
        self.context.status.leads_in.store(if status.is_leader { status.term.0 } else { 0 }, Ordering::Release);
        self.context.status.committed.store(status.committed.0, Ordering::Release);
        self.context.metrics.has_leader.set(i64::from(status.leader.is_some()));
        self.context.metrics.is_leader.set(i64::from(status.is_leader));
        self.context.metrics.is_learner.set(i64::from(status.is_learner));
        self.context.metrics.proposals_committed.set(status.committed.0 as i64);
    }
}
