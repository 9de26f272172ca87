//! The queue in which clients' work waits: for a worker, for its turn to send a large answer, or in front of the log.
//!
//! A queue has a number of places, and each piece of work takes some of them. Work that has to wait tells its size, its
//! caller and its deadline:
//!
//! - **Callers take turns.** A caller stands in line once, with its oldest work. So its many calls delay others as one does.
//! - **Small work goes first.** Work is ranked by its size, counted from a base that grows as work is served. So large
//!   work moves up too, and equal work is served in order.
//! - **Work that would miss its deadline is passed over** while other work can still finish. Otherwise, under overload,
//!   each call would get its place just before its client gives up, and no call would be answered.
//! - **A flood does not pass a quiet caller that is first in line,** although it always has fresh work.
//! - **Some places go strictly in turn,** because the expected duration may be wrong.
//! - **A deadline that is not stated is guessed,** from the time after which other such clients have given up.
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

/// The expected duration may be wrong, so work is not passed over while this part of its time is left.
const FRESH_PART: f64 = 0.75;

/// After callers were passed over for so many places, the first caller in the line gets one.
const PASSES_MAX: u32 = 3;

/// A caller does not pass the first one in the line if it has more than this many times as much work waiting.
const FLOOD_FACTOR: usize = 8;

/// A guessed deadline is the usual patience divided by this number, because a client of HTTP/1 is missed late. The guess
/// ends once the client has waited this many times the usual patience.
const PATIENCE_MARGIN: u32 = 2;

/// What a queue knows of a piece of work. The default goes first.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticket {
    /// When the client stops waiting, if it has said so.
    pub deadline: Option<MonoTime>,
    /// The bytes that the work will read, or a guess.
    pub size_bytes: usize,
    /// Equal for all work of one client. `None` counts as a client of its own.
    pub caller: Option<u64>,
}

impl Ticket {
    /// The ticket for work that is never passed over, such as the next piece of an answer that has begun.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { deadline: Some(MonoTime::from_nanos(u64::MAX)), ..self }
    }

    fn is_guessed(&self) -> bool {
        self.deadline.is_none() && self.size_bytes > 0
    }
}

/// A queue for a number of places. Clones share them.
#[derive(Clone)]
pub struct Queue {
    rt: Rt,
    state: Arc<Mutex<QueueState>>,
}

/// The caller of waiting work, and the number of its arrival.
type WaiterId = (u64, u64);

#[derive(Default)]
struct QueueState {
    free: usize,
    /// The number of [`Place`]s that exist.
    under_way: usize,
    waiting: BTreeMap<WaiterId, Waiter>,
    callers: BTreeMap<u64, Standing>,
    /// The callers, by their `rank` and `number`.
    line: BTreeMap<(u64, u64), u64>,
    base_rank: u64,
    arrivals: u64,
    /// The places that were given in a row to other callers than the first one in the line.
    passes: u32,
    /// The time for which finished work has held its places, as a moving average.
    secs_per_byte: Option<f64>,
    /// The time after which clients without a deadline have given up, as a moving average.
    patience: Option<Duration>,
}

/// A caller in the line.
struct Standing {
    /// The queue's `base_rank` and `arrivals` when the caller joined the line.
    base_rank: u64,
    number: u64,
    rank: u64,
    waiters: usize,
}

struct Waiter {
    ticket: Ticket,
    places: usize,
    arrived_at: MonoTime,
    reply: oneshot::Sender<Place>,
}

/// Places of a [`Queue`]. They are free again when this is dropped.
pub struct Place {
    queue: Queue,
    places: usize,
    ticket: Ticket,
    arrived_at: MonoTime,
    taken_at: MonoTime,
}

/// Takes work out of the queue when its future is dropped.
struct Leaving<'a>(&'a Queue, WaiterId);

impl Queue {
    /// A queue whose `places` are all free.
    pub fn new(rt: &Rt, places: usize) -> Self {
        Self { rt: rt.clone(), state: Arc::new(Mutex::new(QueueState { free: places, ..QueueState::default() })) }
    }

