//! Reads the flags of the proxy for plain HTTP, which may run in place of a member.

use std::time::Duration;

use quorate_types::TimeLimits;

use crate::flags::Settings;
use crate::launch::DataDirContent;

/// The time limit for connecting if `--proxy-dial-timeout` is 0. This is Go's default.
const DIAL_LIMIT_DEFAULT: Duration = Duration::from_secs(30);

/// Whether this process shall be a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It is a member.
    Off,
    /// It passes on reads only.
    ReadOnly,
    /// It passes on all requests.
    On,
}

/// The settings of the proxy for plain HTTP.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// `--proxy`.
    pub mode: Mode,
    /// Whether to run the proxy in place of a member that is too late to bootstrap its cluster.
    pub is_fallback: bool,
    /// How long a member that has failed gets no requests.
    pub failure_wait: Duration,
    /// The time between two readings of the list of members.
    pub refresh_interval: Duration,
    /// The time limits of requests to members.
    pub limits: TimeLimits,
}

impl ProxyConfig {
    /// Reads the flags.
    pub fn read(settings: &Settings) -> Self {
        let millis = |name| Duration::from_millis(settings.uint(name));
        let limit = |name| Some(millis(name)).filter(|limit| !limit.is_zero());
        Self {
            mode: match settings.text("proxy") {
                "on" => Mode::On,
                "readonly" => Mode::ReadOnly,
                _ => Mode::Off,
            },
            is_fallback: settings.text("discovery-fallback") == "proxy",
            failure_wait: millis("proxy-failure-wait"),
            // An interval of 0 becomes 1 ms. Without a pause, the proxy would do nothing but refresh.
            refresh_interval: limit("proxy-refresh-interval").unwrap_or(Duration::from_millis(1)),
            limits: TimeLimits {
                dial: limit("proxy-dial-timeout").unwrap_or(DIAL_LIMIT_DEFAULT),
                write: limit("proxy-write-timeout"),
                read: limit("proxy-read-timeout"),
            },
        }
    }

    /// Whether to run the proxy. If the data directory already holds a member or a proxy, that role is kept, whatever
    /// `--proxy` says.
    pub fn is_wanted(&self, found: DataDirContent) -> bool {
        if found == DataDirContent::Member && self.mode != Mode::Off {
            tracing::warn!("the data directory has a member; ignoring --proxy");
        }
        match found {
            DataDirContent::Empty => self.mode != Mode::Off,
            DataDirContent::Member => false,
            DataDirContent::Proxy => true,
        }
    }
}
