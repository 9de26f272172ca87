//! The order in which tasks are woken, and processors that are busy with other work. A run must wake its tasks in the
//! same order each time it is played. The runtime of a process (`runtime`) wraps each of its tasks for this.
//!
//! madsim picks the next task at random from the list of woken tasks, so the order of that list matters. One source of
//! disorder is `tokio::sync::watch`: it spreads its waiters over several lists by a random generator that starts
//! differently in each thread. Therefore a task of a simulated process is not woken at once. [`WakeOrder`] collects all
//! wakes of one poll, and afterwards wakes the tasks in the order of their numbers. Tasks that the harness (the
//! simulator's own code) wakes are collected too, and a dispatcher wakes them. Timers fire one after the other, in an
//! order that the seed decides, so they wake their tasks at once.
//!
//! If processors are busy, a woken task sometimes has to wait for its turn while all others go on. Some tasks are
//! *unlucky*: as long as they live, they wait far more often. The wait runs on a node of the world, because the process
//! that has woken the task may die meanwhile.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use madsim::runtime::NodeHandle;
use quorate_runtime::BoxFuture;

use crate::clock::SimTime;
use crate::rng::Rng;
use crate::{clock, lock};

/// Collects the wakes of all simulated processes of a world, and passes them on in order.
pub struct WakeOrder {
    state: Mutex<WakeState>,
    /// Runs delayed wakes and the dispatcher. It lives as long as the world.
    node: NodeHandle,
}

/// The number of a task, and its machine.
type TaskId = (u64, u64);

#[derive(Default)]
struct WakeState {
    next_task: u64,
    /// The tasks to wake, by number. A task may be there several times.
    woken: Vec<(TaskId, Waker)>,
    dispatcher: Option<Waker>,
    busy: Option<StallOdds>,
    /// The numbers of unlucky tasks. A number is never used again.
    unlucky: BTreeSet<TaskId>,
    /// The numbers of tasks that wait for their turn. Each is woken when its wait is over.
    stalled: BTreeSet<TaskId>,
    /// For each machine: the end of its tasks' last wait, and for how long any of them has waited by then.
    delays: BTreeMap<u64, (SimTime, Duration)>,
}

/// How often a woken task has to wait for its turn.
struct StallOdds {
    rng: Rng,
    per_million: u64,
}

/// For each percent that processors are busy, this many of a million wakes are delayed.
const STALLS_PER_MILLION: u64 = 100;

/// This many of a hundred tasks are unlucky.
const UNLUCKY_PERCENT: u64 = 5;

/// An unlucky task waits this many times as often, up to [`UNLUCKY_PER_MILLION_MAX`].
const UNLUCKY_TIMES: u64 = 20;

/// The highest odds, per million wakes, to which bad luck raises a task's odds of waiting. Beyond that such a task
/// would hardly make progress.
const UNLUCKY_PER_MILLION_MAX: u64 = 20_000;

/// The longest time that one job loses to other work.
const BUSY_MAX: Duration = Duration::from_millis(500);

/// The longest time that a woken task waits for its turn.
const STALL_MAX: Duration = Duration::from_secs(3);

/// The kind of code that calls wakers at this moment. It decides whether a task is woken at once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WakeSource {
    /// The harness. The dispatcher wakes the tasks.
    Harness,
    /// A simulated task. The tasks that it wakes are woken when its poll is over.
    Task,
    /// A timer. It wakes tasks at once, unless tasks may have to wait for their turn.
    Timer,
}

