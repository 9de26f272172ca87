//! Defragmentation copies the database into a new, smaller file, which then replaces the old one. Entries are applied
//! and flushed meanwhile.
//!
//! 1. The copy waits until all compactions that were applied before the request have deleted their rows; it would free
//!    nothing otherwise. Then the new file is created beside the database. The next start removes a file with this name
//!    ([`unfinished`]).
//! 2. Each job copies one slice of rows, in their order. Between two slices, flushes append rows to the old file; the
//!    copy reaches them later. The copy reaches the end, because a slice is larger than what is appended meanwhile. No
//!    compaction deletes rows until the copy is complete.
//! 3. The job that copies the last row also copies the leases, the v2 keys and all other records in the same
//!    transaction, including the position in the log. So the copy holds the exact state after one entry, as the old
//!    file does.
//! 4. The same job syncs the copy and durably renames it to the name of the database. A crash before the rename leaves
//!    the old file, a crash after it the new one. Both contain every entry that may already have been removed from the
//!    log.
//! 5. The old file has no name now. It exists until its last view is dropped.
//!
//! Each row is verified and counted. Damaged data end the defragmentation with an error.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::disk::{Disk, File, OpenMode, parent_dir};
use redb::{ReadTransaction, ReadableDatabase, ReadableTable, WriteTransaction};

use crate::database::backend::{BackendOptions, OpenDatabase, open_database};
use crate::database::cursor::PieceCursors;
use crate::database::format::{self, ROW_OVERHEAD_BYTES, RowKey, StateRecord, StoredRow};
use crate::database::tables::{self, LEASE, META};
use crate::error::{FileName, StoreError};
use crate::maintenance::carry_over::Carried;
use crate::rows::DurableRows;
use crate::rows::kept_packing::KeptGroups;
use crate::rows::packing;
use crate::rows::row_cache::RowCache;
use crate::sync::Arc;
use crate::v2;

/// The name of the new file until it is complete.
pub(crate) fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".defrag");
    name.into()
}

/// Removes an unfinished copy that a crash or a cancelled defragmentation has left.
pub(crate) fn remove_left_over(disk: &(dyn Disk + '_), path: &Path) -> Result<(), StoreError> {
    let unfinished = unfinished(path);
    match disk.remove_file(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::io(&unfinished, "removing an unfinished file", error))
        }
        _ => Ok(()),
    }
}

/// An unfinished copy of the database. Each job continues it by one slice.
pub(crate) struct DatabaseCopy {
    options: BackendOptions,
    slice_bytes_max: u64,
    /// The revision of the compaction that must finish first.
    after_compaction: i64,
    into: Option<OpenDatabase>,
    last: Option<RowKey>,
    rows: u64,
    row_bytes: u64,
    has_packed: bool,
    groups: KeptGroups,
    /// The copy is given up rather than leave less of the disk free.
    pub(crate) spared_bytes: Option<u64>,
}

/// The result of one slice.
pub(crate) enum CopyStep {
    /// More rows remain.
    Part(Box<DatabaseCopy>),
    /// The copy is complete and has replaced the database.
    All {
        database: OpenDatabase,
        /// The state record in the copy.
        record: StateRecord,
        /// The file of the old database.
        old_file: Box<dyn File>,
    },
    /// The copy was given up because of this error. The database has not changed.
    GivenUp(StoreError),
}

impl DatabaseCopy {
    /// A copy that contains nothing yet. It begins once the compaction at the revision `after_compaction` has finished.
    pub(crate) fn new(options: BackendOptions, slice_bytes_max: u64, after_compaction: i64) -> Self {
        Self {
            options,
            slice_bytes_max,
            after_compaction,
            into: None,
            last: None,
            rows: 0,
            row_bytes: 0,
            has_packed: false,
            groups: KeptGroups::new(!options.salvages),
            spared_bytes: None,
        }
    }

    /// True if the copy need not wait for a compaction in the database whose state record is `record`.
    pub(crate) fn may_run(&self, record: &StateRecord) -> bool {
        record.compact_finished >= self.after_compaction
    }

    /// True if the compaction that the copy waits for cannot begin before the next flush.
    pub(crate) fn needs_flush(&self, record: &StateRecord) -> bool {
        record.compact_scheduled < self.after_compaction
    }

