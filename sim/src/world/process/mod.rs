//! The inside of a simulated process: its runtime, its reactors, and the order of its tasks.

pub mod line;
pub(crate) mod reactors;
pub(crate) mod runtime;
pub(crate) mod tls;
pub(crate) mod wakes;
pub(crate) mod whose;
