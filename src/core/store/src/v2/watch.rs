//! Watches of v2 keys. Clients begin them through `StoreReader::v2_watch`, and `state` passes in the event of each
//! change.
//!
//! When an entry is applied, the watchers of its event are looked up. They get the event when the state after the entry
//! is published, so a client that has received the event of a change can also read it. As in etcd, a watcher has room
//! for 100 events. If it does not read them in time, it still gets these 100 events and then ends, so a client never
//! misses an event without noticing.
//!
//! A *stream* is a watcher that continues after its first event. Streams differ from etcd's in two cases, in which etcd
//! loses or repeats events. A stream that begins in the past gets all events since then, and not only the first. And a
//! stream gets only one event for the deletion of its key.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::sync::mpsc;
use quorate_runtime::{bug, invariant_in_tests, mark, tunable};

use super::error::{Error, ErrorCode};
use super::event::Event;
use super::history::{SharedEvent, V2History};
use super::path;

/// The events that can wait for one watcher.
const QUEUE_LEN: usize = 100;

/// The maximum number of watchers on one member.
const WATCHERS_MAX: usize = 200_000;

/// While all events in memory take more than this, a new event ends each of its watchers that still has an unread
/// event.
const EVENT_BYTES_MAX: usize = 128 << 20;

/// All watchers of this member.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_path: BTreeMap<String, BTreeMap<u64, RegisteredWatcher>>,
    count: usize,
    next_id: u64,
    /// Events that go out when the state is published, each with the path and the id of the watcher.
    due: Vec<(String, u64, Arc<SharedEvent>)>,
}

#[derive(Debug)]
struct RegisteredWatcher {
    is_recursive: bool,
    /// A watcher that is not a stream ends after its first event.
    is_stream: bool,
    /// The first index that the watcher wants.
    since: u64,
    /// True if the watcher is not a stream and its only event is already in `due`.
    is_served: bool,
    events: mpsc::Sender<Arc<SharedEvent>>,
}

/// The path and the options of a new watch.
#[derive(Debug)]
pub(super) struct V2WatchRequest {
    pub(super) path: String,
    pub(super) is_recursive: bool,
    pub(super) is_stream: bool,
    /// The first index; `None` for the next one.
    pub(super) since: Option<u64>,
}

/// Gets the events of a key. Dropping it ends the watch.
#[derive(Debug)]
pub struct V2Watcher {
    path: String,
    id: u64,
    index: u64,
    events: mpsc::Receiver<Arc<SharedEvent>>,
    watchers: Arc<Mutex<Watchers>>,
}

impl V2Watcher {
    /// The index of the store when the watch began, for `X-Etcd-Index`.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Waits for the next event. Returns `None` once the watch has ended: it is not a stream and has had its event, or
    /// the client has read too slowly, or a snapshot has replaced the store. Then the client can watch again from the
    /// last index on.
    pub async fn next(&mut self) -> Option<Event> {
        self.events.recv().await.map(|event| event.event.clone())
    }
}

impl Drop for V2Watcher {
    fn drop(&mut self) {
        lock(&self.watchers).remove(&self.path, self.id);
    }
}

/// Locks the watchers. After a panic under the lock, they stay usable.
pub(super) fn lock(watchers: &Mutex<Watchers>) -> MutexGuard<'_, Watchers> {
    watchers.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Begins a watch. `published` is the index that readers can see, and `index` the last one. Events between the two are
/// sent when they are published.
pub(super) fn begin(
    watchers: &Arc<Mutex<Watchers>>,
    history: &V2History,
    interest: V2WatchRequest,
    published: u64,
    index: u64,
) -> Result<V2Watcher, Error> {
    let V2WatchRequest { path, is_recursive, is_stream, since } = interest;
    let (since, start) = (since.unwrap_or(published + 1), history.start(index));
    if since < start {
        mark!("v2_watch_below_the_history");
        let cause = format!("the requested history has been cleared [{start}/{since}]");
        return Err(Error::new(ErrorCode::EventIndexCleared, cause, index));
    }
    let mut all = lock(watchers);
    if all.count >= WATCHERS_MAX {
        return Err(Error::new(ErrorCode::RaftInternal, "etcdserver: too many watchers", published));
    }
    let (events, receiver) = mpsc::channel(tunable!("v2-watch-events", QUEUE_LEN, 1..=100));
    let id = all.next_id;
    all.next_id += 1;
    all.count += 1;
    let watcher = RegisteredWatcher { is_recursive, is_stream, since, is_served: false, events };
    all.by_path.entry(path.clone()).or_default().insert(id, watcher);
    for event in history.matching(&path, is_recursive, since).take(if is_stream { usize::MAX } else { 1 }) {
        if event.event.index > published {
            all.add_due(&path, id, event);
        } else if !all.send(&path, id, event) {
            break;
        }
    }
    Ok(V2Watcher { path, id, index: published, events: receiver, watchers: Arc::clone(watchers) })
}

