//! Reads passwords from the terminal without showing them. The global options and the `user` commands of both APIs ask
//! for passwords with it.
//!
//! The crate `rpassword` does not serve: it opens `/dev/tty`, which a command under `su -c` lacks, and it drops tabs.

use std::io::{self, BufRead, Read};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use signal_hook::consts::SIGINT;
use signal_hook::low_level::emulate_default_handler;

use crate::screen::print;

/// Asks for a password on standard output, and reads a line from standard input. If standard input is a terminal, the
/// line is not echoed.
pub fn ask(prompt: &str) -> Result<String, String> {
    print(prompt.as_bytes());
    let line = match HiddenInput::begin() {
        Some(hidden) => hidden.read_line(),
        None => read_line(),
    };
    print(b"\n");
    let line = line.map_err(|error| format!("failed during password entry: {error}"))?;
    Ok(line.trim().to_owned())
}

/// Asks for the new password of a user, twice.
pub fn ask_for_new(user: &str) -> Result<String, String> {
    let first = ask(&format!("Password of {user}: ")).map_err(|error| format!("failed to ask password: {error}"))?;
    if first.is_empty() {
        return Err("empty password".into());
    }
    let again = ask(&format!("Type password of {user} again for confirmation: "));
    if first != again.map_err(|error| format!("failed to ask password: {error}"))? {
        return Err("given passwords are different".into());
    }
    Ok(first)
}

/// Reads a line of standard input, without its end.
pub fn read_line() -> io::Result<String> {
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    Ok(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned())
}

/// Switches off the terminal's echo. Dropping this value restores the terminal.
///
/// The terminal also stops handling Ctrl-C and the backspace key, because a process that Ctrl-C kills could not restore
/// the terminal. `read_line` handles these keys itself.
struct HiddenInput(Termios);

impl HiddenInput {
    /// Switches off the echo. Returns `None` if standard input is not a terminal.
    fn begin() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG | LocalModes::ICANON);
        tcsetattr(io::stdin(), OptionalActions::Now, &hidden).ok()?;
        Some(Self(before))
    }

    fn read_line(self) -> io::Result<String> {
        let mut line = Vec::new();
        let mut key = [0];
        while io::stdin().lock().read(&mut key)? == 1 {
            match key[0] {
                // Ctrl-C
                0x03 => {
                    drop(self);
                    let _ = emulate_default_handler(SIGINT);
                    std::process::exit(130);
                }
                // Ctrl-D
                b'\n' | b'\r' | 0x04 => break,
                // Backspace removes the bytes of one character.
                0x08 | 0x7f => while line.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {},
                // Ctrl-U
                0x15 => line.clear(),
                byte => line.push(byte),
            }
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
