//! A timeout for each of many waits in a row, such as the frames of a stream.

use std::time::Duration;

use quorate_runtime::clock::{Elapsed, MonoTime};
use quorate_runtime::{BoxFuture, Rt, pin, select};

/// Waits for one future after the other, with the same timeout for each.
///
/// A stream delivers thousands of frames a second. So a wait does not start its own timer. A single timer runs, and
/// when it fires, it is set again to the deadline of the current wait.
pub struct WaitLimit {
    rt: Rt,
    limit: Duration,
    deadline: MonoTime,
    timer: BoxFuture<'static, ()>,
}

impl WaitLimit {
    /// Creates a timeout of `limit` for each wait.
    pub fn new(rt: Rt, limit: Duration) -> Self {
        let deadline = rt.mono_now() + limit;
        Self { limit, deadline, timer: rt.sleep_until(deadline), rt }
    }

    /// The longest time of one wait.
    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// Waits for `work`.
    ///
    /// # Errors
    /// `work` takes longer than the limit.
    pub async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Elapsed> {
        self.deadline = self.rt.mono_now() + self.limit;
        pin!(work);
        loop {
            select! {
                biased;
                done = &mut work => return Ok(done),
                () = &mut self.timer => {
                    let is_over = self.rt.mono_now() >= self.deadline;
                    self.timer = self.rt.sleep_until(self.deadline);
                    if is_over {
                        return Err(Elapsed);
                    }
                }
            }
        }
    }
}