impl Watchers {
    /// True if a key is watched.
    pub(super) fn has(&self, path: &str) -> bool {
        self.by_path.contains_key(path)
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Finds the watchers of an event that was just applied. `removed` are the watched keys that were removed with a
    /// directory.
    pub(super) fn find(&mut self, event: &Arc<SharedEvent>, removed: Vec<String>) {
        if self.count == 0 || event.event.is_refresh {
            return;
        }
        let key = &event.event.node.key;
        for watched in ["/"].into_iter().chain(path::with_parents(key)) {
            let is_key = watched == key;
            if is_key || !path::is_hidden_below(watched, key) {
                self.find_at(watched, event, |watcher| is_key || watcher.is_recursive);
            }
        }
        for watched in removed {
            self.find_at(&watched, event, |_| true);
        }
    }

    fn find_at(&mut self, path: &str, event: &Arc<SharedEvent>, wants: impl Fn(&RegisteredWatcher) -> bool) {
        let Some(watchers) = self.by_path.get(path) else { return };
        let wants =
            |watcher: &RegisteredWatcher| !watcher.is_served && event.event.index >= watcher.since && wants(watcher);
        let ids: Vec<u64> = watchers.iter().filter(|(_, watcher)| wants(watcher)).map(|(id, _)| *id).collect();
        for id in ids {
            self.add_due(path, id, event);
        }
    }

    fn add_due(&mut self, path: &str, id: u64, event: &Arc<SharedEvent>) {
        let watcher = self.by_path.get_mut(path).and_then(|watchers| watchers.get_mut(&id));
        if let Some(watcher) = watcher.filter(|watcher| !watcher.is_served) {
            watcher.is_served = !watcher.is_stream;
            self.due.push((path.to_owned(), id, Arc::clone(event)));
        }
    }

    /// Sends the events in `due`. Called when the state that contains them is published.
    pub(super) fn send_due(&mut self) {
        for (path, id, event) in std::mem::take(&mut self.due) {
            self.send(&path, id, &event);
        }
    }

    /// Sends an event to a watcher. Returns false if the watcher has ended.
    fn send(&mut self, path: &str, id: u64, event: &Arc<SharedEvent>) -> bool {
        let Some(watcher) = self.by_path.get(path).and_then(|watchers| watchers.get(&id)) else { return false };
        invariant_in_tests!(event.event.index >= watcher.since, "a watcher gets no event from before its start");
        let lags = watcher.events.capacity() < watcher.events.max_capacity();
        let is_full = lags && event.total_bytes().load(Ordering::Relaxed) > EVENT_BYTES_MAX;
        let is_sent = !is_full && watcher.events.try_send(Arc::clone(event)).is_ok();
        if !is_sent {
            mark!("v2_watcher_too_slow");
            if bug!("v2-slow-watcher-misses-events") {
                return true;
            }
        }
        if !is_sent || !watcher.is_stream {
            self.remove(path, id);
            return false;
        }
        true
    }

    fn remove(&mut self, path: &str, id: u64) {
        let Some(watchers) = self.by_path.get_mut(path) else { return };
        self.count -= usize::from(watchers.remove(&id).is_some());
        if watchers.is_empty() {
            self.by_path.remove(path);
        }
        invariant_in_tests!(self.by_path.is_empty() == (self.count == 0), "the v2 watchers add up");
    }

    /// Ends all watches, because the events between the old state and the new one are not known.
    pub(super) fn end_all(&mut self) {
        *self = Self { next_id: self.next_id, ..Self::default() };
    }
}
