//! Time, from two clocks with different types. All code that needs the time or a timer calls `Clock`.
//! `quorate-runtime-tokio` and the simulator implement it.
//!
//! [`MonoTime`] never goes backward. Its rate may be slightly wrong, and it may leap forward after a suspend. Timeouts,
//! lease expiry and measurements use it. [`WallTime`] is the date and time that people read. It can jump in both
//! directions. So it may be shown, and compared between members as a hint, but no decision may depend on it.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use crate::BoxFuture;

/// A point on this process's monotonic clock: nanoseconds since an arbitrary start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonoTime {
    nanos: u64,
}

impl MonoTime {
    /// The point `nanos` nanoseconds after the clock's start.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self { nanos }
    }

    /// Nanoseconds since the clock's start.
    pub const fn as_nanos(self) -> u64 {
        self.nanos
    }

    /// Time since `earlier`; zero if `earlier` is later.
    pub const fn since(self, earlier: MonoTime) -> Duration {
        Duration::from_nanos(self.nanos.saturating_sub(earlier.nanos))
    }
}

impl Add<Duration> for MonoTime {
    type Output = MonoTime;

    fn add(self, duration: Duration) -> MonoTime {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        MonoTime { nanos: self.nanos.saturating_add(nanos) }
    }
}

impl Sub<MonoTime> for MonoTime {
    type Output = Duration;

    fn sub(self, earlier: MonoTime) -> Duration {
        self.since(earlier)
    }
}

/// A point in civil time: nanoseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime {
    unix_nanos: u64,
}

impl WallTime {
    /// The point `unix_nanos` nanoseconds after the Unix epoch.
    pub const fn from_unix_nanos(unix_nanos: u64) -> Self {
        Self { unix_nanos }
    }

    /// Nanoseconds since the Unix epoch.
    pub const fn unix_nanos(self) -> u64 {
        self.unix_nanos
    }

    /// Milliseconds since the Unix epoch.
    pub const fn unix_millis(self) -> u64 {
        self.unix_nanos / 1_000_000
    }

    /// Whole seconds since the Unix epoch.
    pub const fn unix_secs(self) -> u64 {
        self.unix_nanos / 1_000_000_000
    }
}

impl fmt::Debug for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:09}s", self.unix_secs(), self.unix_nanos % 1_000_000_000)
    }
}

/// Both clocks, and timers on the monotonic one.
pub trait Clock {
    /// The current time of the monotonic clock.
    fn mono_now(&self) -> MonoTime;

    /// The current time of the wall clock.
    fn wall_now(&self) -> WallTime;

    /// Completes when the monotonic clock reaches `deadline`.
    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()>;

    /// Completes after `duration` on the monotonic clock.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.mono_now() + duration)
    }
}

/// The error of [`timeout`]: the work did not finish in time, and was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

/// Runs `work` for at most `limit`, and then drops it.
pub async fn timeout<T>(
    clock: &(impl Clock + ?Sized),
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let sleep = clock.sleep(limit);
    tokio::select! {
        biased;
        result = work => Ok(result),
        () = sleep => Err(Elapsed),
    }
}
