//! The timeouts of the proxy for plain HTTP.

use std::time::Duration;

/// How long the parts of a request may take.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimits {
    /// The time to connect (`--proxy-dial-timeout`).
    pub dial: Duration,
    /// The longest wait for the server to accept written data (`--proxy-write-timeout`). `None` means no limit.
    pub write: Option<Duration>,
    /// The longest wait for more data from the server (`--proxy-read-timeout`). `None` means no limit, so that clients
    /// can watch.
    pub read: Option<Duration>,
}
