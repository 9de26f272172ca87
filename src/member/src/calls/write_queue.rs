//! Makes clients' writes wait in front of the log while more come than this member can apply.
//!
//! An entry in the log must be applied, also if its caller has given up. Without this queue an overloaded member would
//! work only for such callers, and renewals and reads would wait behind all of it. A write that is given up here costs nothing.
//!
//! This module decides how many writes go on, and a [`Queue`] which ones.
//!
//! - Usually there is no queue, and a write reads one atomic.
//! - The queue opens when entries lag although the member applies. One long entry or a hanging disk is no overload.
//! - Each answered write admits the next: two while the lag is small, and one for two while it is large.
//! - Small and large writes take turns.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use quorate_runtime::{Rt, bug};

use crate::health::Backlog;
use crate::queue::{Place, Queue, Ticket};

/// From this lag on no more writes are under way than before. From twice as much on, fewer are.
const LAG_HIGH: Duration = Duration::from_millis(200);
/// A write with fewer bytes is small.
pub const SMALL_BYTES: usize = 2 << 10;
/// At most so many ranged writes are under way while there is no queue. Otherwise a burst would be in the log before any lag shows.
pub const RANGED_MAX: usize = 64;
/// A caller with fewer waiting writes is not the cause of an overload.
const FEW_WRITES: usize = 16;
/// A tick without a backlog admits so many writes more than are under way. Distant members would need long to get there by answers.
/// The next such tick waits for an answer: while commits stall there is no backlog either, and all writes would enter the log.
const IDLE_ADMISSIONS: usize = 4;

/// After so many ticks without an admission, one more write goes on. Those that are under way may be lost.
const STUCK_TICKS: u32 = 10;

/// True for a write that names a range of keys. Its work is unknown, so it is never small.
pub fn is_ranged(request: &InternalRaftRequest) -> bool {
    request.delete_range.as_ref().is_some_and(|delete| !delete.range_end.is_empty())
        || request.txn.as_ref().is_some_and(names_range)
}

fn names_range(txn: &TxnRequest) -> bool {
    txn.compare.iter().any(|compare| !compare.range_end.is_empty())
        || txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => !range.range_end.is_empty(),
            Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
            Some(Request::RequestTxn(inner)) => names_range(inner),
            Some(Request::RequestPut(_)) | None => false,
        })
}

/// The queue. Shared by the raft loop and all callers.
#[derive(Default)]
pub struct WriteQueue {
    /// Changes only under the lock.
    is_open: AtomicBool,
    /// The small writes and the large ones. Made before the queue first opens.
    lanes: OnceLock<[Queue; 2]>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_lane: usize,
    lag: Duration,
    ticks_since_admission: u32,
    /// Alternates with each answer at a large lag.
    skips_next: bool,
    /// True if no write was answered since a tick without a backlog has admitted some.
    awaits_answer: bool,
}

/// The place of a write that is under way. It goes with the write, and is dropped when that is answered.
pub struct Admission(Arc<WriteQueue>, Option<Place>);

