//! Derives from the messages of other members: the number of appends (`append_traffic`), the age of this member's state
//! (`read_age`), and whether the others may have a quorum without it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::raftpb::{Message, MessageType};
use quorate_raft::node::{Node, NodeStatus};
use quorate_runtime::clock::MonoTime;
use quorate_types::{LogIndex, MemberId};

use crate::status::PublishedStatus;
use crate::status::health::policy::Role;

/// Remembers when each follower last sent a message.
pub struct PeerContacts {
    status: Arc<PublishedStatus>,
    /// While this member leads: the time of each follower's last message in this term.
    followers: BTreeMap<MemberId, MonoTime>,
    /// The peers whose process has ended and that are not back, each with the time of that news.
    gone: BTreeMap<MemberId, MonoTime>,
    /// The commit index that a leader has announced last, and when.
    announced: Option<(MonoTime, LogIndex)>,
}

impl PeerContacts {
    /// Begins without a message from any member.
    pub fn new(status: &Arc<PublishedStatus>) -> Self {
        Self { status: Arc::clone(status), followers: BTreeMap::new(), gone: BTreeMap::new(), announced: None }
    }

    /// Notes messages that arrived at `now`. `raft` is Raft's status before it has handled them.
    pub fn messages(&mut self, now: MonoTime, raft: &NodeStatus, messages: &[Message]) {
        self.status.appends.receive(now, messages);
        self.gone.retain(|peer, _| messages.iter().all(|message| message.from() != peer.0));
        if raft.is_leader {
            let in_term = messages.iter().filter(|message| message.term() == raft.term.0);
            self.followers.extend(in_term.map(|message| (MemberId(message.from()), now)));
            return;
        }
        self.followers.clear();
        let is_leaders = |message: &&Message| {
            matches!(message.r#type(), MessageType::MsgApp | MessageType::MsgHeartbeat) && message.term() >= raft.term.0
        };
        // A heartbeat's `index` is the leader's commit index, if this member lacks entries.
        let committed = |message: &Message| match message.r#type() {
            MessageType::MsgHeartbeat => message.commit().max(message.index()),
            _ => message.commit(),
        };
        if let Some(committed) = messages.iter().filter(is_leaders).map(committed).max() {
            self.status.read_age.note(now, LogIndex(committed));
            self.announced = Some((now, LogIndex(committed)));
        }
    }

    /// When the leader has last announced a commit, if this member's log still ends before it, at `last`.
    pub fn committed_beyond(&self, last: LogIndex) -> Option<MonoTime> {
        self.announced.filter(|(_, committed)| *committed > last).map(|(at, _)| at)
    }

    /// Notes that the process of `peer` has ended.
    pub fn on_gone(&mut self, now: MonoTime, peer: MemberId) {
        self.gone.insert(peer, now);
    }

    /// Notes which of those peers are connected again. A follower sends no message of Raft to another one.
    pub fn look_for_returns(&mut self, active_since: impl Fn(MemberId) -> Option<MonoTime>) {
        self.gone.retain(|peer, gone_at| active_since(*peer).is_none_or(|since| since <= *gone_at));
    }

    /// This member's place in the cluster, as far as it knows.
    pub fn role(&self, node: &Node) -> Role {
        let others = node.voters().iter().filter(|id| **id != self.status.own() && !self.gone.contains_key(id));
        match node.status() {
            NodeStatus { is_leader: true, .. } => Role::Leader,
            NodeStatus { leader: Some(_), .. } => Role::Follower,
            _ if others.count() > node.voters().len() / 2 => Role::CutOff,
            _ => Role::Stranded,
        }
    }

    /// True if this leader has heard `peer` within `limit`.
    pub fn hears(&self, peer: MemberId, now: MonoTime, limit: Duration) -> bool {
        self.followers.get(&peer).is_some_and(|at| now - *at <= limit)
    }

    /// If this member leads, notes the last time at which a quorum is known to have followed it.
    pub fn tick(&self, now: MonoTime, raft: &NodeStatus, node: &Node) {
        if !raft.is_leader {
            return;
        }
        let own = self.status.own();
        let voters = node.progress().into_iter().filter(|peer| !peer.is_learner);
        let heard = voters.map(|peer| if peer.id == own { Some(now) } else { self.followers.get(&peer.id).copied() });
        let mut heard: Vec<_> = heard.collect();
        heard.sort_unstable();
        // The voters that were heard most recently form a quorum. This is the oldest time among them.
        if let Some(at) = heard.get(heard.len().saturating_sub(1) / 2).copied().flatten() {
            self.status.read_age.note(at, raft.committed);
        }
    }
}
