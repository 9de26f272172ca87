//! Moves proposals into Raft: those of this member's callers, and on the leader those that other members have forwarded.
//! These functions are a part of the raft loop.

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::mpsc;
use quorate_runtime::{bug, invariant_in_tests, mark};
use quorate_types::{Error, Term};

use super::RaftLoop;
use super::held::{self, ProposedChange};
use super::leaving::transfer_first;
use crate::shared::messages::{Proposal, RaftToApply};

impl RaftLoop {
    /// When the held proposals are due, if the leader waits for further ones. It does so only while earlier entries are not
    /// committed, so a lone client never waits.
    fn gathers_until(&self) -> Option<MonoTime> {
        let due_at = self.appended_at? + self.context.limits.batch_delay_max;
        let is_under_way = self.raft_status.is_leader && self.node.status().committed < self.node.last_index();
        (is_under_way && self.held.is_small_batch() && self.context.rt.mono_now() < due_at).then_some(due_at)
    }

    /// Proposes or holds a message that another member has forwarded to this member as its leader.
    pub(super) fn on_forwarded(&mut self, message: raftpb::Message) {
        let is_taken = self.node.takes_proposals() && !self.leads_with_a_full_queue();
        let is_gathered = self.held.has_room_for(&message) && self.gathers_until().is_some();
        if is_taken && !is_gathered && !held::changes_members(&message) {
            if bug!("forwarded-twice") {
                self.step(message.clone());
            }
            self.step(message);
        } else {
            // The other member's caller waits as long as this member's callers do.
            self.held.hold_forwarded(message, self.context.rt.mono_now() + self.context.limits.request_timeout);
        }
    }

    /// Such a leader holds all requests until it has applied some entries.
    fn leads_with_a_full_queue(&self) -> bool {
        self.raft_status.is_leader && self.queues.is_apply_full()
    }

    pub(super) fn hold_proposals(&mut self, proposals: &mut mpsc::Receiver<Proposal>) {
        while self.held.has_room()
            && let Ok(proposal) = proposals.try_recv()
        {
            self.held.hold(proposal);
        }
    }

    /// Proposes the held requests and those in the queue, as one batch.
    pub(super) fn take_proposals(&mut self, proposals: &mut mpsc::Receiver<Proposal>) {
        if self.raft_status.takes_proposals {
            self.hold_proposals(proposals);
            self.propose_held();
        }
    }

    /// Proposes everything that Raft takes now. The rest stays held.
    pub(super) fn propose_held(&mut self) {
        self.held.refuse_other_terms(self.node.leads_in());
        self.gathered_until = None;
        if !self.node.takes_proposals() || self.held.is_empty() {
            return;
        }
        self.gathered_until = self.gathers_until();
        if self.gathered_until.is_some() {
            mark!("proposals_gathered");
            return;
        }
        self.propose_batch();
    }

    /// See [`RaftCommand::ProposeAtOnce`](crate::shared::messages::RaftCommand::ProposeAtOnce).
    pub(super) fn propose_at_once(&mut self, term: Term, data: Bytes, proposals: &mut mpsc::Receiver<Proposal>) {
        if self.node.leads_in() != Some(term) || !self.node.takes_proposals() || self.leads_with_a_full_queue() {
            return;
        }
        self.hold_proposals(proposals);
        self.held.refuse_other_terms(Some(term));
        self.propose_batch();
        // A membership change in that batch may have begun a transfer.
        let _ = self.node.takes_proposals() && self.node.propose([data]);
    }

    fn propose_batch(&mut self) {
        while !self.leads_with_a_full_queue()
            && let Some(message) = self.held.take_forwarded()
        {
            self.step(message);
        }
        self.held.refuse_regranted(|index| self.node.data_after(index));
        if self.held.requests().len() > 0 && !self.leads_with_a_full_queue() && self.node.propose(self.held.requests())
        {
            let waiters = self.held.take_waiters();
            let _ = self.context.to_apply.send(RaftToApply::Proposed(waiters, self.node.binds_proposals_to()));
        }
        self.propose_changes();
    }

    fn propose_changes(&mut self) {
        while self.node.takes_proposals()
            && !self.node.is_changing()
            && let Some(next) = self.held.next_change()
        {
            if transfer_first(&mut self.node, self.context.own, next) {
                return;
            }
            if self.node.leads_in().is_some() && next.is_outdated(self.node.voters().len()) {
                tracing::warn!("rejecting member add request; the voters have changed since it was checked");
                self.held.refuse_change(Error::MemberNotEnoughStarted);
                continue;
            }
            match self.held.take_change() {
                Some(ProposedChange::Ours(change, waiter)) => {
                    let taken = self.node.propose_conf_change(&change);
                    invariant_in_tests!(taken, "Raft said that it takes proposals");
                    // Never repeated: the change was checked against members that may be lost with the leader.
                    let _ = self.context.to_apply.send(RaftToApply::Proposed(vec![waiter], None));
                }
                Some(ProposedChange::Forwarded(message)) => self.step(*message),
                None => unreachable!("`next_change` has returned one"),
            }
        }
    }
}