impl WriteQueue {
    /// True while writes must call [`WriteQueue::enter`].
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// True while the queue is open, and this member's own clients write. Only then does its speed set their rate.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_open() && self.waiters(None).0 + self.under_way() > 0
    }

    /// The number of waiting writes that count against a further write of `caller`. A caller with few writes sees half of
    /// them, so that it is not refused for the flood of another one.
    pub(crate) fn len_for(&self, caller: Option<u64>) -> usize {
        let (all, own) = if self.is_open() { self.waiters(caller) } else { (0, 0) };
        if own < FEW_WRITES { all / 2 } else { all }
    }

    fn waiters(&self, caller: Option<u64>) -> (usize, usize) {
        let each = self.lanes.get().into_iter().flatten().map(|lane| lane.waiters(caller));
        each.fold((0, 0), |(all, own), lane| (all + lane.0, own + lane.1))
    }

    fn under_way(&self) -> usize {
        self.lanes.get().into_iter().flatten().map(Queue::under_way).sum()
    }

    /// Waits until a write may enter the log.
    pub async fn enter(self: &Arc<Self>, ticket: Ticket) -> Option<Admission> {
        let lane = &self.lanes.get()?[usize::from(ticket.size_bytes >= SMALL_BYTES)];
        // The time of a write depends on the lag, and hardly on its size.
        let caller = ticket.caller.filter(|_| !bug!("writes-of-all-callers-in-one-line"));
        let place = lane.enter(Ticket { size_bytes: SMALL_BYTES, caller, ..ticket }, 0);
        {
            let mut state = self.lock();
            let count = usize::from(self.under_way() == 0 || !self.is_open());
            self.admit(&mut state, count);
        }
        let place = place.await;
        Some(Admission(Arc::clone(self), Some(place)))
    }

    /// Called at each tick, with the backlog if there is one.
    pub(crate) fn on_tick(&self, rt: &Rt, backlog: Option<Backlog>) {
        let Backlog { lag, stall } = backlog.unwrap_or_default();
        if !self.is_open() && (lag < LAG_HIGH || !stall.is_zero() || bug!("writes-enter-the-log-at-any-lag")) {
            return;
        }
        self.lanes.get_or_init(|| [Queue::new(rt, 0), Queue::new(rt, 0)]);
        let mut state = self.lock();
        state.lag = lag;
        // A write may be given up just after its admission. Then no answer admits the next one.
        state.ticks_since_admission = state.ticks_since_admission.saturating_add(1);
        let is_stuck = self.under_way() == 0 || state.ticks_since_admission > STUCK_TICKS && lag < 2 * LAG_HIGH;
        let may_be_stalled = state.awaits_answer && self.under_way() > 0 && !bug!("stalled-commits-admit-all-writes");
        let is_idle = backlog.is_none() && !may_be_stalled;
        state.awaits_answer |= is_idle;
        let count = if is_idle { self.under_way() + IDLE_ADMISSIONS } else { is_stuck.into() };
        self.admit(&mut state, count);
        self.is_open.store(self.waiters(None).0 > 0 || !lag.is_zero(), Ordering::Release);
    }

    fn admit(&self, state: &mut State, count: usize) {
        let Some(lanes) = self.lanes.get() else { return };
        for _ in 0..count {
            let in_turn = [state.next_lane, 1 - state.next_lane];
            let Some(lane) = in_turn.into_iter().find(|lane| lanes[*lane].admit_next()) else { return };
            (state.next_lane, state.ticks_since_admission) = (1 - lane, 0);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.1.take().into_iter().for_each(Place::finish);
        let mut state = self.0.lock();
        state.awaits_answer = false;
        state.skips_next = state.lag >= 2 * LAG_HIGH && !state.skips_next && self.0.under_way() > 0;
        let count = if state.lag < LAG_HIGH { 2 } else { usize::from(!state.skips_next) };
        self.0.admit(&mut state, count);
    }
}

impl fmt::Debug for WriteQueue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("WriteQueue").field("is_open", &self.is_open).finish_non_exhaustive()
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Admission")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_raft::wal::test_disk::TestDisk;

    use super::*;

    fn tick(queue: &WriteQueue, lag_ms: u64, stall_ms: u64) {
        let backlog = Backlog { lag: Duration::from_millis(lag_ms), stall: Duration::from_millis(stall_ms) };
        queue.on_tick(&TestDisk::default().rt(), Some(backlog));
    }

    #[test]
    fn small_and_large_writes_take_turns_and_one_answer_admits_one() {
        let queue = Arc::<WriteQueue>::default();
        tick(&queue, 200, 0);
        let enter = |size_bytes| Box::pin(queue.enter(Ticket { size_bytes, ..Ticket::default() }));
        let mut waiting = Vec::from_iter([10, 9000, 9000, 9000, 10, 10].map(enter).into_iter().enumerate());
        let mut order = Vec::new();
        while !waiting.is_empty() {
            let mut admitted = Vec::new();
            waiting.retain_mut(|(number, write)| write.now_or_never().map(|it| admitted.push((*number, it))).is_none());
            assert_eq!(admitted.len(), 1);
            order.push(admitted[0].0);
        }
        assert_eq!(order, [0, 1, 4, 2, 5, 3]);
    }

    #[test]
    fn a_lost_write_holds_up_the_others_for_ten_ticks() {
        let queue = Arc::<WriteQueue>::default();
        tick(&queue, 200, 0);
        let _lost = queue.enter(Ticket::default()).now_or_never().expect("the first write goes on at once");
        let mut next = Box::pin(queue.enter(Ticket::default()));
        let waited = (0..20).take_while(|_| (&mut next).now_or_never().is_none()).map(|_| tick(&queue, 200, 0)).count();
        assert_eq!(waited, 11);
    }

    #[test]
    fn while_commits_stall_the_writes_under_way_double_only_once() {
        let (queue, rt) = (Arc::<WriteQueue>::default(), TestDisk::default().rt());
        tick(&queue, 200, 0);
        let mut writes = Vec::from_iter((0..100).map(|_| Box::pin(queue.enter(Ticket::default()))));
        let _first = Vec::from_iter(writes.iter_mut().filter_map(|write| write.now_or_never()));
        (0..5).for_each(|_| queue.on_tick(&rt, None));
        assert_eq!(queue.under_way(), 2 + IDLE_ADMISSIONS);
    }

    #[test]
    fn the_queue_is_open_from_a_lag_with_progress_until_nothing_waits() {
        let queue = WriteQueue::default();
        let is_open = [(100, 0), (5000, 100), (200, 0), (100, 100), (0, 0)].map(|(lag_ms, stall_ms)| {
            tick(&queue, lag_ms, stall_ms);
            queue.is_open()
        });
        assert_eq!(is_open, [false, false, true, true, false]);
    }
}
