//! When a client calls, how long it waits, and whether it tries again. A polite client keeps a steady pace and its timeout.

use std::time::Duration;

use quorate_sim_world::rng::Rng;

/// The habits of one client, as odds in percent.
pub(in crate::workloads) struct Manners {
    rng: Rng,
    bursts: u64,
    silences: u64,
    impatience: u64,
    retries: u64,
    /// The calls that are left of a burst.
    burst_calls: u64,
}

impl Manners {
    pub fn draw(mut rng: Rng, is_rude: bool) -> Self {
        let [bursts, silences, impatience, retries] =
            [&[0, 3, 10], &[0, 1, 4], &[0, 3, 20], &[0, 50, 80]].map(|odds| if is_rude { *rng.pick(odds) } else { 0 });
        Self { rng, bursts, silences, impatience, retries, burst_calls: 0 }
    }

    /// The pause before the next call, if it would be `usual` at a steady pace.
    pub fn pause(&mut self, usual: Duration) -> Duration {
        if self.burst_calls > 0 {
            self.burst_calls -= 1;
            return Duration::from_micros(self.rng.magnitude(1, 1000));
        }
        if self.rng.percent(self.bursts) {
            self.burst_calls = self.rng.magnitude(2, 30);
        }
        if self.rng.percent(self.silences) { Duration::from_millis(self.rng.between(1000, 8000)) } else { usual }
    }

    /// The deadline of the next call. It may pass at any step of the member's work.
    pub fn patience(&mut self, timeout: Duration) -> Duration {
        if self.rng.percent(self.impatience) {
            Duration::from_micros(self.rng.magnitude(100, 100_000))
        } else {
            timeout
        }
    }

    /// True if a call that got no response is made again at once, while the first one may still take effect.
    pub fn retries(&mut self) -> bool {
        self.rng.percent(self.retries)
    }
}
