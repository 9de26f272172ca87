//! Lets each election explain itself: its winner logs why it came about and how long the cluster had no leader, and
//! counts that time in a metric.

use std::time::Duration;

use prometheus::{Gauge, HistogramVec};
use quorate_proto::raftpb::{Message, MessageType};
use quorate_raft::node::NodeStatus;
use quorate_runtime::clock::MonoTime;
use quorate_types::{GoDuration, MemberId};

use super::RaftLimits;

/// Why the last leader's office has ended, as far as this member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// This member has known no leader since its start.
    Start,
    Gone,
    Silent,
    Transferred,
    /// This member itself has led, and stepped down.
    Deposed,
}

impl Reason {
    /// The label in the metric, and the words in the log.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Start => ("start", "no leader was known since the start"),
            Self::Gone => ("gone", "the leader's process ended"),
            Self::Silent => ("silent", "the leader was silent"),
            Self::Transferred => ("handed_over", "the leader handed over"),
            Self::Deposed => ("deposed", "the leader lost its majority"),
        }
    }
}

/// Remembers the last sign of a working leader.
pub struct ElectionReport {
    leader: Option<MemberId>,
    seen_at: MonoTime,
    /// The reason to give if an election comes before the next sign.
    reason: Reason,
}

impl ElectionReport {
    /// Shows in `gauge` how long a leader may be silent now, and logs each change. `limit_ticks` is `None` while Raft's
    /// own timer decides.
    pub(crate) fn tell_timing(&self, limit_ticks: Option<usize>, limits: &RaftLimits, gauge: &Gauge) {
        let silence = limit_ticks.map_or(limits.election, |ticks| limits.election.min(limits.heartbeat * ticks as u32));
        let before = gauge.get();
        gauge.set(silence.as_secs_f64());
        if before != 0.0 && before != silence.as_secs_f64() {
            tracing::info!(
                silence = %GoDuration::from(silence),
                election_timeout = %GoDuration::from(limits.election),
                "the failover timing has changed: a leader is replaced after this silence"
            );
        }
    }

    pub fn new(now: MonoTime) -> Self {
        Self { leader: None, seen_at: now, reason: Reason::Start }
    }

    /// Notes messages that arrived at `now`. `raft` is Raft's status before it has handled them.
    pub fn messages(&mut self, now: MonoTime, raft: &NodeStatus, messages: &[Message]) {
        for message in messages.iter().filter(|message| message.term() >= raft.term.0) {
            let from = Some(MemberId(message.from()));
            let reason = match message.r#type() {
                MessageType::MsgTimeoutNow => Reason::Transferred,
                MessageType::MsgApp | MessageType::MsgHeartbeat => Reason::Silent,
                MessageType::MsgHeartbeatResp if raft.is_leader && raft.has_committed_in_term => {
                    self.seen_at = now;
                    continue;
                }
                _ => continue,
            };
            *self = Self { leader: from, seen_at: now, reason };
            if reason == Reason::Transferred {
                // Raft ignores the old leader from here on.
                return;
            }
        }
    }

    /// Notes that the process of `peer` has ended.
    pub fn on_gone(&mut self, peer: MemberId) {
        if self.leader == Some(peer) && self.reason == Reason::Silent {
            self.reason = Reason::Gone;
        }
    }

    /// Tells that this member, `own`, has committed the first entry of its term, so that the cluster serves again.
    pub(crate) fn on_won(&mut self, now: MonoTime, own: MemberId, raft: &NodeStatus, outages: &HistogramVec) {
        let ((label, reason), outage) = (self.reason.names(), now - self.seen_at);
        outages.with_label_values(&[label]).observe(outage.as_secs_f64());
        tracing::info!(
            local_member_id = %own,
            old_leader_member_id = %self.leader.unwrap_or_default(),
            term = raft.term.0,
            reason,
            without_service = %GoDuration::from(Duration::from_millis(outage.as_millis() as u64)),
            "won an election"
        );
        *self = Self { leader: Some(own), seen_at: now, reason: Reason::Deposed };
    }
}
