//! Keeps the trouble of this member's disks from the others: a leader hands over if its log is much slower than theirs
//! (`slow_disk`), if it cannot apply, if its database is damaged, or if it is to step aside. `log_stall` does so for a write that hangs.
//!
//! A hand-over costs a moment without writes, and does not help if the successor fares alike. So after each change of
//! leader the next hand-over has to wait twice as long.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, mark};
use quorate_types::{GoDuration, LogIndex, MemberId};

use super::RaftLoop;

/// A change of leader is remembered for this many election timeouts.
const REMEMBERED_TIMEOUTS: u32 = 300;
/// The longest pause between two hand-overs is two to this power, in election timeouts.
const DOUBLINGS_MAX: usize = 6;
/// A leader that cannot apply renews no lease, so its pause is at most this many election timeouts.
const STALLED_PAUSE_TIMEOUTS: u32 = 2;

/// What the raft loop remembers for these decisions.
#[derive(Default)]
pub struct OwnTrouble {
    /// The times of the last changes of leader, the newest last.
    changes: VecDeque<MonoTime>,
    /// Since when the apply loop has waited for the disk after this entry.
    stall: Option<(MonoTime, LogIndex)>,
    has_told_of_stall: bool,
    has_handed_over_in_stall: bool,
}

impl OwnTrouble {
    pub fn on_new_leader(&mut self, now: MonoTime) {
        if self.changes.len() == DOUBLINGS_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(now);
    }

    /// How long the present leader has led, and how long it must lead before it hands over.
    fn term_and_pause(&self, now: MonoTime, election: Duration) -> (Duration, Duration) {
        let count = self.changes.iter().filter(|at| now - **at < REMEMBERED_TIMEOUTS * election).count();
        let pause =
            if count < 2 || bug!("hand-overs-without-a-pause") { Duration::ZERO } else { election * (1 << count) };
        (self.changes.back().map_or(Duration::MAX, |at| now - *at), pause)
    }
}

impl RaftLoop {
    /// Called after each write of the log.
    pub(super) fn hand_over_if_slow(&mut self) {
        let now = self.context.rt.mono_now();
        let Some((faster, took)) = self.slow_disk.end(now, &self.context.limits) else { return };
        let (led_for, pause) = self.trouble.term_and_pause(now, self.context.limits.election);
        if self.may_hand_over() && led_for >= pause {
            tracing::warn!(
                local_member_id = %self.context.own,
                transferee_member_id = %faster,
                took = %GoDuration::from(took),
                "this member's disk is much slower than the others': leadership is handed over"
            );
            self.node.transfer_leader(faster);
        }
    }

    /// Called at each tick.
    pub(super) fn look_at_own_trouble(&mut self, now: MonoTime) {
        self.hand_over_if_not_applying(now);
        self.hand_over_if_damaged(now);
        let status = &self.context.status;
        let is_wanted = status.is_to_step_aside.load(Ordering::Acquire);
        if self.node.leads_in().is_some() {
            if let Some(successor) = self.live_successor().filter(|_| is_wanted) {
                self.node.transfer_leader(successor);
            }
        } else if status.is_aside.swap(is_wanted, Ordering::AcqRel) != is_wanted {
            self.node.stand_aside(is_wanted);
            self.context.metrics.stepped_aside.set(is_wanted.into());
        }
    }

    fn hand_over_if_not_applying(&mut self, now: MonoTime) {
        let (applied, election) = (self.applied.0, self.context.limits.election);
        let waits = self.context.status.apply_waits_for_disk.load(Ordering::Relaxed);
        let going_on = self.trouble.stall.filter(|(_, after)| *after == applied);
        self.trouble.stall = waits.then(|| going_on.unwrap_or((now, applied)));
        let Some(stalled) = self.trouble.stall.map(|(since, _)| now - since).filter(|time| *time >= election) else {
            (self.trouble.has_told_of_stall, self.trouble.has_handed_over_in_stall) = (false, false);
            return;
        };
        if !std::mem::replace(&mut self.trouble.has_told_of_stall, true) {
            let stalled_ms = stalled.as_millis();
            tracing::warn!(stalled_ms, "committed entries cannot be applied: the database waits for its disk");
        }
        let (led_for, pause) = self.trouble.term_and_pause(now, election);
        // Its predecessor could not know of the stall. Only once, or stalled members would pass the lead round for ever.
        let passes_on = stalled > led_for && !self.trouble.has_handed_over_in_stall;
        let is_due = passes_on || led_for >= pause.min(STALLED_PAUSE_TIMEOUTS * election);
        if let Some(successor) = self.live_successor().filter(|_| is_due && !bug!("leader-stays-without-applying")) {
            self.trouble.has_handed_over_in_stall = true;
            mark!("leader_that_cannot_apply_lets_go");
            tracing::warn!(
                local_member_id = %self.context.own,
                transferee_member_id = %successor,
                "this member cannot apply entries: leadership is handed over"
            );
            self.node.transfer_leader(successor);
        }
    }

    /// A damaged leader can send no snapshot, and its own repair may wait for the members that need one.
    fn hand_over_if_damaged(&mut self, now: MonoTime) {
        if self.context.stopping.damage().is_none() {
            return;
        }
        let (led_for, pause) = self.trouble.term_and_pause(now, self.context.limits.election);
        if let Some(successor) = self.live_successor().filter(|_| led_for >= pause) {
            tracing::warn!(
                local_member_id = %self.context.own,
                transferee_member_id = %successor,
                "this member's database is damaged: leadership is handed over"
            );
            self.node.transfer_leader(successor);
        }
    }

    fn may_hand_over(&self) -> bool {
        self.raft_status.is_leader && self.node.takes_proposals()
    }

    /// A voter that can take over at once. A hand-over to any other would stop the writes for an election timeout.
    fn live_successor(&self) -> Option<MemberId> {
        let successor = self.node.successor().filter(|_| self.may_hand_over())?;
        let peer = self.node.progress().into_iter().find(|peer| peer.id == successor)?;
        (peer.is_active && peer.matched >= self.raft_status.committed).then_some(successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_with_each_change_of_leader_and_ends_after_five_quiet_minutes() {
        let (mut trouble, second) = (OwnTrouble::default(), Duration::from_secs(1));
        let at = |secs: u32| MonoTime::from_nanos(0) + secs * second;
        let pauses = [0, 1, 2, 3, 4, 5, 6].map(|secs| {
            trouble.on_new_leader(at(secs));
            trouble.term_and_pause(at(secs), second).1.as_secs()
        });
        assert_eq!(pauses, [0, 4, 8, 16, 32, 64, 64]);
        assert_eq!(trouble.term_and_pause(at(306), second), (300 * second, Duration::ZERO));
    }
}
