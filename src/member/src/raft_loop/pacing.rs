//! Slows the faster members of an overloaded cluster down to the speed of a somewhat slower voter.
//!
//! Each member admits writes as fast as it applies them (`write_queue`), so the fastest one would set the rate. Followers
//! tell their lag in their answers to heartbeats, and the leader tells the largest lag in its heartbeats. Both use
//! `log_term`, which Raft ignores in these messages. The further a member is ahead, the more its apply loop rests.

use std::time::Duration;

use quorate_proto::raftpb::{Message, MessageType};
use quorate_runtime::bug;
use quorate_types::MemberId;

use crate::health::Backlog;

/// A voter with this lag or this stall is sick, and nobody waits for it.
const LAG_MAX: Duration = Duration::from_secs(7);
const STALL_MAX: Duration = Duration::from_millis(500);
/// The lag of the member that sets the rate swings below this. Rests of one with more would only delay its clients.
const OWN_LAG_MAX: Duration = Duration::from_millis(1500);
/// Equal members differ by so much, or by a tick, because a told lag is a few ticks old.
const LEAD_MIN: Duration = Duration::from_millis(300);
/// Rest shows in the slower voter's lag only a second later. With a steeper rise, the write rate would swing.
const LEAD_PER_PERCENT: Duration = Duration::from_millis(20);
/// So a much slower voter costs at most a third of the write rate.
const PERCENT_MAX: u32 = 50;

/// What the raft loop remembers of the voters' lags.
#[derive(Debug, Default)]
pub struct Pacing {
    /// This member's lag, or zero if it is sick.
    own: Duration,
    /// The largest lag that was told since the last tick, and in the tick before. A heartbeat may just miss a tick.
    told: [Duration; 2],
}

impl Pacing {
    /// Notes the lag that a heartbeat or its answer tells.
    pub(crate) fn on_message(&mut self, is_voter: impl Fn(MemberId) -> bool, message: &Message) {
        let is_heartbeat = matches!(message.r#type(), MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResp);
        if is_heartbeat && message.log_term() != 0 && is_voter(MemberId(message.from())) {
            self.told[0] = self.told[0].max(Duration::from_millis(message.log_term()));
        }
    }

    /// Notes a tick. Returns how long the apply loop should rest under overload, in percent of its time at work.
    pub(crate) fn on_tick(&mut self, tick: Duration, Backlog { lag, stall }: Backlog, is_serving: bool) -> u32 {
        self.own = if is_serving && lag < LAG_MAX && stall < STALL_MAX { lag } else { Duration::ZERO };
        let lead = self.largest_told().saturating_sub(lag + LEAD_MIN.max(tick));
        self.told = [Duration::ZERO, self.told[0]];
        let percent = lead.div_duration_f64(LEAD_PER_PERCENT) as u32;
        if lag >= OWN_LAG_MAX || bug!("fastest-member-sets-the-rate") { 0 } else { percent.min(PERCENT_MAX) }
    }

    fn largest_told(&self) -> Duration {
        self.told[0].max(self.told[1])
    }

    /// Writes the lags into heartbeats and their answers.
    pub fn stamp(&self, messages: &mut [Message]) {
        for message in messages {
            let lag = match message.r#type() {
                MessageType::MsgHeartbeatResp => self.own,
                MessageType::MsgHeartbeat => self.own.max(self.largest_told()),
                _ => continue,
            };
            message.log_term = (lag > LEAD_MIN).then_some(lag.as_millis() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(lag_ms: u64, stall_ms: u64) -> Backlog {
        Backlog { lag: Duration::from_millis(lag_ms), stall: Duration::from_millis(stall_ms) }
    }

    /// The rests of a leader and two followers after five ticks.
    fn rests(members: &mut [Pacing; 3], backlogs: [Backlog; 3], is_voter: bool) -> [u32; 3] {
        let mut percents = [0; 3];
        for _ in 0..5 {
            percents =
                [0, 1, 2].map(|member| members[member].on_tick(Duration::from_millis(100), backlogs[member], true));
            for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
                let kind = if from == 0 { MessageType::MsgHeartbeat } else { MessageType::MsgHeartbeatResp };
                let mut messages = [Message { r#type: Some(kind.into()), ..Message::default() }];
                members[from].stamp(&mut messages);
                members[to].on_message(|_| is_voter, &messages[0]);
            }
        }
        percents
    }

    #[test]
    fn a_member_rests_by_its_lead_over_the_slowest_voter() {
        let mut members = Default::default();
        for (lags_ms, expected) in [
            ([200, 500, 1000], [25, 10, 0]),
            ([6000, 200, 1500], [0, 50, 0]),
            ([3000, 3100, 3200], [0; 3]),
            ([0, 0, 0], [0; 3]),
        ] {
            assert_eq!(rests(&mut members, lags_ms.map(|lag_ms| backlog(lag_ms, 0)), true), expected, "{lags_ms:?}");
        }
    }

    #[test]
    fn one_long_tick_is_no_lead_and_a_stale_member_tells_no_lag() {
        let mut pacing = Pacing { told: [Duration::from_secs(1); 2], ..Pacing::default() };
        assert_eq!(pacing.on_tick(Duration::from_millis(500), backlog(500, 0), false), 0);
        assert_eq!(pacing.own, Duration::ZERO);
    }

    #[test]
    fn nobody_rests_for_a_sick_voter_or_a_learner() {
        for (slowest, is_voter) in [(backlog(7000, 0), true), (backlog(2000, 500), true), (backlog(2000, 0), false)] {
            assert_eq!(rests(&mut Default::default(), [backlog(0, 0), backlog(0, 0), slowest], is_voter), [0; 3]);
        }
    }
}
