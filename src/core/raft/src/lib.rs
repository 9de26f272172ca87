//! Raft for one member: the durable log, the driver over raft-rs, and the transport between members.
//!
//! How an entry passes through this crate:
//!
//! 1. [`node`] gives a proposal to raft-rs, and returns an entry to write.
//! 2. [`wal`] writes the entry in etcd's file format, and syncs it.
//! 3. [`transport`] sends it to the other members, as etcd's rafthttp does.
//! 4. [`node`] learns that a quorum has the entry on disk, and returns it as committed. The caller applies it.
//!
//! The other modules: [`log`] is the log as raft-rs reads it, with the newest entries in memory. [`read_index`] holds
//! linearizable reads until they may be served. [`wire`] translates between raft-rs's types and etcd's bytes; no
//! other module knows both.
//!
//! Nothing in this crate knows what an entry means.

mod drain;
pub mod log;
pub mod node;
pub mod read_index;
pub mod transport;
pub mod wal;
pub mod wire;
