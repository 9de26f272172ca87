//! Lets a reactor read pages that the kernel has cached, which is far cheaper than waking a worker for them.
//!
//! redb cannot give up a read: it takes any error of its file as final. So a page that is not cached unwinds the stack
//! out of redb, which holds no lock while it reads, and the caller repeats the read on a worker.
//!
//! The kernel starts to fetch a missing page even then, and that waits if the disk's queue is full. So reactors do not
//! try while the file is synced, nor after a miss until the disk has responded to a worker. Entries about v2 keys
//! always try: nearly each of them reads, and they would wait for the worker one by one.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_runtime::disk::File;
use quorate_runtime::mark;

use crate::error::StoreError;

/// Only files of old formats have larger pages.
const PAGE_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// True within [`without_waiting`]. redb passes nothing from its caller to its file.
    static IS_ATTEMPT: Cell<bool> = const { Cell::new(false) };
}

/// True if the calling thread must not wait for the disk.
pub(crate) fn is_attempt() -> bool {
    IS_ATTEMPT.get()
}

/// Runs `read`, which must be `guarded`, without waiting for the disk. `None` if it fails for any reason: the worker that
/// repeats it reports damage.
pub(crate) fn without_waiting<T>(read: impl FnOnce() -> Result<T, StoreError>) -> Option<T> {
    IS_ATTEMPT.set(cfg!(panic = "unwind"));
    let result = read();
    IS_ATTEMPT.set(false);
    result.ok()
}

/// Whether reactors may try to read one file.
#[derive(Default)]
pub(crate) struct CachedReads {
    is_unsupported: AtomicBool,
    has_missed: AtomicBool,
    is_syncing: AtomicBool,
}

impl CachedReads {
    /// As [`without_waiting`], but does not try if the disk is probably busy.
    pub(crate) fn attempt<T>(&self, read: impl FnOnce() -> Result<Option<T>, StoreError>) -> Option<T> {
        let is_off =
            [&self.is_unsupported, &self.has_missed, &self.is_syncing].iter().any(|it| it.load(Ordering::Relaxed));
        if is_off || !cfg!(panic = "unwind") {
            return None;
        }
        without_waiting(read)?
    }

    /// Reads a page for redb.
    pub(crate) fn read(&self, file: &dyn File, page: &mut [u8], offset: u64) -> io::Result<()> {
        if !is_attempt() {
            return file.read_exact_at(page, offset).inspect(|()| self.has_missed.store(false, Ordering::Relaxed));
        }
        match (page.len() <= PAGE_BYTES_MAX).then(|| file.read_cached_at(page, offset)) {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) if error.kind() == io::ErrorKind::Unsupported => {
                self.is_unsupported.store(true, Ordering::Relaxed)
            }
            _ => self.has_missed.store(true, Ordering::Relaxed),
        }
        mark!("page_not_in_the_kernels_cache");
        // Unlike `panic!`, this calls no hook and prints nothing.
        std::panic::resume_unwind(Box::new(()))
    }

    /// Runs a `sync` of the file.
    pub(crate) fn during(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.is_syncing.store(true, Ordering::Relaxed);
        let result = sync();
        self.is_syncing.store(false, Ordering::Relaxed);
        result
    }
}

/// How much one call, or one step of a watch hub, may still read from the kernel's cache.
pub(crate) struct CachedBudget(Cell<usize>);

impl CachedBudget {
    /// That takes less than a millisecond.
    const BYTES: usize = 512 << 10;
    /// A row counts as at least one page.
    const ROW_BYTES_MIN: usize = 4 << 10;

    pub(crate) fn full() -> Self {
        Self(quorate_runtime::tunable!("cached-read-bytes", Self::BYTES, 0..=32 << 10).into())
    }

    pub(crate) fn empty() -> Self {
        Self(0.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.get() < Self::ROW_BYTES_MIN
    }

    /// Pays for a row. False if it is too large.
    pub(crate) fn take(&self, row_bytes: usize) -> bool {
        let left = self.0.get().checked_sub(row_bytes.max(Self::ROW_BYTES_MIN));
        self.0.set(left.unwrap_or(0));
        left.is_some()
    }
}
