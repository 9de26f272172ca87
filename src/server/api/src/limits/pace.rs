//! Finds out whether a client sends or reads a message fast enough. Only the time that is spent waiting for it counts.

use std::time::Duration;

/// How long a client may still be waited for. Each byte adds to that, but a client cannot save up more than one pause.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    pub left: Duration,
    pause_max: Duration,
    bytes_per_sec: usize,
}

impl Pace {
    /// The pace that a message must keep while other calls wait for its memory.
    pub const RESERVED: Self = Self::new(Duration::from_secs(2), 1 << 20);
    /// The pace that the body of a request must always keep, and a stream while memory is wanted.
    pub const LEAST: Self = Self::new(Duration::from_secs(10), 1 << 10);

    const fn new(pause_max: Duration, bytes_per_sec: usize) -> Self {
        Self { left: pause_max, pause_max, bytes_per_sec }
    }

    /// Notes that the client has moved `bytes` after it was `waited` for.
    pub fn moved(&mut self, waited: Duration, bytes: usize) {
        let earned = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);
        self.left = (self.left.saturating_sub(waited) + earned).min(self.pause_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second in which a client that moves `bytes` every second is too slow, after a fast beginning.
    fn too_slow_in(mut pace: Pace, bytes: usize) -> Option<u64> {
        pace.moved(Duration::ZERO, 100 << 20);
        (1..100).find(|_| {
            let is_late = pace.left <= Duration::from_secs(1);
            pace.moved(Duration::from_secs(1), bytes);
            is_late
        })
    }

    #[test]
    fn a_client_that_trickles_is_too_slow_like_one_that_stops() {
        assert_eq!([0, 1, 1 << 10].map(|bytes| too_slow_in(Pace::LEAST, bytes)), [Some(10), Some(11), None]);
        assert_eq!([64 << 10, 1 << 20].map(|bytes| too_slow_in(Pace::RESERVED, bytes)), [Some(3), None]);
    }
}
