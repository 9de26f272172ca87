//! Packs the large rows that a program before format 4 has written, slice by slice, while the member serves.
//!
//! Both forms of a row can be read, so the database is complete after each slice. The record `carried` says how far the
//! work has come. Older programs pass over that record, so a file without large rows keeps its format.

use std::ops::Bound;

use bytes::Bytes;
use quorate_runtime::{mark, tunable};
use redb::{Database, ReadableTable, WriteTransaction};

use crate::database::format::{self, RowKey, StateRecord, StoredRow};
use crate::database::tables::{self, KEY};
use crate::error::{FileName, StoreError};
use crate::mvcc::encode::KeyValueRef;
use crate::rows::packing;
use crate::rows::pending::KeyValueRow;

/// Bytes of rows that one job looks at.
const SLICE_BYTES: usize = if cfg!(test) { 20_000 } else { 4 << 20 };

/// How far the rows are carried over: up to and including the row with this key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Carried(pub(crate) RowKey);

impl Carried {
    /// The position of a file without the record.
    pub(crate) const NOTHING: Self = Self([0; 12]);
    pub(crate) const ALL: Self = Self([0xff; 12]);

    /// The position of a file that this program has written.
    pub(crate) fn of_a_new_file() -> Self {
        if packing::packed_from_revision() == 0 { Self::ALL } else { Self::NOTHING }
    }

    /// True if there is work in a database with this state record.
    pub(crate) fn is_due(self, record: &StateRecord) -> bool {
        self != Self::ALL && record.revision >= packing::packed_from_revision()
    }

    /// Writes the record.
    pub(crate) fn put(self, transaction: &WriteTransaction, file: &FileName) -> Result<(), StoreError> {
        tables::put_meta(transaction, file, format::CARRIED, &self.0)
    }

    /// Carries the next slice over. Returns the new position, and the new state record.
    pub(crate) fn step(
        self,
        database: &Database,
        file: &FileName,
        mut record: StateRecord,
    ) -> Result<(Self, StateRecord), StoreError> {
        let failed = |error: redb::Error| StoreError::database(file, "carrying rows over", error);
        let transaction = tables::begin(database, file)?;
        let (rows, next) = self.next_slice(&transaction, file)?;
        let is_large = |row: &KeyValueRow| !row.tombstone && row.encoded.len() > packing::inline_bytes_max();
        if rows.iter().any(is_large) {
            mark!("rows_carried_over");
            let (first, last) = (format::row_key(rows[0].revision), format::row_key(rows[rows.len() - 1].revision));
            let mut table = transaction.open_table(KEY).map_err(|error| failed(error.into()))?;
            table.retain_in::<&RowKey, _>(&first..=&last, |_, _| false).map_err(|error| failed(error.into()))?;
            drop(table);
            record.has_packed |= tables::put_values(&transaction, &packing::prepare(rows.iter(), 0)).map_err(failed)?;
            tables::put_meta(&transaction, file, format::STATE, &record.encode())?;
        }
        next.put(&transaction, file)?;
        tables::commit(transaction, file)?;
        Ok((next, record))
    }

    /// Reads the rows of the next slice, and returns them with the position after them.
    fn next_slice(
        self,
        transaction: &WriteTransaction,
        file: &FileName,
    ) -> Result<(Vec<KeyValueRow>, Self), StoreError> {
        let failed = |error: redb::Error| StoreError::database(file, "carrying rows over", error);
        let table = transaction.open_table(KEY).map_err(|error| failed(error.into()))?;
        let (mut rows, mut slice_bytes) = (Vec::new(), 0);
        let after = (Bound::Excluded(&self.0), Bound::Unbounded);
        for entry in table.range::<&RowKey>(after).map_err(|error| failed(error.into()))? {
            let (key, value) = entry.map_err(|error| failed(error.into()))?;
            let (key, revision) = (key.value(), format::row_revision(key.value()));
            match format::read_row(key, value.value()) {
                Some(StoredRow::Plain { tombstone, encoded }) if KeyValueRef::parse(encoded).is_some() => {
                    slice_bytes += encoded.len() + size_of::<KeyValueRow>();
                    rows.push(KeyValueRow { revision, tombstone, encoded: Bytes::copy_from_slice(encoded) });
                }
                // This program has written all rows from here on.
                Some(StoredRow::Packed(_)) => break,
                _ => return Err(StoreError::damaged(file, format!("table key, row {revision}: checksum mismatch"))),
            }
            if slice_bytes >= tunable!("carry-slice-bytes", SLICE_BYTES, 1 << 10..=64 << 10) {
                return Ok((rows, Self(*key)));
            }
        }
        Ok((rows, Self::ALL))
    }
}
