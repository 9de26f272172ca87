//! Drives raft-rs: takes events, returns what the caller has to do, and does no I/O.
//!
//! raft-rs is a state machine. After some events it returns a `Ready`: what to write, what is committed, what to send.
//! This file handles a `Ready` step by step as the guide of raft-rs says, in its asynchronous form, so that the next
//! batch can be proposed while the last one is being synced. The caller is the raft loop in `quorate-member`:
//!
//! 1. It reports events with [`Node::tick`], [`Node::propose`], [`Node::step`] and [`Node::read_index`].
//! 2. It calls [`Node::take_work`], which turns a `Ready` into [`ReadyWork`]. From then on the in-memory log has the
//!    new entries.
//! 3. It sends `ReadyWork::messages` at once. Only a leader has such messages: it replicates entries while its own disk
//!    is still writing them (Raft thesis 10.2.1). The caller also arranges that `ReadyWork::committed` is applied, and
//!    that `ReadyWork::hard_state` and `ReadyWork::entries` are written and synced.
//! 4. When these are durable, it sends `ReadyWork::messages_when_durable` and calls [`Node::on_persisted`]. Only then
//!    do the entries count towards the quorum.
//! 5. When entries are applied, it calls [`Node::on_applied`]. When the database holds them durably,
//!    [`Node::shrink_to`] removes them from memory, and later [`Node::release_to`] gives them up altogether.
//!
//! # Followers that are behind
//!
//! If a follower needs an entry that only the log's files have, [`Node::next_wanted`] says so. The caller reads the
//! entries in the background and passes them to [`Node::on_read`].
//!
//! If the follower needs an entry that was given up, it gets a snapshot. The caller tells Raft the lowest position that
//! a snapshot would have now ([`Node::offer_snapshot`]). It makes the snapshot only when the message leaves, from one
//! view of the store, so the snapshot's position may be later. It reports the result with [`Node::on_snapshot_sent`].
//! On the follower, the caller stores the received database before it gives the message to its node. If Raft accepts
//! the snapshot, it appears as `ReadyWork::snapshot`, and the caller replaces database and log before it calls
//! `on_persisted`.
//!
//! # Proposals that must wait
//!
//! Raft takes no proposals without a leader, nor while leadership is being transferred
//! ([`NodeStatus::takes_proposals`]). While one configuration change is not applied yet, Raft replaces a second change
//! by an empty entry ([`Node::is_changing`]). The caller holds such proposals back.
//!
//! # Removal of this member
//!
//! A leader that applies its own removal steps down, and asks the most advanced voter to take over. raft-rs leaves that
//! to its caller, and panics when the next entry becomes durable on a removed leader. A leader should apply its removal
//! only when another voter has its whole log. And no member should apply its own removal before a remaining voter has
//! durably recorded that the removal is committed. [`Node::may_leave`] checks both.
//!
//! # Election timeouts
//!
//! raft-rs draws election timeouts from a private generator that no simulator can seed. So this file sets the timeout
//! after every event that can make raft-rs draw one. It takes the timeout from the runtime's seeded stream, and draws a
//! new one whenever term, role or leader have changed. `failover` begins most elections before that timeout.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_runtime::{bug, invariant_in_tests, tunable};
use quorate_types::{LogIndex, MemberId, Term};
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use crate::drain;
use crate::log::{EntryId, LogStorage};
use crate::transport;
use crate::wire;

mod entries;
mod failover;
mod silence;
mod types;

pub use failover::{Patience, Rank};
pub use types::{Committed, NodeConfig, NodeError, NodeStatus, Payload, PeerProgress, ReadyWork};

/// The limit on the bytes of committed entries in one `Ready`, which the caller applies as one batch.
const COMMITTED_BYTES_MAX: u64 = 1 << 20;

/// Bytes of entries that one message to a peer may carry.
const MESSAGE_BYTES_MAX: u64 = 256 << 10;

/// The largest number of append messages in flight to one peer. A follower that is far behind must not fill its queue
/// in the transport: messages that do not fit are dropped, and all entries are sent again. etcd's limit, 512 messages
/// of a megabyte, would fill it.
const INFLIGHT_MESSAGES_MAX: usize = 128;

// Single entries can be larger than a message; this calculation ignores them.
const _: () = assert!(MESSAGE_BYTES_MAX * INFLIGHT_MESSAGES_MAX as u64 <= transport::QUEUED_BYTES_DEFAULT / 2);

