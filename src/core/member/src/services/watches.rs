//! Serves a member's watches: one hub for each reactor, and a task that drives it.
//!
//! A watch stream belongs to the hub of the reactor on which its connection lives. So a hub, its streams and its driver
//! share one thread, and ten thousand watchers hear of a write without a message between threads. The apply loop only
//! sends one notification for each batch of entries (it *rings the hub's bell*), and only to reactors that have
//! watchers ([`WatchHubs::ring`]). The hub then reads the new rows from the store; a worker reads those that are not
//! in memory.
//!
//! Each hub has a lock, because a stream may be dropped on any thread. The lock is never held across an await, and the
//! driver releases it after each step.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::Notify;
use quorate_runtime::{BoxFuture, Rt, invariant_in_tests, select};
use quorate_store::watch::{
    HistoryRead, HistoryReadOutcome, HubResponse, NewWatch, StreamId, WatchCounts, WatchHub, WatchLimits,
};
use quorate_store::{ReadError, StoreError, StoreReader};
use quorate_types::Error;

use crate::calls::readers::{ReadLength, Readers};
use crate::metrics::Metrics;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// The number of reactors does not make a step smaller than this.
const STEP_BYTES_MIN: usize = 64 << 10;

/// The hubs of all reactors. Cheap to clone.
#[derive(Clone)]
pub struct WatchHubs {
    hubs: Arc<[Arc<ReactorHub>]>,
    /// The number of hubs that have a watcher.
    watched: Arc<AtomicUsize>,
}

struct ReactorHub {
    state: Mutex<HubState>,
    /// Rung when the hub has work.
    bell: Notify,
    /// True if the hub has a watcher.
    is_watched: AtomicBool,
    watched: Arc<AtomicUsize>,
    metrics: Metrics,
}

struct HubState {
    hub: WatchHub,
    bells: BTreeMap<StreamId, Arc<Notify>>,
    /// The counts that the metrics show.
    counted: WatchCounts,
}

impl WatchHubs {
    /// Makes a hub for each reactor, without watchers.
    pub fn new(rt: &Rt, limits: WatchLimits, metrics: &Metrics) -> Self {
        let watched = Arc::new(AtomicUsize::new(0));
        // All hubs may take a step at once, beyond the limit that they share.
        let step_bytes_max =
            (limits.held_bytes_max / rt.reactor_count()).max(STEP_BYTES_MIN).min(limits.step_bytes_max);
        let limits = WatchLimits { step_bytes_max, ..limits };
        let first = WatchHub::new(limits);
        let hub = |_| {
            let mut hub = first.sibling();
            hub.hand_out_reads();
            hub.leave_previous_unread();
            let state = HubState { hub, bells: BTreeMap::new(), counted: WatchCounts::default() };
            Arc::new(ReactorHub {
                state: Mutex::new(state),
                bell: Notify::new(),
                is_watched: AtomicBool::new(false),
                watched: Arc::clone(&watched),
                metrics: metrics.clone(),
            })
        };
        Self { hubs: (0..rt.reactor_count()).map(hub).collect(), watched }
    }

    /// Tells the hubs that the store has changed. Must be called after the change.
    ///
    /// No watcher misses a change. A new watcher is counted before it reads the store, and the store changes before
    /// this is called; that read and that change take the same lock. So either this call finds the watcher, or the
    /// watcher has seen the change.
    pub fn ring(&self) {
        if self.watched.load(Ordering::Relaxed) > 0 {
            for hub in self.hubs.iter().filter(|hub| hub.is_watched.load(Ordering::Relaxed)) {
                hub.bell.notify_one();
            }
        }
    }

    /// The size of all events that still exist. All hubs share that count.
    pub(crate) fn held_bytes(&self) -> usize {
        self.hubs[0].lock().hub.held_bytes()
    }

