//! The part of a write or a linearizable read that runs in its caller's task.

pub(crate) mod linearizer;
pub(crate) mod proposer;
pub(crate) mod readers;
pub mod refusal;
pub(crate) mod timed_out;
pub mod trace;
