//! Raises the limit of open files, and shares it out, so that connections cannot take the descriptors that the log and
//! the database need.
//!
//! Each connection needs a file descriptor. Most systems start processes with a low limit, which a process may raise
//! itself. Go programs do that when they start, so operators of etcd are used to it.

use quorate_api::ConnectionLimit;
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

/// How many connections each kind of listener may have.
pub struct ConnectionLimits {
    pub clients: ConnectionLimit,
    pub peers: ConnectionLimit,
    pub metrics: ConnectionLimit,
}

impl ConnectionLimits {
    /// Shares out the descriptors that are not in use yet.
    pub fn of_this_process() -> Self {
        let limit = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
        let open = std::fs::read_dir("/dev/fd").map_or(0, Iterator::count);
        let [clients, peers, metrics] = ConnectionLimit::sharing(limit.unwrap_or(usize::MAX).saturating_sub(open));
        Self { clients, peers, metrics }
    }
}