    /// Spawns the driver of each hub on the hub's reactor. The drivers run until the member stops.
    pub fn drive(
        &self,
        rt: &Rt,
        reader: &StoreReader,
        readers: &Readers,
        stopping: &Arc<StopSignal>,
        status: &Arc<PublishedStatus>,
    ) {
        for (reactor, hub) in self.hubs.iter().enumerate() {
            let driver = HubDriver {
                rt: rt.clone(),
                hub: Arc::clone(hub),
                reader: reader.clone(),
                readers: readers.clone(),
                stopping: Arc::clone(stopping),
                status: Arc::clone(status),
                reactor,
            };
            rt.spawn_on(reactor, Box::new(move || Box::pin(driver.run())));
        }
    }

    /// Opens a stream on the hub of the reactor that calls this.
    pub fn open(&self, rt: &Rt, reader: StoreReader) -> WatchStream {
        let hub = Arc::clone(&self.hubs[rt.current_reactor()]);
        let bell = Arc::new(Notify::new());
        let id = hub.with(|state| {
            let id = state.hub.open();
            state.bells.insert(id, Arc::clone(&bell));
            id
        });
        WatchStream { hub, reader, id, bell }
    }
}

/// The task that runs the steps of one hub, on the hub's reactor.
struct HubDriver {
    rt: Rt,
    hub: Arc<ReactorHub>,
    reader: StoreReader,
    readers: Readers,
    stopping: Arc<StopSignal>,
    status: Arc<PublishedStatus>,
    reactor: usize,
}

impl HubDriver {
    async fn run(self) {
        let stop = self.stopping.asked();
        quorate_runtime::pin!(stop);
        let mut reading: Option<BoxFuture<'_, _>> = None;
        // The revision for which the watchers in step wait, and since when.
        let mut wait: Option<(i64, MonoTime)> = None;
        loop {
            let (mut outcome, mut took) = (None, Duration::ZERO);
            select! {
                biased;
                () = &mut stop => return,
                read = async { reading.as_mut().expect("checked by the guard").await }, if reading.is_some() => {
                    let Ok((read, time)) = read else { return self.stopping.fail("a read for watchers has panicked".to_owned()) };
                    (reading, outcome, took) = (None, Some(read), time);
                }
                () = self.hub.bell.notified() => {}
            }
            let (stepped, read, awaited) = self.hub.with(|HubState { hub, .. }| {
                let finished = outcome.map_or(Ok(()), |outcome| hub.finish_read(&self.reader, outcome));
                (finished.and_then(|()| hub.step(&self.reader)), hub.take_read(), hub.awaited_revision(&self.reader))
            });
            wait = awaited.map(|revision| {
                wait.filter(|(known, _)| *known == revision).unwrap_or_else(|| (revision, self.rt.mono_now()))
            });
            if let Some(read) = read {
                invariant_in_tests!(reading.is_none(), "one read of a hub is out at a time");
                // Only one read is out at a time, so the watchers in step may have waited for the last one, too.
                let waited = wait.map_or(Duration::ZERO, |(_, since)| (self.rt.mono_now() - since).min(took));
                reading = Some(Box::pin(self.read(read, waited)));
            }
            match stepped {
                Ok(true) => {
                    self.rt.yield_now().await;
                    self.hub.bell.notify_one();
                }
                Ok(false) => {}
                // The member has stopped, or a snapshot has just replaced the state: then the apply loop rings again.
                Err(StoreError::Closed { .. }) => {}
                Err(error) => return self.stopping.fail_in("reading for watchers", &error),
            }
        }
    }

    /// Runs `read` on a worker. Entries may still be applied in memory while it hangs, so the health is told of it.
    /// Its watchers have `waited` before. Also returns how long the read took.
    async fn read(&self, read: HistoryRead, waited: Duration) -> Result<(HistoryReadOutcome, Duration), Error> {
        let began = self.rt.mono_now();
        self.status.health.findings().watch_reads.insert(self.reactor, (began, waited));
        let outcome = self.readers.run(ReadLength::Short, || read.run()).await;
        self.status.health.findings().watch_reads.remove(&self.reactor);
        Ok((outcome?, self.rt.mono_now() - began))
    }
}

