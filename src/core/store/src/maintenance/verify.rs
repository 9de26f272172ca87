//! Examines every byte of a database that no member uses.
//!
//! A member reads the table `narrow` at its start, and the rows with the values only when a client asks for them. So it
//! can run for months with a damaged row. This module reads all rows, and compares the tables with each other.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::disk::{Disk, OpenMode};
use quorate_types::LeaseId;
use redb::{ReadableDatabase, ReadableTable, ReadableTableMetadata};

use crate::database::format::{self, ROW_OVERHEAD_BYTES, RowKey, StateRecord, StoredRow};
use crate::database::{backend, tables};
use crate::error::{FileName, StoreError, guarded};
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::KeyMetadata;
use crate::mvcc::revision::RowRevision;
use crate::options::StoreOptions;
use crate::rows::DurableRows;
use crate::rows::packing::PackedRow;
use crate::rows::pieces::{self, BaseRecord, PieceTables};
use crate::rows::row_cache::RowCache;
use crate::sync::Arc;
use crate::v2;

/// The number of faults after which the examination stops. Further faults would tell the operator nothing new.
const FAULTS_MAX: usize = 20;

/// Verifies all pages and all rows. Returns a sentence for each fault. An error means that the file cannot be read any
/// further.
///
/// The database may be repaired, so call this on a copy, or on a runtime that keeps changes in memory.
pub fn verify_database(rt: &Rt, path: &Path) -> Result<Vec<String>, StoreError> {
    verify_on(&**rt, path)
}