/// The Raft node of this member.
pub struct Node {
    raw: RawNode<LogStorage>,
    id: MemberId,
    jitter: ChaCha8Rng,
    election_ticks: usize,
    election_timeout_ticks: usize,
    /// The term, role and leader for which the election timeout was drawn.
    jitter_drawn_for: (u64, StateRole, u64),
    /// A commit index that covers this member's own removal; `None` until that removal is committed. Once it is set,
    /// nothing more is proposed, and the removal is applied only when [`Node::may_leave`] allows it.
    leaving_at: Option<LogIndex>,
    /// The newest term in which a leader has sent an append or a heartbeat to this member, and the highest commit index
    /// that this leader has announced.
    told: (Term, LogIndex),
    /// The term and the index of this member's last response to an append.
    confirmed: (u64, u64),
    /// The indexes of all configuration changes in the log that are not known to be committed.
    changes: BTreeSet<u64>,
    /// See [`Node::has_own_changes`].
    has_own_changes: bool,
    /// The index of the last configuration change that the caller was given to apply; 0 if there was none.
    change_given_at: u64,
    /// The last term that the caller was given to write.
    term_given: u64,
    /// The number of the work that writes that term, until that work is durable.
    term_written_by: Option<u64>,
    /// The request to take over that this member repeats after its removal.
    takeover_request: Option<TakeoverRequest>,
    /// A copy of raft-rs's configuration that is quick to query.
    configuration: Configuration,
    /// `None` if only Raft's own timer begins elections.
    failover: Option<failover::Failover>,
    /// See [`Node::stand_aside`].
    is_aside: bool,
}

/// A removed leader's request that `successor` take over. It is repeated with each tick for an election timeout,
/// because a follower that has not applied the removal yet ignores it.
#[derive(Clone, Copy, Debug)]
struct TakeoverRequest {
    successor: u64,
    term: u64,
    ticks_left: usize,
}

/// Facts about the configuration that the node needs often.
#[derive(Debug, Default)]
struct Configuration {
    is_sole_voter: bool,
    is_alone: bool,
    is_learner: bool,
    is_member: bool,
    voters: Vec<MemberId>,
    learners: Vec<u64>,
}

impl Configuration {
    fn of(id: MemberId, state: &ConfState) -> Self {
        let is_sole_voter = state.get_voters() == [id.0] && state.get_voters_outgoing().is_empty();
        let mut voters: Vec<_> = state.get_voters().iter().copied().map(MemberId).collect();
        voters.sort_unstable();
        Self {
            voters,
            is_sole_voter,
            is_alone: is_sole_voter && state.get_learners().is_empty() && state.get_learners_next().is_empty(),
            is_learner: state.get_learners().contains(&id.0),
            is_member: state.get_voters().contains(&id.0) || state.get_learners().contains(&id.0),
            learners: state.get_learners().to_vec(),
        }
    }
}

impl Node {
    /// Creates a node that continues from `config`. Its election timeouts are drawn from `jitter`.
    ///
    /// # Errors
    /// raft-rs refuses the configuration, or an entry has no equivalent in raft-rs.
    pub fn new(config: NodeConfig, jitter: ChaCha8Rng) -> Result<Self, NodeError> {
        let raft_config = Config {
            id: config.id.0,
            election_tick: config.election_ticks,
            heartbeat_tick: 1,
            applied: config.applied.0,
            max_size_per_msg: tunable!("raft-message-bytes", MESSAGE_BYTES_MAX, 1 << 10..=256 << 10),
            max_inflight_msgs: tunable!("raft-inflight-messages", INFLIGHT_MESSAGES_MAX, 4..=128),
            max_committed_size_per_ready: tunable!("committed-bytes", COMMITTED_BYTES_MAX, 100..=1 << 20),
            check_quorum: true,
            pre_vote: config.pre_vote && !bug!("term-raised-without-asking"),
            skip_bcast_commit: !config.announces_commits,
            ..Config::default()
        };
        raft_config.validate().map_err(|error| NodeError::Refused(error.to_string()))?;
        invariant_in_tests!(config.base.index <= config.applied.0, "the log has every entry that is not applied");
        invariant_in_tests!(config.applied.0 <= config.hard_state.commit(), "every applied entry is committed");
        invariant_in_tests!(
            config.entries.last().is_none_or(|last| last.term() <= config.hard_state.term()),
            "no entry is of a later term than the member"
        );
        let learners = config.conf_state.learners.clone();
        let entries: Vec<Entry> = config
            .entries
            .into_iter()
            .map(|entry| wire::entry_to_raft(entry, |id| learners.contains(&id)))
            .collect::<Result<_, _>>()?;
        let committed = config.hard_state.commit();
        let changes = entries.iter().filter(|entry| is_change(entry) && entry.index > committed);
        let changes = changes.map(|entry| entry.index).collect();
        let has_own_changes = entries.iter().any(is_own_change);
        let log = LogStorage::new(
            config.base,
            entries,
            wire::hard_state_to_raft(&config.hard_state),
            wire::conf_state_to_raft(&config.conf_state),
        );
        let raw = RawNode::new(&raft_config, log, &drain::logger(config.id))
            .map_err(|error| NodeError::Refused(error.to_string()))?;
        let mut node = Self {
            jitter_drawn_for: (raw.raft.term, raw.raft.state, raw.raft.leader_id),
            term_given: raw.raft.term,
            raw,
            id: config.id,
            jitter,
            election_ticks: config.election_ticks,
            election_timeout_ticks: config.election_ticks,
            leaving_at: None,
            told: (Term(0), LogIndex(0)),
            confirmed: (0, 0),
            changes,
            has_own_changes,
            change_given_at: 0,
            term_written_by: None,
            takeover_request: None,
            configuration: Configuration::default(),
            failover: None,
            is_aside: false,
        };
        node.read_configuration();
        node.draw_election_timeout();
        node.keep_election_timeout();
        Ok(node)
    }

