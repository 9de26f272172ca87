//! Runs a user's command as a child process.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use bytes::Bytes;
use quorate_runtime::spawn::run_on;
use quorate_runtime::{BoxFuture, Rt};
use quorate_types::io_error_text;
use signal_hook::consts::{SIGINT, SIGKILL, SIGTERM};
use signal_hook::low_level::signal_name;

use crate::failure::Failure;
use crate::text::quoted;

/// The exit status if a signal has killed the command.
const KILLED: u8 = 255;

/// The command `words` with additional environment variables.
pub fn command(words: &[Bytes], variables: &[(&str, String)]) -> Command {
    let mut command = Command::new(OsStr::from_bytes(&words[0]));
    command.args(words[1..].iter().map(|word| OsStr::from_bytes(word)));
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    command
}

/// Go's text for the `error` with which the start of `program` has failed.
pub fn why_not_started(program: &Bytes, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound if !program.contains(&b'/') => {
            format!("exec: {}: executable file not found in $PATH", quoted(program))
        }
        _ => format!("fork/exec {}: {}", program.escape_ascii(), io_error_text(error)),
    }
}

/// Starts the command `words` with additional environment variables. The returned future waits for its [`result`].
pub fn start(
    rt: &Rt,
    words: &[Bytes],
    variables: &[(&str, String)],
) -> Result<BoxFuture<'static, Result<(), Failure>>, Failure> {
    let started = command(words, variables).spawn();
    let mut child = started.map_err(|error| Failure::error(why_not_started(&words[0], &error)))?;
    let worker = rt.worker("command");
    Ok(Box::pin(async move {
        let status =
            run_on(&*worker, move || child.wait()).await.map_err(|_| Failure::error("the process is stopping"))?;
        result(status.map_err(|error| Failure::error(io_error_text(&error)))?)
    }))
}

/// Runs the command `words` with additional environment variables, and waits for its end.
///
/// # Errors
/// The command's exit status with Go's text for it.
pub async fn run(rt: &Rt, words: &[Bytes], variables: &[(&str, String)]) -> Result<(), Failure> {
    start(rt, words, variables)?.await
}

/// Turns a command's exit status other than 0 into a failure with Go's text for it.
pub fn result(status: ExitStatus) -> Result<(), Failure> {
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(Failure::Child(u8::try_from(code).unwrap_or(KILLED), format!("exit status {code}"))),
        (None, signal) => {
            let signal = signal.unwrap_or_default();
            let name = match signal {
                SIGINT => "interrupt",
                SIGKILL => "killed",
                SIGTERM => "terminated",
                _ => signal_name(signal).unwrap_or("unknown"),
            };
            Err(Failure::Child(KILLED, format!("signal: {name}")))
        }
    }
}
