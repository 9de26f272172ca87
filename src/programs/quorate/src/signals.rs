//! Catches SIGTERM and SIGINT. The member (`run`), the proxies and the discovery server wait for the first signal, and
//! then stop cleanly. After that, `main` lets the process die of the same signal, as its parent expects.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::process;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_runtime::sync::oneshot;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::{flag, low_level};

/// A signal that asks the process to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal(i32);

impl Signal {
    /// Go's name of the signal.
    pub fn name(self) -> &'static str {
        match self.0 {
            SIGINT => "interrupt",
            _ => "terminated",
        }
    }

    /// Ends the process the way the signal would have.
    pub fn die(self) -> ! {
        // The kernel ignores a signal for which process 1 (the first process of a container) has no handler. So process
        // 1 exits with status 0 instead.
        if process::id() != 1 {
            let _ = low_level::emulate_default_handler(self.0);
        }
        process::exit(0)
    }

    /// Ends the process the way the signal would have, once `patience` is over. The process may end earlier.
    pub fn die_after(self, patience: Duration) {
        std::thread::spawn(move || {
            std::thread::sleep(patience);
            self.die()
        });
    }
}

static CAUGHT: OnceLock<Signal> = OnceLock::new();

/// The first signal, if one has come.
pub fn caught() -> Option<Signal> {
    CAUGHT.get().copied()
}

/// Catches both signals from now on. The receiver gets the first one; later ones are ignored.
pub fn first() -> io::Result<oneshot::Receiver<Signal>> {
    let (mut woken, waker) = UnixStream::pair()?;
    let which = Arc::new(AtomicUsize::new(0));
    for signal in [SIGTERM, SIGINT] {
        // Handlers run in the order of registration, so `which` is set before the pipe wakes the thread.
        flag::register_usize(signal, Arc::clone(&which), usize::try_from(signal).expect("signals are positive"))?;
        low_level::pipe::register(signal, waker.try_clone()?)?;
    }
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        let mut byte = [0];
        if woken.read_exact(&mut byte).is_ok() {
            let signal = i32::try_from(which.load(Ordering::SeqCst)).unwrap_or(SIGTERM);
            // The receiver is gone if the program is already ending for another reason.
            let _ = sender.send(*CAUGHT.get_or_init(|| Signal(signal)));
        }
    })?;
    Ok(receiver)
}
