//! Queues of messages that wait for a peer. Each queue has a limit on its number of messages, and all queues of a peer
//! share a limit on bytes. `outbox` fills a queue for each stream to the peer, and `peer` fills the queue of messages
//! to be posted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_runtime::sync::Notify;
use quorate_runtime::{invariant_in_tests, tunable};

/// Messages up to this size need no room in the shared limit, so that a heartbeat never waits for room. All messages
/// without entries are that small, and the limit on their number bounds them.
const SMALL_BYTES: usize = 1 << 10;
/// Messages that may wait to be posted.
const POST_QUEUE_MESSAGES: usize = 64;

/// The limit on the bytes that wait for one peer, which all its queues share.
#[derive(Debug)]
pub struct ByteLimit {
    used_bytes: AtomicUsize,
    max_bytes: usize,
}

impl ByteLimit {
    /// Creates a limit of `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Self { used_bytes: AtomicUsize::new(0), max_bytes }
    }

    /// Reserves `bytes`. False if there is too little room. A message that is larger than half of the limit is accepted
    /// if at least half of the limit is free; otherwise it would hardly ever find room.
    fn take(&self, bytes: usize) -> bool {
        let half_bytes = self.max_bytes / 2;
        self.used_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                let sum = used.saturating_add(bytes);
                let fits = sum <= self.max_bytes || bytes > half_bytes && used <= half_bytes || bytes <= SMALL_BYTES;
                fits.then_some(sum)
            })
            .is_ok()
    }

    fn give_back(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for ByteLimit {
    fn drop(&mut self) {
        invariant_in_tests!(*self.used_bytes.get_mut() == 0, "the queues have given all their bytes back");
    }
}

/// The approximate number of bytes that a message takes in memory and on the wire.
fn weight_bytes(message: &raftpb::Message) -> usize {
    let entries: usize = message.entries.iter().map(|entry| 64 + entry.data.as_ref().map_or(0, Bytes::len)).sum();
    128 + entries + message.context.as_ref().map_or(0, Bytes::len)
}

/// A queue with a limit on its number of messages and a share in the limit on bytes.
#[derive(Debug)]
pub struct MessageQueue {
    messages: VecDeque<(raftpb::Message, usize)>,
    messages_max: usize,
    budget: Arc<ByteLimit>,
}

impl MessageQueue {
    /// Creates an empty queue.
    pub fn new(messages_max: usize, budget: Arc<ByteLimit>) -> Self {
        Self { messages: VecDeque::new(), messages_max, budget }
    }

    /// Adds `message`. If there is no room, it is dropped, and the result is false.
    pub fn push(&mut self, message: raftpb::Message) -> bool {
        let weight = weight_bytes(&message);
        if self.messages.len() >= self.messages_max || !self.budget.take(weight) {
            return false;
        }
        self.messages.push_back((message, weight));
        true
    }

    /// Removes and returns the oldest message with its size in bytes.
    pub fn pop(&mut self) -> Option<(raftpb::Message, usize)> {
        let (message, weight) = self.messages.pop_front()?;
        self.budget.give_back(weight);
        Some((message, weight))
    }

    /// True if the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Drops all messages, and returns how many there were.
    pub fn clear(&mut self) -> usize {
        let dropped = self.messages.len();
        while self.pop().is_some() {}
        dropped
    }
}

impl Drop for MessageQueue {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The queue of messages to be posted, which the posting tasks share.
#[derive(Debug)]
pub struct PostQueue {
    queue: Mutex<MessageQueue>,
    arrived: Notify,
}

impl PostQueue {
    /// Creates an empty queue.
    pub fn new(budget: Arc<ByteLimit>) -> Self {
        Self {
            queue: Mutex::new(MessageQueue::new(tunable!("post-queue-messages", POST_QUEUE_MESSAGES, 4..=64), budget)),
            arrived: Notify::new(),
        }
    }

    /// Adds `message` and wakes a posting task. False if there is no room.
    pub fn push(&self, message: raftpb::Message) -> bool {
        let queued = self.queue.lock().unwrap_or_else(PoisonError::into_inner).push(message);
        if queued {
            self.arrived.notify_one();
        }
        queued
    }

    /// Waits for a message, then removes and returns it. The posting tasks (`pipeline`) call this.
    pub async fn next(&self) -> raftpb::Message {
        loop {
            let arrived = self.arrived.notified();
            let (popped, more) = {
                let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
                (queue.pop(), !queue.is_empty())
            };
            if more {
                // Several messages may have come with a single wake-up. So this task wakes another one.
                self.arrived.notify_one();
            }
            match popped {
                Some((message, _weight)) => return message,
                None => arrived.await,
            }
        }
    }
}
