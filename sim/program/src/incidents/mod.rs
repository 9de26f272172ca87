//! Judges `explain` and `import` on incidents whose truth is known: `draw` writes a scenario, a run plays it, and `judge`
//! compares what the tools make of the logs with what was done and with what clients saw.

pub mod draw;
pub mod judge;
pub mod record;
