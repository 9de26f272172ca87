//! Finds the processes below this process in `/proc`, and signals them.
//!
//! A process group would not do. A program in a group of its own loses the terminal, and shells and daemons leave their
//! group. A process cannot leave the tree below a *subreaper*, which adopts the orphans.

use std::{fs, io};

use rustix::process::{Pid, Signal, getpid, kill_process, set_child_subreaper};

/// A process as `/proc` shows it.
struct Process {
    /// Its id in each PID namespace, from that of `/proc` inwards. The first id is the one that `parent` refers to.
    ids: Vec<i32>,
    parent: i32,
    has_ended: bool,
}

impl Process {
    fn read(name: &str) -> Option<Self> {
        let status = fs::read(format!("/proc/{name}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let ids = field("NSpid:").or(field("Pid:"))?.split_whitespace().map(|id| id.parse().ok());
        Some(Self {
            ids: ids.collect::<Option<Vec<_>>>().filter(|ids| !ids.is_empty())?,
            parent: field("PPid:")?.parse().ok()?,
            has_ended: field("State:")?.starts_with('Z'),
        })
    }
}

/// The processes that this process starts from now on, with all that those start.
pub struct Descendants {
    own: Process,
    /// The children that this process had before, for example from a shell that it has replaced.
    spared: Vec<i32>,
}

impl Descendants {
    /// Makes this process the subreaper of its descendants.
    pub fn adopt() -> io::Result<Self> {
        let own = Process::read("self").ok_or_else(|| io::Error::other("/proc is not mounted"))?;
        set_child_subreaper(Some(getpid()))?;
        let spared = all().filter(|process| process.parent == own.ids[0]).map(|process| process.ids[0]).collect();
        Ok(Self { own, spared })
    }

    /// Sends `signal` to each descendant, parents first. Returns true if any descendant was still running.
    pub fn signal(&self, signal: Signal) -> bool {
        let mut others: Vec<_> = all().filter(|process| !self.spared.contains(&process.ids[0])).collect();
        let (mut parents, mut is_running) = (vec![self.own.ids[0]], false);
        while let Some(parent) = parents.pop() {
            for child in others.extract_if(.., |process| process.parent == parent) {
                if let Some(pid) = child.ids.get(self.own.ids.len() - 1).copied().and_then(Pid::from_raw) {
                    // The process may have ended meanwhile, or belong to another user. The callers wait for its end.
                    let _ = kill_process(pid, signal);
                }
                is_running |= !child.has_ended;
                parents.push(child.ids[0]);
            }
        }
        is_running
    }
}

fn all() -> impl Iterator<Item = Process> {
    let names =
        fs::read_dir("/proc").into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| name.parse::<u32>().is_ok()).filter_map(|name| Process::read(&name))
}
