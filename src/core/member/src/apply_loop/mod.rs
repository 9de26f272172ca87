//! The apply loop: applies committed entries to the store, responds to the callers that wait for them, and writes the
//! state to the database.
//!
//! The start of a member (`start`) spawns the loop. The loop owns the store. The raft loop sends it committed entries;
//! the module `messages` lists everything that the two loops exchange.
//!
//! *Order.* For each batch of entries, the loop first applies them in order, then publishes one view (the state that
//! readers see), and then responds to the callers whose entries were in the batch. So a caller that has its response
//! can read its own write. All responses of a batch are sent before the loop yields, so that each client connection can
//! send its responses in one write.
//!
//! *Fairness.* Entries are applied in slices of about a millisecond. Other tasks of the reactor run between two slices.
//! So a delete of a million keys does not stop heartbeats, and causes no election.
//!
//! *Limits.* When too many rows wait for the database, the loop applies nothing until a flush has ended. Writes then
//! keep their permits in `admission`, and further ones wait there.
//!
//! *The disk.* The loop reads no row from the file. A worker reads those that decide the effect of an entry, and the
//! caller reads those that only its response needs. `jobs` writes to the database.

pub(crate) mod gates;
mod jobs;
pub(crate) mod lease_keys;
pub(crate) mod replaced;
pub(crate) mod waiters;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RequestOp, request_op};
use quorate_proto::raftpb;
use quorate_raft::node::{Committed, Payload};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::{mpsc, oneshot, watch};
use quorate_runtime::{BoxFuture, Rt, bug, invariant, invariant_in_tests, mark, select, tunable, witness};
use quorate_store::{ApplyOutcome, ApplyProgress, Command, Response, Store, StoreError};
use quorate_types::{Error, LogIndex, MemberId, Revision, Term};

use crate::apply_loop::jobs::RunningJob;
use crate::apply_loop::replaced::ReplacedDatabases;
use crate::apply_loop::waiters::Waiters;
use crate::archiving::ArchiveFeed;
use crate::calls::proposer::Proposer;
use crate::calls::readers::WorkerPool;
use crate::config::MemberConfig;
use crate::config::version::SERVER_VERSION;
use crate::data::lineage::OwnLineage;
use crate::data::old_entries::LoggedRequest;
use crate::metrics::{AlarmMetrics, Metrics, Operation};
use crate::peers::incoming;
use crate::services::auth::{SimpleTokens, TokenChange};
use crate::services::leases::{self, LeaseChange, Lessor};
use crate::services::maintenance::defragment::DefragmentQueue;
use crate::services::maintenance::quota;
use crate::services::membership::follow::MembershipFollower;
use crate::services::v2::V2Clock;
use crate::services::watches::WatchHubs;
use crate::shared::barriers::{self, Barriers};
use crate::shared::messages::{ApplyCommand, ApplyToRaft, ProposalOutcome, RaftToApply};
use crate::shared::sim_report;
use crate::status::PublishedStatus;
use crate::stopping::{StopReason, StopSignal};

/// After applying entries for this long, the loop lets other tasks run.
const SLICE: Duration = Duration::from_millis(1);

/// The most messages from the raft loop that the apply loop receives at once.
const MESSAGES_PER_TURN: usize = 64;

/// The parts of the member that the apply loop uses.
pub struct ApplyContext {
    pub rt: Rt,
    /// This member.
    pub own: MemberId,
    pub config: Arc<MemberConfig>,
    pub lineage: Arc<OwnLineage>,
    pub barriers: Arc<Barriers>,
    /// The worker that runs the store's jobs.
    pub flush_worker: Arc<dyn Worker>,
    pub to_raft: mpsc::UnboundedSender<ApplyToRaft>,
    /// The revision up to which compaction has removed rows.
    pub compacted: watch::Sender<Revision>,
    /// Raises the NOSPACE alarm when an entry exceeds the quota.
    pub proposer: Arc<Proposer>,
    /// Woken whenever the store has changed.
    pub watches: WatchHubs,
    /// Gets each grant and each revocation of a lease.
    pub lessor: Arc<Lessor>,
    /// The clock by which v2 keys expire. It gets the time that the entries carry.
    pub v2_clock: Arc<V2Clock>,
    /// Gets each login, and each change that invalidates tokens.
    pub tokens: Arc<SimpleTokens>,
    /// Gets each applied entry, if the member has an archive.
    pub archive: Option<ArchiveFeed>,
    pub status: Arc<PublishedStatus>,
    pub stopping: Arc<StopSignal>,
    pub metrics: Metrics,
}

