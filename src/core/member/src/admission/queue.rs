//! The fair queue in front of everything that is scarce: workers, memory, and the room for writes that are not applied yet.
//!
//! A queue has a number of permits, and each piece of work takes some of them. It reads no clock and estimates nothing:
//!
//! - **Callers take turns, by cost.** A caller stands in line once, with its next piece. Its rank is what each caller will
//!   have been served when that piece is due, so all callers that wait get equal shares.
//! - **Work that is dropped leaves at once.** A call is dropped when its client cancels it, or at its stated deadline.
//! - **If the first in line is dropped, the newest work gets its turn.** The line is then longer than clients wait. In
//!   strict order, each call would begin just before its client gives up, and none would get a response.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::invariant_in_tests;
use quorate_runtime::sync::oneshot;

/// What a queue knows of a piece of work. The default costs nothing, and is a caller of its own.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticket {
    /// The cost of this piece alone, without what its call does later.
    pub size_bytes: usize,
    /// Equal for all work of one client.
    pub caller: Option<u64>,
}

/// A queue for a number of permits. Clones share them.
#[derive(Clone, Debug)]
pub struct Queue(Arc<Mutex<State>>);

/// A rank, and a number that orders equal ranks.
type Position = (u64, u64);

#[derive(Debug, Default)]
struct State {
    permits: usize,
    free: usize,
    /// By the number of their arrival.
    waiting: BTreeMap<u64, Waiter>,
    /// The position of each caller, and the numbers of its work. The first of these still waits.
    callers: BTreeMap<u64, (Position, VecDeque<u64>)>,
    line: BTreeMap<Position, u64>,
    /// The cost that a caller has been served if it has always waited.
    served: u64,
    last_number: u64,
}

#[derive(Debug)]
struct Waiter {
    caller: u64,
    cost: u64,
    permits: usize,
    has_passed: bool,
    reply: oneshot::Sender<Permit>,
}

/// Permits of a [`Queue`]. They are free again when this is dropped.
#[derive(Debug)]
pub struct Permit {
    queue: Queue,
    permits: usize,
    /// True if it was given out of turn.
    has_passed: bool,
}

/// Takes work out of the queue when its future is dropped.
struct Leaving<'a>(&'a Queue, u64);

impl Queue {
    /// A queue whose `permits` are all free.
    pub fn new(permits: usize) -> Self {
        Self(Arc::new(Mutex::new(State { permits, free: permits, ..State::default() })))
    }

    /// The permits that are taken, and the pieces of work that wait for some.
    pub fn in_use(&self) -> usize {
        let state = self.lock();
        state.permits - state.free + state.waiting.len()
    }

    /// Takes `permits` if they are free and nobody waits.
    pub fn try_enter(&self, permits: usize) -> Option<Permit> {
        let mut state = self.lock();
        state.free = state.free.checked_sub(permits).filter(|_| state.waiting.is_empty())?;
        Some(Permit { queue: self.clone(), permits, has_passed: false })
    }

    /// Waits for `permits`, which must not be more than the queue has.
    pub async fn enter(&self, ticket: Ticket, permits: usize) -> Permit {
        if let Some(permit) = self.try_enter(permits) {
            return permit;
        }
        invariant_in_tests!(permits <= self.lock().permits, "no work waits for more permits than there are");
        let (reply, permit) = oneshot::channel();
        let _leaving = Leaving(self, self.lock().add(ticket, permits, reply));
        self.change(|_| {});
        permit.await.expect("a waiter leaves the queue only with a permit, or when this future is dropped")
    }

    /// Changes the state, and gives out the permits that this has made available.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        invariant_in_tests!(state.free <= state.permits, "each permit is given back once");
        let next = Vec::from_iter(std::iter::from_fn(|| state.take_next()));
        invariant_in_tests!(state.line.len() == state.callers.len(), "each caller stands in line once");
        invariant_in_tests!(state.line.is_empty() == state.waiting.is_empty(), "all waiting work has a caller in line");
        // A permit takes the lock when it is dropped.
        drop(state);
        for Waiter { permits, has_passed, reply, .. } in next {
            drop(reply.send(Permit { queue: self.clone(), permits, has_passed }));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, ticket: Ticket, permits: usize, reply: oneshot::Sender<Permit>) -> u64 {
        self.last_number += 1;
        let (number, cost) = (self.last_number, ticket.size_bytes as u64);
        let caller = ticket.caller.unwrap_or(!number);
        self.waiting.insert(number, Waiter { caller, cost, permits, has_passed: false, reply });
        match self.callers.get_mut(&caller) {
            Some((_, work)) => work.push_back(number),
            None => self.stand(caller, (self.served + cost, number), [number].into()),
        }
        number
    }

    fn stand(&mut self, caller: u64, position: Position, work: VecDeque<u64>) {
        invariant_in_tests!(!self.line.contains_key(&position), "a caller takes no other caller's place");
        invariant_in_tests!(
            work.front().is_some_and(|first| self.waiting.contains_key(first)),
            "the first work of a caller still waits"
        );
        self.line.insert(position, caller);
        self.callers.insert(caller, (position, work));
    }

    /// Takes `caller` out of the line, with its position and its work from the first that still waits.
    fn step_out(&mut self, caller: u64) -> (Position, VecDeque<u64>) {
        let (position, mut work) = self.callers.remove(&caller).expect("a caller with work stands in line");
        self.line.remove(&position);
        while work.pop_front_if(|number| !self.waiting.contains_key(number)).is_some() {}
        (position, work)
    }

    /// The position and the number of the work that is next.
    fn first(&self) -> Option<(Position, u64)> {
        self.line.first_key_value().map(|(position, caller)| (*position, self.callers[caller].1[0]))
    }

