//! One process of a member, or of the user's program. It never outlives this program, even if that is killed.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::{Arc, mpsc};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use tokio::sync::watch;

use super::disk::DiskFaults;

/// A process. It is killed when this is dropped. Until then its id is not reused, so a signal reaches no other process.
pub struct Process {
    child: Child,
    /// How the process has ended.
    end: watch::Receiver<Option<End>>,
}

/// The exit status of a process, or `None` if a signal has ended it.
pub type End = Option<i32>;

impl Process {
    /// Starts `command`. With `disk`, the calls of the process to its disk suffer these faults.
    pub fn start(mut command: Command, disk: Option<Arc<DiskFaults>>) -> io::Result<Self> {
        let parent = rustix::process::getpid();
        let die_with_parent = move || {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            // The parent may have died before the signal was set.
            if rustix::process::getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
        };
        // SAFETY: between fork and exec the closure makes two system calls. It allocates nothing and takes no lock.
        #[expect(unsafe_code, reason = "the standard library cannot set a signal for the parent's death")]
        unsafe {
            command.pre_exec(die_with_parent);
        }
        // Ctrl-C must not look like an operator who stops the member.
        command.process_group(0);
        let ((started, start), (ended, end)) = (mpsc::channel(), watch::channel(None));
        // The kernel sends the signal when the parent *thread* ends, and a process inherits its thread's filter of
        // system calls. So each process has a thread that lives as long as it does.
        std::thread::Builder::new().name("member".to_owned()).spawn(move || {
            let spawning = || Ok((disk.map(DiskFaults::intercept).transpose()?, command.spawn()?));
            let (calls, child) = match spawning() {
                Ok(both) => both,
                Err(error) => return drop(started.send(Err::<Child, io::Error>(error))),
            };
            let pid = Pid::from_child(&child);
            drop(started.send(Ok(child)));
            if let Some(calls) = calls {
                calls.serve(pid, || wait(pid, WaitIdOptions::NOHANG).is_none());
            }
            ended.send_replace(Some(wait(pid, WaitIdOptions::empty()).flatten()));
        })?;
        Ok(Self { child: start.recv().map_err(io::Error::other)??, end })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(Pid::from_child(&self.child), signal).expect("the child has not been reaped");
    }

    /// Sends a signal to the process and its children.
    pub fn signal_group(&self, signal: Signal) {
        // It fails if the process has left its group, and that is empty.
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.child), signal);
    }

    /// The exit status as a shell tells it. `None` while the process runs.
    pub fn status(&self) -> Option<u8> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        let status = rustix::process::waitid(WaitId::Pid(Pid::from_child(&self.child)), options).ok()??;
        status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal)).map(|code| code as u8)
    }

    /// How the process has ended. `None` while it runs.
    pub fn end(&self) -> Option<End> {
        *self.end.borrow()
    }

    /// Completes when the process has ended.
    pub async fn ended(&self) -> End {
        self.end.clone().wait_for(Option::is_some).await.ok().and_then(|end| *end).flatten()
    }
}

/// Waits for the end of a process, without reaping it. `None` if it still runs.
fn wait(pid: Pid, options: WaitIdOptions) -> Option<End> {
    let options = options | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    match rustix::io::retry_on_intr(|| rustix::process::waitid(WaitId::Pid(pid), options)) {
        Ok(status) => status.map(|status| status.exit_status()),
        // `Drop` has reaped it.
        Err(_) => Some(None),
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}
