//! The commands that read, write and follow keys.

pub(super) mod compaction;
pub(super) mod del;
pub(super) mod du;
pub(super) mod get;
pub(super) mod make_mirror;
pub(super) mod put;
pub mod txn;
pub(super) mod watch;
