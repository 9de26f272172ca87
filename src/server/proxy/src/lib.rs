//! Proxies that stand between clients and the members of a cluster.
//!
//! - [`gateway`] passes on TCP connections (`quorate gateway start`).
//! - [`grpc`] passes on calls, and takes load off the members (`quorate grpc-proxy start`).
//! - [`v2`] passes on plain HTTP (`--proxy on`).
//!
//! They use the outside world only through the runtime, like a member. The program (`quorate`, module `proxies`) starts
//! them, and handles flags, signals and the log.

pub mod gateway;
pub mod grpc;
pub mod members;
mod page;
pub mod v2;
