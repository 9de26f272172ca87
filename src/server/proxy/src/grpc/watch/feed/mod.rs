//! A feed is one watch at a member. Its readers are the watches of clients that share it.
//!
//! A feed keeps each batch until all of its readers have taken it. If the readers are slower than the member:
//!
//! - A full feed waits until its fastest reader takes a batch. Then the member notices that the proxy is slow, and
//!   keeps the events itself.
//! - The feed does not wait for slower readers. It drops the batches that they have not taken, and these readers
//!   continue with another feed.
//!
//! So a slow client neither stops other clients, nor costs the proxy memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_runtime::sync::Notify;

use super::super::call::Caller;
use super::super::identity::CallerIdentity;
use super::batch::FeedBatch;
use super::bell::Bell;

/// How much a feed keeps for its readers.
const BYTES_MAX: usize = 4 << 20;
const BATCHES_MAX: usize = 1024;

/// The keys that a feed watches, and its user. Clients share a feed only if all of this is equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedSubject {
    pub user: CallerIdentity,
    pub key: Bytes,
    pub range_end: Bytes,
}

/// Why a member has ended the watch of a feed.
#[derive(Clone, Debug, PartialEq)]
pub enum FeedEnd {
    /// Events before this revision were compacted.
    Compacted { header: ResponseHeader, revision: i64 },
    /// The caller's token is not valid any more, or the user has lost a right.
    Refused { header: ResponseHeader, reason: String, caller: Caller },
}

/// The result when a reader asks its feed for the next batch.
pub enum FeedPoll {
    Batch(Arc<FeedBatch>),
    /// There is nothing new.
    Nothing,
    /// There is nothing new, and the cluster has no leader.
    NoLeader,
    /// The feed has dropped events that the reader has not taken. The reader needs another feed.
    TooSlow,
    Ended(FeedEnd),
}

/// A watch at a member.
pub struct Feed {
    pub subject: FeedSubject,
    state: Mutex<FeedState>,
    /// Notified when a reader has taken a batch or left.
    room: Notify,
    /// Notified when the last reader has left.
    left_alone: Notify,
    /// Notified when a reader wants a progress notification.
    pub progress_wanted: Notify,
}

struct FeedState {
    /// The client in whose name the feed watches at a member.
    caller: Caller,
    batches: VecDeque<KeptBatch>,
    bytes: usize,
    /// The number of the first batch that is kept.
    first: u64,
    /// The feed has, or will receive, all events from this revision on.
    complete_from: i64,
    /// The first revision that the feed has not received. If it reconnects to a member, it starts there.
    next_revision: i64,
    readers: BTreeMap<u64, ReaderPosition>,
    reader_count: u64,
    /// The number of the batch that the fastest reader takes next.
    fastest: u64,
    /// False for a temporary feed, whose readers move to the main feed as soon as they have caught up.
    is_main: bool,
    has_no_leader: bool,
    end: Option<FeedEnd>,
}

struct KeptBatch {
    batch: Arc<FeedBatch>,
    /// How many readers have not taken it.
    waiting: usize,
}

struct ReaderPosition {
    /// The number of the batch that the reader takes next.
    at: u64,
    watch_id: i64,
    bell: Arc<Bell>,
}

impl Feed {
    /// A feed with all events from `revision` on.
    pub fn new(subject: FeedSubject, caller: Caller, revision: i64, is_main: bool) -> Self {
        let state = FeedState {
            caller,
            batches: VecDeque::new(),
            bytes: 0,
            first: 0,
            complete_from: revision,
            next_revision: revision,
            readers: BTreeMap::new(),
            reader_count: 0,
            fastest: 0,
            is_main,
            has_no_leader: false,
            end: None,
        };
        Self {
            subject,
            state: Mutex::new(state),
            room: Notify::new(),
            left_alone: Notify::new(),
            progress_wanted: Notify::new(),
        }
    }

    /// True if a watch from `revision` on can read this feed.
    pub fn covers(&self, revision: i64) -> bool {
        let state = self.state();
        state.end.is_none() && state.complete_from <= revision
    }

    /// Whether new watches should use this feed. See [`Feed::become_main`].
    pub fn is_main(&self) -> bool {
        self.state().is_main
    }

    /// Makes this the main feed of its subject, after the previous main feed has ended.
    pub fn become_main(&self) {
        self.state().is_main = true;
    }

