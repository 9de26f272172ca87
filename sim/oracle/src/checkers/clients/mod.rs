//! The checkers of what the API guarantees to clients.

pub(super) mod append_cycles;
pub(super) mod durable_acks;
pub(super) mod elections;
pub(super) mod leases;
pub(super) mod linearizable;
pub(super) mod locks;
pub(super) mod revisions;
pub(super) mod rights;
pub(super) mod v2;
pub(super) mod watch;
pub(super) mod whole_txns;
