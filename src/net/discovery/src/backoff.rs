//! The growing wait between attempts to reach a discovery service.
//!
//! Discovery by token (`token`) and by URL (`url`) wait this long after each failed request.

use std::time::Duration;

/// From this number of failures on, the wait stays the same.
const DOUBLINGS_MAX: u32 = 8;

/// Counts failures in a row. The wait after the first one is two seconds, and doubles up to 256 seconds.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Counts a failure, and returns how long to wait before the next attempt.
    pub fn next_wait(&mut self) -> Duration {
        self.failures = (self.failures + 1).min(DOUBLINGS_MAX);
        Duration::from_secs(1 << self.failures)
    }

    /// Forgets all failures, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_256_seconds() {
        let mut backoff = Backoff::default();
        let waits: Vec<u64> = (0..10).map(|_| backoff.next_wait().as_secs()).collect();
        assert_eq!(waits, [2, 4, 8, 16, 32, 64, 128, 256, 256, 256]);
        backoff.reset();
        assert_eq!(backoff.next_wait().as_secs(), 2);
    }
}
