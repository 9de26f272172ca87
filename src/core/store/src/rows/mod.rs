//! Finds a row by its revision: in one of at most two pending generations, or in the database. The writer's state and
//! each view read their values through it.
//!
//! Every pending row is newer than every row in the database. So a comparison with the first revision of each
//! generation tells where the row is.

pub(crate) mod kept_packing;
pub(crate) mod packing;
pub(crate) mod pending;
pub(crate) mod pieces;
pub(crate) mod row_cache;
pub(crate) mod row_reader;
pub(crate) mod row_scan;
pub(crate) mod row_sizes;

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;
use quorate_runtime::{invariant_in_tests, mark, work};
use redb::{ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTableMetadata, TableDefinition};

use crate::database::backend::OpenDatabase;
use crate::database::cached_read::CachedBudget;
use crate::database::cursor::{Commit, Cursor, PieceCursors};
use crate::database::format::{self, KEY_TABLE, NARROW_TABLE, RowKey, StateRecord, StoredRow};
use crate::error::{FileName, StoreError, guarded};
use crate::mvcc::revision::RowRevision;
use crate::rows::packing::PackedRow;
use crate::rows::pending::{GenerationPrefix, KeyValueRow};
use crate::rows::pieces::PieceTables;
use crate::rows::row_cache::RowCache;
use crate::rows::row_scan::{DurableRange, RowScan};
use crate::sync::Arc;
use crate::v2::{self, DurableNodes};

pub(crate) const KEY: TableDefinition<'static, &RowKey, &[u8]> = TableDefinition::new(KEY_TABLE);
pub(crate) const NARROW: TableDefinition<'static, &RowKey, &[u8]> = TableDefinition::new(NARROW_TABLE);

/// The rows in the database, as one read transaction sees them. The transaction ends when this value is dropped.
pub(crate) struct DurableRows {
    table: ReadOnlyTable<&'static RowKey, &'static [u8]>,
    transaction: ReadTransaction,
    /// The newest revision that the database contains.
    revision: i64,
    /// `None` if the database never had a packed row.
    pieces: Option<PieceTables>,
    /// The commit that `transaction` reads. Cursors read its pages straight from the file.
    pub(crate) commit: Commit,
    file: FileName,
    /// Keeps the database open, even after another database has replaced it.
    _reads: std::sync::Arc<()>,
    /// All rows that are not visible at this revision or later are deleted; -1 if no compaction is complete.
    compact_finished: i64,
    /// The revision of the newest compaction that the database contains. Some of its deletions may be done already.
    compact_scheduled: i64,
    /// The keys of the v2 API; `None` if the database has none.
    v2: Option<Arc<DurableNodes>>,
}

impl DurableRows {
    /// Begins a read transaction. Its data are those of the last commit, which wrote `record`.
    pub(crate) fn begin(
        database: &OpenDatabase,
        cache: &Arc<RowCache>,
        file: &FileName,
        record: &StateRecord,
    ) -> Result<Self, StoreError> {
        let transaction =
            database.begin_read().map_err(|error| StoreError::database(file, "beginning to read", error))?;
        let table =
            transaction.open_table(KEY).map_err(|error| StoreError::database(file, "opening table key", error))?;
        let v2 = record.has_v2.then(|| v2::open_nodes(&transaction, file, database.reader_token())).transpose()?;
        let pieces = record.has_packed.then(|| PieceTables::open(&transaction)).transpose();
        Ok(Self {
            table,
            transaction,
            revision: record.revision,
            pieces: pieces.map_err(|error| StoreError::database(file, "opening the tables of packed rows", error))?,
            commit: Commit::last(database.file(), cache),
            file: file.clone(),
            _reads: database.reader_token(),
            compact_finished: record.compact_finished,
            compact_scheduled: record.compact_scheduled,
            v2,
        })
    }

    /// The keys of the v2 API, in the same transaction.
    pub(crate) fn v2(&self) -> Option<Arc<DurableNodes>> {
        self.v2.clone()
    }

    /// The tables of packed rows, in the same transaction.
    pub(crate) fn pieces(&self) -> Option<&PieceTables> {
        self.pieces.as_ref()
    }

