//! Tells a supervisor such as systemd when the process serves, and describes how the process ends.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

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
    match send_ready() {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}

/// Sends systemd's message to `NOTIFY_SOCKET`: a path, or `@name` for an abstract socket. The crate `sd-notify` knows
/// only paths.
fn send_ready() -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return Ok(()) };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address).map(drop)
}