/// The queues through which other parts of the member reach the apply loop.
pub struct ApplyInbox {
    pub messages: mpsc::UnboundedReceiver<RaftToApply>,
    pub commands: mpsc::UnboundedReceiver<ApplyCommand>,
}

/// The state of the apply loop.
pub struct ApplyLoop {
    context: ApplyContext,
    inbox: ApplyInbox,
    store: Store,
    /// Reads the rows for which an entry waits.
    reader: Arc<WorkerPool>,
    membership: MembershipFollower,
    replaced: ReplacedDatabases,
    defragment_queue: DefragmentQueue,
    alarm_metrics: AlarmMetrics,
    /// The lease grants and revocations that entries may have made since the last published view.
    lease_changes: Vec<(Term, LeaseChange)>,
    /// True if an entry since the last published view was about members, the cluster's version, or what a new member
    /// may be sent.
    membership_changed: bool,
    /// The term of the last entry that has told the time of v2 keys.
    v2_time_term: Term,
    /// The last term of which the lineage has got a request.
    noted_term: Term,
}

impl ApplyLoop {
    /// Makes the loop that applies entries to `store`.
    pub fn new(
        context: ApplyContext,
        inbox: ApplyInbox,
        mut store: Store,
        membership: MembershipFollower,
        replaced: ReplacedDatabases,
    ) -> Self {
        store.leave_responses_unread();
        let alarm_metrics = AlarmMetrics::register(context.metrics.registry());
        Self {
            reader: WorkerPool::new(&context.rt, "apply-read", 1),
            context,
            inbox,
            store,
            membership,
            replaced,
            defragment_queue: DefragmentQueue::default(),
            alarm_metrics,
            lease_changes: Vec::new(),
            membership_changed: false,
            v2_time_term: Term(0),
            noted_term: Term(0),
        }
    }

    /// Runs until asked to stop, or until the store fails.
    pub async fn run(mut self) {
        let mut waiters = Waiters::new(&self.context.rt);
        self.follow_membership();
        if let Err(error) = self.turns(&mut waiters).await {
            let what = match error {
                StoreError::Unsupported { .. } => "this version cannot follow its cluster any more; this member stops",
                _ => "the store failed; this member stops",
            };
            tracing::error!(error = %error, "{what}");
            if self.context.stopping.is_due_to_damage(&error) {
                self.context.stopping.fail_in("applying entries", &error);
                self.refuse_until_stop(&mut waiters).await;
            }
            self.context.stopping.ask(StopReason::Failed(error.to_string()));
        }
        waiters.fail_all();
    }

    /// Fails the callers and drops the entries, while the raft loop still votes.
    async fn refuse_until_stop(&mut self, waiters: &mut Waiters) {
        loop {
            waiters.fail_all();
            select! {
                biased;
                () = self.context.stopping.asked() => return,
                message = self.inbox.messages.recv() => match message {
                    Some(RaftToApply::Proposed(new, bound_to)) => waiters.add(new, bound_to),
                    Some(RaftToApply::Committed(_) | RaftToApply::Tick) => {}
                    Some(RaftToApply::Install { .. }) | None => return,
                },
            }
        }
    }

