//! Writes to standard output, and ends the process if that fails. It also asks the user before a command changes data.

use std::io::{self, ErrorKind, IsTerminal as _, Write};

use quorate_runtime::{Rt, spawn};

use crate::failure::Failure;

/// Writes `text` to standard output at once.
///
/// If the reader is gone (`quoratectl get … | head -1`), the process ends silently by SIGPIPE, as programs in a pipe
/// do.
pub fn print(text: &[u8]) {
    let mut out = io::stdout().lock();
    let Err(error) = out.write_all(text).and_then(|()| out.flush()) else { return };
    if error.kind() == ErrorKind::BrokenPipe {
        let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGPIPE);
    }
    eprintln!("Error: writing to standard output: {error}");
    std::process::exit(crate::failure::Exit::Error as i32);
}

/// True if a person can answer a question.
pub fn has_keyboard() -> bool {
    io::stdin().is_terminal()
}

/// Asks on standard error, and fails unless the answer is yes.
pub async fn confirm(rt: &Rt, question: &str) -> Result<(), Failure> {
    eprint!("\n{question} [y/N] ");
    match spawn::run_on(&*rt.worker("question"), || io::stdin().lines().next()).await {
        Ok(Some(Ok(line))) if ["y", "yes"].contains(&line.trim().to_lowercase().as_str()) => Ok(()),
        _ => Err(Failure::error("nothing was changed")),
    }
}

/// Writes a line to standard output at once.
macro_rules! say {
    ($($format:tt)*) => {
        $crate::screen::print((format!($($format)*) + "\n").as_bytes())
    };
}

pub(crate) use say;
