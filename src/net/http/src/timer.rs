//! Gives hyper the time of the runtime's monotonic clock.
//!
//! The API's server, the discovery server and the client's connections give this timer to hyper. So hyper's timeouts
//! follow the simulated clock in a simulation.

#![allow(clippy::disallowed_types, reason = "hyper's timer trait speaks of std's Instant")]

use std::fmt;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{BoxFuture, Rt};

/// A timer that uses the runtime's clock. Cheap to clone.
///
/// hyper measures time in [`Instant`]s. The timer notes an `Instant` and the runtime's time when it is made. It
/// converts between the two clocks by the time that has passed since then.
#[derive(Clone)]
pub struct Timer {
    rt: Rt,
    start_instant: Instant,
    start: MonoTime,
}

impl Timer {
    /// A timer that uses `rt`'s monotonic clock.
    #[allow(
        clippy::disallowed_methods,
        reason = "an Instant can only be made from now; only differences to it are used"
    )]
    pub fn new(rt: Rt) -> Self {
        let start = rt.mono_now();
        Self { rt, start_instant: Instant::now(), start }
    }
}

impl hyper::rt::Timer for Timer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(TimerSleep { sleep: Mutex::new(Some(self.rt.sleep(duration))) })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let deadline = self.start + deadline.saturating_duration_since(self.start_instant);
        Box::pin(TimerSleep { sleep: Mutex::new(Some(self.rt.sleep_until(deadline))) })
    }

    fn now(&self) -> Instant {
        self.start_instant + self.rt.mono_now().since(self.start)
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timer").field("start", &self.start).finish_non_exhaustive()
    }
}

/// One sleep. hyper requires it to be `Sync`, and the mutex makes it so. No code ever locks the mutex.
struct TimerSleep {
    /// `None` once the time has passed. hyper polls the sleep of a ping's timeout again after that, which tokio's sleep
    /// allows and a future in general does not.
    sleep: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Future for TimerSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let sleep = self.sleep.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(running) = sleep {
            ready!(running.as_mut().poll(context));
            *sleep = None;
        }
        Poll::Ready(())
    }
}

impl hyper::rt::Sleep for TimerSleep {}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_sleep_that_has_ended_stays_ready() {
        let mut sleep = TimerSleep { sleep: Mutex::new(Some(Box::pin(async {}))) };
        for _ in 0..2 {
            assert!(Pin::new(&mut sleep).poll(&mut Context::from_waker(Waker::noop())).is_ready());
        }
    }
}