thread_local! {
    static WAKES: Cell<WakeSource> = const { Cell::new(WakeSource::Harness) };
    static DELAY: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Runs `work` with `wakes` as the source of wakes.
fn while_wakes_are<T>(wakes: WakeSource, work: impl FnOnce() -> T) -> T {
    /// Restores the previous source, even if `work` panics, which the code of a member may do.
    struct RestoreSource(WakeSource);
    impl Drop for RestoreSource {
        fn drop(&mut self) {
            WAKES.set(self.0);
        }
    }
    let _outer = RestoreSource(WAKES.replace(wakes));
    work()
}

/// Lets the task that is polled now wait for `time` after this poll.
pub fn delay_this_task(time: Duration) {
    DELAY.set(Some(time));
}

/// Wakes a task for a timer.
pub fn by_timer(waiter: Waker) {
    while_wakes_are(WakeSource::Timer, || waiter.wake());
}

/// Draws how long other work occupies a processor.
pub fn busy_for(rng: &mut Rng) -> Duration {
    lost(rng, BUSY_MAX)
}

fn lost(rng: &mut Rng, max: Duration) -> Duration {
    Duration::from_nanos(rng.magnitude(1000, max.as_nanos() as u64))
}

impl WakeOrder {
    /// Makes a `WakeOrder` without pending wakes. Delayed wakes and the dispatcher run on `node`, which must live as
    /// long as the world.
    pub fn new(node: NodeHandle) -> Arc<Self> {
        let order = Arc::new(Self { state: Mutex::default(), node });
        order.node.spawn(Arc::clone(&order).dispatch());
        order
    }

    /// Gives `task` a number, so that it is woken in order.
    pub fn wrap(self: &Arc<Self>, machine: u64, task: BoxFuture<'static, ()>) -> OrderedTask {
        let number = {
            let mut state = lock(&self.state);
            state.next_task += 1;
            let number = (state.next_task, machine);
            if state.busy.as_mut().is_some_and(|busy| busy.rng.percent(UNLUCKY_PERCENT)) {
                state.unlucky.insert(number);
            }
            number
        };
        let task_waker = Arc::new(TaskWaker { number, order: Arc::clone(self), task: Mutex::default() });
        OrderedTask { task, waker: Waker::from(Arc::clone(&task_waker)), task_waker }
    }

    /// From now on processors are busy for `percent` of the time.
    pub fn be_busy(&self, rng: Rng, percent: u64) {
        lock(&self.state).busy = Some(StallOdds { rng, per_million: percent * STALLS_PER_MILLION });
    }

    /// From now on processors have no other work.
    pub fn be_idle(&self) {
        lock(&self.state).busy = None;
    }

    /// The time so far in which any task of `machine` has waited for its turn.
    pub fn delay_of(&self, machine: u64) -> Duration {
        let (until, total) = lock(&self.state).delays.get(&machine).copied().unwrap_or_default();
        total - until.max(clock::now()).since(clock::now())
    }

    pub(crate) fn is_idle(&self) -> bool {
        lock(&self.state).busy.is_none()
    }

    /// Draws how long the task has to wait for its turn. `None` if it need not wait.
    fn stalls(&self, task: TaskId) -> Option<Duration> {
        let mut state = lock(&self.state);
        let is_unlucky = state.unlucky.contains(&task);
        let StallOdds { rng, per_million } = state.busy.as_mut()?;
        let mut odds = *per_million;
        if is_unlucky {
            odds = odds.max(UNLUCKY_PER_MILLION_MAX.min(odds * UNLUCKY_TIMES));
        }
        rng.per_million(odds).then(|| lost(rng, STALL_MAX))
    }

    /// Wakes a task, at once or after its wait.
    fn pass_on(self: &Arc<Self>, task: TaskId, waker: Waker) {
        if lock(&self.state).stalled.contains(&task) {
            return;
        }
        let Some(stall) = self.stalls(task) else { return waker.wake() };
        self.wake_after(stall, task, waker);
    }

    fn wake_after(self: &Arc<Self>, stall: Duration, task: TaskId, waker: Waker) {
        let (mut state, end) = (lock(&self.state), clock::now().plus(stall));
        state.stalled.insert(task);
        let (until, total) = state.delays.entry(task.1).or_default();
        let from = clock::now().max(*until);
        *until = end.max(from);
        *total += until.since(from);
        drop(state);
        let order = Arc::clone(self);
        self.node.spawn(async move {
            clock::sleep(stall).await;
            lock(&order.state).stalled.remove(&task);
            waker.wake();
        });
    }

    /// Wakes every collected task once, in the order of their numbers.
    fn pass_all_on(self: &Arc<Self>) {
        let mut woken = {
            let mut state = lock(&self.state);
            if state.woken.is_empty() {
                return;
            }
            std::mem::take(&mut state.woken)
        };
        woken.sort_unstable_by_key(|(task, _)| *task);
        woken.dedup_by_key(|(task, _)| *task);
        woken.drain(..).for_each(|(task, waker)| self.pass_on(task, waker));
        let mut state = lock(&self.state);
        if state.woken.is_empty() {
            // Keeps the allocated memory for the next poll.
            state.woken = woken;
        }
    }

    /// The dispatcher: passes on the wakes that were collected outside the poll of a simulated task. Never returns.
    async fn dispatch(self: Arc<Self>) {
        poll_fn(|context| {
            lock(&self.state).dispatcher = Some(context.waker().clone());
            self.pass_all_on();
            Poll::<()>::Pending
        })
        .await;
    }
}

/// The state behind the waker of an [`OrderedTask`].
struct TaskWaker {
    number: TaskId,
    order: Arc<WakeOrder>,
    /// The waker that madsim gave at the last poll.
    task: Mutex<Option<Waker>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let Some(task) = lock(&self.task).clone() else { return };
        let wakes = WAKES.get();
        let mut state = lock(&self.order.state);
        if wakes == WakeSource::Timer && state.busy.is_none() && state.stalled.is_empty() {
            drop(state);
            return task.wake();
        }
        state.woken.push((self.number, task));
        if wakes != WakeSource::Task
            && let Some(dispatcher) = state.dispatcher.take()
        {
            drop(state);
            dispatcher.wake();
        }
    }
}

/// A task that is woken in the order of its number.
pub struct OrderedTask {
    task: BoxFuture<'static, ()>,
    waker: Waker,
    task_waker: Arc<TaskWaker>,
}

