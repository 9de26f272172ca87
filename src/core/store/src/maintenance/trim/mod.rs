//! A *trim* gives the free pages of the database back to the file system, as holes in the file. It copies nothing.
//!
//! 1. The file begins to note which pages are written. An empty transaction then releases the pages that earlier ones
//!    have freed, and stores the allocator's state.
//! 2. A `probe` finds the pages that are free in this state.
//! 3. Jobs turn these pages into holes, except those that were written since step 1. Flushes run between the jobs, but
//!    never during one. A file system without holes gets zeros instead, so that compacted values leave the file there too.
//!
//! redb may overwrite a free page at any time, so neither a reader nor a recovery needs its content. A trim therefore
//! has no durable state, and a crash simply ends it.

mod page_set;
mod probe;

use std::io;
use std::sync::Arc;

use quorate_runtime::{mark, tunable};

pub(crate) use self::page_set::{PAGE_BYTES, PageSet};
use self::probe::Probe;
pub(crate) use self::probe::SecondInstance;
use crate::database::backend::{DatabaseFile, OpenDatabase};
use crate::database::tables;
use crate::error::{FileName, StoreError, guarded};

/// One job gives back at most this many bytes. A file system with `discard` delays every sync meanwhile.
const STEP_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 8 << 20 };

/// Each hole counts as at least this part of a step, because each is a call of its own.
const HOLES_PER_STEP: u64 = 128;

/// A trim that has begun.
pub(crate) struct Trim {
    file: Arc<DatabaseFile>,
    /// `None` once all free pages are found.
    probe: Option<Probe>,
    free: PageSet,
    /// The offset up to which the holes are made.
    done_bytes: u64,
}

impl Trim {
    /// Commits the empty transaction, and begins to look for free pages. An error is fatal. `None` if the probe fails.
    pub(crate) fn begin(database: &OpenDatabase, name: &FileName) -> Result<Option<Box<Self>>, StoreError> {
        let file = Arc::clone(database.file());
        file.note_writes(true);
        let mut trim = Box::new(Self { file, probe: None, free: PageSet::default(), done_bytes: 0 });
        tables::commit(tables::begin(database, name)?, name)?;
        trim.probe = attempt(name, || Probe::open(Arc::clone(&trim.file)));
        Ok(trim.probe.is_some().then_some(trim))
    }

    /// Does the next part of the work. `None` when the trim has ended.
    pub(crate) fn step(mut self: Box<Self>, name: &FileName) -> Option<Box<Self>> {
        let has_more = attempt(name, || match &mut self.probe {
            Some(probe) => {
                if let Some(free) = probe.step()? {
                    (self.free, self.probe) = (free, None);
                }
                Ok(true)
            }
            None => Ok(self.make_holes()?),
        })?;
        has_more.then_some(self)
    }

    /// True if free pages remain.
    fn make_holes(&mut self) -> io::Result<bool> {
        self.file.remove_written_from(&mut self.free);
        let step_bytes = tunable!("trim-step-bytes", STEP_BYTES, 4 << 10..=256 << 10);
        let mut left_bytes = step_bytes;
        let mut occupied_bytes = self.file.occupied_bytes()?;
        while left_bytes > 0 {
            let Some(hole) = self.free.next_run(self.done_bytes, left_bytes) else { return Ok(false) };
            let len_bytes = hole.end - hole.start;
            let cost_bytes = match self.file.make_hole(hole.start, len_bytes) {
                Ok(()) => {
                    mark!("space_given_back");
                    // What was a hole already costs next to nothing.
                    std::mem::replace(&mut occupied_bytes, self.file.occupied_bytes()?).saturating_sub(occupied_bytes)
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    self.file.blank(hole.start, len_bytes)?;
                    len_bytes
                }
                Err(error) => return Err(error),
            };
            self.done_bytes = hole.end;
            left_bytes = left_bytes.saturating_sub(cost_bytes.max(step_bytes / HOLES_PER_STEP));
        }
        Ok(true)
    }
}

impl Drop for Trim {
    fn drop(&mut self) {
        self.file.note_writes(false);
    }
}

/// Runs a part of a trim. A failure only ends the trim, because no data depend on it.
fn attempt<T>(name: &FileName, work: impl FnOnce() -> Result<T, redb::Error>) -> Option<T> {
    let action = "giving free space back";
    match guarded(name, action, || work().map_err(|error| StoreError::database(name, action, error))) {
        Ok(done) => Some(done),
        Err(error) => {
            tracing::info!(%error, "free space stays in the database's file; a defragmentation gives it back");
            None
        }
    }
}