    /// Removes the work `number`. If that `ends_turn`, its caller lines up again for the next piece.
    fn remove(&mut self, number: u64, ends_turn: bool) -> Option<Waiter> {
        let waiter = self.waiting.remove(&number)?;
        let (position, work) = self.step_out(waiter.caller);
        if let Some(next) = work.front() {
            self.last_number += 1;
            let later = (position.0.max(self.served) + self.waiting[next].cost, self.last_number);
            self.stand(waiter.caller, if ends_turn { later } else { position }, work);
        }
        Some(waiter)
    }

    fn take_next(&mut self) -> Option<Waiter> {
        let (_, number) = self.first()?;
        self.free = self.free.checked_sub(self.waiting[&number].permits)?;
        self.served += self.waiting[&number].cost.div_ceil(self.line.len() as u64);
        self.remove(number, true)
    }

    fn drop_work(&mut self, number: u64) {
        let turn = self.first().filter(|(_, first)| *first == number);
        self.remove(number, turn.is_some());
        turn.into_iter().for_each(|(position, _)| self.give_to_newest(position));
    }

    /// `position` is free, and before all others.
    fn give_to_newest(&mut self, position: Position) {
        let Some(mut newest) = self.waiting.last_entry() else { return };
        newest.get_mut().has_passed = true;
        let (number, caller) = (*newest.key(), newest.get().caller);
        let (_, mut work) = self.step_out(caller);
        work.push_front(number);
        self.stand(caller, position, work);
    }
}

impl Permit {
    /// The number of permits.
    pub fn permits(&self) -> usize {
        self.permits
    }

    /// Adds the permits of `more`, which are of the same queue.
    pub fn merge(&mut self, mut more: Self) {
        invariant_in_tests!(Arc::ptr_eq(&self.queue.0, &more.queue.0), "permits return to the queue that gave them");
        self.permits += std::mem::take(&mut more.permits);
    }

    /// Gives back all but `permits`.
    pub fn shrink_to(&mut self, permits: usize) {
        let spare = self.permits.saturating_sub(permits);
        if spare > 0 {
            self.permits -= spare;
            self.queue.change(|state| state.free += spare);
        }
    }

    /// Ends work whose client has gone away before its end. If it had waited for its turn, the newest work gets another one.
    pub fn give_up(self) {
        let mut state = self.queue.lock();
        if let Some(((rank, _), _)) = state.first().filter(|((_, number), _)| *number > 0 && !self.has_passed) {
            state.give_to_newest((rank, 0));
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.drop_work(self.1));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// A state in which this work waits, each with its caller and its cost. It has the numbers from 1 on.
    fn with(work: impl IntoIterator<Item = (u64, usize)>) -> State {
        let mut state = State { free: usize::MAX, ..State::default() };
        for (index, (caller, size_bytes)) in work.into_iter().enumerate() {
            state.add(Ticket { size_bytes, caller: Some(caller) }, index + 1, oneshot::channel().0);
        }
        state
    }

    fn order(mut state: State) -> Vec<usize> {
        let order = std::iter::from_fn(|| state.take_next()).map(|waiter| waiter.permits).collect();
        assert!(state.waiting.is_empty() && state.callers.is_empty() && state.line.is_empty());
        order
    }

    #[test]
    fn callers_get_equal_shares_of_the_cost() {
        let work = [(1, 30), (1, 30), (2, 10), (2, 10), (2, 10), (2, 10), (2, 10), (2, 10)];
        assert_eq!(order(with(work)), [3, 4, 1, 5, 6, 7, 2, 8]);
    }

    #[test]
    fn a_large_piece_waits_only_until_each_other_caller_has_had_as_much() {
        let mut state = with([(0, 1000)].into_iter().chain((1..=48).map(|caller| (caller, 100))));
        let mut passed = 0;
        while let Some(Waiter { caller: caller @ 1.., .. }) = state.take_next() {
            state.add(Ticket { size_bytes: 100, caller: Some(caller) }, 1, oneshot::channel().0);
            passed += 1;
        }
        assert!(passed <= 48 * 10, "{passed}");
    }

    #[test]
    fn only_the_first_in_line_leaves_its_turn_to_the_newest_work() {
        for callers in [[1, 1, 1, 1, 1], [1, 2, 3, 4, 5]] {
            let mut state = with(callers.map(|caller| (caller, 10)));
            state.drop_work(3);
            assert_eq!(state.first().unwrap().1, 1);
            state.drop_work(1);
            state.drop_work(2);
            assert_eq!(order(state), [5, 4]);
        }
    }

    #[test]
    fn work_that_was_given_up_under_way_lets_the_newest_pass_once() {
        let queue = Queue::new(1);
        let first = queue.try_enter(1).unwrap();
        let mut waiting = [(); 3].map(|()| Box::pin(queue.enter(Ticket::default(), 1)));
        assert!(waiting.iter_mut().all(|work| work.now_or_never().is_none()));
        first.give_up();
        let [oldest, _, newest] = &mut waiting;
        newest.now_or_never().expect("it has passed").give_up();
        assert!(oldest.now_or_never().is_some());
    }

    #[test]
    fn permits_come_back_from_work_that_is_dropped_just_after_its_turn() {
        let queue = Queue::new(3);
        let (mut held, mut late) = (queue.try_enter(2).unwrap(), Box::pin(queue.enter(Ticket::default(), 2)));
        assert!((&mut late).now_or_never().is_none() && queue.try_enter(1).is_none());
        held.shrink_to(1);
        drop(late);
        held.merge(queue.try_enter(2).unwrap());
        assert_eq!((held.permits(), queue.lock().free), (3, 0));
    }
}
