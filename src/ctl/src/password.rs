//! Reads passwords from the terminal without showing them. The global options and the `user` commands of both APIs ask
//! for passwords with it.

use std::io::{self, BufRead};

use rpassword::{ConfigBuilder, read_password_with_config};

use crate::screen::{has_keyboard, print};

/// Asks for a password on standard output, and reads a line from standard input. If standard input is a terminal, the
/// line is not echoed.
pub fn ask(prompt: &str) -> Result<String, String> {
    print(prompt.as_bytes());
    let line = match has_keyboard() {
        true => read_password_with_config(ConfigBuilder::new().output_discard().build()),
        false => read_line(),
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
