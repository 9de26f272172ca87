//! Warns when this member, as the leader, sends heartbeats too late.
//!
//! A leader sends a heartbeat on each tick. Its raft loop may be late because the machine is short of processor time or
//! its disk is slow. After an election timeout without a heartbeat the followers elect another leader. The warning
//! comes before that happens.
//!
//! Source: etcd `server/etcdserver/raft.go`, `pkg/contention/contention.go`.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::IntCounter;
use quorate_proto::raftpb::{Message, MessageType};
use quorate_runtime::clock::{Clock, MonoTime};
use quorate_types::{GoDuration, MemberId};

/// Remembers when each peer was last sent a heartbeat.
pub struct LateHeartbeats {
    /// The regular time between two heartbeats. A heartbeat is late if the gap is more than twice this time.
    interval: Duration,
    sent_at: BTreeMap<MemberId, MonoTime>,
}

impl LateHeartbeats {
    /// Makes a watcher of heartbeats that are due every `interval`.
    pub fn new(interval: Duration) -> Self {
        Self { interval, sent_at: BTreeMap::new() }
    }

    /// Forgets all heartbeats. Called when the leader has changed.
    pub fn forget(&mut self) {
        self.sent_at.clear();
    }

    /// Looks for heartbeats among `messages`, which are sent now. Counts the late ones in `failures`, and logs each in
    /// etcd's words.
    pub fn watch(&mut self, clock: &(dyn Clock + '_), messages: &[Message], failures: &IntCounter) {
        let mut heartbeats = messages.iter().filter(|message| message.r#type() == MessageType::MsgHeartbeat).peekable();
        if heartbeats.peek().is_none() {
            return;
        }
        let now = clock.mono_now();
        for to in heartbeats.map(|message| MemberId(message.to())) {
            if let Some(late_by) = self.observe(to, now) {
                failures.inc();
                tracing::warn!(
                    %to,
                    heartbeat_interval = %GoDuration::from(self.interval),
                    expected_duration = %GoDuration::from(2 * self.interval),
                    exceeded_duration = %GoDuration::from(late_by),
                    "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
                );
            }
        }
    }

    /// Notes that a heartbeat is sent to a peer now. Returns by how much it is late, if it is.
    fn observe(&mut self, to: MemberId, now: MonoTime) -> Option<Duration> {
        let before = self.sent_at.insert(to, now)?;
        (now - before).checked_sub(2 * self.interval).filter(|late_by| !late_by.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_late_after_more_than_two_intervals() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let (one, two) = (MemberId(1), MemberId(2));
        let mut heartbeats = LateHeartbeats::new(Duration::from_millis(100));
        assert_eq!(heartbeats.observe(one, at(5000)), None, "the first is never late");
        assert_eq!(heartbeats.observe(one, at(5200)), None);
        assert_eq!(heartbeats.observe(two, at(5300)), None, "each peer by itself");
        assert_eq!(heartbeats.observe(one, at(5450)), Some(Duration::from_millis(50)));
        assert_eq!(heartbeats.observe(one, at(5500)), None);
        heartbeats.forget();
        assert_eq!(heartbeats.observe(one, at(9000)), None);
    }
}
