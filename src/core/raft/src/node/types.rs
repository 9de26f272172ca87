//! The inputs and results of a `Node`: its initial state, the work that it hands out, and its status.
//!
//! In `quorate-member`, the start (`bootstrap`) fills in `NodeConfig`, and the raft loop (`raft_loop`) does the
//! `ReadyWork`.

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_types::{LogIndex, MemberId, Term};

use crate::log::EntryId;
use crate::wire;

/// The settings and the recovered state from which a node starts.
#[derive(Debug)]
pub struct NodeConfig {
    /// This member's id.
    pub id: MemberId,
    /// Ticks without a leader until an election starts. The real timeout is random, between one and two times this
    /// number.
    pub election_ticks: usize,
    /// Ask the other voters before raising the term (Raft thesis 9.6).
    pub pre_vote: bool,
    /// As the leader, announce each commit at once. Otherwise followers hear of it with the next entries or heartbeat.
    pub announces_commits: bool,
    /// The last entry that the state machine holds.
    pub applied: LogIndex,
    /// Index and term of the last entry before `entries`.
    pub base: EntryId,
    /// The entries that were recovered from the log.
    pub entries: Vec<raftpb::Entry>,
    /// The hard state that was recovered from the log.
    pub hard_state: raftpb::HardState,
    /// The configuration after the entry `applied`.
    pub conf_state: raftpb::ConfState,
}

/// The node cannot start from the recovered state, or refuses a configuration change.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// An entry of the log has no equivalent in raft-rs.
    #[error(transparent)]
    Wire(#[from] wire::WireError),
    /// raft-rs refuses the configuration.
    #[error("raft refuses the configuration: {0}")]
    Refused(String),
}

/// A committed entry, ready to be applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    /// The entry's index.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of a committed entry.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Payload {
    /// No content: the first entry of a leader's term, or the entry that replaced a refused configuration change.
    Empty,
    /// An encoded `InternalRaftRequest`.
    Request(Bytes),
    /// A configuration change.
    ConfChange(raftpb::ConfChange),
}

/// What the caller has to do: one `Ready` of raft-rs, in etcd's types.
#[derive(Debug)]
pub struct ReadyWork {
    /// Identifies this work in [`Node::on_persisted`](super::Node::on_persisted).
    pub number: u64,
    /// Messages to send now.
    pub messages: Vec<raftpb::Message>,
    /// Messages to send once everything here, and all work before it, is durable.
    pub messages_when_durable: Vec<raftpb::Message>,
    /// A snapshot to install before anything else here. It replaces the whole log and the database.
    pub snapshot: Option<raftpb::SnapshotMetadata>,
    /// The hard state to write, if it has changed.
    pub hard_state: Option<raftpb::HardState>,
    /// Entries to write.
    pub entries: Vec<raftpb::Entry>,
    /// If true, the writes must be synced before [`Node::on_persisted`](super::Node::on_persisted). If false, only the
    /// commit index has changed, and needs no sync.
    pub must_sync: bool,
    /// True if the new commit index is the first to cover some configuration change. Until that commit index is durable
    /// on this member, no other member may be told of it, and nothing here may be applied.
    ///
    /// Reason: a member that hears of its own removal leaves for good. If this member then lost the commit index, it
    /// would wait for the vote of the removed member for ever: until a change is applied, elections go by the old
    /// configuration.
    pub commits_change: bool,
    /// Committed entries to apply, in order.
    pub committed: Vec<Committed>,
    /// Confirmed read indexes, each paired with the `context` that was passed to
    /// [`Node::read_index`](super::Node::read_index).
    pub reads: Vec<(u64, LogIndex)>,
}

/// What the node knows of the cluster, for status and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The current term.
    pub term: Term,
    /// The leader, if it is known.
    pub leader: Option<MemberId>,
    /// This member is the leader.
    pub is_leader: bool,
    /// The index of the last committed entry.
    pub committed: LogIndex,
    /// An entry of the current term is committed. Only then can a leader confirm reads.
    pub has_committed_in_term: bool,
    /// This member is the only voter.
    pub is_sole_voter: bool,
    /// This member is the only one in the configuration; there is no learner either.
    pub is_alone: bool,
    /// This member is a learner.
    pub is_learner: bool,
    /// This member is a voter or a learner. If it is neither, it cannot vote, and its proposals reach no leader.
    pub is_member: bool,
    /// A proposal would now be appended here, or passed on to the leader.
    pub takes_proposals: bool,
}

/// What the leader knows of the log of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// The peer's id.
    pub id: MemberId,
    /// The last entry that is known to be on the peer's disk and equal to the leader's.
    pub matched: LogIndex,
    /// The commit index that the peer has reported. If it covers a configuration change, the peer has durably recorded
    /// that the change is committed. 0 if the peer has reported none; members of etcd never report one.
    pub committed: LogIndex,
    /// The peer is a learner, so it does not vote.
    pub is_learner: bool,
    /// The leader has heard from the peer since its last check, at most an election timeout ago.
    pub is_active: bool,
}
