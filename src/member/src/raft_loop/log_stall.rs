//! Makes a leader hand leadership over when its disk hangs. `log_writer` reports the begin and end of each write, and
//! the raft loop checks on each tick.
//!
//! While a write of the log is under way, the leader puts nothing new into the log. So a leader whose disk hangs stops
//! the whole cluster, although the other members could go on without it. In etcd a hanging write also stops the
//! leader's heartbeats, and the others elect another leader. Here heartbeats continue, so no election begins.
//!
//! Instead, once a write has taken longer than an election timeout, the leader hands over to a voter that has the whole
//! log on its disk: that voter's disk works. If there is no such voter, all disks are slow, and another leader would do
//! no better.

use std::time::Duration;

use quorate_raft::node::Node;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, mark};
use quorate_types::MemberId;

/// Remembers when the current write of the log began.
#[derive(Default)]
pub struct LogStall {
    since: Option<MonoTime>,
}

impl LogStall {
    /// Notes that a write begins.
    pub fn begin(&mut self, now: MonoTime) {
        self.since = Some(now);
    }

    /// Notes that the write has ended.
    pub fn end(&mut self) {
        self.since = None;
    }

    /// Notes that the whole process has stood still for `pause`. That is not the disk's fault.
    pub fn on_pause(&mut self, pause: Duration, now: MonoTime) {
        self.since = self.since.map(|since| (since + pause).min(now));
    }

    /// Hands leadership over if this member, `own`, leads and its write has taken longer than `limit`. The raft loop
    /// calls this on each tick.
    pub fn hand_over_if_stalled(&self, node: &mut Node, own: MemberId, now: MonoTime, limit: Duration) {
        let Some(stalled) = self.since.map(|since| now - since).filter(|stalled| *stalled > limit) else { return };
        let Some(successor) = node.complete_successor().filter(|_| !bug!("leader-keeps-a-hanging-disk")) else {
            return;
        };
        mark!("leader_with_a_hanging_disk_lets_go");
        tracing::warn!(
            local_member_id = %own,
            transferee_member_id = %successor,
            stalled_ms = stalled.as_millis(),
            "a write of the log hangs: leadership is handed over"
        );
        node.transfer_leader(successor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_process_does_not_count_as_time_of_the_write() {
        let (mut stall, second) = (LogStall::default(), Duration::from_secs(1));
        let at = |secs: u32| MonoTime::from_nanos(0) + secs * second;
        stall.on_pause(second, at(1));
        assert_eq!(stall.since, None);
        stall.begin(at(1));
        stall.on_pause(5 * second, at(8));
        assert_eq!(stall.since, Some(at(6)));
        stall.on_pause(5 * second, at(9));
        assert_eq!(stall.since, Some(at(9)), "the pause began before the write");
    }
}
