//! Lets an overloaded cluster pause its writes now and then, so that a somewhat slower voter keeps up.
//!
//! Each member admits writes as fast as it applies them (`write_queue`), so the fastest one sets the rate. Followers tell
//! their lag in their answers to heartbeats, and the leader tells the pauses in its heartbeats. Both use `reject_hint`, which
//! Raft ignores in these messages. A voter that falls behind in spite of the pauses is sick, and causes no more of them.

use std::time::Duration;

use quorate_proto::raftpb::{Message, MessageType};
use quorate_runtime::bug;
use quorate_runtime::clock::MonoTime;
use quorate_types::{MemberId, Term};

use crate::calls::write_queue::LAG_HIGH;
use crate::health::Backlog;

/// A voter that keeps applying with a lag in this range causes pauses.
const LAGS: std::ops::Range<Duration> = Duration::from_secs(1)..Duration::from_secs(7);
const STALL_MAX: Duration = Duration::from_millis(500);
/// A pause is longer than the usual backlog, or no member would be idle in it.
const PAUSE: Duration = Duration::from_millis(700);
/// At most one pause begins in this time. With the backlog that lasts into a pause, the rate falls by a third.
const CYCLE: Duration = Duration::from_millis(1300);

/// What the raft loop remembers for the pauses.
#[derive(Debug, Default)]
pub struct Pacing {
    /// This member's lag, or zero if it does not apply.
    own_lag: Duration,
    /// True if a voter has told a lag in [`LAGS`] since the last tick.
    is_asked: bool,
    /// When the last pause began.
    began_at: Option<MonoTime>,
    /// When the present pause ends at the latest.
    ends_at: Option<MonoTime>,
}

impl Pacing {
    /// Notes a message that has arrived at `now`.
    pub fn on_message(&mut self, now: MonoTime, term: Term, is_voter: impl Fn(MemberId) -> bool, message: &Message) {
        let told = Duration::from_millis(message.reject_hint());
        match message.r#type() {
            MessageType::MsgHeartbeatResp => {
                self.is_asked |= LAGS.contains(&told) && is_voter(MemberId(message.from()))
            }
            MessageType::MsgHeartbeat if message.term() >= term.0 => {
                self.began_at = if told.is_zero() || self.ends_at.is_some() { self.began_at } else { Some(now) };
                self.ends_at = (!told.is_zero()).then(|| now + told.min(PAUSE));
            }
            _ => {}
        }
    }

    /// Notes a tick, and returns true during a pause.
    pub fn on_tick(&mut self, now: MonoTime, is_leader: bool, backlog: Backlog) -> bool {
        self.own_lag = if backlog.stall < STALL_MAX { backlog.lag } else { Duration::ZERO };
        let is_asked = std::mem::take(&mut self.is_asked) || LAGS.contains(&self.own_lag);
        // With long ticks, such as heartbeats of 500 ms, one pause would otherwise follow the other without a gap.
        let may_begin = is_leader && self.ends_at.is_none() && self.began_at.is_none_or(|at| now - at >= CYCLE);
        if is_asked && may_begin && !bug!("fastest-member-sets-the-rate") {
            (self.began_at, self.ends_at) = (Some(now), Some(now + PAUSE));
        }
        self.ends_at.take_if(|at| *at <= now);
        self.ends_at.is_some()
    }

    /// The backlog by which an open queue admits writes. It is not small after a pause, or the queue would make up for
    /// that. Only a member that is idle between two pauses admits more than before.
    pub fn backlog_for_writes(&self, now: MonoTime, own: Option<Backlog>) -> Option<Backlog> {
        let lasts = LAG_HIGH + if own.is_some() { CYCLE } else { PAUSE };
        let is_paced = self.began_at.is_some_and(|at| now - at < lasts);
        let Backlog { lag, stall } = own.unwrap_or_default();
        if is_paced { Some(Backlog { lag: lag.max(LAG_HIGH), stall }) } else { own }
    }

    /// Writes this member's lag and the rest of the pause into heartbeats and their answers.
    pub fn stamp(&self, now: impl Fn() -> MonoTime, messages: &mut [Message]) {
        for message in messages {
            let told = match message.r#type() {
                MessageType::MsgHeartbeatResp => Some(self.own_lag).filter(|lag| LAGS.contains(lag)),
                MessageType::MsgHeartbeat => self.ends_at.map(|at| at - now().min(at)),
                _ => continue,
            };
            message.reject_hint = told.map(|time| time.as_millis() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each of 16 ticks, whether a leader and a follower pause.
    fn pauses(lag_ms: u64, stall_ms: u64, is_voter: bool) -> [String; 2] {
        let backlog = Backlog { lag: Duration::from_millis(lag_ms), stall: Duration::from_millis(stall_ms) };
        let (mut leader, mut follower, mut seen) =
            (Pacing::default(), Pacing::default(), [String::new(), String::new()]);
        for tick in 0..16 {
            let now = MonoTime::from_nanos(tick * 100_000_000);
            let send = |from: &Pacing, to: &mut Pacing, kind: MessageType| {
                let mut messages = [Message { r#type: Some(kind.into()), ..Message::default() }];
                from.stamp(|| now, &mut messages);
                to.on_message(now, Term(0), |_| is_voter, &messages[0]);
            };
            seen[0].push(if leader.on_tick(now, true, Backlog::default()) { 'x' } else { '.' });
            send(&leader, &mut follower, MessageType::MsgHeartbeat);
            seen[1].push(if follower.on_tick(now, false, backlog) { 'x' } else { '.' });
            send(&follower, &mut leader, MessageType::MsgHeartbeatResp);
        }
        seen
    }

    #[test]
    fn long_ticks_leave_a_tick_between_two_pauses() {
        let (mut leader, backlog) = (Pacing::default(), Backlog { lag: LAGS.start, stall: Duration::ZERO });
        let pauses = [0, 1, 2, 3].map(|tick| leader.on_tick(MonoTime::from_nanos(tick * 650_000_000), true, backlog));
        assert_eq!(pauses, [true, true, false, true]);
    }

    #[test]
    fn all_pause_together_for_a_slower_voter_and_not_for_a_sick_one() {
        assert_eq!(pauses(1000, 0, true), [".xxxxxxx......xx"; 2]);
        for (lag_ms, stall_ms, is_voter) in [(900, 0, true), (7000, 0, true), (2000, 500, true), (2000, 0, false)] {
            assert_eq!(pauses(lag_ms, stall_ms, is_voter), ["................"; 2]);
        }
    }
}
