//! Writes to standard output, and ends the process if that fails. The commands of both APIs print through it.

use std::io::{self, ErrorKind, Write};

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

/// Writes a line to standard output at once.
macro_rules! say {
    ($($format:tt)*) => {
        $crate::screen::print((format!($($format)*) + "\n").as_bytes())
    };
}

pub(crate) use say;
