//! The raft loop: puts proposals into the log, and has entries committed by a quorum.
//!
//! The start of a member (`start`) spawns the loop. The loop owns the Raft node and the log. The member's handles send
//! it proposals and reads, the transport sends it the peers' messages, and the apply loop reports what it has applied.
//!
//! *Writing.* One batch is written to the log at a time, on the log's worker (`log_writer`). New proposals gather
//! meanwhile, so a batch grows with the load: when a write ends, everything that has gathered becomes one proposal, one
//! write and one sync. When a write ends, the loop tells Raft, hands committed entries to the apply loop, and starts
//! the next write, all before it yields. So the disk is busy while entries are applied (`ready`).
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
mod publishing;
mod queues;
mod ready;
mod receiving;
#[cfg(test)]
mod scripts;
mod slow_disk;
mod truncation;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_raft::node::{Committed, Node, NodeStatus};
use quorate_raft::read_index::{Contexts, ReadQueue};
use quorate_runtime::clock::{MonoTime, WallTime};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{BoxFuture, Rt, bug, invariant, invariant_in_tests, select, tunable, witness};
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
use crate::peers::incoming::SnapshotSlot;
use crate::peers::peer_inbox::PeerReport;
use crate::peers::peer_outbox::Outbox;
use crate::raft_loop::heard::PeerContacts;
use crate::raft_loop::held::HeldProposals;
use crate::raft_loop::log_read::OldEntryReader;
use crate::raft_loop::log_writer::LogWriter;
use crate::shared::messages::{ApplyToRaft, Proposal, RaftCommand, RaftToApply, ReadWaiter};
use crate::status::PublishedStatus;
use crate::status::promises::Promises;
use crate::stopping::StopSignal;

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

    fn on_apply_messages(&mut self, messages: &mut Vec<ApplyToRaft>) {
        for message in messages.drain(..) {
            match message {
                ApplyToRaft::Applied { index, term } => {
                    if index > self.applied.0 {
                        invariant!(index <= self.node.status().committed, "only committed entries are applied");
                        invariant!(term >= self.applied.1, "the terms of applied entries never fall");
                        invariant_in_tests!(index <= self.log.last_index, "the WAL has every applied entry");
                        invariant_in_tests!(
                            index < self.node.oldest() || self.node.term_of(index) == Some(term),
                            "the applied entry is that of the log"
                        );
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
        if self.log.is_idle() {
            invariant_in_tests!(self.log.next.messages.is_empty(), "no message waits for a write that does not come");
            invariant_in_tests!(self.delayed_commit.is_none(), "no commit waits for a write that does not come");
        }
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
}
