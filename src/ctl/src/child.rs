//! Runs a user's command as a child process. `watch`, `lock`, `elect` and the v2 command `exec-watch` call it.

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use bytes::Bytes;
use quorate_runtime::spawn::run_on;
use quorate_runtime::{BoxFuture, Rt};
use quorate_types::io_error_text;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use signal_hook::consts::{SIGINT, SIGKILL, SIGTERM};
use signal_hook::low_level::signal_name;

use crate::failure::Failure;
use crate::text::quoted;

/// The exit status if a signal has killed the command.
const KILLED: u8 = 255;

/// A user's command that runs as a child process.
pub struct Child {
    pid: Pid,
    ended: BoxFuture<'static, Result<(), Failure>>,
}

impl Child {
    /// Starts the command `words` with additional environment variables. Other tasks go on while it runs.
    pub fn start(rt: &Rt, words: &[Bytes], variables: &[(&str, String)]) -> Result<Self, Failure> {
        let text = |word: &Bytes| OsString::from(OsStr::from_bytes(word));
        let program = &words[0];
        let mut command = Command::new(text(program));
        command.args(words[1..].iter().map(text)).envs(variables.iter().map(|(name, value)| (name, value)));
        let mut child = command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound if !program.contains(&b'/') => {
                Failure::error(format!("exec: {}: executable file not found in $PATH", quoted(program)))
            }
            _ => Failure::error(format!("fork/exec {}: {}", program.escape_ascii(), io_error_text(&error))),
        })?;
        let pid = Pid::from_child(&child);
        let worker = rt.worker("command");
        let ended = Box::pin(async move {
            // With `NOWAIT` the child is not reaped yet. So its id is not reused, and `stop` cannot signal another
            // process.
            let waited =
                run_on(&*worker, move || waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
            if waited.await.is_err() {
                return Err(Failure::error("the process is stopping"));
            }
            match child.wait() {
                Ok(status) if status.success() => Ok(()),
                Ok(status) => Err(failure(status)),
                Err(error) => Err(Failure::error(io_error_text(&error))),
            }
        });
        Ok(Self { pid, ended })
    }

    /// Completes when the command has ended. Do not call it again after that.
    ///
    /// # Errors
    /// The command's exit status with Go's text for it.
    pub async fn ended(&mut self) -> Result<(), Failure> {
        (&mut self.ended).await
    }

    /// Asks the command to end (SIGTERM), and waits for it.
    pub async fn stop(mut self) -> Result<(), Failure> {
        kill_process(self.pid, Signal::TERM).map_err(|error| Failure::error(error.to_string()))?;
        self.ended().await
    }
}

/// Runs the command `words` with additional environment variables, and waits for its end.
///
/// # Errors
/// The command's exit status with Go's text for it.
pub async fn run(rt: &Rt, words: &[Bytes], variables: &[(&str, String)]) -> Result<(), Failure> {
    Child::start(rt, words, variables)?.ended().await
}

fn failure(status: ExitStatus) -> Failure {
    match (status.code(), status.signal()) {
        (Some(code), _) => Failure::Child(u8::try_from(code).unwrap_or(KILLED), format!("exit status {code}")),
        (None, signal) => {
            let signal = signal.unwrap_or_default();
            let name = match signal {
                SIGINT => "interrupt",
                SIGKILL => "killed",
                SIGTERM => "terminated",
                _ => signal_name(signal).unwrap_or("unknown"),
            };
            Failure::Child(KILLED, format!("signal: {name}"))
        }
    }
}
