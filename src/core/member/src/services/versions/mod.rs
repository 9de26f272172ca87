//! The version of this program, that of the cluster, and downgrades.

pub(crate) mod cluster_version;
pub(crate) mod downgrade;