    /// The encoded value of a row. The index refers to the row, so it must exist.
    fn get(&self, revision: RowRevision) -> Result<Bytes, StoreError> {
        self.cached(revision, || self.read(revision, None, None))
    }

    /// As [`DurableRows::get`], if the kernel has the row's pages and the row fits into `budget`.
    fn get_cached(&self, revision: RowRevision, budget: &CachedBudget) -> Option<Bytes> {
        let of_plain = |encoded: &[u8]| budget.take(encoded.len()).then(|| encoded.to_vec());
        let unpack = |row: &PackedRow<'_>| self.unpack(revision, row, None);
        let of_packed = |row: &PackedRow<'_>| budget.take(row.encoded_len).then(|| unpack(row)).transpose();
        let read = || self.look_up(revision, None, of_plain, of_packed);
        let encoded = Bytes::from(self.commit.file.cached.attempt(read)?);
        mark!("row_read_from_the_kernels_cache");
        self.commit.cache.put(revision, &encoded);
        Some(encoded)
    }

    /// The encoded value of a row, if the cache has it.
    pub(crate) fn in_cache(&self, revision: RowRevision) -> Option<Bytes> {
        self.commit.cache.get(revision)
    }

    /// Leaves a row in the cache.
    pub(crate) fn keep(&self, revision: RowRevision, encoded: &Bytes) {
        self.commit.cache.put(revision, encoded);
    }

    /// The encoded value of a row from the cache, or else from `read`.
    pub(crate) fn cached(
        &self,
        revision: RowRevision,
        read: impl FnOnce() -> Result<Vec<u8>, StoreError>,
    ) -> Result<Bytes, StoreError> {
        if let Some(encoded) = self.commit.cache.get(revision) {
            return Ok(encoded);
        }
        let encoded = Bytes::from(read()?);
        self.commit.cache.put(revision, &encoded);
        Ok(encoded)
    }

    /// Reads a row from the table and verifies its checksum.
    pub(crate) fn read(
        &self,
        revision: RowRevision,
        cursor: Option<&mut Cursor>,
        pieces: Option<&mut PieceCursors>,
    ) -> Result<Vec<u8>, StoreError> {
        self.look_up(revision, cursor, <[u8]>::to_vec, |packed| self.unpack(revision, packed, pieces))
    }

