//! Finds out whether a client sends or reads a message fast enough.

use std::time::Duration;

use quorate_runtime::clock::MonoTime;

/// A client that holds reserved memory may pause for this long.
const RESERVED_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A client that holds reserved memory must move at least this many bytes a second.
const RESERVED_RATE_MIN: usize = 1 << 20;
/// A client that holds reserved memory must also be fast enough to move its whole message in this many seconds.
const RESERVED_SECS_MAX: usize = 30;

/// The limits for the body of every request, whether or not it holds reserved memory.
const BODY_PAUSE_MAX: Duration = Duration::from_secs(10);
const BODY_RATE_MIN: usize = 1 << 10;

/// The moment by which a client must move more bytes. Each byte postpones it, but a client cannot save up more time
/// than one pause.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    due: MonoTime,
    pause_max: Duration,
    bytes_per_sec: usize,
}

impl Pace {
    /// The pace that a message of `bytes` must keep while other calls wait for its memory.
    pub fn of_reserved(now: MonoTime, bytes: usize) -> Self {
        let bytes_per_sec = RESERVED_RATE_MIN.max(bytes / RESERVED_SECS_MAX);
        Self { due: now + RESERVED_PAUSE_MAX, pause_max: RESERVED_PAUSE_MAX, bytes_per_sec }
    }

    /// The pace that the body of a request must always keep, and a stream while memory is wanted.
    pub fn of_body(now: MonoTime) -> Self {
        Self { due: now + BODY_PAUSE_MAX, pause_max: BODY_PAUSE_MAX, bytes_per_sec: BODY_RATE_MIN }
    }

    /// From this moment on, the client is too slow.
    pub fn due(&self) -> MonoTime {
        self.due
    }

    /// Notes that the client could not move any bytes for `time`, which was not its fault.
    pub fn excuse(&mut self, time: Duration) {
        self.due = self.due + time;
    }

    /// Notes that the client has moved `bytes`.
    pub fn moved(&mut self, now: MonoTime, bytes: usize) {
        let earned = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);
        self.due = (self.due.max(now) + earned).min(now + self.pause_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second in which a client that moves `bytes` every second is too slow.
    fn too_slow_in(mut pace: Pace, bytes: usize) -> Option<u64> {
        (1..100).find(|second| {
            let now = MonoTime::from_nanos(second * 1_000_000_000);
            let is_late = pace.due() <= now;
            pace.moved(now, bytes);
            is_late
        })
    }

    #[test]
    fn a_client_that_trickles_is_too_slow_like_one_that_stops() {
        let start = MonoTime::from_nanos(0);
        assert_eq!(too_slow_in(Pace::of_body(start), 0), Some(10));
        assert_eq!(too_slow_in(Pace::of_body(start), 1), Some(11));
        assert_eq!(too_slow_in(Pace::of_body(start), 1 << 10), None);
        assert_eq!(too_slow_in(Pace::of_reserved(start, 1 << 20), 64 << 10), Some(3));
        assert_eq!(too_slow_in(Pace::of_reserved(start, 1 << 20), 1 << 20), None);
        assert_eq!(too_slow_in(Pace::of_reserved(start, 256 << 20), 1 << 20), Some(3));
    }

    #[test]
    fn a_fast_beginning_buys_only_one_pause() {
        let now = MonoTime::from_nanos(0);
        let mut pace = Pace::of_reserved(now, 1 << 20);
        pace.moved(now, 100 << 20);
        assert_eq!(pace.due(), now + RESERVED_PAUSE_MAX);
    }
}
