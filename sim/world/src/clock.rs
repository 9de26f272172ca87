//! Simulated time, the clocks of machines, and timers.
//!
//! There is one true time, [`now`], which the product never sees. A [`MachineClock`] may run faster or slower than the
//! true time. Its wall clock also has an offset, which may jump.
//!
//! The runtime of a process (`runtime`) gives the product the clock of its machine. The rest of the simulator reads and
//! sleeps by the true time.

use std::cell::OnceCell;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use madsim::time::TimeHandle;
use quorate_runtime::Rt;
use quorate_runtime::clock::{MonoTime, WallTime};

use crate::lock;
use crate::process::wakes;

/// Simulated time since the run began, the same for all machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimTime(u64);

impl SimTime {
    /// Later than any event.
    pub const NEVER: SimTime = SimTime(u64::MAX);

    /// The point `nanos` nanoseconds into the run.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds into the run.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The point `nanos` nanoseconds later.
    pub const fn plus_nanos(self, nanos: u64) -> Self {
        Self(self.0.saturating_add(nanos))
    }

    /// The point `duration` later.
    pub fn plus(self, duration: Duration) -> Self {
        self.plus_nanos(duration.as_nanos() as u64)
    }

    /// Time since `earlier`; zero if that is later.
    pub const fn since(self, earlier: SimTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl std::fmt::Display for SimTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000_000, self.0 % 1_000_000_000 / 1000)
    }
}

thread_local! {
    // A simulation has a thread of its own, and asks for the time more often than for anything else.
    static TIME: OnceCell<TimeHandle> = const { OnceCell::new() };
    // The runtime of `follow`, and its time then.
    static FOLLOWED: OnceCell<(Rt, MonoTime)> = const { OnceCell::new() };
}

/// Takes the true time of this thread from `rt`, beginning with zero. The thread must have no simulation. Clients and
/// timelines then work with real processes.
pub fn follow(rt: &Rt) {
    FOLLOWED.with(|followed| assert!(followed.set((rt.clone(), rt.mono_now())).is_ok(), "a thread has one run"));
}

/// True if this thread works with real processes: see [`follow`].
pub fn is_followed() -> bool {
    FOLLOWED.with(|followed| followed.get().is_some())
}

#[cold]
fn followed_now() -> SimTime {
    FOLLOWED.with(|followed| SimTime(followed.get().map_or(0, |(rt, zero)| (rt.mono_now() - *zero).as_nanos() as u64)))
}

#[cold]
fn wake_by_followed(at: SimTime, waker: Waker) {
    FOLLOWED.with(|followed| {
        let (rt, zero) = followed.get().expect("a sleep needs a simulation, or a runtime to follow");
        let sleep = rt.sleep_until(*zero + Duration::from_nanos(at.0));
        rt.spawn(Box::pin(async move {
            sleep.await;
            waker.wake();
        }));
    });
}

/// The true time. It is zero on a thread that has no simulation and does not [`follow`] a runtime.
pub fn now() -> SimTime {
    TIME.with(|known| {
        let time = known.get().or_else(|| {
            let current = TimeHandle::try_current()?;
            Some(known.get_or_init(|| current))
        });
        time.map_or_else(followed_now, |time| SimTime(time.elapsed().as_nanos() as u64))
    })
}

/// Wakes `waker` when the true time is `at`, or at once if that has passed. This cannot be cancelled, so `waker` must
/// tolerate a wake-up that is no longer needed.
pub(crate) fn wake_at(at: SimTime, waker: &Waker) {
    let Some(time) = TimeHandle::try_current() else { return wake_by_followed(at, waker.clone()) };
    let deadline = time.now_instant() + at.since(now());
    // madsim makes a new sleep at least a millisecond long. `reset` sets the exact deadline.
    let mut sleep = pin!(time.sleep_until(deadline));
    sleep.as_mut().reset(deadline);
    if sleep.poll(&mut Context::from_waker(waker)).is_ready() {
        waker.wake_by_ref();
    }
}

