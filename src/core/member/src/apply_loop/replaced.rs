//! Databases that a received snapshot or a defragmented copy has replaced.
//!
//! A replaced database stays open while views of it are read. Then it is closed, and its disk space is given back. Its
//! file has no name any more.
//!
//! Giving back the space of a large file takes long (see [`disk::shrink_gently`]). It is done in the background, on the
//! worker that also builds the databases of received snapshots. New files must not be made faster than old files
//! disappear: otherwise a member that is defragmented without a pause would fill its disk with nameless files, and a
//! snapshot that it needs would wait behind them for ever. Therefore the apply loop begins a defragmentation only when
//! no replaced database holds space that could be given back ([`ReplacedDatabases::hold_room`]).

use std::sync::Arc;

use quorate_runtime::disk::{self, File};
use quorate_runtime::spawn::Worker;
use quorate_store::Retired;

/// The replaced databases that still take disk space.
pub struct ReplacedDatabases {
    worker: Arc<dyn Worker>,
    open: Vec<ReplacedDatabase>,
    /// Counts the databases that are being closed: each of them holds a clone of this `Arc`.
    closing: Arc<()>,
}

struct ReplacedDatabase {
    database: Retired,
    file: Option<Box<dyn File>>,
}

impl ReplacedDatabases {
    /// Makes an empty list. Databases will be closed on `worker`.
    pub fn new(worker: Arc<dyn Worker>) -> Self {
        Self { worker, open: Vec::new(), closing: Arc::new(()) }
    }

    /// Takes a database that was replaced, and the file that holds it.
    pub fn push(&mut self, database: Retired, file: Option<Box<dyn File>>) {
        self.open.push(ReplacedDatabase { database, file });
    }

    /// Begins to close the databases that have no reader any more. The apply loop calls this on each tick.
    pub(crate) fn close_unread(&mut self) {
        for unread in self.open.extract_if(.., |replaced| !replaced.database.is_read()) {
            let closing = Arc::clone(&self.closing);
            self.worker.submit(Box::new(move || {
                unread.close();
                Box::new(move || drop(closing))
            }));
        }
    }

    /// True if a database without a reader still takes disk space.
    pub fn hold_room(&self) -> bool {
        Arc::strong_count(&self.closing) > 1 || self.open.iter().any(|replaced| !replaced.database.is_read())
    }

    /// The number of read transactions that are open on replaced databases.
    pub fn open_reads(&self) -> usize {
        self.open.iter().map(|replaced| replaced.database.open_reads()).sum()
    }
}

impl ReplacedDatabase {
    /// Closes the database, and gives its disk space back. Blocking.
    fn close(self) {
        let Self { database, file } = self;
        drop(database);
        // An operator may be copying the file, or may have given it another name.
        if let Some(Err(error)) = file.as_deref().filter(|file| !file.is_shared()).map(disk::shrink_gently) {
            // The file system frees the space all the same, when the last handle is closed.
            tracing::debug!(error = %error, "could not shrink a database that was replaced");
        }
    }
}
