//! The results of probing one peer: round-trip time, difference of the clocks, and the last error.

use std::time::Duration;

use quorate_runtime::clock::WallTime;

/// The round-trip times of all probes of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundTrips {
    count: u64,
    sum_ns: u128,
    squares_ns: u128,
    /// The round-trip time of the last successful probe.
    pub last: Duration,
    /// The shortest round-trip time.
    pub shortest: Duration,
    /// The longest round-trip time.
    pub longest: Duration,
}

impl RoundTrips {
    fn add(&mut self, round_trip: Duration) {
        self.shortest = if self.count == 0 { round_trip } else { self.shortest.min(round_trip) };
        self.longest = self.longest.max(round_trip);
        self.last = round_trip;
        self.count += 1;
        let ns = round_trip.as_nanos();
        self.sum_ns = self.sum_ns.saturating_add(ns);
        self.squares_ns = self.squares_ns.saturating_add(ns.saturating_mul(ns));
    }

    /// The average and the standard deviation, in nanoseconds. Both are 0 before the first response.
    pub fn average_and_deviation_ns(&self) -> (f64, f64) {
        let count = self.count.max(1) as f64;
        let average = self.sum_ns as f64 / count;
        (average, (self.squares_ns as f64 / count - average * average).max(0.0).sqrt())
    }
}

/// The results of all probes of one peer so far. Logs and [`PeerStatus`](crate::transport::PeerStatus) show them.
#[derive(Debug, Default)]
pub struct ProbeResults {
    smoothed: Option<Duration>,
    round_trips: RoundTrips,
    clock_difference_ns: Option<i128>,
    error: Option<String>,
}

impl ProbeResults {
    /// The smoothed round-trip time; `None` before the first response.
    pub fn smoothed(&self) -> Option<Duration> {
        self.smoothed
    }

    /// All round-trip times.
    pub fn round_trips(&self) -> RoundTrips {
        self.round_trips
    }

    /// This member's clock minus the peer's; `None` before the first response.
    pub fn clock_difference_ns(&self) -> Option<i128> {
        self.clock_difference_ns
    }

    /// The error of the last probe; `None` if it got a response, or if no probe was sent yet.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// True if the last probe got a response.
    pub fn is_ok(&self) -> bool {
        self.smoothed.is_some() && self.error.is_none()
    }

    /// Records that a probe has failed.
    pub fn fail(&mut self, error: String) {
        self.error = Some(error);
    }

    /// Records a response that came at `received`. The peer wrote it when its own clock showed `theirs_ns`, in
    /// nanoseconds since 1970.
    pub fn record(&mut self, round_trip: Duration, theirs_ns: i128, received: WallTime) {
        let smoothed = self.smoothed.map_or(round_trip, |before| before * 7 / 8 + round_trip / 8);
        let half_ns = i128::try_from(smoothed.as_nanos() / 2).unwrap_or(i128::MAX);
        self.smoothed = Some(smoothed);
        self.round_trips.add(round_trip);
        self.clock_difference_ns = Some(i128::from(received.unix_nanos()) - theirs_ns - half_ns);
        self.error = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_are_smoothed_and_half_of_one_is_taken_off_the_difference() {
        let mut probed = ProbeResults::default();
        assert!(!probed.is_ok());
        probed.record(Duration::from_millis(80), 1_000_000_000, WallTime::from_unix_nanos(4_000_000_000));
        assert_eq!(probed.smoothed(), Some(Duration::from_millis(80)));
        assert_eq!(probed.clock_difference_ns(), Some(2_960_000_000));
        probed.record(Duration::from_millis(160), 5_000_000_000, WallTime::from_unix_nanos(4_000_000_000));
        assert_eq!(probed.smoothed(), Some(Duration::from_millis(90)));
        assert_eq!(probed.clock_difference_ns(), Some(-1_045_000_000));
        let all = probed.round_trips();
        assert_eq!([all.last, all.shortest, all.longest].map(|time| time.as_millis()), [160, 80, 160]);
        assert_eq!(all.average_and_deviation_ns(), (120e6, 40e6));
        assert!(probed.is_ok());
    }
}
