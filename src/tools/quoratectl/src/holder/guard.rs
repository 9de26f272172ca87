//! The guard: a process between `quoratectl` and the user's program, which stops the program at its deadlines.
//!
//! `program` starts it as `quoratectl __guard SOCKET PROGRAM…`. Over the socket it receives [`Deadlines`], and at last
//! sends an [`Ending`], both as JSON. It needs no message to act, so `quoratectl` may hang or die.
//!
//! The program stays in the process group of `quoratectl`, and so keeps the terminal. The guard leaves that group, so
//! that a signal which suspends or kills the job does not reach it.

use std::io::{self, BufReader};
use std::os::fd::{FromRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::ExitStatus;
use std::sync::{Arc, mpsc};
use std::thread;

use bytes::Bytes;
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitOptions, set_parent_process_death_signal, setpgid, wait};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::descendants::Descendants;
use super::session::{Deadlines, LOOK_INTERVAL, now};
use crate::child;
use crate::failure::Failure;

/// The first argument of a guard.
pub const GUARD: &str = "__guard";

/// How the program has ended.
#[derive(Debug, Serialize, Deserialize)]
pub struct Ending {
    /// True if the guard has stopped the program at a deadline.
    pub was_stopped: bool,
    /// The status as `wait` returns it, or why there is none.
    pub status: Result<i32, String>,
}

impl Ending {
    /// The result of a command that has the program's exit status.
    pub fn result(self) -> Result<(), Failure> {
        child::result(ExitStatus::from_raw(self.status.map_err(Failure::error)?))
    }
}

enum Event {
    Deadlines(Deadlines),
    /// `quoratectl` has died.
    Orphaned,
    ProgramEnded(i32),
    /// No descendant is left.
    AllEnded,
}

/// Runs a guard. `words` are the arguments after [`GUARD`].
pub fn run(words: &[Bytes]) -> Result<(), Failure> {
    let misused = || Failure::arguments(format!("{GUARD} is only for `lock` and `elect`"));
    let (descriptor, words) = words.split_first().filter(|(_, words)| !words.is_empty()).ok_or_else(misused)?;
    let descriptor: RawFd = String::from_utf8_lossy(descriptor).parse().map_err(|_| misused())?;
    let target = std::fs::read_link(format!("/proc/self/fd/{descriptor}")).unwrap_or_default();
    if descriptor <= 2 || !target.to_string_lossy().starts_with("socket:") {
        return Err(misused());
    }
    #[expect(unsafe_code, reason = "only a number can name an inherited descriptor")]
    // SAFETY: the descriptor is open. This process has opened no socket itself, so nothing else owns the descriptor.
    let socket = unsafe { UnixStream::from_raw_fd(descriptor) };
    let ending =
        guard(&socket, words).unwrap_or_else(|error| Ending { was_stopped: false, status: Err(error.to_string()) });
    // The write fails only if `quoratectl` has died.
    let _ = serde_json::to_writer(&socket, &ending);
    Ok(())
}

fn guard(socket: &UnixStream, words: &[Bytes]) -> io::Result<Ending> {
    fcntl_setfd(socket, FdFlags::CLOEXEC)?;
    let descendants = Descendants::adopt()?;
    let mut orders =
        serde_json::Deserializer::from_reader(BufReader::new(socket.try_clone()?)).into_iter::<Deadlines>();
    let deadlines = orders.next().transpose()?.unwrap_or_default();
    if now() >= deadlines.stop_at {
        return Ok(Ending { was_stopped: true, status: Err("the program was not started".into()) });
    }
    let program = start(words)?;
    // Only now, because the program would inherit the group, and would lose an ignored signal, as under `nohup`.
    setpgid(None, None)?;
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    let (sender, events) = mpsc::channel();
    let reaped = sender.clone();
    thread::Builder::new().spawn(move || reap(program, &reaped))?;
    thread::Builder::new().spawn(move || {
        let mut events = orders.map_while(Result::ok).map(Event::Deadlines).chain([Event::Orphaned]);
        events.try_for_each(|event| sender.send(event))
    })?;
    Ok(supervise(&descendants, deadlines, &events))
}

fn start(words: &[Bytes]) -> io::Result<Pid> {
    let mut command = child::command(words, &[]);
    #[expect(unsafe_code, reason = "std cannot set the signal for the death of the parent")]
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe {
        // For the case that `quoratectl` and the guard are killed together.
        command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?))
    };
    let started = command.spawn().map_err(|error| io::Error::other(child::why_not_started(&words[0], &error)))?;
    Ok(Pid::from_child(&started))
}

/// Waits for the program and for all adopted orphans.
fn reap(program: Pid, events: &mpsc::Sender<Event>) -> Result<(), mpsc::SendError<Event>> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == program => events.send(Event::ProgramEnded(status.as_raw()))?,
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => return events.send(Event::AllEnded),
        }
    }
}

/// Returns when the program has succeeded, or else when no descendant is left. A program that succeeds may have started
/// a daemon on purpose. One that was stopped or has failed leaves children that still do its work.
fn supervise(descendants: &Descendants, mut deadlines: Deadlines, events: &mpsc::Receiver<Event>) -> Ending {
    let mut ending = Ending { was_stopped: false, status: Err("the program has no exit status".into()) };
    let mut is_stopping = false;
    loop {
        let next = if is_stopping { deadlines.kill_at } else { deadlines.stop_at };
        let pause = next.checked_sub(now()).map_or(LOOK_INTERVAL / 10, |left| left.min(LOOK_INTERVAL));
        match events.recv_timeout(pause) {
            Ok(Event::Deadlines(new)) => deadlines = new,
            Ok(Event::Orphaned) => deadlines = deadlines.stopping_now(),
            Ok(Event::ProgramEnded(status)) => ending.status = Ok(status),
            Ok(Event::AllEnded) => return ending,
            Err(_) => {}
        }
        let is_due = now() >= deadlines.stop_at;
        ending.was_stopped |= is_due;
        let status = ending.status.as_ref().ok().map(|status| ExitStatus::from_raw(*status));
        if !ending.was_stopped && status.is_some_and(|status| status.success()) {
            return ending;
        }
        if now() >= deadlines.kill_at {
            descendants.signal(Signal::KILL);
        } else if (is_due || status.is_some()) && !std::mem::replace(&mut is_stopping, true) {
            descendants.signal(Signal::TERM);
        }
    }
}
