//! Catches SIGINT and SIGTERM for commands that must clean up before they end: `lock`, `elect`, `snapshot save`,
//! `auth apply` and `check perf`.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::thread;

use quorate_runtime::sync::watch;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::low_level::pipe;

/// Tells whether the user wants the command to end.
#[derive(Clone, Debug)]
pub struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    /// Catches both signals from now on.
    pub fn catch() -> io::Result<Self> {
        let (mut woken, waker) = UnixStream::pair()?;
        for signal in [SIGINT, SIGTERM] {
            pipe::register(signal, waker.try_clone()?)?;
        }
        let (sender, receiver) = watch::channel(false);
        thread::Builder::new().name("signals".into()).spawn(move || {
            // Fails only if the process has closed the other end, which it never does.
            if woken.read_exact(&mut [0]).is_ok() {
                sender.send_replace(true);
            }
            // Keeps the sender alive, so that the receivers cannot mistake a closed channel for a signal.
            thread::park();
        })?;
        Ok(Self(receiver))
    }

    /// Completes when a signal has come.
    pub async fn came(&self) {
        let mut receiver = self.0.clone();
        while !*receiver.borrow_and_update() {
            if receiver.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
