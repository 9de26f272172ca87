//! Sends and receives snapshots, each on a connection of its own.

pub(super) mod snapshot_receive;
pub(super) mod snapshot_send;
pub(super) mod upload;
