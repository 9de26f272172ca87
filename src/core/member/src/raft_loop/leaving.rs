//! How a member leaves its cluster without harm to the others. These functions are a part of the raft loop.
//!
//! - A leader that is to be removed first hands leadership over.
//! - A member applies its own removal only when the remaining members no longer need its vote ([`Node::may_leave`]), or
//!   after the request timeout.
//! - A member that was removed while it was cut off hears of it from its peers.
//! - A member whose log has gone back stops.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_proto::raftpb::{ConfChangeType, MessageType};
use quorate_raft::node::Node;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{bug, invariant_in_tests, tunable};
use quorate_types::lineage::Lineage;
use quorate_types::{LogIndex, MemberId};

use super::RaftLoop;
use crate::data::lineage::{CHOOSE, request_id};
use crate::raft_loop::held::HeldChange;
use crate::stopping::{Finding, StopReason};

/// Time between two log lines about a peer that takes this member for removed. The peer says so ten times a second.
const REMOVAL_DOUBT_INTERVAL: Duration = Duration::from_secs(10);

/// This member's own removal. It is committed. It is applied once the remaining members no longer need this member's
/// vote, or at the deadline.
pub struct OwnRemoval {
    change: raftpb::ConfChange,
    reply: oneshot::Sender<raftpb::ConfState>,
    deadline: MonoTime,
}

impl RaftLoop {
    /// Handles a peer's message that this member was removed.
    ///
    /// If this member hears from a leader, it is still a member. Then the peer itself has left: it was made a cluster
    /// of its own (`--force-new-cluster`) although other members were alive. That must not stop a healthy majority, so
    /// this member logs an error and goes on. Otherwise it stops.
    pub(super) fn on_removed(&mut self, by: MemberId) {
        if !self.node.hears_a_leader() || bug!("removal-believed") {
            if !self.context.stopping.is_asked() {
                tracing::info!(%by, "a peer says that this member was removed");
                self.context.stopping.ask_removed();
            }
            return;
        }
        let now = self.context.rt.mono_now();
        // A member that was really removed may hear this from its peers while its old leader still counts as alive. So
        // the first error comes only after a while.
        let interval = tunable!("removal-doubt-interval", REMOVAL_DOUBT_INTERVAL, ms = 1_000..=10_000);
        let doubted_at = *self.removal_doubted_at.get_or_insert(now + interval);
        if now >= doubted_at {
            self.removal_doubted_at = Some(now + interval);
            tracing::error!(
                peer = %by,
                leader = ?self.raft_status.leader,
                "a peer says that this member was removed, yet this member's cluster goes on with it: the peer has left, to \
                 be a cluster of its own (--force-new-cluster). Remove the peer from this cluster"
            );
        }
    }

    /// Stops this member, and returns true, if `message` shows that its own log or its leader's has lost entries.
    pub(super) fn stops_at(&self, message: &raftpb::Message) -> bool {
        if let Some(last) = self.node.went_back(message) {
            self.on_gone_back(message, last);
            return true;
        }
        if message.r#type() == MessageType::MsgApp
            && let Some(index) = self.node.differs_at(message)
        {
            let reason = format!(
                "the leader {} has another lineage: its entry {index} differs from this member's in the same term. Was a \
                 majority rolled back? {CHOOSE}",
                MemberId(message.from())
            );
            self.context.stopping.fail_for(Finding::LostLog, reason);
            return true;
        }
        let Some(why) = self.fork_in(message) else { return false };
        self.context.stopping.fail(format!(
            "the leader {} has another lineage: {why}. Was a majority rolled back? {CHOOSE}",
            MemberId(message.from())
        ));
        true
    }

