//! Verifies the database of a running member, a slice at a time.
//!
//! The member's caches would hide damage in the file. So each slice opens the file anew, in a second instance of redb
//! that cannot change it. A slice holds no transaction afterwards, so a pass of any length costs no space.

use std::ops::Bound;
use std::path::Path;

use quorate_runtime::disk::{Disk, OpenMode};
use quorate_runtime::work;
use quorate_types::{LogIndex, Revision, Term};
use redb::{Key, ReadTransaction, ReadableDatabase, TableDefinition, TableError};

use crate::database::backend::DatabaseFile;
use crate::database::format::{
    self, BASE_TABLE, BLOCK_TABLE, KEY_TABLE, LEASE_TABLE, META_TABLE, NARROW_TABLE, PART_TABLE, RowKey,
    V2_EVENT_TABLE, V2_EXPIRATION_TABLE, V2_NODE_TABLE,
};
use crate::database::tables;
use crate::error::{StoreError, guarded};
use crate::maintenance::trim::SecondInstance;
use crate::state::membership::Membership;

/// Enough for the branches above a leaf.
const CACHE_BYTES: usize = 1 << 20;

/// Verifies a table from the key after the given one.
type TableScrub = fn(&mut Slice<'_>, &'static str, Option<&[u8]>) -> Result<TableEnd, redb::Error>;

const TABLES: [(&str, TableScrub); 10] = [
    (META_TABLE, |slice, name, after| slice.table::<&str>(name, after, is_sealed)),
    (LEASE_TABLE, |slice, name, after| slice.table::<u64>(name, after, is_sealed_by_number)),
    (NARROW_TABLE, |slice, name, after| slice.table::<&RowKey>(name, after, is_narrow_row)),
    (KEY_TABLE, |slice, name, after| slice.table::<&RowKey>(name, after, is_row)),
    (BASE_TABLE, |slice, name, after| slice.table::<&RowKey>(name, after, is_sealed)),
    (BLOCK_TABLE, |slice, name, after| slice.table::<&[u8; 16]>(name, after, is_sealed)),
    (PART_TABLE, |slice, name, after| slice.table::<&[u8; 16]>(name, after, is_sealed)),
    (V2_NODE_TABLE, |slice, name, after| slice.table::<&[u8]>(name, after, is_sealed)),
    (V2_EXPIRATION_TABLE, |slice, name, after| slice.table::<&[u8]>(name, after, is_sealed)),
    (V2_EVENT_TABLE, |slice, name, after| slice.table::<u64>(name, after, is_sealed_by_number)),
];

/// A pass over all records of a database.
#[derive(Clone, Debug, Default)]
pub struct ScrubPass {
    table: usize,
    /// The last key of that table that was verified.
    after: Option<Vec<u8>>,
    awaits_flush: bool,
}

impl ScrubPass {
    /// True once all records were verified.
    pub fn is_complete(&self) -> bool {
        self.table == TABLES.len()
    }

    /// True if the last step could read nothing, and no step can before the next flush.
    pub fn awaits_flush(&self) -> bool {
        self.awaits_flush
    }