/// Sleeps until the true time is `at`.
pub async fn sleep_until(at: SimTime) {
    Sleep { due: SleepEnd::True(at), timer: None }.await;
}

/// Sleeps for `duration` of true time.
pub async fn sleep(duration: Duration) {
    sleep_until(now().plus(duration)).await;
}

/// The result of `work`, or `None` if it is not done by `deadline`. Then `work` is dropped.
pub async fn by<T>(deadline: SimTime, work: impl Future<Output = T>) -> Option<T> {
    quorate_runtime::select! {
        biased;
        result = work => Some(result),
        () = sleep_until(deadline) => None,
    }
}

/// The result of `work`, or `None` if it takes longer than `limit`.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    quorate_runtime::select! {
        biased;
        result = work => Some(result),
        () = sleep(limit) => None,
    }
}

/// The waker that a timer calls. It wakes the task that waits at that moment, if there is one, so an abandoned sleep
/// wakes nothing.
#[derive(Default)]
struct TimerWaker {
    state: Mutex<TimerState>,
}

#[derive(Default)]
struct TimerState {
    waiter: Option<Waker>,
    rung: bool,
}

impl Wake for TimerWaker {
    fn wake(self: Arc<Self>) {
        let waiter = {
            let mut state = lock(&self.state);
            state.rung = true;
            state.waiter.take()
        };
        if let Some(waiter) = waiter {
            wakes::by_timer(waiter);
        }
    }
}

enum SleepEnd {
    True(SimTime),
    Machine(Arc<MachineClock>, MonoTime),
}

/// A future that ends at a given time, by the true clock or by a machine's.
pub struct Sleep {
    due: SleepEnd,
    timer: Option<Arc<TimerWaker>>,
}

impl Sleep {
    /// A sleep that ends when `clock` shows `deadline` or later.
    pub(crate) fn by_machine(clock: Arc<MachineClock>, deadline: MonoTime) -> Self {
        Self { due: SleepEnd::Machine(clock, deadline), timer: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let at = match &self.due {
            SleepEnd::True(at) => *at,
            SleepEnd::Machine(clock, deadline) => clock.when(*deadline),
        };
        if at <= now() {
            return Poll::Ready(());
        }
        let armed = self.timer.as_ref().is_some_and(|timer| {
            let mut state = lock(&timer.state);
            if !state.waiter.as_ref().is_some_and(|waiter| waiter.will_wake(context.waker())) {
                state.waiter = Some(context.waker().clone());
            }
            !state.rung
        });
        if !armed {
            let timer = Arc::new(TimerWaker {
                state: Mutex::new(TimerState { waiter: Some(context.waker().clone()), rung: false }),
            });
            wake_at(at, &Waker::from(Arc::clone(&timer)));
            self.timer = Some(timer);
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(timer) = &self.timer {
            lock(&timer.state).waiter = None;
        }
    }
}

/// The largest errors that a machine's monotonic clock has had so far. Checkers allow for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockErrors {
    /// The largest deviation from the true rate, too fast or too slow.
    pub rate_ppm_max: u64,
    /// The clock has leapt forward.
    pub leapt: bool,
}

impl ClockErrors {
    /// Combines the errors of two clocks: the larger deviation of the rate, and whether either clock has leapt.
    pub fn or(self, other: Self) -> Self {
        Self { rate_ppm_max: self.rate_ppm_max.max(other.rate_ppm_max), leapt: self.leapt || other.leapt }
    }
}

/// A time in which a monotonic clock has gained on the true time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockGain {
    /// Its begin.
    pub from: SimTime,
    /// Its end.
    pub to: SimTime,
    /// How much too fast the clock ran.
    pub rate_ppm: u64,
    /// How far it leapt.
    pub leap: Duration,
}

impl ClockGain {
    /// How far this has moved its clock by `at`.
    pub fn drift(&self, at: SimTime) -> Duration {
        let leap = if self.from <= at { self.leap } else { Duration::ZERO };
        self.to.min(at).since(self.from).mul_f64(self.rate_ppm as f64 / 1e6) + leap
    }

