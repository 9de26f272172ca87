//! Iterates over rows in the order in which they were written. Snapshots, hashes and watches use it.
//!
//! A scan owns what it reads, so another worker may take over the scan between two rows. A scan does not use the row
//! cache: rows that are read once must not replace rows that are read often.

use std::collections::VecDeque;

use bytes::Bytes;
use redb::{AccessGuard, Range, StorageError};

use crate::error::{FileName, StoreError, guarded};
use crate::format::{self, RowKey};
use crate::mvcc::revision::RowRevision;
use crate::pending::GenerationPrefix;

pub(crate) type DurableRange = Range<'static, &'static RowKey, &'static [u8]>;

type DurableRow = (AccessGuard<'static, &'static RowKey>, AccessGuard<'static, &'static [u8]>);

/// A row that borrows its bytes from where they are stored.
pub(crate) struct ScannedRow<'a> {
    pub(crate) revision: RowRevision,
    /// True if the key was deleted. Then `encoded` contains only the key.
    pub(crate) tombstone: bool,
    pub(crate) encoded: &'a [u8],
    /// The buffer of `encoded`, if the row is in memory and not in a page of the database.
    shared: Option<&'a Bytes>,
}

impl ScannedRow<'_> {
    /// Returns `encoded` as a buffer of its own. Copies only if the row is in a page of the database.
    pub(crate) fn to_bytes(&self) -> Bytes {
        self.shared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(self.encoded))
    }
}

/// An iterator over rows: first those of the database, then the pending ones.
pub(crate) struct RowScan {
    /// The rows of the database. `None` after the last of them.
    durable: Option<DurableRange>,
    /// The pending generations, oldest first.
    pending: VecDeque<GenerationPrefix>,
    /// The position of the next row in the first of these generations.
    place: usize,
    file: FileName,
    until: i64,
}

impl RowScan {
    /// Iterates over `durable`, and then over the generations of `pending`. The first generation begins at row `place`.
    pub(crate) fn new(
        durable: Option<DurableRange>,
        pending: VecDeque<GenerationPrefix>,
        place: usize,
        file: FileName,
        until: i64,
    ) -> Self {
        Self { durable, pending, place, file, until }
    }

    /// Passes the next row to `visit`, after verifying its checksum. `None` after the last row.
    pub(crate) fn next<T>(&mut self, visit: impl FnOnce(ScannedRow<'_>) -> T) -> Result<Option<T>, StoreError> {
        if let Some((key, value)) = self.next_durable()? {
            let key = key.value();
            let revision = format::row_revision(key);
            let Some((tombstone, encoded)) = format::read_row(key, value.value()) else {
                return Err(StoreError::damaged(&self.file, format!("table key, row {revision}: checksum mismatch")));
            };
            return Ok(Some(visit(ScannedRow { revision, tombstone, encoded, shared: None })));
        }
        Ok(self.next_pending().map(visit))
    }

    /// Returns whether the next row is a tombstone, and the length of its encoded value. Does not verify the checksum:
    /// the caller, the export of a snapshot, verifies it in its second pass.
    pub(crate) fn next_len(&mut self) -> Result<Option<(bool, usize)>, StoreError> {
        if let Some((_, value)) = self.next_durable()? {
            let value = value.value();
            return Ok(Some((format::says_tombstone(value), format::encoded_len(value))));
        }
        Ok(self.next_pending().map(|row| (row.tombstone, row.encoded.len())))
    }

    fn next_durable(&mut self) -> Result<Option<DurableRow>, StoreError> {
        let Some(range) = &mut self.durable else { return Ok(None) };
        let file = &self.file;
        let next = guarded(file, "reading table key", || {
            let failed = |error: StorageError| StoreError::database(file, "reading table key", error);
            range.next().transpose().map_err(failed)
        })?;
        match next {
            Some((key, value)) if format::row_revision(key.value()).main <= self.until => Ok(Some((key, value))),
            _ => {
                self.durable = None;
                Ok(None)
            }
        }
    }

    fn next_pending(&mut self) -> Option<ScannedRow<'_>> {
        while self.pending.front()?.row(self.place).is_none() {
            self.pending.pop_front();
            self.place = 0;
        }
        let row = self.pending.front()?.row(self.place)?;
        self.place += 1;
        (row.revision.main <= self.until).then_some(ScannedRow {
            revision: row.revision,
            tombstone: row.tombstone,
            encoded: &row.encoded,
            shared: Some(&row.encoded),
        })
    }
}
