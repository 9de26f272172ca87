//! Counts the time by which v2 keys expire. `quorate_store::v2` describes that time. The apply loop sets this clock
//! from the log.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, bug};
use quorate_store::v2::V2Time;
use quorate_types::Term;

/// If a member's clock is ahead of the leader's, the member's clock runs slower by one part in this number until the
/// two agree.
const SLOWER_BY: i64 = 100;

/// The time by which v2 keys expire, as this member counts it.
#[derive(Debug)]
pub struct V2Clock {
    count: Mutex<TimeCount>,
    state: watch::Sender<ClockState>,
}

#[derive(Clone, Copy, Debug)]
struct ClockState {
    /// True if there are keys that expire.
    is_running: bool,
    /// The term of the last entry that has told the time, or made it run.
    told_in: Term,
    /// The number of applied entries that have told the time.
    tellings: u64,
    /// False while the time may be that of old entries: after the start, and after a snapshot.
    is_current: bool,
}

#[derive(Clone, Copy, Debug)]
struct TimeCount {
    /// The time at the moment `since`.
    time: i64,
    since: MonoTime,
    /// The time in the newest applied entry.
    told: V2Time,
}

impl TimeCount {
    fn at(&self, now: MonoTime) -> i64 {
        self.time.saturating_add(if self.told.is_running { self.elapsed(now) } else { 0 })
    }

    fn elapsed(&self, now: MonoTime) -> i64 {
        i64::try_from((now.max(self.since) - self.since).as_nanos()).unwrap_or(i64::MAX)
    }
}

impl V2Clock {
    /// Makes a clock that continues from `told`, the time in the log.
    pub fn new(told: V2Time, now: MonoTime) -> Self {
        let state = watch::Sender::new(ClockState {
            is_running: told.is_running,
            told_in: Term(0),
            tellings: 0,
            is_current: false,
        });
        Self { count: Mutex::new(TimeCount { time: told.last, since: now, told }), state }
    }

    /// The cluster's time now, in nanoseconds.
    pub fn now(&self, rt: &Rt) -> i64 {
        if bug!("v2-time-by-the-wall-clock") {
            return i64::try_from(rt.wall_now().unix_nanos()).unwrap_or(i64::MAX);
        }
        self.lock().at(rt.mono_now())
    }

    /// Waits until there are keys that expire.
    pub async fn running(&self) {
        // The sender lives in `self`.
        let _ = self.state.subscribe().wait_for(|state| state.is_running).await;
    }

    /// Waits until the leader of `term` has told the time, or the time stands still.
    pub(crate) async fn told_in(&self, term: Term) {
        let _ = self.state.subscribe().wait_for(|state| !state.is_running || state.told_in >= term).await;
    }

    /// False if [`Self::become_current`] has not completed since the start or the last snapshot.
    pub(super) fn is_current(&self) -> bool {
        self.state.borrow().is_current
    }

    /// Waits for the next entry that tells the time, unless the time stands still. The member must have caught up.
    pub(super) async fn become_current(&self) {
        let tellings = self.state.borrow().tellings;
        let _ = self.state.subscribe().wait_for(|state| !state.is_running || state.tellings > tellings).await;
        self.state.send_modify(|state| state.is_current = true);
    }

    /// Continues from `told`, the time in a snapshot.
    pub fn restore(&self, told: V2Time, now: MonoTime) {
        self.restart(told, now);
        self.state.send_modify(|state| state.is_current = false);
    }

    /// Notes an applied entry about v2 keys, before the clock follows it. `tells_time` is true for a `SYNC` entry.
    pub(crate) fn note_entry(&self, term: Term, tells_time: bool) {
        self.state.send_if_modified(|state| {
            state.tellings += u64::from(tells_time);
            let is_new = (tells_time || !state.is_running) && std::mem::replace(&mut state.told_in, term) != term;
            is_new || (tells_time && !state.is_current)
        });
    }

    /// Adjusts the clock to `told`, the time in the newest applied entry. The leader's running clock is the reference,
    /// so it is not adjusted.
    pub fn follow(&self, told: V2Time, now: MonoTime, leads: bool) {
        self.state
            .send_if_modified(|state| std::mem::replace(&mut state.is_running, told.is_running) != told.is_running);
        let mut count = self.lock();
        if !told.is_running || !count.told.is_running {
            *count = TimeCount { time: told.last, since: now, told };
        } else if told.last != count.told.last {
            if leads {
                count.told = told;
            } else {
                // The entry took some time to arrive, so the real time is never below the entry's.
                let slower = count.at(now) - count.elapsed(now) / SLOWER_BY;
                *count = TimeCount { time: told.last.max(slower), since: now, told };
            }
        }
    }

    /// Continues from `told`, even if that is earlier: after a snapshot, or with a new leader.
    pub fn restart(&self, told: V2Time, now: MonoTime) {
        self.follow(V2Time { is_running: false, ..told }, now, false);
        self.follow(told, now, false);
    }

    fn lock(&self) -> MutexGuard<'_, TimeCount> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(0) + Duration::from_secs(secs)
    }

    fn now(clock: &V2Clock, secs: u64) -> i64 {
        clock.lock().at(at(secs)) / SECOND
    }

    fn told(secs: i64, is_running: bool) -> V2Time {
        V2Time { last: secs * SECOND, is_running }
    }

    #[test]
    fn the_clock_stands_still_while_no_key_expires() {
        let clock = V2Clock::new(told(1000, false), at(0));
        assert_eq!(now(&clock, 50), 1000);
        clock.follow(told(1000, true), at(50), false);
        assert_eq!(now(&clock, 60), 1010);
        clock.follow(told(1009, false), at(61), false);
        assert_eq!(now(&clock, 90), 1009);
    }

    #[test]
    fn a_follower_approaches_the_leader_and_is_never_behind_what_the_log_tells() {
        let clock = V2Clock::new(told(1000, true), at(0));
        clock.follow(told(1300, true), at(100), false);
        assert_eq!(now(&clock, 100), 1300);
        // Its clock is ten seconds ahead.
        clock.follow(told(1390, true), at(200), false);
        assert_eq!(now(&clock, 200), 1399);
    }

    #[test]
    fn after_a_snapshot_the_clock_is_not_ahead() {
        let clock = V2Clock::new(told(1000, true), at(0));
        clock.restart(told(1010, true), at(60));
        assert_eq!(now(&clock, 61), 1011);
    }

    #[test]
    fn only_an_entry_after_the_catch_up_makes_a_running_clock_current() {
        use futures_util::FutureExt as _;
        let clock = V2Clock::new(told(1000, true), at(0));
        clock.note_entry(Term(2), true);
        let mut waiting = Box::pin(clock.become_current());
        assert!((&mut waiting).now_or_never().is_none() && !clock.is_current());
        clock.note_entry(Term(2), true);
        assert!(waiting.now_or_never().is_some() && clock.is_current());
        clock.restore(told(1010, true), at(60));
        assert!(!clock.is_current());
    }

    #[test]
    fn the_leader_counts_by_its_own_clock() {
        let clock = V2Clock::new(told(1000, true), at(0));
        for second in 1..100 {
            clock.follow(told(1000 + second - 1, true), at(second.unsigned_abs()), true);
        }
        assert_eq!(now(&clock, 99), 1099);
    }
}
