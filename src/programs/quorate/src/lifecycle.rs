//! Tells a supervisor such as systemd when the process serves, and describes how the process ends.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use crate::signals::{self, Signal};

/// How the process shall end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// With this exit status.
    Status(i32),
    /// By this signal.
    Signal(Signal),
    /// By running the program anew.
    Again,
}

/// Replaces this process by a new run of its program, with the same process id, arguments and variables. So no
/// supervisor is needed, and nothing of the old member stays in memory.
pub fn run_again() -> ! {
    if let Some(signal) = signals::caught() {
        signal.die();
    }
    let mut words = std::env::args_os();
    let (name, own) = (words.next().unwrap_or_default(), std::env::current_exe().unwrap_or_default());
    // The path gives the process its name, which scripts look for. An upgrade may have removed the file.
    let by_name = Some(PathBuf::from(&name)).filter(|path| path.canonicalize().is_ok_and(|real| real == own));
    let path = by_name.or_else(|| own.exists().then_some(own)).unwrap_or_else(|| "/proc/self/exe".into());
    let error = Command::new(&path).arg0(name).args(words).exec();
    eprintln!("cannot run {} again: {error}. Start this member again; self-healing then continues", path.display());
    std::process::exit(1)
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
