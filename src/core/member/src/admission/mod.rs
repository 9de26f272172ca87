//! Admission: the two rules by which clients' work waits when there is more of it than a member can do.
//!
//! 1. One bound on the cost of the writes that are proposed and not yet applied (`writes`).
//! 2. One fair queue in front of that bound and of all other scarce things (`queue`).

pub(crate) mod queue;
pub mod shares;
pub(crate) mod writes;