    /// Verifies the next records of the file at `path`. `goes_on` is told the size of each, and ends the slice. Nobody
    /// may write the file during this call. Blocks on the disk.
    pub fn step(
        &mut self,
        disk: &(dyn Disk + '_),
        path: &Path,
        goes_on: &mut dyn FnMut(usize) -> bool,
    ) -> Result<(), StoreError> {
        let action = "reading in the background";
        let failed = |error: redb::Error| StoreError::database(path, action, error);
        let file = disk.open(path, OpenMode::ReadOnly).map_err(|error| StoreError::io(path, action, error))?;
        guarded(path, action, || {
            let opened = SecondInstance::open(DatabaseFile::new(file), CACHE_BYTES);
            // The last commit did not store the allocator, or damage hides it. The next flush stores it again.
            self.awaits_flush = matches!(opened, Err(redb::Error::RepairAborted));
            if self.awaits_flush {
                return Ok(());
            }
            let second = opened.map_err(failed)?;
            let reading = second.database.begin_read().map_err(|error| failed(error.into()))?;
            let mut slice = Slice { reading, goes_on };
            while let Some((name, scrub)) = TABLES.get(self.table) {
                match scrub(&mut slice, name, self.after.as_deref()).map_err(failed)? {
                    TableEnd::Complete => (self.table, self.after) = (self.table + 1, None),
                    TableEnd::Paused(key) => {
                        self.after = Some(key);
                        break;
                    }
                    TableEnd::Damaged(key, what) => {
                        let key: String = key.iter().take(24).map(|byte| format!("{byte:02x}")).collect();
                        return Err(StoreError::damaged(path, format!("table {name}, key {key}: {what}")));
                    }
                }
            }
            Ok(())
        })
    }
}

/// The last entry that the database at `path` holds; `None` if that cannot be read. Changes nothing. Blocks on the disk.
pub fn applied_of_database(disk: &(dyn Disk + '_), path: &Path) -> Option<(LogIndex, Term)> {
    let record = glance(disk, path, crate::maintenance::verify::state_record)?;
    Some((record.applied_index, record.applied_term))
}

/// The revision and the members in the database at `path`, read like [`applied_of_database`].
pub fn summary_of_database(disk: &(dyn Disk + '_), path: &Path) -> Option<(Revision, Membership)> {
    glance(disk, path, |reading| {
        let sealed = reading.open_table(tables::META)?.get(format::MEMBERSHIP)?.map(|value| value.value().to_vec());
        let json = sealed.as_deref().and_then(|value| format::opened(META_TABLE, format::MEMBERSHIP.as_bytes(), value));
        let revision = crate::maintenance::verify::state_record(reading)?.map(|record| Revision(record.revision));
        Ok(revision.zip(json.and_then(|json| serde_json::from_slice(json).ok())))
    })
}

fn glance<T>(
    disk: &(dyn Disk + '_),
    path: &Path,
    read: impl FnOnce(&ReadTransaction) -> Result<Option<T>, redb::Error>,
) -> Option<T> {
    let file = DatabaseFile::new(disk.open(path, OpenMode::ReadOnly).ok()?);
    let read = || read(&SecondInstance::open(file, CACHE_BYTES)?.database.begin_read()?);
    guarded(path, "reading", || Ok(read().ok().flatten())).ok()?
}

struct Slice<'a> {
    reading: ReadTransaction,
    goes_on: &'a mut dyn FnMut(usize) -> bool,
}

enum TableEnd {
    Complete,
    Paused(Vec<u8>),
    Damaged(Vec<u8>, &'static str),
}

impl Slice<'_> {
    fn table<K: Key + 'static>(
        &mut self,
        name: &str,
        after: Option<&[u8]>,
        is_whole: fn(&str, &[u8], &[u8]) -> bool,
    ) -> Result<TableEnd, redb::Error> {
        let table = match self.reading.open_table(TableDefinition::<K, &[u8]>::new(name)) {
            Err(TableError::TableDoesNotExist(_)) if ![META_TABLE, KEY_TABLE, NARROW_TABLE].contains(&name) => {
                return Ok(TableEnd::Complete);
            }
            opened => opened?,
        };
        // A page that lacks its newest rows has valid checksums, but the other table of rows still has them.
        let twin = [(KEY_TABLE, NARROW_TABLE), (NARROW_TABLE, KEY_TABLE)].into_iter().find(|(of, _)| *of == name);
        let twin = twin.map(|(_, twin)| self.reading.open_table(TableDefinition::<K, &[u8]>::new(twin))).transpose()?;
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(K::from_bytes(after)));
        for record in table.range::<K::SelfType<'_>>((from, Bound::Unbounded))? {
            let (key, value) = record?;
            let (key, value) = (key.value(), value.value());
            let bytes = K::as_bytes(&key);
            let bytes = bytes.as_ref();
            work::on_bytes(value.len());
            if !is_whole(name, bytes, value) {
                return Ok(TableEnd::Damaged(bytes.to_vec(), "checksum mismatch"));
            }
            // A scan does not use the keys in the branches of the tree. A look-up does.
            if twin.as_ref().unwrap_or(&table).get(K::from_bytes(bytes))?.is_none() {
                return Ok(TableEnd::Damaged(bytes.to_vec(), "cannot be looked up"));
            }
            if !(self.goes_on)(bytes.len() + value.len()) {
                return Ok(TableEnd::Paused(bytes.to_vec()));
            }
        }
        Ok(TableEnd::Complete)
    }
}

fn is_sealed(table: &str, key: &[u8], value: &[u8]) -> bool {
    format::opened(table, key, value).is_some()
}

/// redb stores a number with its lowest byte first. The checksum has its highest byte first.
fn is_sealed_by_number(table: &str, key: &[u8], value: &[u8]) -> bool {
    is_sealed(table, &Vec::from_iter(key.iter().rev().copied()), value)
}

fn is_row(_: &str, key: &[u8], value: &[u8]) -> bool {
    key.try_into().is_ok_and(|key| format::read_row(key, value).is_some())
}

fn is_narrow_row(_: &str, key: &[u8], value: &[u8]) -> bool {
    key.try_into().is_ok_and(|key| format::read_narrow(key, value).is_some())
}
