//! The inside of a simulated process: its runtime, its reactors, and the order of its tasks.

pub mod reactors;
pub mod runtime;
pub mod wakes;
pub mod whose;