    /// Reports that one heartbeat interval has passed.
    pub fn tick(&mut self) {
        if !self.may_lead() {
            // This member must not campaign now, but it may still vote. It votes only if it has not heard from the
            // leader for long enough. So the ticks since the leader's last message must still be counted.
            let raft = &mut self.raw.raft;
            raft.election_elapsed = (raft.election_elapsed + 1).min(raft.election_timeout());
        } else {
            self.raw.tick();
        }
        self.tick_failover();
        self.repeat_takeover_request();
        self.remind_transferee();
        self.keep_election_timeout();
    }

    /// Starts an election at once if this member is the only voter. No other member could win, so it need not wait for
    /// a timeout.
    pub fn campaign_if_alone(&mut self) {
        let raft = &self.raw.raft;
        // Raft does not campaign while a committed configuration change may not be applied yet.
        let is_caught_up = raft.raft_log.applied >= raft.raft_log.committed;
        if is_caught_up && self.may_lead() && raft.leader_id == raft::INVALID_ID && self.status().is_sole_voter {
            // An error would mean that this member leads already.
            let _ = self.raw.campaign();
            self.keep_election_timeout();
        }
    }

    /// Proposes requests, each an encoded `InternalRaftRequest`. They form one message with one entry each: raft-rs
    /// appends all of them at once and copies no bytes. Returns false if nothing can be proposed now
    /// ([`NodeStatus::takes_proposals`]).
    #[must_use]
    pub fn propose(&mut self, requests: impl IntoIterator<Item = Bytes>) -> bool {
        let entries: Vec<Entry> = requests
            .into_iter()
            .map(|data| {
                let mut entry = Entry::default();
                entry.set_data(data);
                entry
            })
            .collect();
        let (sent, term) = (self.raw.raft.msgs.len(), self.binds_proposals_to());
        let taken = self.step_proposal(entries);
        if let Some(term) = term.filter(|_| !bug!("forwarded-for-any-term")) {
            let new = self.raw.raft.msgs[sent..].iter_mut();
            new.filter(|message| message.get_msg_type() == MessageType::MsgPropose).for_each(|to| to.set_term(term.0));
        }
        taken
    }

    /// The only term in which the requests of [`Node::propose`] can enter the log, if there is one. A request that is
    /// not applied before the first entry of a later term will never be, so the caller may propose it again.
    ///
    /// A follower puts the term into its message. Every Raft, also etcd's, ignores a message of an old term. And the
    /// leader of a term follows no other member in it, so it cannot pass the message on.
    pub fn binds_proposals_to(&self) -> Option<Term> {
        self.failover.is_some().then_some(Term(self.raw.raft.term))
    }

