//! Iterates over rows in the order in which they were written.
//!
//! A scan owns what it reads, so another worker may take over the scan between two rows. By default a scan uses the row
//! cache only for bases: rows that are read once must not replace rows that are read often.
//!
//! A checksum says nothing about the rows that a scan does not find, behind a damaged key or in an outdated page. So the row
//! that ends a scan is verified too, the keys must rise, a scan of the whole table must find as many rows as were
//! written, and the table `narrow` must confirm each gap in the history that is not compacted.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::database::cursor::{Cursor, PieceCursors};
use crate::database::format::{self, KEY_TABLE, RowKey, StoredRow};
use crate::error::StoreError;
use crate::mvcc::revision::RowRevision;
use crate::rows::DurableRows;
use crate::rows::pending::GenerationPrefix;
use crate::sync::Arc;

/// A smaller row is read again as quickly as it is cached.
const SHARED_BYTES_MIN: usize = 2 << 10;

/// A range of the table `key`, and the transaction that it reads.
pub(crate) struct DurableRange {
    pub(crate) cursor: Cursor,
    pub(crate) rows: Arc<DurableRows>,
    /// The lowest row that may still come.
    pub(crate) next: RowRevision,
    /// How many rows must still come, if the range is the whole table.
    pub(crate) left: Option<u64>,
    pub(crate) pieces: PieceCursors,
}

/// A verified row of the database, and what it takes to unpack it.
struct DurableRow<'a> {
    revision: RowRevision,
    stored: StoredRow<'a>,
    rows: &'a DurableRows,
    pieces: &'a mut PieceCursors,
}

impl DurableRange {
    /// The next row up to the revision `until`.
    fn next(&mut self, until: i64) -> Result<Option<DurableRow<'_>>, StoreError> {
        let Self { cursor, rows, next, left, pieces } = self;
        let row = cursor.next(&rows.commit);
        let Some((key, value)) = row.map_err(|error| StoreError::database(rows.file(), "reading table key", error))?
        else {
            if let Some(left @ 1..) = left {
                return Err(StoreError::damaged(rows.file(), format!("table key: {left} rows are missing")));
            }
            return rows.confirm_gap(*next, None).map(|()| None);
        };
        let key: &RowKey = key.try_into().map_err(|_| rows.damaged(KEY_TABLE, *next, "no key of a row"))?;
        let revision = format::row_revision(key);
        if revision < *next || *left == Some(0) {
            return Err(rows.damaged(KEY_TABLE, revision, "out of order, or one too many"));
        }
        *left = left.map(|left| left - 1);
        let stored = rows.verified(key, value)?;
        rows.confirm_gap(*next, Some(revision))?;
        *next = RowRevision::new(revision.main, revision.sub.saturating_add(1));
        Ok((revision.main <= until).then_some(DurableRow { revision, stored, rows, pieces }))
    }
}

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
    until: i64,
    shares_large_rows: bool,
}

impl RowScan {
    /// Iterates over `durable`, and then over the generations of `pending`. The first generation begins at row `place`.
    pub(crate) fn new(
        durable: Option<DurableRange>,
        pending: VecDeque<GenerationPrefix>,
        place: usize,
        until: i64,
    ) -> Self {
        Self { durable, pending, place, until, shares_large_rows: false }
    }

    /// Takes large rows from the row cache, and leaves them there for scans of the same rows.
    pub(crate) fn sharing_large_rows(self) -> Self {
        Self { shares_large_rows: true, ..self }
    }

    /// Passes the next row to `visit`, after verifying its checksum. `None` after the last row.
    pub(crate) fn next<T>(&mut self, visit: impl FnOnce(ScannedRow<'_>) -> T) -> Result<Option<T>, StoreError> {
        let Some(DurableRow { revision, stored, rows, pieces }) = next_of(&mut self.durable, self.until)? else {
            return Ok(self.next_pending().map(visit));
        };
        Ok(Some(match stored {
            StoredRow::Plain { tombstone, encoded } => visit(ScannedRow { revision, tombstone, encoded, shared: None }),
            StoredRow::Packed(packed) => {
                let mut unpack = || rows.unpack(revision, &packed, Some(pieces));
                let is_shared = self.shares_large_rows && packed.encoded_len >= SHARED_BYTES_MIN;
                let encoded = if is_shared { rows.cached(revision, unpack)? } else { unpack()?.into() };
                visit(ScannedRow { revision, tombstone: false, encoded: &encoded, shared: Some(&encoded) })
            }
        }))
    }

    /// Passes the next row to `visit` as it is stored. Reads no pieces.
    pub(crate) fn next_stored<T>(
        &mut self,
        visit: impl FnOnce(RowRevision, StoredRow<'_>) -> T,
    ) -> Result<Option<T>, StoreError> {
        let Some(DurableRow { revision, stored, .. }) = next_of(&mut self.durable, self.until)? else {
            let Some(ScannedRow { revision, tombstone, encoded, .. }) = self.next_pending() else { return Ok(None) };
            return Ok(Some(visit(revision, StoredRow::Plain { tombstone, encoded })));
        };
        Ok(Some(visit(revision, stored)))
    }

    /// Returns whether the next row is a tombstone, and the length of its encoded value. Reads no pieces.
    pub(crate) fn next_len(&mut self) -> Result<Option<(bool, usize)>, StoreError> {
        self.next_stored(|_, stored| (stored.is_tombstone(), stored.encoded_len()))
    }

    /// The next row after those of the database.
    fn next_pending(&mut self) -> Option<ScannedRow<'_>> {
        self.durable = None;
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

fn next_of(range: &mut Option<DurableRange>, until: i64) -> Result<Option<DurableRow<'_>>, StoreError> {
    range.as_mut().map_or(Ok(None), |range| range.next(until))
}
