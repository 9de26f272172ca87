//! Raises the limit of open files, and tells the server how many are free.
//!
//! Each connection needs a file descriptor. Most systems start processes with a low limit, which a process may raise
//! itself. Go programs do that when they start, so operators of etcd are used to it.

use rustix::process::{Resource, getrlimit, setrlimit};

/// A member cannot run with this limit or a lower one (etcd `server/embed/etcd.go`).
pub const NEEDED: u64 = 150;

/// Raises the limit to the allowed maximum. Returns the limit as an error if it is too low for a member.
pub fn raise_limit() -> Result<(), u64> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        // If the system refuses, the old limit stays, and it is checked below.
        let _ = setrlimit(Resource::Nofile, limit);
    }
    match getrlimit(Resource::Nofile).current {
        Some(files) if files <= NEEDED => Err(files),
        _ => Ok(()),
    }
}

/// How many more descriptors this process may open.
pub fn free() -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    let open = std::fs::read_dir("/dev/fd").map_or(0, Iterator::count);
    limit.unwrap_or(usize::MAX).saturating_sub(open)
}