    /// Joins the queue at once, and waits for `places`, which must not be more than the queue has.
    pub fn enter(&self, ticket: Ticket, places: usize) -> impl Future<Output = Place> + Send + '_ {
        let ((reply, place), arrived_at) = (oneshot::channel(), self.rt.mono_now());
        let leaving = Leaving(self, self.lock().add(Waiter { ticket, places, arrived_at, reply }));
        self.serve();
        async move {
            let _leaving = leaving;
            place.await.expect("a waiter leaves the queue only with a place, or when this future is dropped")
        }
    }

    /// Lets the next work of a queue without places begin. False if none waits.
    pub(crate) fn admit_next(&self) -> bool {
        let now = self.rt.mono_now();
        let next = self.lock().take_next(now);
        next.map(|waiter| self.give_place(waiter, now)).is_some()
    }

    /// The number of all waiters, and of those of `caller`.
    pub(crate) fn waiters(&self, caller: Option<u64>) -> (usize, usize) {
        let state = self.lock();
        (state.waiting.len(), caller.and_then(|caller| state.callers.get(&caller)).map_or(0, |it| it.waiters))
    }

    /// The number of pieces of work that have begun and not ended.
    pub(crate) fn under_way(&self) -> usize {
        self.lock().under_way
    }

    fn serve(&self) {
        let now = self.rt.mono_now();
        loop {
            let mut state = self.lock();
            let Some(waiter) = (state.free > 0).then(|| state.take_next(now)).flatten() else { return };
            drop(state);
            self.give_place(waiter, now);
        }
    }

    /// Call it without the lock, which a place takes when it is dropped.
    fn give_place(&self, Waiter { ticket, places, arrived_at, reply }: Waiter, taken_at: MonoTime) {
        drop(reply.send(Place { queue: self.clone(), places, ticket, arrived_at, taken_at }));
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueueState {
    fn add(&mut self, waiter: Waiter) -> WaiterId {
        self.arrivals += 1;
        let (caller, arrival) = (waiter.ticket.caller.filter(|_| !bug!("one-caller-fills-the-queue")), self.arrivals);
        let caller = caller.unwrap_or(!arrival);
        self.waiting.insert((caller, arrival), waiter);
        match self.callers.get_mut(&caller) {
            Some(standing) => standing.waiters += 1,
            None => self.line_up(caller, (self.base_rank, arrival), 1),
        }
        (caller, arrival)
    }

    /// The waiters of `caller`, the oldest first.
    fn waiters_of(&self, caller: u64) -> impl Iterator<Item = (&WaiterId, &Waiter)> {
        self.waiting.range((caller, 0)..=(caller, u64::MAX))
    }

    fn line_up(&mut self, caller: u64, (base_rank, number): (u64, u64), waiters: usize) {
        let Some((_, oldest)) = self.waiters_of(caller).next() else { return };
        let rank = base_rank + if bug!("small-work-waits-behind-large") { 0 } else { oldest.ticket.size_bytes as u64 };
        self.line.insert((rank, number), caller);
        self.callers.insert(caller, Standing { base_rank, number, rank, waiters });
    }

    /// A caller that was served joins the line anew. Otherwise it keeps what it has waited for.
    fn remove(&mut self, id @ (caller, _): WaiterId, is_served: bool) -> Option<Waiter> {
        let waiter = self.waiting.remove(&id)?;
        let Standing { base_rank, number, rank, waiters } = self.callers.remove(&caller)?;
        self.line.remove(&(rank, number));
        self.arrivals += 1;
        let joined = if is_served { (self.base_rank, self.arrivals) } else { (base_rank, number) };
        self.line_up(caller, joined, waiters - 1);
        Some(waiter)
    }

    /// The stated deadline, or a guess.
    fn deadline_of(&self, waiter: &Waiter, now: MonoTime) -> Option<MonoTime> {
        if !waiter.ticket.is_guessed() {
            return waiter.ticket.deadline;
        }
        let patience = self.patience.filter(|usual| now - waiter.arrived_at < PATIENCE_MARGIN * *usual)?;
        Some(waiter.arrived_at + patience / PATIENCE_MARGIN)
    }

    fn can_finish(&self, waiter: &Waiter, now: MonoTime) -> bool {
        let Some(deadline) = self.deadline_of(waiter, now) else { return true };
        let needed_secs = TIME_MARGIN * self.secs_per_byte.unwrap_or(0.0) * waiter.ticket.size_bytes as f64;
        let fresh_secs = FRESH_PART * (deadline - waiter.arrived_at).as_secs_f64();
        (deadline - now).as_secs_f64() > needed_secs.min(fresh_secs) || bug!("work-begun-too-late")
    }

    /// The waiter that is next, if its places are free. If none can finish in time, that is the one with the most time.
    fn take_next(&mut self, now: MonoTime) -> Option<Waiter> {
        let first = *self.line.values().next()?;
        let is_strict = self.passes >= PASSES_MAX && !bug!("fresh-work-passes-a-quiet-caller");
        let callers = if is_strict { 1 } else { self.line.len() };
        let waiters_max = FLOOD_FACTOR * self.callers[&first].waiters;
        let may_pass =
            |caller: &&u64| self.callers[*caller].waiters <= waiters_max || bug!("fresh-work-passes-a-quiet-caller");
        let in_line = || self.line.values().take(callers).filter(may_pass).flat_map(|caller| self.waiters_of(*caller));
        let in_time = in_line().find(|(_, waiter)| self.can_finish(waiter, now));
        let latest = || in_line().max_by_key(|((_, arrival), it)| (self.deadline_of(it, now), *arrival));
        let (id, places, size_bytes) =
            in_time.or_else(latest).map(|(id, it)| (*id, it.places, it.ticket.size_bytes))?;
        self.free = self.free.checked_sub(places)?;
        self.passes = if id.0 == first { 0 } else { self.passes + 1 };
        self.base_rank += (size_bytes as u64).div_ceil(SMALL_ADVANTAGE * self.line.len() as u64);
        self.under_way += 1;
        self.remove(id, true)
    }

    fn on_given_up(&mut self, ticket: Ticket, waited: Duration) {
        if ticket.is_guessed() && !bug!("oldest-write-always-goes-first") {
            self.patience = Some(self.patience.map_or(waited, |mean| (3 * mean + waited) / 4));
        }
    }
}

impl Place {
    /// Gives back all but `places`.
    pub fn shrink_to(&mut self, places: usize) {
        let spare = self.places.saturating_sub(places);
        if spare > 0 {
            self.places -= spare;
            self.queue.lock().free += spare;
            self.queue.serve();
        }
    }

    /// Tells the queue how long such work takes. Work that was given up must not call this: it would seem fast.
    pub fn finish(self) {
        if self.ticket.size_bytes == 0 {
            return;
        }
        let took: Duration = self.queue.rt.mono_now() - self.taken_at;
        let (sample, mut state) = (took.as_secs_f64() / self.ticket.size_bytes as f64, self.queue.lock());
        state.secs_per_byte = Some(state.secs_per_byte.map_or(sample, |mean| mean + (sample - mean) / 4.0));
    }

    /// Tells the queue that the client has gone away before the end of the work.
    pub fn give_up(self) {
        let waited = self.queue.rt.mono_now() - self.arrived_at;
        self.queue.lock().on_given_up(self.ticket, waited);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.queue.lock().under_way -= 1;
        self.shrink_to(0);
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        let Some(waiter) = state.remove(self.1, false) else { return };
        state.on_given_up(waiter.ticket, self.0.rt.mono_now() - waiter.arrived_at);
        drop(state);
        // It may have needed more places than the next one does.
        self.0.serve();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> MonoTime {
        MonoTime::from_nanos(ms * 1_000_000)
    }

    /// The order in which work is served at 1,000 ms. Each has a caller, a size, and its times of arrival and deadline.
    fn order(mut state: QueueState, work: &[(u64, usize, u64, Option<u64>)]) -> Vec<usize> {
        state.free = usize::MAX;
        for (places, &(caller, size_bytes, arrived_ms, deadline_ms)) in work.iter().enumerate() {
            let ticket = Ticket { deadline: deadline_ms.map(at), size_bytes, caller: Some(caller) };
            state.add(Waiter { ticket, places, arrived_at: at(arrived_ms), reply: oneshot::channel().0 });
        }
        let order = std::iter::from_fn(|| state.take_next(at(1000))).map(|waiter| waiter.places).collect();
        assert!(state.waiting.is_empty() && state.callers.is_empty() && state.line.is_empty());
        order
    }

    #[test]
    fn callers_take_turns_and_small_work_goes_first() {
        let work = [(1, 900), (1, 900), (1, 900), (2, 900), (2, 900), (3, 10)];
        assert_eq!(
            order(QueueState::default(), &work.map(|(caller, size)| (caller, size, 0, None))),
            [5, 0, 3, 1, 4, 2]
        );
    }

    #[test]
    fn work_that_would_be_late_is_passed_over_unless_it_is_fresh() {
        let takes_100_ms = QueueState { secs_per_byte: Some(0.1), ..QueueState::default() };
        let work = [(0, 1050), (0, 1100), (0, 2000), (990, 1090)];
        assert_eq!(order(takes_100_ms, &work.map(|(from, to)| (1, 1, from, Some(to)))), [2, 3, 1, 0]);
    }

    #[test]
    fn a_caller_is_passed_over_only_three_times() {
        let takes_100_ms = QueueState { secs_per_byte: Some(0.1), ..QueueState::default() };
        let mut work = vec![(1, 1, 0, Some(1100))];
        work.extend([(2, 1, 990, Some(2000)); 5]);
        assert_eq!(order(takes_100_ms, &work), [1, 2, 3, 0, 4, 5]);
    }

    #[test]
    fn a_flood_does_not_pass_a_quiet_caller() {
        let takes_100_ms = QueueState { secs_per_byte: Some(0.1), ..QueueState::default() };
        let mut work = vec![(1, 1, 0, Some(1100))];
        work.extend([(2, 1, 990, Some(2000)); FLOOD_FACTOR + 1]);
        assert_eq!(order(takes_100_ms, &work)[0], 0);
    }

    #[test]
    fn a_deadline_is_guessed_until_its_client_proves_more_patient() {
        let mut state = QueueState::default();
        state.on_given_up(Ticket { size_bytes: 1, ..Ticket::default() }, Duration::from_millis(400));
        assert_eq!(order(state, &[100, 600, 700, 900].map(|from| (1, 1, from, None))), [0, 3, 2, 1]);
    }
}
