//! The reactors of a simulated process. A poll of a task runs at once, but what it has read from files and what it has
//! worked through (`quorate_runtime::work`) takes time. No task of the same reactor is polled until that time is over.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_runtime::{BoxFuture, work};

use crate::clock::{self, SimTime};

/// Shorter times add up until they are worth a timer.
const HELD_UP_MIN: Duration = Duration::from_micros(100);

thread_local! {
    /// The reactor whose task is polled now, and the time that the disk calls of this poll have taken.
    static POLLED: Cell<Option<(usize, Duration)>> = const { Cell::new(None) };
}

/// The number of the reactor whose task is polled now. `None` for workers and for the harness.
pub fn current() -> Option<usize> {
    POLLED.get().map(|(number, _)| number)
}

/// Holds up the reactor whose task is polled now.
pub fn hold_up(time: Duration) {
    // A member in production makes no reports to the simulator.
    if quorate_runtime::witness::is_noting() {
        return;
    }
    POLLED.set(POLLED.get().map(|(number, spent)| (number, spent + time)));
}

/// The time for which the present poll has held up its reactor so far.
pub fn held_up() -> Duration {
    POLLED.get().map_or(Duration::ZERO, |(_, spent)| spent)
}

/// For each reactor of a process, the time until which it is busy.
#[derive(Clone)]
pub struct Reactors(Arc<[AtomicU64]>);

impl Reactors {
    /// Makes `count` idle reactors.
    pub fn new(count: usize) -> Self {
        Self((0..count).map(|_| AtomicU64::new(0)).collect())
    }

    /// The number of reactors.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Wraps `task` so that it runs on the reactor `number`.
    pub fn place(&self, number: usize, task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        assert!(number < self.count(), "reactor {number} of {}", self.count());
        ReactorTask { reactors: self.clone(), number, task, wakes_at: SimTime::default() }
    }
}

struct ReactorTask {
    reactors: Reactors,
    number: usize,
    task: BoxFuture<'static, ()>,
    /// The time of the last timer that was set because the reactor was busy.
    wakes_at: SimTime,
}

impl Future for ReactorTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { reactors, number, task, wakes_at } = self.get_mut();
        let (now, busy) = (clock::now(), &reactors.0[*number]);
        let free_at = SimTime::from_nanos(busy.load(Ordering::Relaxed)).max(now);
        if free_at.since(now) > HELD_UP_MIN {
            if std::mem::replace(wakes_at, free_at) != free_at {
                clock::wake_at(free_at, context.waker());
            }
            return Poll::Pending;
        }
        // What was counted so far is the work of the harness.
        work::take();
        POLLED.set(Some((*number, Duration::ZERO)));
        let poll = task.as_mut().poll(context);
        let waited = POLLED.take().map_or(Duration::ZERO, |(_, waited)| waited);
        busy.store(free_at.plus(waited + work::take()).as_nanos(), Ordering::Relaxed);
        poll
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::{in_world, lock};

    #[test]
    fn a_slow_poll_holds_up_the_tasks_of_its_reactor_and_no_others() {
        let ended_ms = in_world(1, |world| async move {
            let (reactors, node, ended_ms) =
                (Reactors::new(2), world.new_node("process"), Arc::new(Mutex::new([0; 2])));
            let slow = async {
                hold_up(Duration::from_millis(30));
                work::on_bytes(20_000_000);
            };
            node.spawn(reactors.place(0, Box::pin(slow)));
            for number in 0..2 {
                let ended_ms = Arc::clone(&ended_ms);
                let task = async move {
                    clock::sleep(Duration::from_millis(10)).await;
                    lock(&ended_ms)[number] = clock::now().as_nanos() / 1_000_000;
                };
                node.spawn(reactors.place(number, Box::pin(task)));
            }
            clock::sleep(Duration::from_secs(1)).await;
            *lock(&ended_ms)
        });
        assert!(ended_ms[0] >= 50 && ended_ms[1] == 10, "{ended_ms:?}");
    }
}