    /// Without a `cursor` the row is read through redb and its cache.
    pub(crate) fn look_up<T>(
        &self,
        revision: RowRevision,
        cursor: Option<&mut Cursor>,
        of_plain: impl FnOnce(&[u8]) -> T,
        of_packed: impl FnOnce(&PackedRow<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        guarded(&self.file, format_args!("reading table key, row {revision}"), || {
            let key = format::row_key(revision);
            self.with_value((KEY_TABLE, &self.table), cursor, &key, |value| match self.verified(&key, value)? {
                StoredRow::Plain { tombstone: false, encoded } => Ok(of_plain(encoded)),
                StoredRow::Plain { .. } => Err(self.damaged(KEY_TABLE, revision, "a tombstone, not a value")),
                StoredRow::Packed(packed) => of_packed(&packed),
            })
        })
    }

    /// Passes the value of `key`, which begins with the key of a row and must exist, to `read`.
    pub(crate) fn with_value<const N: usize, T>(
        &self,
        (name, table): (&str, &ReadOnlyTable<&'static [u8; N], &'static [u8]>),
        cursor: Option<&mut Cursor>,
        key: &[u8; N],
        read: impl FnOnce(&[u8]) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let row = || format::row_revision(key.first_chunk().expect("it begins with the key of a row"));
        let (failed, guard) = (|error| self.failed(name, row(), error), &mut None);
        let value = match cursor {
            Some(cursor) => cursor.get(&self.commit, key).map_err(failed)?,
            None => table.get(key).map_err(failed)?.map(|found| guard.insert(found).value()),
        };
        read(value.ok_or_else(|| self.damaged(name, row(), "missing"))?)
    }

    /// Verifies and parses a value of the table `key`.
    pub(crate) fn verified<'a>(&self, key: &RowKey, value: &'a [u8]) -> Result<StoredRow<'a>, StoreError> {
        work::on_bytes(value.len());
        format::read_row(key, value).ok_or_else(|| self.mismatch(KEY_TABLE, format::row_revision(key), value))
    }

    /// The encoded value of a packed row.
    pub(crate) fn unpack(
        &self,
        revision: RowRevision,
        packed: &PackedRow<'_>,
        cursors: Option<&mut PieceCursors>,
    ) -> Result<Vec<u8>, StoreError> {
        work::on_bytes(packed.encoded_len);
        self.read_pieces(revision, |pieces| pieces.read(self, revision, packed, cursors))
    }

    /// The stored bytes of a packed row.
    pub(crate) fn stored_bytes<'a>(
        &self,
        row: RowRevision,
        packed: &PackedRow<'a>,
        cursors: Option<&mut PieceCursors>,
    ) -> Result<Cow<'a, [u8]>, StoreError> {
        work::on_bytes(packed.stored_len);
        self.read_pieces(row, |pieces| pieces.stored_bytes(self, row, packed, cursors))
    }

    /// The number of other rows that have `base` as their dictionary.
    pub(crate) fn followers_of(&self, base: RowRevision) -> Result<u64, StoreError> {
        self.read_pieces(base, |pieces| pieces.with_base(self, base, |record| Ok(record.rows.saturating_sub(1))))
    }

    fn read_pieces<T>(
        &self,
        row: RowRevision,
        read: impl FnOnce(&PieceTables) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let pieces = self.pieces().ok_or_else(|| self.damaged(KEY_TABLE, row, "packed, in an older format"))?;
        guarded(&self.file, format_args!("reading the pieces of row {row}"), || read(pieces))
    }

    /// Iterates over the rows after the one with the key `after`, or over all.
    pub(crate) fn scan_after(self: &Arc<Self>, after: Option<&RowKey>) -> Result<RowScan, StoreError> {
        let after = after.map(format::row_revision);
        let range = self.range(after.map(|after| RowRevision::new(after.main, after.sub.saturating_add(1))))?;
        Ok(RowScan::new(Some(range), VecDeque::new(), 0, i64::MAX))
    }

    /// The rows from `first` on, or all.
    fn range(self: &Arc<Self>, first: Option<RowRevision>) -> Result<DurableRange, StoreError> {
        let left = first.is_none().then(|| self.guarded(|| self.table.len())).transpose()?;
        let (mut cursor, key) = (Cursor::new(KEY_TABLE), first.map_or_else(RowKey::default, format::row_key));
        self.guarded(|| cursor.seek(&self.commit, &key))?;
        let next = first.unwrap_or(RowRevision::new(i64::MIN, 0));
        Ok(DurableRange { cursor, rows: Arc::clone(self), next, left, pieces: PieceCursors::default() })
    }

    /// Fails if a scan has missed a row from `next` on, and before the one that it has `found`, or before its end. A
    /// gap alone proves nothing, because data from etcd may have gaps.
    pub(crate) fn confirm_gap(&self, next: RowRevision, found: Option<RowRevision>) -> Result<(), StoreError> {
        // Compactions leave gaps, and revision 1 has no row.
        let next = next.max(RowRevision::new(self.compact_scheduled.max(2), 0));
        let next_main = next.main.saturating_add(i64::from(next.sub > 0));
        if found.map_or(next_main > self.revision, |found| found <= next || found == RowRevision::new(next_main, 0)) {
            return Ok(());
        }
        let first = || -> Result<_, redb::Error> {
            let narrow = self.transaction.open_table(NARROW)?;
            let row = narrow.range::<&RowKey>(&format::row_key(next)..)?.next().transpose()?;
            Ok(row.map(|(key, _)| format::row_revision(key.value())))
        };
        let action = "reading table narrow";
        let first =
            guarded(&self.file, action, || first().map_err(|error| StoreError::database(&self.file, action, error)))?;
        let missed = first.filter(|first| found.is_none_or(|found| *first < found));
        missed.map_or(Ok(()), |missed| Err(self.damaged(KEY_TABLE, missed, "missing")))
    }

    /// The name of the database file, for error messages.
    pub(crate) fn file(&self) -> &FileName {
        &self.file
    }

    /// Runs a read of the table `key`.
    pub(crate) fn guarded<T>(&self, read: impl FnOnce() -> Result<T, redb::StorageError>) -> Result<T, StoreError> {
        guarded(&self.file, "reading table key", || {
            read().map_err(|error| StoreError::database(&self.file, "reading table key", error))
        })
    }

    pub(crate) fn failed(&self, table: &str, row: RowRevision, error: redb::StorageError) -> StoreError {
        match StoreError::database(&self.file, "reading a row", error) {
            StoreError::Damaged { what, .. } => self.damaged(table, row, &what),
            error => error,
        }
    }

    pub(crate) fn damaged(&self, table: &str, row: RowRevision, what: &str) -> StoreError {
        StoreError::damaged(&self.file, format!("table {table}, row {row}: {what}"))
    }

    /// The error for a `value` that fails its checksum.
    pub(crate) fn mismatch(&self, table: &str, row: RowRevision, value: &[u8]) -> StoreError {
        match self.commit.file.find(value) {
            Some(offset) => {
                self.damaged(table, row, &format!("checksum mismatch in {} bytes at offset {offset}", value.len()))
            }
            None => self.damaged(table, row, "checksum mismatch"),
        }
    }
}

