//! Starts the user's program under a `guard`, and talks to the guard.

use std::io::{self, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Child;
use std::thread;

use bytes::Bytes;
use quorate_runtime::spawn::run_on;
use quorate_runtime::{BoxFuture, Rt};
use quorate_types::io_error_text;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::Signal;
use serde::Deserialize as _;

use super::descendants::Descendants;
use super::guard::{Ending, GUARD};
use super::session::{Deadlines, LOOK_INTERVAL};
use crate::child;
use crate::failure::Failure;

/// A user's program that ends by its deadlines.
pub struct GuardedProgram {
    socket: UnixStream,
    ended: BoxFuture<'static, Ending>,
}

impl GuardedProgram {
    /// Starts the program `words` with additional environment variables.
    pub fn start(
        rt: &Rt,
        words: &[Bytes],
        variables: &[(&str, String)],
        deadlines: Deadlines,
    ) -> Result<Self, Failure> {
        let start = || -> io::Result<Self> {
            let descendants = Descendants::adopt()?;
            let (socket, inherited) = UnixStream::pair()?;
            fcntl_setfd(&inherited, FdFlags::empty())?;
            let responses = socket.try_clone()?;
            // This path still works after an upgrade has replaced the file.
            let own = ["/proc/self/exe".into(), GUARD.into(), inherited.as_raw_fd().to_string().into()];
            let guard = child::command(&[&own[..], words].concat(), variables).arg0("quoratectl").spawn()?;
            let worker = rt.worker("command");
            let ended = Box::pin(async move {
                let ending = run_on(&*worker, move || wait_for(guard, responses, &descendants)).await;
                ending.unwrap_or_else(|_| Ending { was_stopped: false, status: Err("the process is stopping".into()) })
            });
            Ok(Self { socket, ended })
        };
        let failed = |error| Failure::error(format!("cannot guard the program: {}", io_error_text(&error)));
        start().map_err(failed).inspect(|program| program.tell(deadlines))
    }

    /// Replaces the program's deadlines.
    pub fn tell(&self, deadlines: Deadlines) {
        let order = serde_json::to_vec(&deadlines).expect("times have a form in JSON");
        // The write fails only if the guard has ended, which `ended` reports.
        let _ = (&self.socket).write_all(&order);
    }

    /// Completes when the program has ended. Do not call it again after that.
    pub async fn ended(&mut self) -> Ending {
        (&mut self.ended).await
    }
}

/// Waits for the guard's end. If the guard has failed, this process has adopted the program's processes, and kills them.
fn wait_for(mut guard: Child, responses: UnixStream, descendants: &Descendants) -> Ending {
    let ending = Ending::deserialize(&mut serde_json::Deserializer::from_reader(BufReader::new(responses)));
    let _ = guard.wait();
    let status = Err("the guard process has died, so the program was killed".into());
    let ending = ending.unwrap_or(Ending { was_stopped: false, status });
    while ending.status.is_err() && descendants.signal(Signal::KILL) {
        thread::sleep(LOOK_INTERVAL / 10);
    }
    ending
}
