//! Work beside the loops that needs several parts of the member. `start::background` spawns it.

pub mod claim;
pub mod survey;