/// All rows that one view, or the writer, can see.
#[derive(Clone)]
pub(crate) struct Rows {
    durable: Arc<DurableRows>,
    /// The generation that is being flushed. Its rows are older than those in `active`.
    sealed: Option<GenerationPrefix>,
    active: GenerationPrefix,
}

impl Rows {
    /// The rows of the database, with no pending rows yet.
    pub(crate) fn new(durable: DurableRows) -> Self {
        Self { durable: Arc::new(durable), sealed: None, active: GenerationPrefix::new() }
    }

    /// Appends the next row.
    pub(crate) fn push(&mut self, row: KeyValueRow) {
        invariant_in_tests!(row.revision.main > self.durable.revision, "each pending row is newer than the database");
        self.active.push(row);
    }

    /// The encoded `KeyValue` of a row. The index must refer to it.
    pub(crate) fn get(&self, revision: RowRevision) -> Result<Bytes, StoreError> {
        self.find_pending(revision).map_or_else(|| self.durable.get(revision), Ok)
    }

    /// The length of the result of [`Rows::get`], for a row that will not be read.
    pub(crate) fn len_without_caching(&self, revision: RowRevision) -> Result<usize, StoreError> {
        let look_up = || self.durable.look_up(revision, None, <[u8]>::len, |packed| Ok(packed.encoded_len));
        self.find_pending(revision).map_or_else(look_up, |encoded| Ok(encoded.len()))
    }

    /// True if it pays to cache `count` rows of `len_bytes` each.
    pub(crate) fn are_worth_caching(&self, count: usize, len_bytes: usize) -> bool {
        self.durable.commit.cache.holds_half(count, len_bytes)
    }

    /// The result of [`Rows::get`], if that needs no read of the database.
    pub(crate) fn in_memory(&self, revision: RowRevision) -> Option<Bytes> {
        self.find_pending(revision).or_else(|| self.durable.commit.cache.get(revision))
    }

    /// The result of [`Rows::get`], if that needs no wait for the disk.
    pub(crate) fn at_once(&self, revision: RowRevision, budget: &CachedBudget) -> Option<Bytes> {
        self.in_memory(revision).or_else(|| (!budget.is_empty()).then(|| self.durable.get_cached(revision, budget))?)
    }

    /// True if all rows from the revision `from` on are pending.
    pub(crate) fn are_pending_from(&self, from: i64) -> bool {
        let mut firsts =
            [Some(&self.active), self.sealed.as_ref()].into_iter().flatten().filter_map(GenerationPrefix::first);
        firsts.any(|first| first.main <= from)
    }