impl ReactorHub {
    /// Does `work` on the hub. Then wakes the streams that have news, and updates the metrics.
    fn with<T>(&self, work: impl FnOnce(&mut HubState) -> T) -> T {
        let mut state = self.lock();
        let result = work(&mut state);
        for stream in state.hub.take_woken() {
            if let Some(bell) = state.bells.get(&stream) {
                bell.notify_one();
            }
        }
        let counts = state.hub.counts();
        invariant_in_tests!(state.bells.len() == counts.streams, "each stream can be woken");
        invariant_in_tests!(
            counts.watchers == 0 || self.is_watched.load(Ordering::Relaxed),
            "a hub with a watcher hears of each change"
        );
        let before = std::mem::replace(&mut state.counted, counts);
        self.metrics.count_watches(before, counts);
        result
    }

    fn lock(&self) -> MutexGuard<'_, HubState> {
        // After a panic under the lock, the hub stays usable for the other streams.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes whether the hub has a watcher, so that `ring` rings its bell.
    fn set_watched(&self, is_watched: bool) {
        if self.is_watched.swap(is_watched, Ordering::Relaxed) != is_watched {
            if is_watched {
                self.watched.fetch_add(1, Ordering::Relaxed);
            } else {
                self.watched.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }
}

/// A stream of watches. Dropping it ends them all.
pub struct WatchStream {
    hub: Arc<ReactorHub>,
    reader: StoreReader,
    id: StreamId,
    bell: Arc<Notify>,
}

impl WatchStream {
    /// Creates a watch. The response comes on the stream.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn create(&self, new: NewWatch) -> Result<(), ReadError> {
        self.hub.with(|state| {
            self.hub.set_watched(true);
            let created = state.hub.create(&self.reader, self.id, new);
            self.after(state);
            created
        })?;
        Ok(())
    }

    /// Ends a watch. If there is one with this id, a response comes on the stream.
    pub fn cancel(&self, watch_id: i64) {
        self.hub.with(|state| {
            state.hub.cancel(&self.reader, self.id, watch_id);
            self.after(state);
        });
    }

    /// Asks for the revision up to which all watches of the stream have been served. There is a response only if all of
    /// them are up to date.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn request_progress(&self) -> Result<(), ReadError> {
        self.hub.with(|state| state.hub.request_progress(&self.reader, self.id).inspect(|()| self.after(state)))?;
        Ok(())
    }

    /// Queues a progress notification for each watch that wants them, is up to date, and has had no event since the
    /// last call.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn tell_progress(&self) -> Result<(), ReadError> {
        self.hub.with(|state| state.hub.tell_progress(&self.reader, self.id).inspect(|()| self.after(state)))?;
        Ok(())
    }

    /// Queues a progress notification for each watch that wants them, or `to_all`, before the stream ends.
    pub fn tell_last_progress(&self, to_all: bool) {
        self.hub.with(|state| state.hub.tell_last_progress(self.id, to_all));
    }

    /// Moves waiting responses into `taken`, in order, until there are `responses_max` or they have `bytes_max` bytes.
    /// Their events may lack previous values, which [`StoreReader::list_previous`] finds.
    pub fn take(&self, responses_max: usize, bytes_max: usize, taken: &mut Vec<HubResponse>) {
        self.hub.with(|state| {
            state.hub.take(self.id, responses_max, bytes_max, taken);
            self.after(state);
        });
        let events: usize = taken.iter().map(HubResponse::events).sum();
        self.hub.metrics.watch_events.inc_by(events as u64);
    }

    /// Waits until the stream may have new responses. Call it after [`WatchStream::take`] has taken all that wait.
    pub async fn news(&self) {
        self.bell.notified().await;
    }

    /// Called after each change to the stream's watches: the hub may have got its first watcher, lost its last one, or
    /// have work.
    fn after(&self, state: &HubState) {
        self.hub.set_watched(state.hub.counts().watchers > 0);
        if state.hub.has_work() {
            self.hub.bell.notify_one();
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.with(|state| {
            state.hub.close(self.id);
            state.bells.remove(&self.id);
            self.after(state);
        });
    }
}