impl Future for OrderedTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        {
            let mut task = lock(&self.task_waker.task);
            if !task.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
                *task = Some(context.waker().clone());
            }
        }
        let ordered = &mut *self;
        let mut own = Context::from_waker(&ordered.waker);
        let polled = while_wakes_are(WakeSource::Task, || ordered.task.as_mut().poll(&mut own));
        if let Some(delay) = DELAY.take().filter(|_| polled.is_pending()) {
            ordered.task_waker.order.wake_after(delay, ordered.task_waker.number, context.waker().clone());
        }
        ordered.task_waker.order.pass_all_on();
        polled
    }
}

impl Drop for OrderedTask {
    fn drop(&mut self) {
        // Wakers of a finished task may live on in queues, but the task itself must not.
        *lock(&self.task_waker.task) = None;
        lock(&self.task_waker.order.state).unlucky.remove(&self.task_waker.number);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use madsim::runtime::Handle;
    use quorate_runtime::sync::watch;

    use super::*;
    use crate::in_world;

    #[test]
    fn a_delayed_task_delays_no_other_and_goes_on() {
        in_world(7, |world| async move {
            world.wakes.be_busy(world.rng("busy"), 10_000);
            let node = world.new_node("tasks");
            let went_on: Arc<Mutex<Vec<(u64, SimTime)>>> = Arc::default();
            let (sender, receiver) = watch::channel(false);
            for number in 0..20 {
                let (mut receiver, went_on) = (receiver.clone(), Arc::clone(&went_on));
                node.spawn(world.wakes.wrap(
                    1,
                    Box::pin(async move {
                        receiver.wait_for(|asked| *asked).await.expect("the sender lives");
                        lock(&went_on).push((number, clock::now()));
                    }),
                ));
            }
            clock::sleep(Duration::from_millis(1)).await;
            let woken_at = clock::now();
            sender.send_replace(true);
            clock::sleep(STALL_MAX + Duration::from_millis(1)).await;
            let went_on = lock(&went_on).clone();
            assert_eq!(went_on.len(), 20, "each goes on, once");
            let times: BTreeSet<SimTime> = went_on.iter().map(|(_, at)| *at).collect();
            assert!(times.len() > 15 && times.iter().all(|at| *at > woken_at), "each for itself: {times:?}");
            let longest = times.last().unwrap().since(woken_at);
            assert!(world.wakes.delay_of(1).abs_diff(longest) < Duration::from_millis(1), "the waits overlap");
        });
    }

    #[test]
    fn a_delayed_task_goes_on_even_if_the_process_that_woke_it_dies() {
        in_world(3, |world| async move {
            world.wakes.be_busy(world.rng("busy"), 10_000);
            let (woken, waker) = (world.new_node("woken"), world.new_node("waker"));
            let (sender, receiver) = watch::channel(false);
            let went_on: Arc<Mutex<u64>> = Arc::default();
            for _ in 0..20 {
                let (mut receiver, went_on) = (receiver.clone(), Arc::clone(&went_on));
                woken.spawn(world.wakes.wrap(
                    1,
                    Box::pin(async move {
                        receiver.wait_for(|asked| *asked).await.expect("the sender lives");
                        *lock(&went_on) += 1;
                    }),
                ));
            }
            clock::sleep(Duration::from_millis(1)).await;
            let sender = Arc::new(sender);
            let theirs = Arc::clone(&sender);
            waker.spawn(world.wakes.wrap(
                1,
                Box::pin(async move {
                    theirs.send_replace(true);
                    std::future::pending().await
                }),
            ));
            clock::sleep(Duration::from_nanos(500)).await;
            assert!(*lock(&went_on) < 20, "some have to wait");
            Handle::current().kill(waker.id());
            clock::sleep(STALL_MAX + Duration::from_millis(1)).await;
            assert_eq!(*lock(&went_on), 20);
        });
    }

    fn order_of_many_waiters() -> Vec<u64> {
        in_world(5, |world| async move {
            let (sender, receiver) = watch::channel(false);
            let finished: Arc<Mutex<Vec<u64>>> = Arc::default();
            let node = world.new_node("waiters");
            for number in 0..40 {
                let (mut receiver, finished) = (receiver.clone(), Arc::clone(&finished));
                node.spawn(world.wakes.wrap(
                    1,
                    Box::pin(async move {
                        receiver.wait_for(|asked| *asked).await.expect("the sender lives");
                        lock(&finished).push(number);
                    }),
                ));
            }
            clock::sleep(Duration::from_millis(1)).await;
            sender.send_replace(true);
            clock::sleep(Duration::from_millis(1)).await;
            lock(&finished).clone()
        })
    }

    #[test]
    fn waiters_of_a_channel_are_woken_in_the_same_order_in_every_run() {
        let first = order_of_many_waiters();
        assert_eq!(first.len(), 40);
        assert_ne!(first, (0..40).collect::<Vec<_>>(), "the seed decides, not the numbers");
        for _ in 0..3 {
            assert_eq!(order_of_many_waiters(), first);
        }
    }
}