    /// Proposes one configuration change. Returns false if nothing can be proposed now. The caller should first check
    /// [`Node::is_changing`].
    #[must_use]
    pub fn propose_conf_change(&mut self, change: &raftpb::ConfChange) -> bool {
        use prost::Message as _;
        let entry = raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            data: Some(change.encode_to_vec().into()),
            ..raftpb::Entry::default()
        };
        let entry = wire::entry_to_raft(entry, |id| self.is_learner(id))
            .expect("a change that was just encoded can be decoded");
        self.step_proposal(vec![entry])
    }

    fn step_proposal(&mut self, entries: Vec<Entry>) -> bool {
        invariant_in_tests!(!entries.is_empty(), "a proposal has an entry");
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_from(self.id.0);
        message.set_entries(entries.into());
        let taken = self.raw.step(message).is_ok();
        self.keep_election_timeout();
        taken
    }

    /// False while this member must not campaign, because raft-rs would panic. There are three such cases:
    ///
    /// - The member is no voter, for example after its own removal. Voters that have not applied that would still elect it.
    /// - The member has received a snapshot, and has not applied it yet. raft-rs would search for configuration changes
    ///   among entries that the log does not have (`promotable` in etcd's raft avoids that).
    /// - The member is the only voter, and not all of its log is on disk. A new leader must have its whole log on disk.
    ///   Other candidates meet this condition, because they ask for votes only after their log is durable, but a sole
    ///   voter wins with its own vote at once.
    fn may_lead(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_installing = log.applied + 1 < log.first_index();
        let wins_too_soon = self.configuration.is_sole_voter && log.persisted < log.last_index();
        self.raw.raft.promotable() && !is_installing && !wins_too_soon && !self.is_aside
    }

    /// Begins or ends to act as if this member were cut off: it knows no leader, takes no message and begins no election.
    /// So its log does not grow.
    ///
    /// # Panics
    /// If this member leads. It must transfer leadership first.
    pub fn stand_aside(&mut self, is_aside: bool) {
        assert!(self.leads_in().is_none(), "a leader does not stand aside");
        self.is_aside = is_aside;
        self.raw.raft.become_follower(self.raw.raft.term, raft::INVALID_ID);
        self.keep_election_timeout();
    }

    /// Handles a message from a peer. Messages that no longer matter are dropped, as Raft allows: responses from
    /// removed members, messages of old terms, proposals that no leader can take now.
    ///
    /// # Errors
    /// The message has no equivalent in raft-rs. No peer may send such a message.
    pub fn step(&mut self, message: raftpb::Message) -> Result<(), wire::WireError> {
        let message = wire::message_to_raft(message, |id| self.is_learner(id))?;
        if self.is_aside {
            return Ok(());
        }
        let brings_configuration = message.get_msg_type() == MessageType::MsgSnapshot;
        if message.get_msg_type() == MessageType::MsgRequestPreVote && bug!("pre-vote-despite-a-leader") {
            self.raw.raft.election_elapsed = self.election_ticks;
        }
        if message.get_msg_type() == MessageType::MsgTimeoutNow && !self.may_lead() {
            return Ok(());
        }
        let is_bound = message.get_msg_type() == MessageType::MsgPropose && message.term != 0;
        if is_bound && self.leads_in() != Some(Term(message.term)) {
            return Ok(());
        }
        if !self.failover_accepts(&message) {
            self.keep_election_timeout();
            return Ok(());
        }
        if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgHeartbeat) {
            let (term, commit) = (Term(message.term), LogIndex(message.commit));
            // Pairs compare by term first, and then by index.
            self.told = self.told.max((term, commit));
        }
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        let (is_empty, from) = (message.entries.is_empty(), MemberId(message.from));
        let (sent, committed) = (self.raw.raft.msgs.len(), self.raw.raft.raft_log.committed);
        let shown = message.index.saturating_add(message.entries.len() as u64);
        // An error means that the message is not for this member, or cannot be handled now.
        let _ = self.raw.step(message);
        if is_append {
            // Raft confirms all committed entries unseen. A leader of another lineage would then never send its own, by
            // which this member can tell it, and would count this member for them.
            for response in &mut self.raw.raft.msgs[sent..] {
                if response.get_msg_type() == MessageType::MsgAppendResponse && !response.reject {
                    response.index = response.index.min(shown);
                }
            }
            self.drop_repeated_response(sent, from, is_empty && self.raw.raft.raft_log.committed > committed);
        }
        if brings_configuration {
            self.read_configuration();
        }
        self.keep_election_timeout();
        Ok(())
    }

    /// Drops the response at the place `at`, if its append `only_commits` entries that this member has confirmed already.
    /// If that confirmation was lost, the leader asks again after a heartbeat, and that append commits nothing new.
    fn drop_repeated_response(&mut self, at: usize, leader: MemberId, only_commits: bool) {
        let [response] = &self.raw.raft.msgs[at..] else { return };
        let confirmed = (response.term, if response.reject { 0 } else { response.index });
        // A leader that leaves waits to hear its own commit index.
        let may_leave = !self.changes.is_empty() || self.awaits_change() || !self.voters().contains(&leader);
        let is_needed = response.reject || !only_commits || may_leave;
        if std::mem::replace(&mut self.confirmed, confirmed) == confirmed && !is_needed {
            self.raw.raft.msgs.pop();
        }
    }

    /// If `message` proves that this member's log has gone back: the last index that it has now.
    ///
    /// A heartbeat commits only entries that this member has confirmed to that leader, in that term.
    pub fn went_back(&self, message: &raftpb::Message) -> Option<LogIndex> {
        let (term, last) = (self.raw.raft.term, self.raw.raft.raft_log.last_index());
        let known = if message.term() == term { last } else { 0 };
        let is_heartbeat = message.r#type() == raftpb::MessageType::MsgHeartbeat;
        (is_heartbeat && message.term() >= term && message.commit() > known).then_some(LogIndex(last))
    }

    /// The index of a request in `message` that this member has with the same term and other data. Raft takes the two for
    /// equal, but a majority that was rolled back can use a term a second time.
    pub fn differs_at(&self, message: &raftpb::Message) -> Option<LogIndex> {
        let log = &self.raw.raft.raft_log;
        let differs = |entry: &&raftpb::Entry| {
            let own = || log.slice(entry.index(), entry.index() + 1, None, raft::GetEntriesContext::empty(false));
            entry.r#type() == raftpb::EntryType::EntryNormal
                && entry.index() > log.committed
                && own().is_ok_and(|own| own.iter().any(|own| own.term == entry.term() && own.data != entry.data()))
        };
        let mut known = message.entries.iter().take_while(|entry| entry.index() <= log.last_index());
        known.find(differs).map(|entry| LogIndex(entry.index()))
    }

    /// Reports that a message to `peer` was lost, or that the peer cannot be reached. Raft then sends one message at a
    /// time until the peer responds.
    pub fn on_unreachable(&mut self, peer: MemberId) {
        self.raw.report_unreachable(peer.0);
        self.keep_election_timeout();
    }

    /// Reports whether the snapshot for `peer` has arrived. Raft sends nothing else to that peer until this is called.
    pub fn on_snapshot_sent(&mut self, peer: MemberId, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(peer.0, status);
        self.keep_election_timeout();
    }

    /// Tells Raft that a snapshot can be made whose position is `position` or later.
    pub fn offer_snapshot(&mut self, position: EntryId, conf_state: &raftpb::ConfState) {
        self.raw.mut_store().offer_snapshot(position, wire::conf_state_to_raft(conf_state));
    }

    /// Gives up the entries up to `index`, if a snapshot can take their place.
    pub fn replace_by_snapshot(&mut self, index: LogIndex) {
        if index.0 <= self.raw.store().offered_index() {
            self.release_to(index);
        }
    }

    /// Asks `to` to take over as the leader. Raft takes no proposals until `to` leads, or an election timeout has
    /// passed.
    pub fn transfer_leader(&mut self, to: MemberId) {
        self.raw.transfer_leader(to.0);
        self.keep_election_timeout();
    }

    /// On the leader: the voter that should take over. Voters that were heard from lately are preferred, and among them
    /// the one that has most of the log. `None` if there is no other voter.
    pub fn successor(&self) -> Option<MemberId> {
        let voters = self.progress().into_iter().filter(|peer| !peer.is_learner && peer.id != self.id);
        voters.max_by_key(|peer| (peer.is_active, peer.matched, Reverse(peer.id))).map(|peer| peer.id)
    }

    /// True if this member leads and a configuration change is under way. Raft would replace a second change by an
    /// empty entry, and the client that had proposed it would wait in vain.
    pub fn is_changing(&self) -> bool {
        self.raw.raft.state == StateRole::Leader && self.raw.raft.has_pending_conf()
    }

    /// Starts an election now, as after a timeout.
    pub fn campaign(&mut self) {
        // An error would mean that this member leads already, or may not campaign.
        let _ = self.raw.campaign();
        self.keep_election_timeout();
    }

    /// On the leader: the progress of the log of each voter and learner, in order of their ids. Empty on other members.
    pub fn progress(&self) -> Vec<PeerProgress> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let conf = self.raw.raft.prs().conf();
        let mut all: Vec<_> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(&id, progress)| PeerProgress {
                id: MemberId(id),
                matched: LogIndex(progress.matched),
                committed: LogIndex(progress.committed_index),
                is_learner: conf.learners().contains(&id),
                is_active: progress.recent_active || id == self.id.0,
            })
            .collect();
        // raft-rs keeps them in a hash map, whose order is random.
        all.sort_unstable_by_key(|progress| progress.id);
        all
    }

    /// Asks the leader for a read index. The response comes in [`ReadyWork::reads`] with the same `context`, or never:
    /// a node drops the request if it has no leader, or if no entry of the term is committed. No context may be used
    /// twice in a cluster.
    pub fn read_index(&mut self, context: u64) {
        self.raw.read_index(context.to_be_bytes().to_vec());
    }

    /// Returns what the caller has to do now; `None` if there is nothing.
    pub fn take_work(&mut self) -> Option<ReadyWork> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut ready = self.raw.ready();
        let reads = ready
            .take_read_states()
            .into_iter()
            .filter_map(|state| {
                let context = state.request_ctx.as_slice().try_into().ok()?;
                Some((u64::from_be_bytes(context), LogIndex(state.index)))
            })
            .collect();
        let new_entries = ready.take_entries();
        let hard_state = ready.hs().cloned();
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().get_metadata().clone());
        self.note_changes(&new_entries);
        let commits_change = hard_state.as_ref().is_some_and(|new| self.pass_changes(new.commit));
        if let Some(change) = ready.committed_entries().iter().rfind(|entry| is_change(entry)) {
            self.change_given_at = change.index;
        }
        invariant_in_tests!(
            self.term_given == self.raw.raft.term || hard_state.is_some(),
            "a new term is handed out for writing"
        );
        if self.term_given != self.raw.raft.term {
            (self.term_given, self.term_written_by) = (self.raw.raft.term, Some(ready.number()));
        }
        let mut work = ReadyWork {
            number: ready.number(),
            messages: from_raft(ready.take_messages(), self.raw.raft.raft_log.committed),
            messages_when_durable: from_raft(ready.take_persisted_messages(), self.raw.raft.raft_log.committed),
            snapshot: snapshot.as_ref().map(wire::snapshot_from_raft),
            hard_state: hard_state.as_ref().map(wire::hard_state_from_raft),
            entries: new_entries.iter().map(wire::entry_from_raft).collect(),
            must_sync: ready.must_sync() || commits_change,
            commits_change,
            committed: ready.take_committed_entries().into_iter().map(committed).collect(),
            reads,
        };
        // A sole voter leads without a vote, and so before its term is durable. If it told a learner of that term and crashed,
        // it would use the term again for other entries.
        if self.term_written_by.is_some() {
            work.messages_when_durable.append(&mut work.messages);
        }
        self.check_work(&work);
        // From now on the in-memory log serves raft-rs, even before the entries are on disk. raft-rs counts them as
        // written only after `on_persisted`.
        let log = self.raw.mut_store();
        if let Some(snapshot) = snapshot {
            log.restart_at(EntryId { index: snapshot.index, term: snapshot.term }, snapshot.get_conf_state().clone());
        }
        log.append(&new_entries);
        if let Some(hard_state) = hard_state {
            log.set_hard_state(hard_state);
        }
        self.raw.advance_append_async(ready);
        Some(work)
    }

    /// Checks `work` against the log as it was before that work.
    fn check_work(&self, work: &ReadyWork) {
        let (before, log) = (self.raw.store().hard_state(), &self.raw.raft.raft_log);
        invariant_in_tests!(
            work.messages.is_empty() || self.leads_in().is_some(),
            "only a leader sends before its sync"
        );
        invariant_in_tests!(
            self.changes.first().is_none_or(|first| *first > log.committed),
            "each commit of a configuration change is noticed"
        );
        if let Some(state) = &work.hard_state {
            let is_same_term = state.term() == before.term;
            invariant_in_tests!(state.term() >= before.term, "the term never falls");
            invariant_in_tests!(state.commit() >= before.commit, "the commit index never falls");
            invariant_in_tests!(
                !is_same_term || [0, state.vote()].contains(&before.vote),
                "a member votes once in a term"
            );
            invariant_in_tests!(
                work.must_sync || is_same_term && state.vote() == before.vote,
                "terms and votes are synced"
            );
        }
        if let Some(first) = work.entries.first() {
            invariant_in_tests!(work.must_sync, "entries are synced");
            invariant_in_tests!(first.index() > before.commit, "a committed entry is never replaced");
        }
        if let Some(snapshot) = &work.snapshot {
            invariant_in_tests!(snapshot.index() >= before.commit, "a snapshot has all committed entries");
            invariant_in_tests!(work.must_sync && work.committed.is_empty(), "nothing is applied before the snapshot");
        }
        if let (Some(first), Some(last)) = (work.committed.first(), work.committed.last()) {
            invariant_in_tests!(first.index.0 > log.applied, "each entry is handed out once");
            invariant_in_tests!(last.index.0 <= log.persisted.min(log.committed), "only durable commits are applied");
        }
    }

    /// Remembers which of the new `entries` are configuration changes. The entries replace all that had the same or a
    /// higher index.
    fn note_changes(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.changes.retain(|index| *index < first.index);
        for entry in entries.iter().filter(|entry| is_change(entry)) {
            self.changes.insert(entry.index);
            self.has_own_changes |= is_own_change(entry);
        }
    }

    /// True if the log may have a configuration change that etcd would refuse, because it adds a learner beside standbys.
    /// A new member might be an etcd, so it must not replay such a log.
    pub fn has_own_changes(&self) -> bool {
        self.has_own_changes
    }

    /// Forgets the configuration changes that `commit` covers. True if there was one.
    fn pass_changes(&mut self, commit: u64) -> bool {
        let left = self.changes.split_off(&(commit + 1));
        let passed = std::mem::replace(&mut self.changes, left);
        !passed.is_empty()
    }

    /// True while the caller has a configuration change that it has not reported as applied. It must not pass a snapshot to
    /// [`Node::step`] meanwhile: the snapshot's configuration counts at once, and the older change would alter it.
    pub fn awaits_change(&self) -> bool {
        self.change_given_at > self.raw.raft.raft_log.applied
    }

    /// Reports that every `ReadyWork` up to and including `number` is durable.
    pub fn on_persisted(&mut self, number: u64) {
        self.term_written_by.take_if(|written_by| *written_by <= number);
        self.raw.on_persist_ready(number);
    }

    /// Reports that the state machine holds everything up to `index`.
    pub fn on_applied(&mut self, index: LogIndex) {
        self.raw.advance_apply_to(index.0);
    }

    /// Applies a committed configuration change to Raft, and returns the new configuration. If the change removes this
    /// member while it leads or campaigns, it steps down.
    pub fn apply_conf_change(&mut self, change: &raftpb::ConfChange) -> Result<raftpb::ConfState, NodeError> {
        let inside = wire::conf_change_to_raft(change, |id| self.is_learner(id));
        let state = self.raw.apply_conf_change(&inside).map_err(|error| NodeError::Refused(error.to_string()))?;
        self.raw.mut_store().set_conf_state(state.clone());
        self.read_configuration();
        if self.raw.raft.state != StateRole::Follower && !state.get_voters().contains(&self.id.0) {
            self.step_down();
        }
        self.keep_election_timeout();
        Ok(wire::conf_state_from_raft(&state))
    }

    /// True once another voter has the whole log of this member and has durably recorded that this member's removal is
    /// committed. Until then the vote of this member may still be needed, so the caller should not apply the removal.
    ///
    /// Call this only after the removal was committed. From the first call on this member proposes nothing more, so
    /// that others can catch up.
    ///
    /// A leader learns both conditions from the responses of its followers. Members of etcd do not report their commit
    /// index, so they count as if it covered the removal. If there is no other voter, the leader may leave at once. A
    /// member that does not lead waits until the leader has announced that the removal is committed.
    pub fn may_leave(&mut self) -> bool {
        let raft = &self.raw.raft;
        let last = LogIndex(raft.raft_log.last_index());
        let leaving_at = *self.leaving_at.get_or_insert(LogIndex(raft.raft_log.committed));
        if raft.state != StateRole::Leader {
            return self.told >= (Term(raft.term), leaving_at);
        }
        let is_kept = |peer: &PeerProgress| peer.committed == LogIndex(0) || peer.committed >= leaving_at;
        let mut others = self.progress().into_iter().filter(|peer| !peer.is_learner && peer.id != self.id).peekable();
        others.peek().is_none() || others.any(|peer| peer.matched == last && is_kept(&peer))
    }

    /// Becomes a follower, because this member is no longer a voter. A leader asks another voter to take over.
    fn step_down(&mut self) {
        let successor = self.successor();
        let raft = &mut self.raw.raft;
        let term = raft.term;
        raft.become_follower(term, raft::INVALID_ID);
        if let Some(MemberId(successor)) = successor {
            raft.send_timeout_now(successor);
            self.takeover_request = Some(TakeoverRequest { successor, term, ticks_left: self.election_ticks });
        }
    }

    fn repeat_takeover_request(&mut self) {
        let Some(TakeoverRequest { successor, term, ticks_left }) = self.takeover_request else { return };
        let raft = &mut self.raw.raft;
        if ticks_left == 0 || raft.term != term || raft.leader_id != raft::INVALID_ID {
            self.takeover_request = None;
            return;
        }
        raft.send_timeout_now(successor);
        self.takeover_request = Some(TakeoverRequest { successor, term, ticks_left: ticks_left - 1 });
    }

    /// Raft asks only once, and a member that has yet to apply a configuration change ignores that. All writes would then
    /// wait until the transfer is given up. A late reminder could arrive after that, and depose a leader that has stayed.
    fn remind_transferee(&mut self) {
        let raft = &mut self.raw.raft;
        let has_the_log = |to: &u64| raft.prs().get(*to).is_some_and(|its| its.matched == raft.raft_log.last_index());
        let is_early = raft.election_elapsed <= self.election_ticks / 2;
        if let Some(to) = raft.lead_transferee.filter(|to| is_early && has_the_log(to)) {
            raft.send_timeout_now(to);
        }
    }

    /// The node's present term, leader, commit index and role.
    pub fn status(&self) -> NodeStatus {
        let raft = &self.raw.raft;
        NodeStatus {
            term: Term(raft.term),
            leader: (raft.leader_id != raft::INVALID_ID).then_some(MemberId(raft.leader_id)),
            is_leader: raft.state == StateRole::Leader,
            committed: LogIndex(raft.raft_log.committed),
            has_committed_in_term: raft.commit_to_current_term(),
            is_sole_voter: self.configuration.is_sole_voter,
            is_alone: self.configuration.is_alone,
            is_learner: self.configuration.is_learner,
            is_member: self.configuration.is_member,
            takes_proposals: self.takes_proposals(),
        }
    }

    /// The current term, if this member leads.
    pub fn leads_in(&self) -> Option<Term> {
        let raft = &self.raw.raft;
        (raft.state == StateRole::Leader).then_some(Term(raft.term))
    }

    /// True if a proposal would now be appended here, or passed on to the leader.
    pub fn takes_proposals(&self) -> bool {
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => {
                raft.lead_transferee.is_none() && self.configuration.is_member && self.leaving_at.is_none()
            }
            StateRole::Follower => raft.leader_id != raft::INVALID_ID,
            StateRole::Candidate | StateRole::PreCandidate => false,
        }
    }

    /// True while there is a leader: this member leads and has a quorum, or a leader has sent something within an
    /// election timeout.
    ///
    /// In contrast, the leader in [`Node::status`] is the last one known. A learner never campaigns, so its status
    /// keeps naming a leader that is gone.
    pub fn hears_a_leader(&self) -> bool {
        let raft = &self.raw.raft;
        raft.leader_id != raft::INVALID_ID && raft.election_elapsed < self.election_ticks || self.doubts_early()
    }

    /// The voters, in order of their ids.
    pub fn voters(&self) -> &[MemberId] {
        &self.configuration.voters
    }

    /// On the leader: one of the other voters that have `index` on their disks, if they are a quorum without this member.
    pub fn others_have(&self, index: LogIndex) -> Option<MemberId> {
        let has =
            |id: &&MemberId| **id != self.id && self.raw.raft.prs().get(id.0).is_some_and(|of| of.matched >= index.0);
        let mut having = self.voters().iter().filter(has);
        let is_quorum = self.leads_in().is_some() && having.clone().count() > self.voters().len() / 2;
        having.next().copied().filter(|_| is_quorum)
    }

    fn is_learner(&self, id: u64) -> bool {
        self.configuration.learners.contains(&id)
    }

    /// Copies the configuration from raft-rs. Must be called after each change of it.
    fn read_configuration(&mut self) {
        self.configuration = Configuration::of(self.id, &self.raw.raft.prs().conf().to_conf_state());
    }

    fn draw_election_timeout(&mut self) {
        let ticks = self.election_ticks as u64;
        let extra = self.jitter.next_u64() % ticks;
        self.election_timeout_ticks = self.election_ticks + extra as usize;
    }

    fn keep_election_timeout(&mut self) {
        let raft = &self.raw.raft;
        let now = (raft.term, raft.state, raft.leader_id);
        if now != self.jitter_drawn_for {
            invariant_in_tests!(
                raft.state == StateRole::Follower || !self.is_aside,
                "a member that stands aside does not campaign"
            );
            if raft.state == StateRole::Leader {
                invariant_in_tests!(self.voters().contains(&self.id), "only a voter leads");
                invariant_in_tests!(
                    raft.raft_log.applied + 1 >= raft.raft_log.first_index(),
                    "a leader has installed its snapshot"
                );
            }
            drain::log_leader(self.id, self.jitter_drawn_for.2, raft.leader_id, raft.term);
            self.jitter_drawn_for = now;
            self.draw_election_timeout();
        }
        self.raw.raft.set_randomized_election_timeout(self.election_timeout_ticks);
    }
}

