//! The watches that are open, with their clients and their keys.
//!
//! They are recorded even without a viewer, because most of them are older than any viewer. A stream counts its events
//! by itself while a viewer is present, and the viewer collects them: an event costs less than the search for its row.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::Rt;

use super::tally::{Counts, KEY_BYTES_MAX, UserText};
use super::viewers::{Usage, Viewer, Viewers};

/// A viewer lets other tasks run after it has visited this many watches.
const WATCHES_PER_TURN: usize = 1024;

/// The watch streams of one member.
pub struct Watchers {
    viewers: Arc<Viewers>,
    streams: Mutex<Streams>,
}

#[derive(Default)]
struct Streams {
    last_number: u64,
    open: BTreeMap<u64, Arc<Mutex<StreamWatches>>>,
}

/// The watches of one stream.
pub struct StreamWatches {
    viewers: Arc<Viewers>,
    operation: &'static str,
    client: Option<SocketAddr>,
    user: UserText,
    watches: BTreeMap<i64, Watched>,
}

/// One watch, with what was sent to it since the last collection.
pub struct Watched {
    keys: Box<[u8]>,
    events: u64,
    sent_bytes: u64,
}

impl Watched {
    /// A watch whose keys all begin with `keys`.
    pub fn new(keys: &[u8]) -> Self {
        Self { keys: keys[..keys.len().min(KEY_BYTES_MAX)].into(), events: 0, sent_bytes: 0 }
    }

    fn take_counts(&mut self) -> Option<Counts> {
        let (events, sent_bytes) = (std::mem::take(&mut self.events), std::mem::take(&mut self.sent_bytes));
        (events > 0).then_some(Counts { events, sent_bytes, ..Counts::default() })
    }
}

impl Watchers {
    pub fn new(viewers: Arc<Viewers>) -> Arc<Self> {
        Arc::new(Self { viewers, streams: Mutex::default() })
    }

    /// Records a new stream without watches.
    pub fn open(self: &Arc<Self>, operation: &'static str, client: Option<SocketAddr>) -> RecordedStream {
        let (viewers, user) = (Arc::clone(&self.viewers), UserText::cut(&[]));
        let watches =
            Arc::new(Mutex::new(StreamWatches { viewers, operation, client, user, watches: BTreeMap::new() }));
        let Streams { last_number, open } = &mut *lock(&self.streams);
        *last_number += 1;
        open.insert(*last_number, Arc::clone(&watches));
        RecordedStream { watchers: Arc::clone(self), number: *last_number, watches }
    }

    /// The number of open streams.
    pub fn stream_count(&self) -> usize {
        lock(&self.streams).open.len()
    }

    /// Passes the counted events to all viewers. Also counts the open watches for a viewer that is `leaving`.
    pub async fn collect(&self, rt: &Rt, leaving: Option<&Viewer<'_>>) {
        let streams: Vec<_> = lock(&self.streams).open.values().cloned().collect();
        let mut visited = 0;
        for stream in streams {
            visited += 1 + lock(&stream).collect(leaving);
            if visited >= WATCHES_PER_TURN {
                visited = 0;
                rt.yield_now().await;
            }
        }
    }
}

impl StreamWatches {
    /// Records a new watch of `user`.
    pub fn insert(&mut self, id: i64, watched: Watched, user: &[u8]) {
        self.user = UserText::cut(user);
        self.watches.insert(id, watched);
    }

    /// Forgets a watch that has ended.
    pub fn remove(&mut self, id: i64) {
        let Some(mut watched) = self.watches.remove(&id) else { return };
        if let Some(counts) = watched.take_counts() {
            let usage =
                Usage { operation: self.operation, keys: Some(&watched.keys), client: self.client, user: &self.user };
            self.viewers.add(&usage, counts);
        }
    }

    /// Counts `events` of `bytes` together that a watch gets.
    pub fn sent(&mut self, id: i64, events: usize, bytes: usize) {
        if let Some(watched) = self.watches.get_mut(&id) {
            watched.events += events as u64;
            watched.sent_bytes += bytes as u64;
        }
    }

    /// Returns the number of watches.
    fn collect(&mut self, leaving: Option<&Viewer<'_>>) -> usize {
        for watched in self.watches.values_mut() {
            let counts = watched.take_counts();
            let usage =
                Usage { operation: self.operation, keys: Some(&watched.keys), client: self.client, user: &self.user };
            if let Some(counts) = counts {
                self.viewers.add(&usage, counts);
            }
            if let Some(viewer) = leaving {
                viewer.add(&usage, Counts { watchers: 1, ..Counts::default() });
            }
        }
        self.watches.len()
    }
}

/// A stream that is open. Dropping it ends its watches.
pub struct RecordedStream {
    watchers: Arc<Watchers>,
    number: u64,
    watches: Arc<Mutex<StreamWatches>>,
}

impl RecordedStream {
    pub fn watches(&self) -> MutexGuard<'_, StreamWatches> {
        lock(&self.watches)
    }
}

impl Drop for RecordedStream {
    fn drop(&mut self) {
        lock(&self.watchers.streams).open.remove(&self.number);
        let mut stream = self.watches();
        stream.collect(None);
        // A viewer that is collecting may still hold the stream.
        stream.watches.clear();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