    fn find_pending(&self, revision: RowRevision) -> Option<Bytes> {
        for generation in [Some(&self.active), self.sealed.as_ref()].into_iter().flatten() {
            if generation.first().is_some_and(|first| first <= revision) {
                let row = generation.find(revision).filter(|row| !row.tombstone);
                // The writer updates the index and the pending rows together. So if the row is missing, that is a bug,
                // and not damage in the file.
                return Some(row.expect("the pending rows contain each row that the index refers to").encoded.clone());
            }
        }
        None
    }

    /// Seals the active generation for a flush and begins a new one.
    pub(crate) fn seal(&mut self) -> GenerationPrefix {
        assert!(self.sealed.is_none(), "one flush at a time");
        let sealed = std::mem::replace(&mut self.active, GenerationPrefix::new());
        self.sealed = (!sealed.is_empty()).then(|| sealed.clone());
        sealed
    }

    /// Records that the sealed generation, if any, is in the database. `durable` contains its rows.
    pub(crate) fn flushed(&mut self, durable: Arc<DurableRows>) {
        invariant_in_tests!(
            self.active.first().is_none_or(|first| first.main > durable.revision),
            "each pending row is newer than the database"
        );
        invariant_in_tests!(
            self.sealed.iter().filter_map(GenerationPrefix::first).all(|first| first.main <= durable.revision),
            "rows leave memory only when the database has them"
        );
        self.durable = durable;
        self.sealed = None;
    }

    /// Replaces the read transaction by a newer one. The newer one may lack only rows that no read can reach any more.
    pub(crate) fn replace_durable(&mut self, durable: Arc<DurableRows>) {
        invariant_in_tests!(durable.revision == self.durable.revision, "only a flush adds revisions to the database");
        invariant_in_tests!(durable.compact_finished >= self.durable.compact_finished, "deleted rows never return");
        self.durable = durable;
    }

    /// The transaction from which the rows of the database are read.
    pub(crate) fn durable(&self) -> Arc<DurableRows> {
        Arc::clone(&self.durable)
    }

    /// The rows of the database, without the pending ones.
    pub(crate) fn durable_only(&self) -> Self {
        Self { durable: self.durable.clone(), sealed: None, active: GenerationPrefix::new() }
    }

    /// Iterates over all rows up to and including revision `until`, in order.
    pub(crate) fn scan(&self, until: i64) -> Result<RowScan, StoreError> {
        let pending = [self.sealed.clone(), Some(self.active.clone())].into_iter().flatten().collect();
        Ok(RowScan::new(Some(self.durable.range(None)?), pending, 0, until))
    }

    /// Iterates over the rows of the revisions `from..=until`, in order. Does not read the database if all of them are
    /// pending.
    pub(crate) fn scan_from(&self, from: i64, until: i64) -> Result<RowScan, StoreError> {
        let mut pending = VecDeque::with_capacity(2);
        let mut all_pending = false;
        for generation in [Some(&self.active), self.sealed.as_ref()].into_iter().flatten() {
            if let Some(first) = generation.first() {
                pending.push_front(generation.clone());
                if first.main <= from {
                    all_pending = true;
                    break;
                }
            }
        }
        let place = pending.front().map_or(0, |first| first.place_of(from));
        let first = Some(RowRevision::new(from, 0));
        let durable = if all_pending { None } else { Some(self.durable.range(first)?) };
        Ok(RowScan::new(durable, pending, place, until))
    }

    /// All rows from this revision on still exist. Below it, a compaction may have deleted rows.
    pub(crate) fn complete_from(&self) -> i64 {
        self.durable.compact_scheduled
    }

    /// The revision of the last compaction whose deletions are all done.
    pub(crate) fn compact_finished(&self) -> i64 {
        self.durable.compact_finished
    }

    /// The name of the database file, for error messages.
    pub(crate) fn file(&self) -> &FileName {
        &self.durable.file
    }

    /// All pending rows, in order.
    #[cfg(test)]
    pub(crate) fn pending(&self) -> impl Iterator<Item = &KeyValueRow> {
        self.sealed.iter().flat_map(GenerationPrefix::rows).chain(self.active.rows())
    }
}
