//! The deterministic simulator. It runs the real member, with its gRPC server, its log and its database, in a simulated
//! world that one seed decides.
//!
//! A *run* is a pure function of binary, seed and options:
//!
//! 1. [`run`] draws a plan from the seed and builds a [`cluster`] in a world of clocks, disks and links (`sim/world`).
//! 2. It starts members and clients. Clients follow [`workloads`] while [`faults`] strike.
//! 3. It heals a quorum, which must serve. Then it repairs everything, and waits until the cluster serves every client.
//! 4. Each checker (`sim/oracle`) decides if the responses that clients got can be true.
//!
//! Some seeds play a preset of the run instead, whose script chooses the faults: a [`scripted`] test or a [`service`] run.
//!
//! The modules form layers. The [`cluster`] uses no other part of the crate. Above it are [`actions`], which change the
//! world, and [`timeline`], which records each step with its time. [`workloads`] and [`faults`] use these three.
//! [`scenario`], which reads and plays files, and [`run`] use all of them.
//!
//! [`bugs`] lists the seeded bugs, with which the simulator itself is tested. [`thresholds`] lists the limits of the
//! product that a run may set to random values.
//!
//! The program `quorate-sim`, with all that needs real processes or their logs, is the package in `sim/program`.
#![cfg(feature = "sim")]

#[cfg(not(madsim))]
compile_error!(
    "the simulator needs `--cfg madsim`, which .cargo/config.toml sets; `cargo install --git` and an exported \
     RUSTFLAGS ignore that file: add `--cfg madsim` to RUSTFLAGS"
);

pub mod actions;
pub mod bugs;
pub mod cluster;
pub mod faults;
mod log;
mod log_files;
mod preset;
pub mod run;
pub mod scenario;
pub mod scripted;
pub mod service;
#[cfg(test)]
mod sources;
pub mod thresholds;
pub mod timeline;
pub mod workloads;

pub use log::LogCollector;
pub use log_files::Logs;
