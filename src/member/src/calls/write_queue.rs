//! Makes clients' writes wait in front of the log while more come than this member can apply.
//!
//! An entry in the log must be applied, also if its caller has given up. Without this queue an overloaded member would
//! work only for such callers, and renewals and reads would wait behind all of it. A write that is given up here costs nothing.
//!
//! - Usually there is no queue, and a write reads one atomic.
//! - The queue opens when entries lag although the member applies. One long entry or a hanging disk is no overload.
//! - Each answered write admits the next: two while the lag is small, and one for two while it is large.
//! - Small and large writes take turns, each kind in order. But after a caller has given up, some of the newest go first,
//!   because the oldest would be given up before their answer, too.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::bug;
use quorate_runtime::sync::oneshot;

use crate::health::Backlog;

/// From this lag on no more writes are under way than before. From twice as much on, fewer are.
const LAG_HIGH: Duration = Duration::from_millis(200);
/// A write with fewer bytes is small.
const SMALL_BYTES: usize = 2 << 10;
/// For each caller that gives up, so many of the newest go first.
const NEWEST_FOR_EACH_LOSS: usize = 4;
/// A tick without a backlog admits so many writes more than are under way. Distant members would need long to get there by answers.
const IDLE_ADMISSIONS: usize = 4;

/// The queue. Shared by the raft loop and all callers.
#[derive(Debug, Default)]
pub struct WriteQueue {
    /// Changes only under the lock.
    is_open: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The small writes and the large ones, the oldest first.
    lanes: [VecDeque<oneshot::Sender<Admission>>; 2],
    next_lane: usize,
    /// How many of the next admissions go to the newest write.
    newest_first: usize,
    under_way: usize,
    lag: Duration,
    /// Alternates with each answer at a large lag.
    skips_next: bool,
}

/// The place of a write that is under way. It goes with the write, and is dropped when that is answered.
#[derive(Debug)]
pub struct Admission(Option<Arc<WriteQueue>>);

/// Reports its caller as one that has given up, unless it is [`answered`](Self::answered).
pub struct Caller<'a>(Option<&'a WriteQueue>);

impl WriteQueue {
    /// True while writes must call [`WriteQueue::join`].
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// The number of writes that wait.
    pub fn len(&self) -> usize {
        if self.is_open() { self.lock().len() } else { 0 }
    }

    /// Queues a write of `bytes`. The receiver gets its admission.
    pub fn join(self: &Arc<Self>, bytes: usize) -> (Caller<'_>, oneshot::Receiver<Admission>) {
        let (admits, admitted) = oneshot::channel();
        let mut state = self.lock();
        state.lanes[usize::from(bytes >= SMALL_BYTES)].push_back(admits);
        let count = usize::from(state.under_way == 0 || !self.is_open());
        self.admit(&mut state, count);
        (Caller(Some(self)), admitted)
    }

    /// Called at each tick, with the backlog if there is one.
    pub fn on_tick(self: &Arc<Self>, backlog: Option<Backlog>) {
        let Backlog { lag, stall } = backlog.unwrap_or_default();
        if !self.is_open() && (lag < LAG_HIGH || !stall.is_zero() || bug!("writes-enter-the-log-at-any-lag")) {
            return;
        }
        let mut state = self.lock();
        state.lag = lag;
        state.lanes.iter_mut().for_each(|lane| lane.retain(|admits| !admits.is_closed()));
        let count = if backlog.is_none() { state.under_way + IDLE_ADMISSIONS } else { 0 };
        self.admit(&mut state, count);
        if state.len() == 0 {
            state.newest_first = 0;
        }
        self.is_open.store(state.len() > 0 || !lag.is_zero(), Ordering::Relaxed);
    }

    fn admit(self: &Arc<Self>, state: &mut State, mut count: usize) {
        while count > 0
            && let Some(admits) = state.next()
        {
            match admits.send(Admission(Some(Arc::clone(self)))) {
                Ok(()) => (count, state.under_way) = (count - 1, state.under_way + 1),
                // Its `drop` would take the lock.
                Err(mut unused) => unused.0 = None,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn len(&self) -> usize {
        self.lanes.iter().map(VecDeque::len).sum()
    }

    fn next(&mut self) -> Option<oneshot::Sender<Admission>> {
        let lane = if self.lanes[self.next_lane].is_empty() { 1 - self.next_lane } else { self.next_lane };
        self.next_lane = 1 - lane;
        if self.newest_first == 0 {
            return self.lanes[lane].pop_front();
        }
        self.newest_first -= 1;
        self.lanes[lane].pop_back()
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let Some(queue) = self.0.take() else { return };
        let mut state = queue.lock();
        state.under_way -= 1;
        state.skips_next = state.lag >= 2 * LAG_HIGH && !state.skips_next && state.under_way > 0;
        let count = if state.lag < LAG_HIGH { 2 } else { usize::from(!state.skips_next) };
        queue.admit(&mut state, count);
    }
}

impl Caller<'_> {
    pub fn answered(mut self) {
        self.0 = None;
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0.filter(|_| !bug!("oldest-write-always-goes-first")) {
            let mut state = queue.lock();
            state.newest_first = (state.newest_first + NEWEST_FOR_EACH_LOSS).min(state.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues writes of these sizes behind one that is under way. Then answers one write after the other, and returns the
    /// order of their admissions. The caller `gives_up` does so at once.
    fn order(sizes: &[usize], gives_up: Option<usize>) -> Vec<usize> {
        let queue = Arc::<WriteQueue>::default();
        queue.on_tick(Some(Backlog { lag: LAG_HIGH, stall: Duration::ZERO }));
        let (_caller, mut first) = queue.join(0);
        let mut under_way = first.try_recv().ok();
        let mut waiting: Vec<_> = sizes.iter().map(|bytes| queue.join(*bytes)).enumerate().collect();
        waiting.retain(|(number, _)| Some(*number) != gives_up);
        let mut order = Vec::new();
        while under_way.take().is_some() {
            for (number, (_, admitted)) in &mut waiting {
                if let Ok(admission) = admitted.try_recv() {
                    assert!(under_way.replace(admission).is_none(), "one answer admits one write");
                    order.push(*number);
                }
            }
        }
        order
    }

    #[test]
    fn small_and_large_writes_take_turns_in_order() {
        assert_eq!(order(&[9000, 9000, 9000, 10, 10], None), [0, 3, 1, 4, 2]);
    }

    #[test]
    fn after_a_loss_some_of_the_newest_go_first() {
        assert_eq!(order(&[10; 8], Some(0)), [7, 6, 5, 4, 1, 2, 3]);
    }

    #[test]
    fn the_queue_is_open_from_a_lag_with_progress_until_nothing_waits() {
        let queue = Arc::<WriteQueue>::default();
        let ticks = [(100, 0), (5000, 100), (200, 0), (100, 100), (0, 0)];
        let is_open = ticks.map(|(lag_ms, stall_ms)| {
            queue.on_tick(Some(Backlog { lag: Duration::from_millis(lag_ms), stall: Duration::from_millis(stall_ms) }));
            queue.is_open()
        });
        assert_eq!(is_open, [false, false, true, true, false]);
    }
}