    /// Adds a reader, and returns its number.
    pub fn join(&self, watch_id: i64, bell: &Arc<Bell>) -> u64 {
        let mut state = self.state();
        state.reader_count += 1;
        let (number, at) = (state.reader_count, state.first);
        state.batches.iter_mut().for_each(|kept| kept.waiting += 1);
        state.readers.insert(number, ReaderPosition { at, watch_id, bell: Arc::clone(bell) });
        if !state.batches.is_empty() || state.has_no_leader {
            bell.ring(watch_id);
        }
        number
    }

    /// Removes a reader, and returns how many remain.
    pub fn leave(&self, reader: u64) -> usize {
        let mut state = self.state();
        if let Some(ReaderPosition { at, .. }) = state.readers.remove(&reader) {
            let taken = usize::try_from(at.saturating_sub(state.first)).unwrap_or(usize::MAX);
            state.batches.iter_mut().skip(taken).for_each(|kept| kept.waiting -= 1);
            state.drop_taken();
        }
        self.room.notify_one();
        if state.readers.is_empty() {
            self.left_alone.notify_one();
        }
        state.readers.len()
    }

    /// Completes when the last reader has left.
    pub async fn abandoned(&self) {
        self.left_alone.notified().await;
    }

    /// The next batch for a reader.
    pub fn take(&self, reader: u64) -> FeedPoll {
        let mut state = self.state();
        let first = state.first;
        let Some(reading) = state.readers.get_mut(&reader) else { return FeedPoll::TooSlow };
        let Some(at) = reading.at.checked_sub(first) else { return FeedPoll::TooSlow };
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        let next = reading.at + 1;
        let Some(kept) = state.batches.get_mut(at) else {
            return match &state.end {
                Some(end) => FeedPoll::Ended(end.clone()),
                None if state.has_no_leader => FeedPoll::NoLeader,
                None => FeedPoll::Nothing,
            };
        };
        kept.waiting -= 1;
        let batch = Arc::clone(&kept.batch);
        if let Some(reading) = state.readers.get_mut(&reader) {
            reading.at = next;
        }
        state.fastest = state.fastest.max(next);
        state.drop_taken();
        self.room.notify_one();
        FeedPoll::Batch(batch)
    }

    /// Adds a batch for all readers, once there is room for it. Returns how many readers there are.
    pub async fn push(&self, batch: FeedBatch) -> usize {
        let batch = Arc::new(batch);
        loop {
            let room = self.room.notified();
            if let Some(readers) = self.state().try_push(&batch) {
                return readers;
            }
            room.await;
        }
    }

    /// Ends the feed. Its readers get `end` after the last batch.
    pub fn end(&self, end: FeedEnd) {
        let mut state = self.state();
        state.end = Some(end);
        state.ring();
    }

    /// Records whether the cluster has lost its leader. The readers are notified of a new loss.
    pub fn set_leader_lost(&self, is_lost: bool) {
        let mut state = self.state();
        if std::mem::replace(&mut state.has_no_leader, is_lost) != is_lost && is_lost {
            state.ring();
        }
    }

    /// The caller and the start revision for the next watch at a member. `None` if there are no readers any more.
    pub fn position(&self) -> Option<(Caller, i64)> {
        let state = self.state();
        (!state.readers.is_empty()).then(|| (state.caller.clone(), state.next_revision))
    }

    fn state(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FeedState {
    /// Adds a batch and returns how many readers there are. `None` if there is no room now.
    fn try_push(&mut self, batch: &Arc<FeedBatch>) -> Option<usize> {
        let bytes = batch.bytes();
        while !self.batches.is_empty() && (self.bytes + bytes > BYTES_MAX || self.batches.len() >= BATCHES_MAX) {
            if !self.readers.is_empty() && self.fastest <= self.first {
                return None;
            }
            self.drop_first();
        }
        self.next_revision = self.next_revision.max(batch.next_revision());
        self.bytes += bytes;
        self.batches.push_back(KeptBatch { batch: Arc::clone(batch), waiting: self.readers.len() });
        self.drop_taken();
        self.ring();
        Some(self.readers.len())
    }

    /// Drops the batches that all readers have taken.
    fn drop_taken(&mut self) {
        while self.batches.front().is_some_and(|kept| kept.waiting == 0) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some(KeptBatch { batch, .. }) = self.batches.pop_front() {
            self.bytes -= batch.bytes();
            self.first += 1;
            self.complete_from = self.complete_from.max(batch.next_revision());
        }
    }

    fn ring(&self) {
        self.readers.values().for_each(|reading| reading.bell.ring(reading.watch_id));
    }
}

#[cfg(test)]
mod tests;
