//! Files that only etcd writes: its Raft snapshots, and the log of etcd 2.

pub(crate) mod old_log;
pub(crate) mod snap_file;
