//! Counts the appends that this member sends to its followers and receives from its leader, for `/v2/stats` (etcd
//! `etcdserver/api/v2stats`). The raft loop reports each message, through `peer_outbox` and `heard`. `peer_statistics`
//! reads the counts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prost::Message as _;
use quorate_proto::raftpb::{Message, MessageType};
use quorate_runtime::clock::MonoTime;
use quorate_types::MemberId;

/// The rates are computed from at most this many of the newest batches.
const RECENT_MAX: usize = 200;
/// Without an append in this time, the rates are 0.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// Appends in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct AppendRate {
    /// The number of appends since this member started.
    pub count: u64,
    /// Appends per second; 0 if there are none now.
    pub per_sec: f64,
    /// Bytes of appends per second.
    pub bytes_per_sec: f64,
}

/// Counts the appends that this member has sent and received.
#[derive(Debug, Default)]
pub struct AppendTraffic {
    sent: Mutex<Flow>,
    received: Mutex<Flow>,
    /// The number of appends that were sent to each follower.
    followers: Mutex<BTreeMap<MemberId, u64>>,
}

#[derive(Debug, Default)]
struct Flow {
    count: u64,
    /// The newest batches: the time of each, its number of appends, and their bytes.
    recent: VecDeque<(MonoTime, u64, usize)>,
}

impl Flow {
    fn note(&mut self, now: MonoTime, count: u64, bytes: usize) {
        self.count += count;
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((now, count, bytes));
    }

    fn rate(&self, now: MonoTime) -> AppendRate {
        let none = AppendRate { count: self.count, ..AppendRate::default() };
        let (Some((first, ..)), Some((last, ..))) = (self.recent.front(), self.recent.back()) else { return none };
        let secs = (*last - *first).as_secs_f64();
        if now - *last > QUIET_AFTER || secs == 0.0 {
            return none;
        }
        let count: u64 = self.recent.iter().map(|(_, count, _)| count).sum();
        let bytes: usize = self.recent.iter().map(|(.., bytes)| bytes).sum();
        AppendRate { per_sec: count as f64 / secs, bytes_per_sec: bytes as f64 / secs, ..none }
    }
}

impl AppendTraffic {
    /// Counts the appends among `messages`, which are sent now.
    pub fn send(&self, now: MonoTime, messages: &[Message]) {
        if note(&self.sent, now, messages) {
            let mut followers = lock(&self.followers);
            for message in messages.iter().filter(|message| is_append(message)) {
                *followers.entry(MemberId(message.to())).or_default() += 1;
            }
        }
    }

    /// Counts the appends among `messages`, which have come now.
    pub fn receive(&self, now: MonoTime, messages: &[Message]) {
        note(&self.received, now, messages);
    }

    /// The appends that were sent.
    pub fn sent(&self, now: MonoTime) -> AppendRate {
        lock(&self.sent).rate(now)
    }

    /// The appends that were received.
    pub fn received(&self, now: MonoTime) -> AppendRate {
        lock(&self.received).rate(now)
    }

    /// How many appends were sent to a follower.
    pub(crate) fn sent_to(&self, follower: MemberId) -> u64 {
        lock(&self.followers).get(&follower).copied().unwrap_or_default()
    }
}

/// Adds the appends among `messages` to `flow`. False if there are none.
fn note(flow: &Mutex<Flow>, now: MonoTime, messages: &[Message]) -> bool {
    let (mut count, mut bytes) = (0, 0);
    for message in messages.iter().filter(|message| is_append(message)) {
        count += 1;
        bytes += message.encoded_len();
    }
    if count > 0 {
        lock(flow).note(now, count, bytes);
    }
    count > 0
}

fn is_append(message: &Message) -> bool {
    message.r#type() == MessageType::MsgApp
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: MessageType, to: u64) -> Message {
        let mut message = Message { to: Some(to), ..Message::default() };
        message.set_type(kind);
        message
    }

    #[test]
    fn only_appends_count() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let traffic = AppendTraffic::default();
        let batch =
            [message(MessageType::MsgApp, 1), message(MessageType::MsgHeartbeat, 1), message(MessageType::MsgApp, 2)];
        for turn in 0..5 {
            traffic.send(at(1000 + turn * 250), &batch);
        }
        traffic.send(at(2000), &[message(MessageType::MsgHeartbeat, 3)]);
        let sent = traffic.sent(at(2500));
        assert_eq!((sent.count, sent.per_sec), (10, 10.0));
        assert!(sent.bytes_per_sec > 0.0);
        assert_eq!(traffic.sent(at(3001)), AppendRate { count: 10, ..AppendRate::default() });
        assert_eq!([1, 2, 3].map(|id| traffic.sent_to(MemberId(id))), [5, 5, 0]);
        assert_eq!(traffic.received(at(2500)), AppendRate::default());
    }
}