pub(crate) fn verify_on(disk: &(dyn Disk + '_), path: &Path) -> Result<Vec<String>, StoreError> {
    guarded(path, "examining the database", || {
        let mut database = backend::open_database(disk, path, OpenMode::ReadWrite, &StoreOptions::default().backend())?;
        let mut faults = Vec::new();
        let file: FileName = path.into();
        let reading = database.begin_read().map_err(|error| StoreError::database(&file, "beginning to read", error))?;
        let record = state_record(&reading).map_err(|error| StoreError::database(&file, "reading the state", error))?;
        // Without a state record the tables must tell whether there are packed rows.
        let has_packed = record.map_or_else(|| PieceTables::open(&reading).is_ok(), |record| record.has_packed);
        let cache = Arc::new(RowCache::new(StoreOptions::default().row_cache_bytes()));
        let durable = DurableRows::begin(&database, &cache, &file, &StateRecord { has_packed, ..StateRecord::EMPTY })?;
        rows(&reading, &durable, record.as_ref(), &mut faults)
            .map_err(|error| StoreError::database(&file, "reading rows", error))?;
        if record.is_some_and(|record| record.has_v2) && faults.len() < FAULTS_MAX {
            v2::verify(&reading, &mut faults, FAULTS_MAX)
                .map_err(|error| StoreError::database(&file, "reading v2 keys", error))?;
        }
        drop((reading, durable));
        // Pages are checked only if all rows are intact. A damaged row also fails the page check, and redb does not
        // name the row.
        if faults.is_empty() && !database.check_pages()? {
            faults.push("the checksums of its pages are wrong, or pages are lost".to_owned());
        }
        Ok(faults)
    })
}

/// The state record; `None` if it is damaged or unknown.
pub(crate) fn state_record(reading: &redb::ReadTransaction) -> Result<Option<StateRecord>, redb::Error> {
    let state = reading.open_table(tables::META)?.get(format::STATE)?.map(|value| value.value().to_vec());
    let record = state.as_deref().and_then(|value| format::opened(format::META_TABLE, format::STATE.as_bytes(), value));
    Ok(record.and_then(StateRecord::decode).and_then(|(_, record)| record))
}

/// Compares the two tables of rows with each other, and with the state record.
fn rows(
    reading: &redb::ReadTransaction,
    durable: &DurableRows,
    record: Option<&StateRecord>,
    faults: &mut Vec<String>,
) -> Result<(), redb::Error> {
    let (wide, narrow) = (reading.open_table(tables::KEY)?, reading.open_table(tables::NARROW)?);
    if wide.len()? != narrow.len()? {
        faults.push(format!("table key has {} rows, and table narrow has {}", wide.len()?, narrow.len()?));
    }
    let (mut row_bytes, mut expected) = (0, ExpectedPieces::default());
    for (row, short) in wide.iter()?.zip(narrow.iter()?) {
        let ((key, value), (short_key, short_value)) = (row?, short?);
        let (key, revision) = (key.value(), format::row_revision(key.value()));
        let read = durable.verified(key, value.value()).and_then(|stored| match stored {
            StoredRow::Plain { tombstone, encoded } => Ok((tombstone, Cow::Borrowed(encoded))),
            StoredRow::Packed(packed) => {
                expected.add_row(revision, &packed);
                Ok((false, Cow::Owned(durable.unpack(revision, &packed, None)?)))
            }
        });
        match read {
            Ok((tombstone, encoded)) => {
                row_bytes += encoded.len() as u64 + ROW_OVERHEAD_BYTES;
                let what = match fault_of(key, tombstone, &encoded) {
                    Ok(fields) if key == short_key.value() => fault_between(key, fields, short_value.value()),
                    Ok(_) => Some("has no counterpart in table narrow".to_owned()),
                    Err(what) => Some(what.to_owned()),
                };
                faults.extend(what.map(|what| format!("table key, row {revision}: {what}")));
            }
            Err(StoreError::Damaged { what, .. }) => faults.push(what),
            Err(error) => faults.push(error.to_string()),
        }
        if faults.len() >= FAULTS_MAX {
            faults.push("further faults are not listed".to_owned());
            return Ok(());
        }
    }
    // An unreadable row is not counted, so the sums would only repeat that fault.
    if !faults.is_empty() {
        return Ok(());
    }
    if let Some(tables) = durable.pieces() {
        faults.extend(expected.fault_in(tables)?);
    }
    if let Some(record) = record
        && record.row_bytes != row_bytes
    {
        faults.push(format!("its rows have {row_bytes} bytes, and its state record says {}", record.row_bytes));
    }
    Ok(())
}

/// What the packed rows say about the other tables.
#[derive(Default)]
struct ExpectedPieces {
    pieces: u64,
    /// For each base, the number of rows that name it.
    bases: BTreeMap<RowRevision, u64>,
}

impl ExpectedPieces {
    fn add_row(&mut self, row: RowRevision, packed: &PackedRow<'_>) {
        if let Some(base) = packed.base {
            *self.bases.entry(base).or_default() += 1;
        }
        if packed.base != Some(row) {
            self.pieces += pieces::cut(packed.bytes_in_pieces()).count() as u64;
        }
    }

    /// Finds a base with a wrong count, or pieces that belong to no row.
    fn fault_in(mut self, tables: &PieceTables) -> Result<Option<String>, redb::Error> {
        for base in tables.bases.iter()? {
            let (key, value) = base?;
            let row = format::row_revision(key.value());
            let named = self.bases.remove(&row).unwrap_or(0);
            match BaseRecord::read(key.value(), value.value()) {
                Some(base) if base.rows == named => {
                    self.pieces += pieces::cut(base.packed.bytes_in_pieces()).count() as u64
                }
                Some(base) => {
                    return Ok(Some(format!("table base, row {row}: counts {} rows, and {named} name it", base.rows)));
                }
                None => return Ok(Some(format!("table base, row {row}: checksum mismatch"))),
            }
        }
        if let Some(row) = self.bases.keys().next() {
            return Ok(Some(format!("table base, row {row}: missing")));
        }
        let found = tables.blocks.len()? + tables.parts.len()?;
        Ok((found != self.pieces)
            .then(|| format!("tables block and part have {found} pieces, and the rows have {}", self.pieces)))
    }
}

/// Examines a row alone. Returns whether it is a deletion, and its fields.
fn fault_of<'a>(key: &RowKey, tombstone: bool, encoded: &'a [u8]) -> Result<(bool, KeyValueRef<'a>), &'static str> {
    let fields = KeyValueRef::parse(encoded).ok_or("not a KeyValue")?;
    // A restore with `--bump-revision` writes an empty row, which has no revision to compare.
    if !tombstone && !encoded.is_empty() && fields.mod_revision != format::row_revision(key).main {
        return Err("belongs to another revision");
    }
    Ok((tombstone, fields))
}

/// Compares a row with its copy in the table `narrow`.
fn fault_between(key: &RowKey, (tombstone, fields): (bool, KeyValueRef<'_>), short: &[u8]) -> Option<String> {
    let Some(short) = format::read_narrow(key, short) else {
        return Some("checksum mismatch in table narrow".to_owned());
    };
    let (create, version, lease) = (fields.create_revision, fields.version, LeaseId(fields.lease));
    let written = (!tombstone).then_some(KeyMetadata { create, version, lease });
    let is_same = short.key == fields.key && short.live == written;
    (!is_same).then(|| "differs from its counterpart in table narrow".to_owned())
}
