//! Handles Ctrl-C. The first signal ends a soak once the runs that are under way have finished, so that the soak can
//! still print its results. A second signal ends the process at once. The command `soak` of `quorate-sim` checks the
//! flag after each run.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGINT, SIGTERM};

/// Returns a flag that becomes true when the process is asked to end.
///
/// # Errors
///
/// If the signal handlers cannot be set.
pub fn flag() -> io::Result<Arc<AtomicBool>> {
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // The order matters: the first signal must find the flag unset.
        signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&asked))?;
        signal_hook::flag::register(signal, Arc::clone(&asked))?;
    }
    Ok(asked)
}