    /// The longest time that clocks with these gains can have counted between `from` and `to`, also one after the other.
    pub fn counted(gains: &[Self], from: SimTime, to: SimTime) -> Duration {
        let meanwhile = || gains.iter().filter(|gain| gain.from <= to && from <= gain.to);
        let rate_ppm = meanwhile().map(|gain| gain.rate_ppm).max().unwrap_or(0);
        let time_ns = (to.since(from).as_nanos() * u128::from(1_000_000 + rate_ppm)).div_ceil(1_000_000);
        Duration::from_nanos(u64::try_from(time_ns).unwrap_or(u64::MAX))
            + meanwhile().map(|gain| gain.leap).sum::<Duration>()
    }
}

/// The monotonic clock and the wall clock of a machine.
pub struct MachineClock {
    state: Mutex<ClockState>,
    gains: Mutex<Vec<ClockGain>>,
    /// The times in which it ran too slow.
    losses: Mutex<Vec<ClockGain>>,
}

#[derive(Clone, Copy)]
struct ClockState {
    /// The true time and the shown monotonic time when the rate last changed.
    since: SimTime,
    mono_ns: u64,
    rate_ppm: i64,
    /// The shown wall time minus the shown monotonic time.
    wall_minus_mono_ns: i64,
    errors: ClockErrors,
}

/// The wall time at which every run begins: 2026-01-01T00:00:00Z.
pub const EPOCH_UNIX_NS: i64 = 1_767_225_600_000_000_000;

impl MachineClock {
    /// A correct clock on a machine that booted `uptime` before the run began.
    pub fn new(uptime: Duration) -> Self {
        let mono_ns = uptime.as_nanos() as u64;
        Self {
            state: Mutex::new(ClockState {
                since: SimTime(0),
                mono_ns,
                rate_ppm: 0,
                wall_minus_mono_ns: EPOCH_UNIX_NS - mono_ns as i64,
                errors: ClockErrors::default(),
            }),
            gains: Mutex::default(),
            losses: Mutex::default(),
        }
    }

    /// The time that the monotonic clock shows.
    #[cfg(test)]
    fn mono_now(&self) -> MonoTime {
        self.mono_at(now())
    }

    /// The time that the monotonic clock will show at `at`, if its rate stays. `at` must not be in the past.
    pub(crate) fn mono_at(&self, at: SimTime) -> MonoTime {
        MonoTime::from_nanos(lock(&self.state).mono_at(at))
    }

    /// The time that the wall clock shows.
    pub fn wall_now(&self) -> WallTime {
        let state = lock(&self.state);
        let shown = (state.mono_at(now()) as i64).saturating_add(state.wall_minus_mono_ns);
        WallTime::from_unix_nanos(u64::try_from(shown).unwrap_or(0))
    }

    /// Makes both clocks run `rate_ppm` parts per million too fast, or too slow if it is negative. The limit is 20 %.
    pub fn set_rate(&self, rate_ppm: i64) {
        assert!(rate_ppm.abs() <= 200_000, "a clock's rate may be wrong by 20 % at most");
        let mut state = lock(&self.state);
        let at = now();
        state.mono_ns = state.mono_at(at);
        state.since = at;
        state.rate_ppm = rate_ppm;
        state.errors = state.errors.or(ClockErrors { rate_ppm_max: rate_ppm.unsigned_abs(), leapt: false });
        let gain = |rate_ppm| ClockGain { from: at, to: SimTime::NEVER, rate_ppm, leap: Duration::ZERO };
        for (mut times, rate_ppm) in [(lock(&self.gains), rate_ppm), (lock(&self.losses), -rate_ppm)] {
            times.iter_mut().for_each(|gain| gain.to = gain.to.min(at));
            times.extend(u64::try_from(rate_ppm).ok().map(gain));
        }
    }

