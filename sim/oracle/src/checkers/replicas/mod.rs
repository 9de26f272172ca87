//! The checkers that compare the members with each other.

pub(super) mod equal_hashes;
pub(super) mod equal_states;
pub(super) mod equal_tellings;
pub(super) mod raft_safety;
