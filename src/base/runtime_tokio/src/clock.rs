//! Implements `Clock` of `quorate_runtime` with the clocks of the operating system: `CLOCK_MONOTONIC` through
//! [`Instant`], civil time through [`SystemTime`].
//!
//! Timers have tokio's precision: they never fire early, and up to about a millisecond late.

use std::time::{Duration, Instant, SystemTime};

use quorate_runtime::BoxFuture;
use quorate_runtime::clock::{Clock, MonoTime, WallTime};

use crate::TokioRuntime;

/// The latest deadline. Later deadlines are lowered to it, because the kernel's clock may be unable to represent them.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

impl Clock for TokioRuntime {
    fn mono_now(&self) -> MonoTime {
        MonoTime::from_nanos(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn wall_now(&self) -> WallTime {
        // A clock that is set before 1970 reads as 1970. That is harmless, because no decision depends on wall time.
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        WallTime::from_unix_nanos(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        let at: Instant = self.started + Duration::from_nanos(deadline.as_nanos()).min(FOREVER);
        // The timer is created at the first poll. So it belongs to the reactor that waits, not to the one that called.
        Box::pin(async move { tokio::time::sleep_until(at.into()).await })
    }
}