fn is_change(entry: &Entry) -> bool {
    matches!(entry.get_entry_type(), EntryType::EntryConfChange | EntryType::EntryConfChangeV2)
}

fn is_own_change(entry: &Entry) -> bool {
    const FIELD: &[u8] = br#""standbys":"#;
    is_change(entry) && entry.context.windows(FIELD.len()).any(|bytes| bytes == FIELD)
}

/// A heartbeat commits only what its follower has confirmed. If more is `committed`, its unused `index` says so, and the
/// follower knows that it is behind.
fn from_raft(messages: Vec<Message>, committed: u64) -> Vec<raftpb::Message> {
    let translate = |mut message: Message| {
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.commit < committed {
            message.index = committed;
        }
        wire::message_from_raft(message)
    };
    messages.into_iter().map(translate).collect()
}

fn committed(entry: Entry) -> Committed {
    let (index, term) = (LogIndex(entry.index), Term(entry.term));
    let outside = wire::entry_from_raft(&entry);
    let payload = match outside.data {
        None => Payload::Empty,
        Some(data) if outside.r#type == Some(raftpb::EntryType::EntryConfChange as i32) => {
            use prost::Message as _;
            Payload::ConfChange(raftpb::ConfChange::decode(data).expect("it was decoded when it entered Raft"))
        }
        Some(data) => Payload::Request(data),
    };
    Committed { index, term, payload }
}

#[cfg(test)]
mod tests;