    /// Copies the next slice of the database `from`. Its file is `path`, and its state record is `record`.
    ///
    /// An error is fatal: the directory could not be synced, so after a crash either file may have the name of the
    /// database.
    pub(crate) fn step(
        mut self: Box<Self>,
        disk: &(dyn Disk + '_),
        from: &OpenDatabase,
        cache: &Arc<RowCache>,
        path: &FileName,
        record: StateRecord,
    ) -> Result<CopyStep, StoreError> {
        let complete = match self.copy(disk, from, cache, path, record) {
            Ok(None) => return Ok(CopyStep::Part(self)),
            Ok(Some(complete)) => complete,
            Err(error) => {
                drop(self);
                return Ok(CopyStep::GivenUp(given_up(disk, path, error)));
            }
        };
        let named = disk.open(path, OpenMode::ReadWrite).and_then(|old| {
            crate::second_name::release(disk, path)?;
            let renamed = disk.rename(&unfinished(path), path);
            crate::second_name::follow(disk, path);
            renamed.map(|()| old)
        });
        let old_file = match named {
            Ok(old_file) => old_file,
            Err(error) => {
                drop(self);
                let error = StoreError::io(path, "naming the database", error);
                return Ok(CopyStep::GivenUp(given_up(disk, path, error)));
            }
        };
        if !self.options.unsafe_no_fsync {
            let directory = parent_dir(path);
            disk.sync_dir(&directory).map_err(|error| StoreError::io(&directory, "syncing the directory", error))?;
        }
        let database = self.into.take().expect("a complete copy has a database").named(path.clone());
        Ok(CopyStep::All { database, record: complete, old_file })
    }

    /// Copies the next slice. Returns the state record of the copy once it is complete.
    fn copy(
        &mut self,
        disk: &(dyn Disk + '_),
        from: &OpenDatabase,
        cache: &Arc<RowCache>,
        path: &FileName,
        record: StateRecord,
    ) -> Result<Option<StateRecord>, StoreError> {
        let to: FileName = unfinished(path).into();
        let failed = |error: redb::Error| StoreError::database(path, "defragmenting", error);
        // Long keys take four times their size, which the estimate before the copy cannot know.
        let slice_bytes = (4 * self.slice_bytes_max).min(record.row_bytes);
        if let Some(spared_bytes) = self.spared_bytes
            && disk.free_space_bytes(&parent_dir(path)).is_ok_and(|free_bytes| free_bytes < spared_bytes + slice_bytes)
        {
            let error = io::Error::new(io::ErrorKind::StorageFull, "no room on the disk for a copy of the database");
            return Err(StoreError::io(path, "defragmenting", error));
        }
        if self.into.is_none() {
            remove_left_over(disk, path)?;
            self.into = Some(open_database(disk, &to, OpenMode::CreateNew, &self.options)?);
        }
        let into = self.into.as_ref().expect("created above");
        let transaction = tables::begin(into, &to)?;
        tables::create_tables(&transaction, &to)?;
        let rows = Arc::new(DurableRows::begin(from, cache, path, &record)?);
        if !self.copy_rows(&rows, &transaction, &to)? {
            tables::commit(transaction, &to)?;
            return Ok(None);
        }
        if (self.rows, self.row_bytes) != (record.row_count, record.row_bytes) {
            let what = format!(
                "the state record counts {} rows of {} bytes, but there are {} rows of {} bytes",
                record.row_count, record.row_bytes, self.rows, self.row_bytes
            );
            return Err(StoreError::damaged(path, what));
        }
        if let Some(base) = self.groups.unfinished() {
            return Err(rows.damaged(format::BASE_TABLE, base, "counts more rows than there are"));
        }
        let reading = from.begin_read().map_err(|error| failed(error.into()))?;
        copy_leases(&reading, &transaction).map_err(failed)?;
        if record.has_v2 {
            v2::copy(&reading, &transaction, path)?;
        }
        copy_records(&reading, &transaction).map_err(failed)?;
        Carried::of_a_new_file().put(&transaction, &to)?;
        let complete = StateRecord { row_bytes_high: record.row_bytes, has_packed: self.has_packed, ..record };
        tables::put_meta(&transaction, &to, format::STATE, &complete.encode())?;
        tables::commit(transaction, &to)?;
        self.into.as_ref().expect("created above").finish()?;
        Ok(Some(complete))
    }

    /// Copies the next slice of rows. True if no more rows remain.
    fn copy_rows(
        &mut self,
        from: &Arc<DurableRows>,
        transaction: &WriteTransaction,
        to: &FileName,
    ) -> Result<bool, StoreError> {
        let (mut scan, mut cursors) = (from.scan_after(self.last.as_ref())?, PieceCursors::default());
        let (mut slice, mut slice_bytes) = (Vec::new(), 0);
        let is_end = loop {
            // The first row of the next slice only shows that there is one.
            let is_full = slice_bytes >= self.slice_bytes_max;
            let read = |revision, stored: StoredRow<'_>| {
                (!is_full).then(|| self.groups.read(from, revision, &stored, &mut cursors)).transpose()
            };
            match scan.next_stored(read)?.transpose()? {
                Some(Some((row, packing))) => {
                    slice_bytes += row.encoded.len() as u64 + ROW_OVERHEAD_BYTES;
                    self.last = Some(format::row_key(row.revision));
                    slice.push((row, packing));
                }
                Some(None) => break false,
                None => break true,
            }
        };
        self.rows += slice.len() as u64;
        self.row_bytes += slice_bytes;
        let prepared = packing::prepare_imported(&slice, packing::packed_from_revision());
        self.has_packed |= tables::put_prepared(transaction, to, &prepared)?;
        Ok(is_end)
    }
}

fn copy_leases(reading: &ReadTransaction, transaction: &WriteTransaction) -> Result<(), redb::Error> {
    let mut to = transaction.open_table(LEASE)?;
    for lease in reading.open_table(LEASE)?.iter()? {
        let (id, record) = lease?;
        to.insert(id.value(), record.value())?;
    }
    Ok(())
}

fn copy_records(reading: &ReadTransaction, transaction: &WriteTransaction) -> Result<(), redb::Error> {
    let mut to = transaction.open_table(META)?;
    for pair in reading.open_table(META)?.iter()? {
        let (name, record) = pair?;
        to.insert(name.value(), record.value())?;
    }
    Ok(())
}

/// Removes the unfinished file, and returns `error`. A failure to remove it is only logged, because the old database is
/// still in use.
fn given_up(disk: &(dyn Disk + '_), path: &Path, error: StoreError) -> StoreError {
    if let Err(error) = remove_left_over(disk, path) {
        tracing::warn!(%error, "failed to remove an unfinished copy; the next defragmentation or start removes it");
    }
    error
}
