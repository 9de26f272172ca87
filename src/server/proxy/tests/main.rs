//! Tests the proxies with real members, files and sockets.

#![allow(clippy::disallowed_methods, reason = "tests look at real files")]

mod lease;
mod leasing;
mod read_and_write;
mod served;
mod users;
mod v2;
mod watch;
