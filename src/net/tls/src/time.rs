//! Gives rustls the runtime's wall clock, so that certificates expire by the simulated time in a simulation.
//!
//! Both sides of a handshake (`server`, `dialer`) put it into their configuration.

use std::fmt;
use std::time::Duration;

use quorate_runtime::Rt;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

/// The wall clock of a runtime.
pub struct WallClock(pub Rt);

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0.wall_now().unix_secs())))
    }
}
