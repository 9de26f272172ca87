//! Fuzz targets. docs/fuzzing.md says how to run them, and how to add one.
//!
//! A target is a function that takes bytes, and panics if the tested code misbehaves. It either makes its decisions
//! from them (sizes, choices, contents: `input`), or gives them to a parser (`parsers`). It also fails if it takes too
//! much memory or time for their length (`cost`).
//!
//! The bytes come from a seed or a file (`commands`), or from libFuzzer (`examples/guided.rs`).

mod allocation;
mod archive;
mod auth;
mod auth_snapshot;
mod bolt;
mod certificates;
mod commands;
mod cost;
mod input;
mod jwt;
mod mutation;
mod packed_row;
mod parsers;
mod peer;
mod target;
mod targets;
mod wal;

pub use commands::run_command_line;
pub use cost::Measured;
pub use target::FuzzTarget;
pub use targets::find;