    async fn turns(&mut self, waiters: &mut Waiters) -> Result<(), StoreError> {
        let mut messages = Vec::with_capacity(MESSAGES_PER_TURN);
        let mut backlog: VecDeque<Committed> = VecDeque::new();
        let mut job: Option<RunningJob> = None;
        let mut timer: Option<(MonoTime, BoxFuture<'static, ()>)> = None;
        let stopping = Arc::clone(&self.context.stopping);
        let stop = stopping.asked();
        quorate_runtime::pin!(stop);
        loop {
            if job.is_none() {
                self.begin_defragmentation();
                job = self.start_job();
            }
            self.set_timer(&mut timer, job.is_some());
            let can_apply = self.can_apply();
            select! {
                biased;
                finished = async { job.as_mut().expect("checked by the guard").await }, if job.is_some() => {
                    job = None;
                    // The worker ends only with the process.
                    let Ok(done) = finished else { return Ok(()) };
                    self.finish_job(done)?;
                }
                () = &mut stop => break,
                _ = std::future::ready(()), if can_apply && !backlog.is_empty() => {
                    self.apply_slice(&mut backlog, waiters).await?;
                }
                count = self.inbox.messages.recv_many(&mut messages, tunable!("apply-messages", MESSAGES_PER_TURN, 1..=64)), if backlog.is_empty() => {
                    if count == 0 {
                        break;
                    }
                    for message in messages.drain(..) {
                        match message {
                            RaftToApply::Proposed(new, bound_to) => waiters.add(new, bound_to),
                            RaftToApply::Committed(entries) => backlog.extend(entries),
                            RaftToApply::Tick => {
                                self.tick(waiters);
                                // Entries after this member's own removal never arrive here. Their callers get
                                // responses now, while this member still runs.
                                if backlog.is_empty() && self.context.status.is_removed() {
                                    waiters.fail_all();
                                }
                            }
                            RaftToApply::Install { index, reply } => {
                                // The snapshot holds all entries that were committed before it.
                                backlog.clear();
                                waiters.on_snapshot();
                                if let Some(running) = job.take() {
                                    let Ok(done) = running.await else { return Ok(()) };
                                    self.finish_job(done)?;
                                }
                                self.install(index).await?;
                                // The raft loop ends only when the member stops.
                                let _ = reply.send(());
                            }
                        }
                    }
                    // The backlog can be applied now: a caller's `Proposed` message always arrives before its entry, so
                    // the caller is already in `waiters`.
                    if self.can_apply() {
                        self.apply_slice(&mut backlog, waiters).await?;
                    }
                }
                Some(command) = self.inbox.commands.recv() => self.on_command(command).await,
                () = async { timer.as_mut().expect("checked by the guard").1.as_mut().await }, if timer.is_some() => timer = None,
            }
        }
        if let Some(running) = job {
            let Ok(done) = running.await else { return Ok(()) };
            self.finish_job(done)?;
        }
        self.store.give_up_defragmentation();
        self.flush_last().await
    }

    fn can_apply(&self) -> bool {
        let is_blocked = bug!("defragmentation-blocks-requests") && self.store.is_defragmenting();
        !self.store.pending_full() && !is_blocked
    }

    /// Replaces the store by the database that was built from the snapshot at `index`. Readers see the old state or the
    /// new one, never a mix.
    async fn install(&mut self, index: LogIndex) -> Result<(), StoreError> {
        invariant_in_tests!(index >= self.store.applied().0, "a snapshot never takes the state back");
        let (rt, config) = (self.context.rt.clone(), Arc::clone(&self.context.config));
        self.context.metrics.snapshot_applies.set(1);
        tracing::info!(
            current_applied_index = self.store.applied().0.0,
            incoming_leader_snapshot_index = index.0,
            "applying snapshot"
        );
        let opened = spawn::run_on(&*self.context.flush_worker, move || {
            let path = config.database_path();
            let old_file = incoming::switch(&rt, &config, index).map_err(|source| StoreError::Io {
                file: path.clone(),
                action: "installing a snapshot",
                source,
            })?;
            mark!("database_switched");
            Ok((Store::open(&rt, &path, config.store_options())?, old_file))
        });
        // The worker ends only with the process.
        let Ok(opened) = opened.await else { return std::future::pending().await };
        let (successor, old_file) = opened?;
        tracing::info!("applySnapshot: opened snapshot backend");
        let auth_changed = successor.reader().auth().revision() != self.store.reader().auth().revision();
        if auth_changed {
            // The snapshot skips entries, and one of them may have invalidated a token.
            self.context.tokens.revoke_all();
        }
        invariant_in_tests!(successor.applied().0 >= index, "a snapshot has the state up to its index");
        invariant_in_tests!(successor.revision() >= self.store.revision(), "a snapshot takes no revision back");
        invariant_in_tests!(successor.applied().1 >= self.store.applied().1, "a snapshot takes no term back");
        if !(bug!("defragmentation-ignores-the-snapshot") && self.store.is_defragmenting()) {
            self.note_replaced(self.store.file_bytes());
            self.replaced.push(self.store.succeed_with(successor), old_file);
        }
        // The sender may have finished a compaction for which a caller waits here.
        self.publish_compacted(self.store.reader().view().finished_compact_revision());
        sim_report::of_state(self.context.own, self.store.applied().0, || self.store.replicated());
        self.defragment_queue.overtaken();
        // The snapshot skips grants and revocations, so a count from a time as the leader is wrong now.
        self.context.lessor.end();
        self.context.watches.ring();
        self.follow_membership();
        self.context.v2_clock.restore(self.store.reader().v2_time(), self.context.rt.mono_now());
        self.context.status.applied.store(index.0, Ordering::Release);
        self.context.metrics.snapshot_applies.set(0);
        if let Some(feed) = &self.context.archive {
            feed.skipped_to(index);
        }
        mark!("snapshot_installed");
        self.context.status.snapshot_installed.notify_one();
        // As a leader, this member may have to send a snapshot before it can commit, and so flush, anything.
        let conf_state = raftpb::ConfState::clone(&self.store.conf_state());
        let _ = self.context.to_raft.send(ApplyToRaft::Durable { index, conf_state });
        let (applied, term) = self.store.applied();
        self.context.lineage.change(|lineage| lineage.reach(applied.0, term.0));
        tracing::info!(
            current_applied_index = applied.0,
            incoming_leader_snapshot_index = index.0,
            incoming_leader_snapshot_term = term.0,
            "applied snapshot"
        );
        Ok(())
    }

    /// Applies entries for about [`SLICE`], publishes them, and responds to their callers.
    ///
    /// An entry that this version does not support ends the loop: the error is returned after the entries before it
    /// were published and responded to, and no entry after it is applied.
    async fn apply_slice(
        &mut self,
        backlog: &mut VecDeque<Committed>,
        waiters: &mut Waiters,
    ) -> Result<(), StoreError> {
        invariant_in_tests!(!self.store.pending_full(), "no entry is applied while too many rows wait for a flush");
        let start = self.context.rt.mono_now();
        let mut now = start;
        let mut end = Ok(());
        while let Some(entry) = backlog.pop_front() {
            match self.apply(entry, now, waiters).await {
                Ok(Some(applied_at)) => now = applied_at,
                Ok(None) => {
                    backlog.clear();
                    break;
                }
                Err(error @ StoreError::Unsupported { .. }) => {
                    backlog.clear();
                    end = Err(error);
                    break;
                }
                Err(error) => return Err(error),
            }
            if self.store.pending_full() || now - start >= tunable!("apply-slice-time", SLICE, ms = 0..=1) {
                break;
            }
        }
        self.store.publish();
        self.context.metrics.keys.count(self.store.take_operations());
        self.context.watches.ring();
        self.follow_leases();
        invariant_in_tests!(self.lease_changes.is_empty(), "the lessor knows of a grant before its caller");
        if std::mem::take(&mut self.membership_changed) {
            self.follow_membership();
        }
        let (index, term) = self.store.applied();
        invariant!(index.0 >= self.context.status.applied.load(Ordering::Relaxed), "the applied index never falls");
        self.context.lineage.lock().reach(index.0, term.0);
        invariant_in_tests!(self.context.lineage.lock().end().0 >= index.0, "the lineage covers the applied entries");
        waiters.on_applied_in(term);
        invariant_in_tests!(self.store.is_published(), "a caller can read its own write");
        waiters.send_due();
        self.context.status.applied.store(index.0, Ordering::Release);
        self.context.metrics.proposals_applied.set(index.0 as i64);
        let _ = self.context.to_raft.send(ApplyToRaft::Applied { index, term });
        if !backlog.is_empty() {
            mark!("applied_in_slices");
            self.context.rt.yield_now().await;
        }
        end
    }

    /// Applies an entry. `start` is the current time, and the result is the time after the entry was applied. Returns
    /// `None`, without having applied the entry, if the member stops first.
    async fn apply(
        &mut self,
        entry: Committed,
        start: MonoTime,
        waiters: &mut Waiters,
    ) -> Result<Option<MonoTime>, StoreError> {
        let (index, term) = (entry.index, entry.term);
        witness::applies(self.context.own.0, index.0, term.0, &entry.payload);
        if index <= self.store.applied().0 {
            // The entry is in the database already: the replay of the log began before the applied index.
            return Ok(Some(start));
        }
        invariant_in_tests!(index.0 == self.store.applied().0.0 + 1, "no entry is skipped");
        invariant_in_tests!(term >= self.store.applied().1, "the terms of entries never fall");
        let noted = witness::note(|| (self.store.revision(), entry.payload.clone()));
        let mut archived = self.context.archive.as_ref().map(|_| entry.payload.clone());
        let (request_id, command) = match entry.payload {
            Payload::Empty => (0, Command::Empty),
            Payload::Request(data) => {
                let (id, mut command) = decode(index, data)?;
                if bug!("unwatched-compaction-skipped") && !waiters.has(id) && compacts(&command) {
                    command = Command::Empty;
                }
                if let Command::Request(request) = &mut command {
                    if bug!("unwatched-reads-skipped") && !waiters.has(id) {
                        request.txn.iter_mut().for_each(|txn| txn.success.retain(|op| !reads(op)));
                    }
                    if bug!("rule-follows-the-program") && self.context.config.server_version > SERVER_VERSION {
                        request.header.take_if(|_| request.lease_revoke.is_some());
                    }
                }
                self.membership_changed |= concerns_members(&command) || compacts(&command);
                (id, command)
            }
            Payload::ConfChange(change) => {
                let Some(changed) = self.conf_change(change).await else { return Ok(None) };
                self.membership_changed = true;
                if let (Some(payload), Command::RefusedConfChange(_)) = (&mut archived, &changed.1) {
                    *payload = Payload::Empty;
                }
                changed
            }
        };
        invariant_in_tests!(
            waiters.bound_to(request_id).is_none_or(|bound| bound == term),
            "a request is applied only in the term to which it is bound"
        );
        let is_v2 = matches!(command, Command::V2(_));
        let id = if is_v2 || matches!(command, Command::Request(_)) { request_id } else { 0 };
        if term != self.noted_term {
            self.note_in_lineage(index, term, id);
            if self.context.lineage.is_contradicted(index.0, term.0, id) {
                // After the start, the handshakes tell the two lineages apart.
                let reason = format!("a peer has another lineage from entry {index} on. Was a majority rolled back?");
                self.context.stopping.fail_and_start_again(reason);
                return Ok(None);
            }
        }
        if let Some(number) = barriers::number_of(&command) {
            self.store.publish();
            self.context.barriers.pass(number, || self.store.reader().view());
        }
        let tells_time = matches!(&command, Command::V2(request) if request.method == "SYNC");
        if let Command::V2(request) = &command {
            witness::note(|| {
                if !self.store.is_v2_refused(request) {
                    sim_report::of_v2(self.context.own, index, self.store.v2_index(), request);
                }
            });
        }
        let lease_change = LeaseChange::of(&command);
        let token_change = TokenChange::of(&command);
        let operation = operation(&command);
        let is_told = witness::note(|| sim_report::is_told(index, &command)).unwrap_or(false);
        let raised_from = (operation == Some(Operation::RaiseRevision)).then(|| self.store.revision());
        let mut progress = self.store.start(index, term, command)?;
        let ApplyOutcome { result, over_quota } = loop {
            match progress {
                ApplyProgress::Done(outcome) => break outcome,
                ApplyProgress::More => {
                    Box::pin(self.pause_in_entry()).await?;
                    progress = self.store.resume()?;
                }
            }
        };
        invariant_in_tests!(self.store.applied() == (index, term), "a refused entry counts as applied, too");
        invariant_in_tests!(!over_quota || result.is_err(), "a write beyond the quota gets an error");
        if id != 0 {
            self.store.note_request(id);
        }
        if let Some(Revision(from)) = raised_from {
            let to = self.store.revision().0;
            invariant_in_tests!(to > from || from == i64::MAX, "a raise skips a revision");
            witness::raises(self.context.own.0, from, to);
            let _ = self.context.to_raft.send(ApplyToRaft::Raised(index));
            self.store.flush_soon();
            tracing::info!(
                from_revision = from,
                to_revision = to,
                "raised the revision after a restore or a forced start"
            );
        } else if let Some((before, Payload::Request(request))) = noted
            && self.store.revision() != before
        {
            witness::makes(self.context.own.0, self.store.revision().0, &request);
        }
        if is_v2 {
            self.context.v2_clock.note_entry(term, tells_time);
            // After each entry: a member that catches up must see that the time has stood still in between.
            self.follow_v2_time();
        }
        if tells_time {
            self.adopt_v2_time(term);
        }
        if is_told {
            sim_report::of_state(self.context.own, index, || self.store.replicated());
        }
        let now = self.context.rt.mono_now();
        if let (Some(feed), Some(payload)) = (&self.context.archive, archived) {
            feed.applied(Committed { index, term, payload }, self.store.revision(), now);
        }
        if let Some(operation) = operation {
            mark::fired(operation.name());
            let (times, took) = (&self.context.metrics.times, now - start);
            times.applied(operation, matches!(&result, Ok(_) | Err(Error::Compacted)), took);
            times.warn_if_slow(operation, took, self.context.config.warning_apply_duration, request_id);
        }
        self.count(&result);
        let lease_change = lease_change.filter(|change| change.may_have_happened(&result));
        self.lease_changes.extend(lease_change.map(|change| (term, change)));
        if let Some(change) = token_change {
            self.context.tokens.follow(change, &result);
        }
        if over_quota {
            quota::raise_alarm(&self.context.proposer, self.context.own);
        }
        let unread = self.store.take_unread();
        waiters.respond_later(request_id, ProposalOutcome { result, apply_began_at: Some(start), unread }, now - start);
        Ok(Some(now))
    }

    fn note_in_lineage(&mut self, index: LogIndex, term: Term, request_id: u64) {
        let before = self.store.applied();
        self.context.lineage.change(|lineage| {
            lineage.reach(before.0.0, before.1.0);
            lineage.note(index.0, term.0, request_id);
        });
        if request_id != 0 {
            self.noted_term = term;
        }
    }

    /// Lets other tasks run between two slices of an entry. Meanwhile a worker reads the rows that the entry waits for, if
    /// there are any.
    async fn pause_in_entry(&mut self) -> Result<(), StoreError> {
        let Some(read) = self.store.take_entry_read() else {
            self.context.rt.yield_now().await;
            return Ok(());
        };
        let outcome = self.reader.run(|| read.run()).await.map_err(|_panicked| StoreError::Poisoned)?;
        self.store.finish_entry_read(outcome)
    }

    /// Checks a membership change against the store, and has the raft loop apply it to Raft's configuration if it is
    /// accepted. Returns the change's id and the command for the store. Returns `None` if the raft loop ends first.
    async fn conf_change(&self, change: raftpb::ConfChange) -> Option<(u64, Command)> {
        let id = change.id.unwrap_or(0);
        if let Err(error) = self.store.check_conf_change(&change) {
            tracing::warn!(conf_change = id, %error, "validation on configuration change failed");
            mark!("membership_change_refused");
            return Some((id, Command::RefusedConfChange(error)));
        }
        let (reply, response) = oneshot::channel();
        let _ = self.context.to_raft.send(ApplyToRaft::ConfChange { change: change.clone(), reply });
        let conf_state = response.await.ok()?;
        let is_listed = || conf_state.voters.iter().chain(&conf_state.learners).any(|id| *id == change.node_id());
        invariant_in_tests!(
            match change.r#type() {
                raftpb::ConfChangeType::ConfChangeRemoveNode => !is_listed(),
                raftpb::ConfChangeType::ConfChangeUpdateNode => true,
                _ => is_listed(),
            },
            "Raft has made the change that the store makes"
        );
        mark::fired(change.r#type().as_str_name());
        Some((id, Command::ConfChange { change, conf_state }))
    }

    /// Tells the lessor what happened to leases, before callers get responses. If this member leads, the lessor begins
    /// to count down the leases once the first entry of the leader's term is applied.
    fn follow_leases(&mut self) {
        let (_, term) = self.store.applied();
        let leads_in = self.context.status.leads_in().filter(|leads_in| *leads_in == term);
        let extension = self.context.config.election_timeout();
        self.context.lessor.follow(
            &mut self.lease_changes,
            leads_in,
            extension,
            leases::now(&self.context.rt),
            &self.store,
        );
    }

    /// Passes the time that the applied entries carry to the clock of v2 keys.
    fn follow_v2_time(&self) {
        let leads = self.context.status.leads_in().is_some();
        self.context.v2_clock.follow(self.store.reader().v2_time(), self.context.rt.mono_now(), leads);
    }

    /// Takes over the first time that the leader of `term` tells. This member's clock may be seconds ahead, if it has
    /// applied the first key with a time to live long before the others. Keys would then expire early once it leads.
    fn adopt_v2_time(&mut self, term: Term) {
        // The entry of a former leader is as old as the outage after it.
        let is_new = std::mem::replace(&mut self.v2_time_term, term) != term && self.context.status.raft().term == term;
        if is_new && self.context.status.leads_in() != Some(term) {
            self.context.v2_clock.restart(self.store.reader().v2_time(), self.context.rt.mono_now());
        }
    }

    async fn on_command(&mut self, command: ApplyCommand) {
        match command {
            // The caller may have gone away.
            ApplyCommand::LeaseKeys { id, reply } => {
                drop(reply.send(lease_keys::list(&self.context.rt, &self.store, id).await))
            }
            ApplyCommand::CheckLeaseKeys { info, access, id, reply } => {
                let _ = reply.send(lease_keys::check(&self.context.rt, &self.store, &info, access, id).await);
            }
            ApplyCommand::Defragment { reply } => self.defragment_queue.want(reply),
            ApplyCommand::NoteComparison { comparison, reply } => {
                _ = reply.send(self.store.note_comparison(comparison))
            }
            ApplyCommand::Flush => self.store.flush_soon(),
            ApplyCommand::Trim => self.store.trim_soon(),
        }
    }

    fn follow_membership(&mut self) {
        self.membership.follow(&self.store.reader().view());
    }

    fn count(&self, result: &Result<Response, Error>) {
        match result {
            Ok(Response::LeaseGrant(granted)) => {
                self.context.metrics.leases_granted.inc();
                self.context.metrics.lease_ttl_secs.observe(granted.ttl as f64);
            }
            Ok(Response::LeaseRevoke(_)) => self.context.metrics.leases_revoked.inc(),
            _ => {}
        }
    }

    fn tick(&mut self, waiters: &mut Waiters) {
        self.replaced.close_unread();
        let failed = waiters.expire(self.context.rt.mono_now());
        self.context.metrics.proposals_failed.inc_by(failed as u64);
        let open_reads = self.store.open_reads() + self.replaced.open_reads();
        self.context.metrics.database.open_reads.set(i64::try_from(open_reads).unwrap_or(i64::MAX));
        self.context.metrics.database.file_bytes.set(i64::try_from(self.store.file_bytes()).unwrap_or(i64::MAX));
        self.context.metrics.database.defrag_inflight.set(self.defragment_queue.is_active().into());
        self.context.metrics.proposals_pending.set(waiters.count() as i64);
        let reader = self.store.reader();
        let view = reader.view();
        self.context.metrics.keys.look(&view);
        self.alarm_metrics.look(view.alarms());
        self.context.metrics.auth_revision.set(i64::try_from(view.auth().revision()).unwrap_or(i64::MAX));
        self.context.metrics.db_total_bytes.set(view.db_size_bytes() as f64);
        self.context.metrics.db_in_use_bytes.set(view.db_size_in_use_bytes() as f64);
    }
}

/// Decodes a request. Also returns the request's id, which identifies the caller that waits for the result.
fn decode(index: LogIndex, data: Bytes) -> Result<(u64, Command), StoreError> {
    match LoggedRequest::decode(data).map(|request| (request.id(), request)) {
        Ok((id, LoggedRequest::V3(request))) => Ok((id, Command::Request(request))),
        Ok((id, LoggedRequest::V2(request))) => Ok((id, Command::V2(request))),
        Err(error) => {
            let what = format!("entry {index} of the log holds no request that can be read here ({error})");
            Err(StoreError::Unsupported { what })
        }
    }
}

/// The operation of a request, for metrics; `None` for other commands.
fn operation(command: &Command) -> Option<Operation> {
    match command {
        Command::Request(request) => Some(Operation::of(request)),
        _ => None,
    }
}

fn reads(op: &RequestOp) -> bool {
    matches!(op.request, Some(request_op::Request::RequestRange(_)))
}

fn compacts(command: &Command) -> bool {
    matches!(command, Command::Request(request) if request.compaction.is_some())
}

/// True if a request changes a member's name and client URLs, or the cluster's version.
fn concerns_members(command: &Command) -> bool {
    match command {
        Command::Request(request) => request.cluster_member_attr_set.is_some() || request.cluster_version_set.is_some(),
        _ => false,
    }
}
