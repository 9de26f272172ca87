//! Transports of several members over real sockets on this machine.

mod frames;
mod harness;
mod responses;
mod snapshots;
mod streams;
