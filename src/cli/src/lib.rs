//! What `quoratectl` and `quorateutl` share, so that neither depends on the other.

pub mod files;
pub mod terminal;
pub mod time;