    /// Why the leader that has sent `message` cannot have the entries that this member has applied. Raft takes committed
    /// entries for equal without a look, and handshakes miss a fork that begins on open connections.
    fn fork_in(&self, message: &raftpb::Message) -> Option<String> {
        let (applied, term) = (self.applied.0.0, self.applied.1.0);
        let mut theirs = Lineage::default();
        match message.r#type() {
            MessageType::MsgApp => {
                if message.index() <= applied && (message.index(), message.log_term()) != (applied, term) {
                    theirs.reach(message.index(), message.log_term());
                }
                // Only the requests differ if both lineages began the term at one index.
                let old = message.entries.iter().take_while(|entry| entry.index() <= applied);
                old.for_each(|entry| theirs.note(entry.index(), entry.term(), request_id(entry)));
            }
            // A leader of several voters gives a read index only when it has committed an entry of its own term.
            MessageType::MsgReadIndexResp if message.term() > term && !self.raft_status.is_learner => {
                return (message.index() <= applied && message.term() >= self.node.status().term.0)
                    .then(|| format!("it lacks entry {applied} of term {term}, which this member has applied"));
            }
            _ => {}
        }
        // A deposed leader may have entries that were replaced.
        if theirs == Lineage::default() || message.term() < self.node.status().term.0 {
            return None;
        }
        let mut own = self.context.lineage.get();
        own.reach(applied, term);
        own.conflict(&theirs)
    }

    /// Stops this member, because `heartbeat` shows that its log has lost what it had confirmed.
    fn on_gone_back(&self, heartbeat: &raftpb::Message, last: LogIndex) {
        let (commit, term) = (heartbeat.commit(), heartbeat.term());
        // The last sentence is etcd's, which operators search for.
        let reason = format!(
            "this member's log has gone back: it had confirmed entry {commit} in term {term}. Was its volume rolled back? \
             Remove it from the cluster and add it anew with an empty directory, or run all members with --auto-join. \
             tocommit({commit}) is out of range [lastIndex({last})]"
        );
        self.context.stopping.fail_for(Finding::LostLog, reason);
    }

    /// Applies a committed membership change, which the apply loop has reached. This member's own removal may have to
    /// wait.
    pub(super) fn on_conf_change(&mut self, change: raftpb::ConfChange, reply: oneshot::Sender<raftpb::ConfState>) {
        invariant_in_tests!(
            self.node.awaits_change(),
            "Raft has handed out the change that the apply loop has reached"
        );
        invariant_in_tests!(self.own_removal.is_none(), "the apply loop waits for each change");
        if removes(&change, self.context.own) && !self.node.may_leave() {
            let deadline = self.context.rt.mono_now() + self.context.limits.request_timeout;
            self.own_removal = Some(OwnRemoval { change, reply, deadline });
        } else {
            self.apply_conf_change(&change, reply);
        }
    }

    fn apply_conf_change(&mut self, change: &raftpb::ConfChange, reply: oneshot::Sender<raftpb::ConfState>) {
        match self.node.apply_conf_change(change) {
            Ok(conf_state) => {
                self.configured_at = self.node.status().committed;
                // The apply loop waits for this response before it applies anything else.
                let _ = reply.send(conf_state);
                if removes(change, self.context.own) {
                    self.context.status.removed.store(true, Ordering::Release);
                }
                self.refresh_status();
            }
            Err(error) => {
                tracing::error!(error = %error, "raft refuses a committed membership change; this member stops");
                self.context.stopping.ask(StopReason::Failed(error.to_string()));
            }
        }
    }

    /// Applies this member's own removal, if it is committed and need not wait any more.
    pub(super) fn leave_if_possible(&mut self) {
        let now = self.context.rt.mono_now();
        let node = &mut self.node;
        let ready = self.own_removal.take_if(|removal| node.may_leave() || removal.deadline <= now);
        if let Some(OwnRemoval { change, reply, .. }) = ready {
            self.apply_conf_change(&change, reply);
        }
    }
}

fn removes(change: &raftpb::ConfChange, id: MemberId) -> bool {
    change.r#type() == ConfChangeType::ConfChangeRemoveNode && change.node_id() == id.0
}

/// Hands leadership over if the next change removes this member, `own`, which leads. Returns true if the change has to
/// wait for that.
///
/// If no member takes over, the loop tries again until the change's deadline. The leader must not propose its own
/// removal: it could not stay until the others know for certain that the removal is committed.
pub(super) fn transfer_first(node: &mut Node, own: MemberId, held: &HeldChange) -> bool {
    if !held.removes(own) {
        return false;
    }
    let Some(successor) = node.successor() else { return false };
    tracing::info!(local_member_id = %own, transferee_member_id = %successor, "leadership is handed over before this member is removed");
    node.transfer_leader(successor);
    true
}
