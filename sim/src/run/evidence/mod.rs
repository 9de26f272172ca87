//! What a run finds out about its members and their files, beside the calls of clients.

pub(super) mod archive;
pub mod audit;
pub(super) mod departures;
pub(super) mod erasure;
mod idle;
pub(super) mod inspection;
pub(super) mod retention;
pub(super) mod tellings;
pub(super) mod upkeep;
