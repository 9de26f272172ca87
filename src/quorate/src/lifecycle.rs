//! Tells a supervisor such as systemd when the process serves, and describes how the process ends. The member (`run`),
//! the proxies and the discovery server report their readiness here, and return an `ExitReason` to `main`.

use sd_notify::NotifyState;

use crate::signals::Signal;

/// How the process shall end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// With this exit status.
    Status(i32),
    /// By this signal.
    Signal(Signal),
}

/// Tells the service manager that this process serves.
pub fn notify_ready() {
    tracing::info!("notifying init daemon");
    match sd_notify::notify(&[NotifyState::Ready]) {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}