    /// The times in which it ran too slow.
    pub fn losses(&self) -> Vec<ClockGain> {
        lock(&self.losses).clone()
    }

    /// The times in which this clock has gained.
    pub fn gains(&self) -> Vec<ClockGain> {
        lock(&self.gains).clone()
    }

    /// The largest errors so far.
    pub fn errors(&self) -> ClockErrors {
        lock(&self.state).errors
    }

    /// Moves the wall clock forwards or backwards.
    pub fn jump_wall(&self, by_ns: i64) {
        lock(&self.state).wall_minus_mono_ns += by_ns;
    }

    /// Moves both clocks forward, as after a suspend.
    pub fn leap(&self, by: Duration) {
        let mut state = lock(&self.state);
        state.mono_ns += by.as_nanos() as u64;
        state.errors.leapt = true;
        lock(&self.gains).push(ClockGain { from: now(), to: now(), rate_ppm: 0, leap: by });
    }

    /// The true time at which the monotonic clock will show `deadline`, if its rate does not change.
    fn when(&self, deadline: MonoTime) -> SimTime {
        let state = lock(&self.state);
        let wait_ns = deadline.as_nanos().saturating_sub(state.mono_ns);
        if state.rate_ppm == 0 {
            // A fast path: most clocks are correct, and every poll of a timer calls this function.
            return SimTime(state.since.0.saturating_add(wait_ns));
        }
        let rate = (1_000_000 + state.rate_ppm) as u128;
        let true_ns = (u128::from(wait_ns) * 1_000_000).div_ceil(rate);
        SimTime(u64::try_from(u128::from(state.since.0) + true_ns).unwrap_or(u64::MAX))
    }
}

impl ClockState {
    fn mono_at(&self, at: SimTime) -> u64 {
        let since_ns = at.0 - self.since.0;
        if self.rate_ppm == 0 {
            return self.mono_ns + since_ns;
        }
        let rate = (1_000_000 + self.rate_ppm) as u128;
        self.mono_ns + (u128::from(since_ns) * rate / 1_000_000) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::in_world;

    #[test]
    fn a_sleep_of_less_than_a_millisecond_has_the_exact_length() {
        in_world(1, |_| async {
            let before = now();
            sleep(Duration::from_micros(30)).await;
            let slept = now().since(before);
            assert!(slept >= Duration::from_micros(30) && slept < Duration::from_micros(40), "{slept:?}");
        });
    }

    #[test]
    fn a_fast_clock_ends_its_sleeps_early_and_a_slow_one_late() {
        in_world(1, |_| async {
            for (rate_ppm, expect_ms) in [(100_000, 909), (-100_000, 1111), (0, 1000)] {
                let clock = Arc::new(MachineClock::new(Duration::from_secs(5)));
                clock.set_rate(rate_ppm);
                let (before, shown) = (now(), clock.mono_now());
                Sleep::by_machine(Arc::clone(&clock), shown + Duration::from_secs(1)).await;
                assert_eq!(now().since(before).as_millis(), expect_ms);
                assert!(clock.mono_now().since(shown) >= Duration::from_secs(1));
            }
        });
    }

    #[test]
    fn only_the_wall_clock_jumps() {
        in_world(1, |_| async {
            let clock = MachineClock::new(Duration::from_secs(5));
            let (mono, wall) = (clock.mono_now(), clock.wall_now());
            clock.jump_wall(-3_600_000_000_000);
            assert_eq!(clock.mono_now(), mono);
            assert_eq!(wall.unix_secs() - clock.wall_now().unix_secs(), 3600);
            assert_eq!(clock.errors(), ClockErrors::default(), "only the monotonic clock counts");
            clock.leap(Duration::from_secs(9));
            assert_eq!(clock.mono_now().since(mono), Duration::from_secs(9));
            clock.set_rate(-20);
            clock.set_rate(10);
            assert_eq!(clock.errors(), ClockErrors { rate_ppm_max: 20, leapt: true });
        });
    }
}
