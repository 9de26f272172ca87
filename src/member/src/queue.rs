//! The queue in which clients' work waits for a worker, or for its turn to send a large answer.
//!
//! A queue has a number of places, and each piece of work takes some of them. Work that has to wait tells its size, its
//! caller and its deadline:
//!
//! - **Small work goes first.** Work is ranked by its size, counted from a base that grows as work is served. So large
//!   work moves up too, and equal work is served in order.
//! - **A caller queues behind itself.** The sizes of its waiting work add up, so its many calls delay others as one does.
//! - **Work that would miss its deadline is passed over** while other work can still finish. Otherwise, under overload,
//!   each call would get its place just before its client gives up, and no call would be answered.
//! - **Work that is dropped leaves the queue** at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, bug};

/// Large work waits until about this many times its size was served to each other caller.
const SMALL_ADVANTAGE: u64 = 8;

/// Work needs this many times its expected duration before its deadline.
const TIME_MARGIN: f64 = 2.0;

/// What a queue knows of a piece of work. The default goes first.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticket {
    /// When the client stops waiting.
    pub deadline: Option<MonoTime>,
    /// The bytes that the work will read, or a guess.
    pub size_bytes: usize,
    /// Equal for all work of one client.
    pub caller: Option<u64>,
}

/// A queue for a number of places. Clones share them.
#[derive(Clone)]
pub struct Queue {
    rt: Rt,
    state: Arc<Mutex<QueueState>>,
}

/// The rank of waiting work, and the number of its arrival.
type Position = (u64, u64);

#[derive(Default)]
struct QueueState {
    free: usize,
    waiting: BTreeMap<Position, Waiter>,
    /// For each caller that waits: its highest rank, and the number of its waiters.
    callers: BTreeMap<u64, (u64, usize)>,
    base_rank: u64,
    arrivals: u64,
    /// The time for which finished work has held its places, as a moving average.
    secs_per_byte: Option<f64>,
}

struct Waiter {
    ticket: Ticket,
    places: usize,
    reply: oneshot::Sender<Place>,
}

/// Places of a [`Queue`]. They are free again when this is dropped.
pub struct Place {
    queue: Queue,
    places: usize,
    size_bytes: usize,
    taken_at: MonoTime,
}

/// Takes work out of the queue when its future is dropped.
struct Leaving<'a>(&'a Queue, Position);

impl Queue {
    /// A queue whose `places` are all free.
    pub fn new(rt: &Rt, places: usize) -> Self {
        Self { rt: rt.clone(), state: Arc::new(Mutex::new(QueueState { free: places, ..QueueState::default() })) }
    }

    /// Waits for `places`, which must not be more than the queue has.
    pub async fn enter(&self, ticket: Ticket, places: usize) -> Place {
        let (reply, place) = oneshot::channel();
        let _leaving = Leaving(self, self.lock().add(Waiter { ticket, places, reply }));
        self.serve();
        place.await.expect("a waiter leaves the queue only with a place, or when this future is dropped")
    }

    fn serve(&self) {
        let now = self.rt.mono_now();
        loop {
            // A place that is dropped takes the lock, so it is made without it.
            let Some(Waiter { ticket, places, reply }) = self.lock().take_next(now) else { return };
            drop(reply.send(Place { queue: self.clone(), places, size_bytes: ticket.size_bytes, taken_at: now }));
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueueState {
    fn add(&mut self, waiter: Waiter) -> Position {
        let size = if bug!("small-work-waits-behind-large") { 0 } else { waiter.ticket.size_bytes as u64 };
        let mut rank = self.base_rank + size;
        if let Some(caller) = waiter.ticket.caller.filter(|_| !bug!("one-caller-fills-the-queue")) {
            let (highest, count) = self.callers.entry(caller).or_default();
            rank = rank.max(*highest + size);
            (*highest, *count) = (rank, *count + 1);
        }
        self.arrivals += 1;
        self.waiting.insert((rank, self.arrivals), waiter);
        (rank, self.arrivals)
    }

    fn remove(&mut self, position: Position) -> Option<Waiter> {
        let waiter = self.waiting.remove(&position)?;
        if let Some(caller) = waiter.ticket.caller
            && let Some((_, count)) = self.callers.get_mut(&caller)
        {
            *count -= 1;
            if *count == 0 {
                self.callers.remove(&caller);
            }
        }
        Some(waiter)
    }

    /// The waiter that is next, if its places are free. If none can finish in time, that is the one with the most time.
    fn take_next(&mut self, now: MonoTime) -> Option<Waiter> {
        if self.free == 0 {
            return None;
        }
        let can_finish = |Ticket { deadline, size_bytes, .. }: Ticket| {
            let needed_secs = TIME_MARGIN * self.secs_per_byte.unwrap_or(0.0) * size_bytes as f64;
            deadline.is_none_or(|at| at.since(now).as_secs_f64() > needed_secs) || bug!("work-begun-too-late")
        };
        let in_time = self.waiting.iter().find(|(_, waiter)| can_finish(waiter.ticket));
        let (position, next) = in_time.or_else(|| self.waiting.iter().max_by_key(|(_, it)| it.ticket.deadline))?;
        self.free = self.free.checked_sub(next.places)?;
        self.base_rank += (next.ticket.size_bytes as u64).div_ceil(SMALL_ADVANTAGE * self.waiting.len() as u64);
        self.remove(*position)
    }
}

impl Place {
    /// Gives back all but `places`.
    pub fn shrink_to(&mut self, places: usize) {
        let spare = self.places.saturating_sub(places);
        self.places -= spare;
        self.queue.lock().free += spare;
        self.queue.serve();
    }

    /// Tells the queue how long such work takes. Work that was given up must not call this: it would seem fast.
    pub fn finish(self) {
        if self.size_bytes == 0 {
            return;
        }
        let took: Duration = self.queue.rt.mono_now() - self.taken_at;
        let (sample, mut state) = (took.as_secs_f64() / self.size_bytes as f64, self.queue.lock());
        state.secs_per_byte = Some(state.secs_per_byte.map_or(sample, |mean| mean + (sample - mean) / 4.0));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let waiter = self.0.lock().remove(self.1);
        // It may have needed more places than the next one does.
        if waiter.is_some() {
            self.0.serve();
        }
    }
}
