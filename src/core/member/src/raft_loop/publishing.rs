//! Publishes Raft's status to the rest of the member, and does what follows from a change of leader. These functions are a
//! part of the raft loop.

use std::sync::atomic::Ordering;

use quorate_runtime::{invariant, invariant_in_tests, mark, witness};
use quorate_types::Error;

use super::{RaftContext, RaftLoop};

impl RaftLoop {
    /// Compares Raft's status with the last one, publishes it, and does what follows from a change of leader.
    pub(super) fn refresh_status(&mut self) {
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
        invariant_in_tests!(
            !no_round || status.has_committed_in_term,
            "a leader reads alone only after a commit in its term"
        );
        self.context.status.reads_need_no_round.store(no_round, Ordering::Release);
        if status == self.raft_status {
            return;
        }
        let before = std::mem::replace(&mut self.raft_status, status);
        invariant!(status.term >= before.term, "the term never falls");
        invariant!(status.committed >= before.committed, "the commit index never falls");
        invariant_in_tests!(self.applied.0 <= status.committed, "only committed entries are applied");
        if status.is_leader {
            invariant_in_tests!(status.leader == Some(self.context.own), "a leader names itself");
            invariant_in_tests!(!status.is_learner, "a learner never leads");
            invariant_in_tests!(
                before.is_leader || status.term > self.led_term,
                "a term has one leader, and it is elected once"
            );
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

    pub(super) fn publish(&self) {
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
