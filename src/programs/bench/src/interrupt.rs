//! Orderly exit after Ctrl-C and SIGTERM. The commands that start a server install the handlers.
//!
//! The signal only sets a flag. Loops call [`check`], and its error ends the program through the normal return path. So
//! every value is dropped, and the servers under measurement are stopped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use signal_hook::consts::{SIGINT, SIGTERM};

static ASKED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// The error of [`check`] after a signal.
#[derive(Debug)]
pub struct InterruptError;

impl std::fmt::Display for InterruptError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("interrupted")
    }
}

impl std::error::Error for InterruptError {}

/// Makes SIGINT and SIGTERM set the flag instead of ending the process. A second signal ends it at once.
pub fn note_signals() -> io::Result<()> {
    let asked = ASKED.get_or_init(Arc::default);
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 130, asked.clone())?;
        signal_hook::flag::register(signal, asked.clone())?;
    }
    Ok(())
}

/// Returns [`InterruptError`] if a signal has arrived.
pub fn check() -> Result<(), InterruptError> {
    match ASKED.get() {
        Some(asked) if asked.load(Ordering::Relaxed) => Err(InterruptError),
        _ => Ok(()),
    }
}

/// Sleeps for `time`, unless a signal arrives.
pub fn sleep(time: Duration) -> Result<(), InterruptError> {
    let started = Instant::now();
    while let Some(rest) = time.checked_sub(started.elapsed()) {
        check()?;
        thread::sleep(rest.min(Duration::from_millis(50)));
    }
    Ok(())
}
