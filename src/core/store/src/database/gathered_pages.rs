//! Joins the pages that redb writes into few large writes.
//!
//! redb writes a commit page by page, in no order. The kernel takes a run of pages in one call for a quarter of that cost,
//! and reads it faster later. No write is promised to be in the file before the next sync, so pages may wait until then.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::disk::{FAILED_SYNC_ADVICE, File};
use quorate_runtime::{mark, tunable};

/// The most bytes in one write. A longer page does not wait.
const RUN_BYTES_MAX: usize = 128 << 10;

/// Before a sync, pages go to the disk in so many steps. A sync of the WAL then waits behind one step, and not behind all.
/// More steps would be slow on a distant disk.
const STEPS: usize = 4;
const STEP_BYTES_MIN: usize = 256 << 10;

/// Pages that the file has not got yet. No two of them overlap.
#[derive(Debug)]
pub(crate) struct GatheredPages {
    bytes_max: usize,
    /// The size of `pages`. Locked while they change or are written.
    bytes: Mutex<usize>,
    /// By their offsets. Never locked during a write, so that no reader waits for the disk here.
    pages: Mutex<BTreeMap<u64, Arc<[u8]>>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds what to do to the error of a sync.
pub(crate) fn unsynced(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot sync: {error}. {FAILED_SYNC_ADVICE}"))
}

impl GatheredPages {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max: tunable!("gathered-page-bytes", bytes_max, 0..=1 << 20),
            bytes: Mutex::new(0),
            pages: Mutex::default(),
        }
    }

    /// Takes a page for `file`.
    pub(crate) fn write(&self, file: &dyn File, page: &[u8], offset: u64) -> io::Result<()> {
        let mut bytes = locked(&self.bytes);
        if *bytes + page.len() > self.bytes_max || self.has_any_of(offset, page.len()) {
            self.write_locked(file, &mut bytes, usize::MAX)?;
        }
        if page.len() > RUN_BYTES_MAX.min(self.bytes_max) {
            return file.write_all_at(page, offset);
        }
        *bytes += page.len();
        locked(&self.pages).insert(offset, page.into());
        Ok(())
    }

    /// Makes sure that `file` has the `len` bytes from `offset` on.
    pub(crate) fn before_read(&self, file: &dyn File, offset: u64, len: usize) -> io::Result<()> {
        if self.has_any_of(offset, len) { self.write_out(file) } else { Ok(()) }
    }

    fn has_any_of(&self, offset: u64, len: usize) -> bool {
        let pages = locked(&self.pages);
        let last = pages.range(..offset.saturating_add(len as u64)).next_back();
        last.is_some_and(|(start, page)| start + page.len() as u64 > offset)
    }

    /// Gives all pages to `file`.
    pub(crate) fn write_out(&self, file: &dyn File) -> io::Result<()> {
        self.write_locked(file, &mut locked(&self.bytes), usize::MAX)
    }

    /// Gives all pages to `file`, and most of them to the disk. After an error no sync may follow.
    pub(crate) fn before_sync(&self, file: &dyn File) -> io::Result<()> {
        let mut bytes = locked(&self.bytes);
        let step_bytes = (*bytes / STEPS).max(STEP_BYTES_MIN);
        self.write_locked(file, &mut bytes, step_bytes)
    }

    /// After an error all pages stay, because redb goes on after the failure of some writes.
    fn write_locked(&self, file: &dyn File, bytes: &mut usize, step_bytes: usize) -> io::Result<()> {
        let pages = Vec::from_iter(locked(&self.pages).iter().map(|(offset, page)| (*offset, Arc::clone(page))));
        let (mut pages, mut run) = (pages.iter().peekable(), Vec::with_capacity(RUN_BYTES_MAX.min(*bytes)));
        let mut unsent_bytes = 0;
        while let Some((start, first)) = pages.next() {
            run.clear();
            run.extend_from_slice(first);
            while let Some((_, page)) = pages.next_if(|(offset, page)| {
                *offset == start + run.len() as u64 && run.len() + page.len() <= RUN_BYTES_MAX
            }) {
                mark!("pages_written_in_one_call");
                run.extend_from_slice(page);
            }
            file.write_all_at(&run, *start)?;
            unsent_bytes += run.len();
            if unsent_bytes >= step_bytes {
                file.begin_sync().map_err(unsynced)?;
                unsent_bytes = 0;
            }
        }
        locked(&self.pages).clear();
        *bytes = 0;
        Ok(())
    }
}
