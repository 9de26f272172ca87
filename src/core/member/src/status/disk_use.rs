//! What the API needs to know to bound the disk space of reads that wait for their clients.

use std::sync::atomic::AtomicU64;

use quorate_runtime::sync::watch;
use quorate_types::Revision;

/// The name, in the directory of the database, that a spool has while it is being opened.
pub const SPOOL_FILE: &str = "spool.tmp";

/// The use of the database's volume.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskUse {
    /// All growth of the database's file since the start, and the sizes of the files that were replaced. A read of an old
    /// state costs no more than this has grown since that state.
    pub grown_bytes: u64,
    /// What would be free beyond the reserve if there were no spools.
    pub room_bytes: u64,
    /// The revision of the last compaction that has finished.
    pub compacted: Revision,
}

/// Shared by the apply loop and the API.
#[derive(Debug, Default)]
pub struct SharedDiskUse {
    /// The use after the last job.
    pub latest: watch::Sender<DiskUse>,
    /// What spools take of the volume.
    pub spooled_bytes: AtomicU64,
}
