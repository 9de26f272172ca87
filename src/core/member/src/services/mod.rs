//! The parts that serve the calls of [`Member`](crate::Member), one for each subject. `parts` connects them.

pub(crate) mod auth;
pub(crate) mod leases;
pub(crate) mod maintenance;
pub(crate) mod membership;
pub(crate) mod parts;
pub(crate) mod prefix_limits;
pub(crate) mod v2;
pub(crate) mod versions;
pub(crate) mod watches;
