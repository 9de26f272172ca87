//! The life of a member's process: listen, start, serve, drain, stop. The program, the crate `quorate-embed` and the
//! simulator all run this code.
//!
//! 1. [`Listening::open`] binds all listeners. So if a port is taken, the start fails before the member writes anything.
//! 2. [`Listening::start`] finds the other initial members, if the settings ask for discovery. Then the member locks its
//!    data directory, creates or recovers its data, and serves its peers and its metrics. If another process has locked
//!    the directory, the member waits, as in etcd. Usually that process is its predecessor, which is still stopping.
//!    While the member repairs its database or waits to join, its ports respond to probes (`lobby`).
//! 3. [`Server::serve`] serves clients once the member is part of a working cluster. A member that finds no quorum
//!    accepts clients earlier, but only responds to the questions of operators.
//! 4. Asked to stop, the member transfers leadership, and closes the listeners for clients. Requests in flight get
//!    [`STOP_GRACE`]. The member then flushes and closes its files. The listeners for peers close last.
//!    If `Member::starts_again` is true then, the caller begins at 1, with a new runtime.

mod certificate_ends;
mod config;
pub mod discovery;
mod failure;
pub mod listeners;
mod lobby;
mod serve;
mod start;
pub mod tls;

pub use config::{STOP_GRACE, ServerConfig};
pub use failure::StartFailure;
pub use serve::Server;
pub use start::Listening;
