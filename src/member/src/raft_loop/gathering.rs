//! Lets a busy leader gather proposals into fewer rounds. A *round* lasts from the append of a batch until it is committed.
//! Its messages, syncs and wake-ups cost far more than its entries.
//!
//! Waiting helps only if further proposals come without the answers to earlier ones. The sign of that is a proposal that
//! arrives during a round. A lone client never gives it. A few clients that wait for their answers give it only until
//! they share a round; then the leader stops, and does not try again for a while.

use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_types::LogIndex;

/// The time from the start of one round to that of the next is this many times the duration of a round. So the wait is
/// short where rounds are cheap.
const SPACING: u32 = 3;
/// A round during which others have come pays for so many rounds without.
const CREDIT_STEP: u32 = 4;
const CREDIT_MAX: u32 = 32;
/// The time without gathering after it has not helped.
const REST: Duration = Duration::from_secs(1);

/// What the leader knows of its rounds.
#[derive(Debug)]
pub struct Gathering {
    delay_max: Duration,
    /// The last entry and the start of the round that is being watched.
    round: Option<(LogIndex, MonoTime)>,
    /// The smoothed duration of a round.
    round_time: Duration,
    /// The leader gathers while this is above zero.
    credit: u32,
    rests_until: MonoTime,
    next_at: MonoTime,
}

impl Gathering {
    /// No proposal will wait longer than `delay_max`.
    pub fn new(now: MonoTime, delay_max: Duration) -> Self {
        Self { delay_max, round: None, round_time: Duration::ZERO, credit: 0, rests_until: now, next_at: now }
    }

    /// When the next round may begin, if that is after `now`.
    pub(crate) fn waits_until(&self, now: MonoTime) -> Option<MonoTime> {
        (self.credit > 0 && now < self.next_at).then_some(self.next_at)
    }

    /// Notes that the leader has appended entries up to `last`.
    pub(crate) fn on_appended(&mut self, now: MonoTime, last: LogIndex) {
        self.round.get_or_insert((last, now));
        // A large batch does not wait. It must not put off the small proposals that do.
        if self.next_at <= now {
            self.next_at = now + (self.round_time * SPACING).min(self.delay_max);
        }
    }

    /// Notes the commit index. `last` is the log's last entry, and `others_wait` is true if proposals wait to enter it.
    pub(crate) fn on_committed(&mut self, now: MonoTime, committed: LogIndex, last: LogIndex, others_wait: bool) {
        let Some((own_last, began_at)) = self.round.take_if(|(own_last, _)| *own_last <= committed) else { return };
        self.round_time = (self.round_time * 7 + (now - began_at).min(self.delay_max)) / 8;
        if (others_wait || last > own_last) && now >= self.rests_until {
            self.credit = (self.credit + CREDIT_STEP).min(CREDIT_MAX);
        } else if self.credit > 0 {
            self.credit -= 1;
            self.rests_until = if self.credit == 0 { now + REST } else { self.rests_until };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(100);
    /// In steps.
    const ROUND: u64 = 10;

    /// Plays ten seconds. Proposals come at the steps `arrivals`. With a `think` time, each is followed by another one so
    /// many steps after its commit. Returns the numbers of proposals and of rounds.
    fn play(mut arrivals: Vec<u64>, think: Option<u64>, delay_max: Duration) -> (u64, u64) {
        let mut gathering = Gathering::new(MonoTime::from_nanos(0), delay_max);
        let (mut under_way, mut held, mut last, mut committed, mut rounds) = (Vec::new(), 0, 0, 0, 0);
        arrivals.reverse();
        for step in 0..100_000 {
            let now = MonoTime::from_nanos(0) + STEP * step as u32;
            while arrivals.pop_if(|at| *at <= step).is_some() {
                held += 1;
            }
            for (_, count) in under_way.extract_if(.., |(ends_at, _)| *ends_at == step) {
                committed += count;
                (0..count).filter_map(|_| think).for_each(|think| arrivals.insert(0, step + think));
            }
            gathering.on_committed(now, LogIndex(committed), LogIndex(last), held > 0);
            if held > 0 && gathering.waits_until(now).is_none() {
                under_way.push((step + ROUND, held));
                (last, held, rounds) = (last + held, 0, rounds + 1);
                gathering.on_appended(now, LogIndex(last));
            }
        }
        (committed, rounds)
    }

    const DELAY_MAX: Duration = Duration::from_millis(8);

    #[test]
    fn a_lone_client_never_waits() {
        for think in [1, 5, 15, 40] {
            assert_eq!(play(vec![0], Some(think), DELAY_MAX), play(vec![0], Some(think), Duration::ZERO));
        }
    }

    #[test]
    fn a_few_clients_that_wait_for_their_answers_keep_their_rate() {
        for (clients, think) in [(2, 1), (4, 3), (8, 10)] {
            let rate = |delay_max| play((0..clients).collect(), Some(think), delay_max).0;
            assert!(rate(DELAY_MAX) * 100 >= rate(Duration::ZERO) * 95, "{clients} clients");
        }
    }

    #[test]
    fn proposals_at_a_steady_rate_share_rounds() {
        let play = |delay_max| play((0..100_000).step_by(7).collect(), None, delay_max);
        let ((proposals, rounds), (all, ungathered)) = (play(DELAY_MAX), play(Duration::ZERO));
        assert!(proposals + 10 > all && ungathered >= all && rounds * 4 < all, "{rounds} rounds for {proposals}");
    }
}
