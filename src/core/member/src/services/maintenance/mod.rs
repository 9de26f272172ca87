//! Work on a member's data and office that no client's request needs: compactions, defragmentations, hashes, snapshots for
//! operators, the watch over its disk, and the move of leadership.

pub(crate) mod auto_compaction;
pub(crate) mod corruption;
pub(crate) mod defragment;
pub(crate) mod disk_room;
pub(crate) mod erase;
pub(crate) mod files_guard;
pub(crate) mod full_quotas;
pub(crate) mod hasher;
pub(crate) mod leadership;
pub(crate) mod quota;
pub mod save;
