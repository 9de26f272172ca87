//! The queue of messages for one stream that a peer reads.
//!
//! A peer reads a stream as the body of the response to its GET. The raft loop puts messages into the queue
//! ([`Outbox::push`]), and the connection takes them out through a [`StreamBody`](super::response_body::StreamBody).
//!
//! The queue is used only while a body is attached. Without a body, `peer` tries the other stream or posts the message.
//! When a body is detached, the queued messages are dropped and Raft is told; Raft sends again the messages that still
//! matter.
//!
//! At most one body is attached. If the peer dials again, the new body replaces the old one, which ends. If messages
//! wait and the body takes none for [`PeerLimits::write`](super::PeerLimits::write), the connection counts as stuck,
//! and the body is detached.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{invariant_in_tests, tunable};

use super::queue::{ByteLimit, MessageQueue};

/// Messages that may wait for one stream.
const STREAM_QUEUE_MESSAGES: usize = 4096;
/// The largest number of messages that are written together.
const BATCH_MESSAGES: usize = 2048;
/// A batch ends when its messages reach this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// The result of pushing a message.
#[derive(Debug, PartialEq)]
pub enum PushResult {
    /// The message is queued. After the batch the caller must wake the writer: [`Outbox::wake`].
    Queued,
    /// The queue is full, and the message was dropped.
    Full,
    /// No peer reads this stream. The message must take another way.
    NotAttached(raftpb::Message),
    /// The connection of the stream was stuck. Its body was detached just now, and the queued messages were dropped.
    /// This message must take another way.
    Stuck(raftpb::Message),
}

/// The queue of one stream.
#[derive(Debug)]
pub struct Outbox {
    /// How long a message may wait before the stream counts as stuck.
    write_limit: Duration,
    state: Mutex<OutboxState>,
}

#[derive(Debug)]
struct OutboxState {
    /// The number of the attached body. Each body has a number of its own.
    attached: Option<u64>,
    last_attached: u64,
    closed: bool,
    queue: MessageQueue,
    /// Since when messages have waited without the body making progress. `None` if the queue is empty.
    waiting_since: Option<MonoTime>,
    waker: Option<Waker>,
    wake_due: bool,
}

impl Outbox {
    /// Creates a queue without a body.
    pub fn new(budget: Arc<ByteLimit>, write_limit: Duration) -> Self {
        Self {
            write_limit,
            state: Mutex::new(OutboxState {
                attached: None,
                last_attached: 0,
                closed: false,
                queue: MessageQueue::new(tunable!("peer-queue-messages", STREAM_QUEUE_MESSAGES, 8..=4096), budget),
                waiting_since: None,
                waker: None,
                wake_due: false,
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, OutboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues `message` if a body is attached.
    pub fn push(&self, message: raftpb::Message, now: MonoTime) -> PushResult {
        let mut state = self.state();
        invariant_in_tests!(
            state.waiting_since.is_none() == state.queue.is_empty(),
            "the time limit runs exactly while messages wait"
        );
        invariant_in_tests!(
            state.attached.is_some() || state.queue.is_empty(),
            "no message waits for a stream that nobody reads"
        );
        if state.attached.is_none() {
            return PushResult::NotAttached(message);
        }
        if state.waiting_since.is_some_and(|since| now.since(since) >= self.write_limit) {
            let waker = state.release();
            drop(state);
            wake(waker);
            return PushResult::Stuck(message);
        }
        if !state.queue.push(message) {
            return PushResult::Full;
        }
        state.waiting_since.get_or_insert(now);
        state.wake_due = true;
        PushResult::Queued
    }

    /// Wakes the writer if messages were queued since the last call.
    pub fn wake(&self) {
        let mut state = self.state();
        let waker = if std::mem::take(&mut state.wake_due) { state.waker.take() } else { None };
        drop(state);
        wake(waker);
    }

    /// Attaches a new body. Returns its number, and whether it has replaced another one. `None` if the queue was
    /// closed.
    pub fn attach(&self) -> Option<(u64, bool)> {
        let mut state = self.state();
        if state.closed {
            return None;
        }
        let replaced = state.attached.is_some();
        let waker = state.release();
        state.last_attached += 1;
        state.attached = Some(state.last_attached);
        let number = state.last_attached;
        drop(state);
        wake(waker);
        Some((number, replaced))
    }

    /// Detaches the body `number`. False if it was not attached any more.
    pub(crate) fn detach(&self, number: u64) -> bool {
        let mut state = self.state();
        let was_attached = state.attached == Some(number);
        if was_attached {
            // The waker belongs to the body that is being dropped, so it need not be called.
            state.release();
        }
        was_attached
    }

    /// True while a body is attached.
    pub(crate) fn is_attached(&self) -> bool {
        self.state().attached.is_some()
    }

    /// Detaches the body for good. No other can be attached.
    pub fn close(&self) {
        let mut state = self.state();
        state.closed = true;
        let waker = state.release();
        drop(state);
        wake(waker);
    }

    /// Reports that the body `number` passes on the next piece of a long frame. The peer is reading, so the waiting
    /// time of the queue begins anew. False if the body is not attached any more.
    pub fn goes_on(&self, number: u64, now: MonoTime) -> bool {
        let mut state = self.state();
        state.waiting_since = state.waiting_since.map(|_| now);
        state.attached == Some(number)
    }

    /// Moves messages for the body `number` into `batch`, as many as are written together.
    pub fn poll_batch(
        &self,
        number: u64,
        now: MonoTime,
        context: &mut Context<'_>,
        batch: &mut Vec<raftpb::Message>,
    ) -> PolledBatch {
        let mut state = self.state();
        if state.attached != Some(number) {
            return PolledBatch::Ended;
        }
        let mut bytes = 0;
        let messages_max = tunable!("peer-batch-messages", BATCH_MESSAGES, 1..=2048);
        let bytes_max = tunable!("peer-batch-bytes", BATCH_BYTES, 100..=1 << 20);
        while batch.len() < messages_max && bytes < bytes_max {
            let Some((message, weight)) = state.queue.pop() else { break };
            bytes += weight;
            batch.push(message);
        }
        if batch.is_empty() {
            state.waker = Some(context.waker().clone());
            return PolledBatch::Nothing;
        }
        // The peer is reading, so the waiting time of the other messages begins anew.
        state.waiting_since = (!state.queue.is_empty()).then_some(now);
        PolledBatch::Some { bytes }
    }
}

impl OutboxState {
    /// Detaches the body and drops the queued messages. The caller must call the waker, so that the body notices.
    fn release(&mut self) -> Option<Waker> {
        self.attached = None;
        self.queue.clear();
        self.waiting_since = None;
        self.wake_due = false;
        self.waker.take()
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// The result of [`Outbox::poll_batch`].
#[derive(Debug, PartialEq)]
pub enum PolledBatch {
    /// The body is not attached any more.
    Ended,
    /// There are no messages. The waker will be called when there are some.
    Nothing,
    Some {
        bytes: usize,
    },
}
