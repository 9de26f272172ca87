//! The tables of packed rows: `block`, `part` and `base`.
//!
//! redb rounds a page up to a power of two, so a value of 17 kB would take 32. Therefore the stored bytes of a packed
//! row are cut into *pieces*: *blocks* that each fill a page of their own, and a rest of small *parts* that share
//! pages. A deleted row frees its blocks at once, so no garbage has to be collected.
//!
//! The table `base` has a copy of the record of each base, and counts the rows that need it, the base included. The
//! pieces of a base go with the last of these rows. Once the base's own row is compacted, `blanking` removes its value.

mod blanking;

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use quorate_runtime::mark;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

use crate::database::cursor::PieceCursors;
use crate::database::dense;
use crate::database::format::{self, BASE_TABLE, BLOCK_TABLE, PART_TABLE, RowKey};
use crate::error::{FileName, StoreError};
use crate::mvcc::revision::RowRevision;
use crate::rows::DurableRows;
use crate::rows::packing::{PackedRow, PreparedRow};

/// The key of the row, and the offset of the piece in its stored bytes.
type PieceKey = [u8; 16];

pub(crate) const BLOCK: TableDefinition<'static, &PieceKey, &[u8]> = TableDefinition::new(BLOCK_TABLE);
pub(crate) const PART: TableDefinition<'static, &PieceKey, &[u8]> = TableDefinition::new(PART_TABLE);
pub(crate) const BASE: TableDefinition<'static, &RowKey, &[u8]> = TableDefinition::new(BASE_TABLE);

// The next four numbers decide where the pieces begin, so they are a part of the format.
const PAGE_BYTES_MIN: usize = 4 << 10;
const PAGE_BYTES_MAX: usize = 64 << 10;
/// What a page with one block has besides: 8 bytes of redb, the key and the checksum.
const BLOCK_OVERHEAD_BYTES: usize = 8 + 16 + 4;
/// Eight parts fill a page.
const PART_BYTES: usize = 487;

/// A read reserves at most this much before it has seen the pieces.
const RESERVED_BYTES_MAX: usize = 2 << 20;

/// One piece of a row's stored bytes.
pub(crate) struct Piece {
    pub(crate) is_block: bool,
    bytes: Range<usize>,
}

impl Piece {
    fn key(&self, row: RowRevision) -> PieceKey {
        let mut key = [0; 16];
        key[..12].copy_from_slice(&format::row_key(row));
        key[12..].copy_from_slice(&u32::try_from(self.bytes.start).expect("a row is below 4 GiB").to_be_bytes());
        key
    }

    fn table(&self) -> &'static str {
        if self.is_block { BLOCK_TABLE } else { PART_TABLE }
    }
}

/// Cuts `len` bytes into pieces. A block fills at least seven eighths of its page.
pub(crate) fn cut(len: usize) -> impl Iterator<Item = Piece> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let needed = len - at + BLOCK_OVERHEAD_BYTES;
        let above = needed.next_power_of_two();
        let page = if needed >= above - above / 8 { above } else { above / 2 }.min(PAGE_BYTES_MAX);
        let is_block = page >= PAGE_BYTES_MIN;
        let bytes = at..len.min(at + if is_block { page - BLOCK_OVERHEAD_BYTES } else { PART_BYTES });
        at = bytes.end;
        (!bytes.is_empty()).then_some(Piece { is_block, bytes })
    })
}

/// Writes the pieces and the bases of these rows. No piece of another row may lie between their revisions.
pub(crate) fn put(transaction: &WriteTransaction, rows: &[PreparedRow<'_>]) -> Result<(), redb::Error> {
    let (mut blocks, mut bases) = (transaction.open_table(BLOCK)?, transaction.open_table(BASE)?);
    let mut parts = transaction.open_table(PART)?;
    let mut parts =
        dense::Inserter::new(&mut parts, &Piece { is_block: false, bytes: 0..0 }.key(rows[0].row.revision))?;
    for prepared in rows {
        let (Some(packed), Some(stored)) = (prepared.packed(), &prepared.stored) else { continue };
        let revision = prepared.row.revision;
        put_pieces(&mut blocks, &mut parts, revision, &stored[..packed.bytes_in_pieces()])?;
        if prepared.followers > 0 {
            let key = format::row_key(revision);
            bases.insert(&key, &BaseRecord { rows: prepared.followers + 1, packed }.sealed(&key)[..])?;
        }
    }
    parts.finish()
}

fn put_pieces(
    blocks: &mut Table<'_, &'static PieceKey, &'static [u8]>,
    parts: &mut dense::Inserter<'_, 16>,
    row: RowRevision,
    stored: &[u8],
) -> Result<(), redb::Error> {
    let mut value = Vec::new();
    for piece in cut(stored.len()) {
        let key = piece.key(row);
        format::write_sealed(piece.table(), &key, &stored[piece.bytes], &mut value);
        if piece.is_block {
            mark!("row_cut_into_blocks");
            blocks.insert(&key, &value[..])?;
        } else {
            parts.push(&key, &value)?;
        }
    }
    Ok(())
}

/// A value of the table `base`.
pub(crate) struct BaseRecord<'a> {
    /// The number of rows in the table `key` that name this base.
    pub(crate) rows: u64,
    /// It names no base once it is blanked.
    pub(crate) packed: PackedRow<'a>,
}

impl<'a> BaseRecord<'a> {
    /// The name of this dictionary in the cache, which all views share. A blanked base is not the row that older views
    /// read, and it changes with the number of its rows. So each of its states gets a negative revision.
    fn cache_key(&self, base: RowRevision) -> Option<RowRevision> {
        const STATES: i64 = 128;
        if self.packed.base.is_some() {
            return Some(base);
        }
        let rows = i64::try_from(self.rows).ok().filter(|rows| *rows < STATES)?;
        Some(RowRevision::new(-base.main.checked_mul(STATES)?.checked_add(rows)?, base.sub))
    }

    fn sealed(&self, key: &RowKey) -> Vec<u8> {
        let mut payload = self.rows.to_be_bytes().to_vec();
        self.packed.encode(&mut payload);
        format::sealed(BASE_TABLE, key, &payload)
    }

    /// Verifies and parses a value. `None` if it is damaged.
    pub(crate) fn read(key: &RowKey, value: &'a [u8]) -> Option<Self> {
        let (rows, packed) = format::opened(BASE_TABLE, key, value)?.split_first_chunk()?;
        Some(Self { rows: u64::from_be_bytes(*rows), packed: PackedRow::decode(packed)? })
    }
}

/// Gathers what goes with the packed rows that one transaction deletes.
#[derive(Default)]
pub(crate) struct PieceDeletion {
    /// Rows, and the number of their bytes that are in pieces.
    rows: Vec<(RowRevision, usize)>,
    /// A base for each deleted row that names one.
    bases: Vec<RowRevision>,
}

impl PieceDeletion {
    /// Notes a row that is deleted from the table `key`.
    pub(crate) fn add(&mut self, row: RowRevision, packed: &PackedRow<'_>) {
        self.bases.extend(packed.base);
        if packed.base != Some(row) {
            self.rows.push((row, packed.bytes_in_pieces()));
        }
    }

    /// Deletes the pieces, and all that no row needs any more of the bases.
    pub(crate) fn run(mut self, transaction: &WriteTransaction, file: &FileName) -> Result<(), StoreError> {
        if self.rows.is_empty() && self.bases.is_empty() {
            return Ok(());
        }
        match self.delete(transaction) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(what)) => Err(StoreError::damaged(file, format!("{what}, found while compacting"))),
            Err(error) => Err(StoreError::database(file, "deleting compacted rows", error)),
        }
    }

    /// The inner error says what is damaged.
    fn delete(&mut self, transaction: &WriteTransaction) -> Result<Result<(), String>, redb::Error> {
        let (mut bases, mut staying) = (transaction.open_table(BASE)?, Vec::new());
        self.bases.sort_unstable();
        for gone in self.bases.chunk_by(|one, other| one == other) {
            let (base, key) = (gone[0], format::row_key(gone[0]));
            let value = bases.get(&key)?.map(|value| value.value().to_vec()).unwrap_or_default();
            let Some(record) = BaseRecord::read(&key, &value).filter(|record| record.rows >= gone.len() as u64) else {
                return Ok(Err(format!("table base, row {base}: missing, or checksum mismatch")));
            };
            let rows = record.rows - gone.len() as u64;
            if rows == 0 {
                mark!("base_deleted");
                bases.remove(&key)?;
                self.rows.push((base, record.packed.bytes_in_pieces()));
            } else {
                bases.insert(&key, &BaseRecord { rows, ..record }.sealed(&key)[..])?;
                staying.push(base);
            }
        }
        self.rows.sort_unstable();
        let (mut blocks, mut parts) = (transaction.open_table(BLOCK)?, Vec::new());
        for (row, len) in &self.rows {
            for piece in cut(*len) {
                if !piece.is_block {
                    parts.push(piece.key(*row));
                } else if blocks.remove(&piece.key(*row))?.is_none() {
                    return Ok(Err(format!("table block, row {row}: missing")));
                }
            }
        }
        if let Some(key) = dense::remove(&mut transaction.open_table(PART)?, &parts, |_, _| {})? {
            let row = format::row_revision(key.first_chunk().expect("longer"));
            return Ok(Err(format!("table part, row {row}: missing")));
        }
        drop((bases, blocks));
        blanking::run(transaction, &staying)
    }
}

/// The tables of packed rows, as one read transaction sees them.
pub(crate) struct PieceTables {
    pub(crate) blocks: ReadOnlyTable<&'static PieceKey, &'static [u8]>,
    pub(crate) parts: ReadOnlyTable<&'static PieceKey, &'static [u8]>,
    pub(crate) bases: ReadOnlyTable<&'static RowKey, &'static [u8]>,
}

impl PieceTables {
    /// Opens the tables. The database must have had a packed row.
    pub(crate) fn open(transaction: &ReadTransaction) -> Result<Self, redb::TableError> {
        Ok(Self {
            blocks: transaction.open_table(BLOCK)?,
            parts: transaction.open_table(PART)?,
            bases: transaction.open_table(BASE)?,
        })
    }

    /// Restores the encoded `KeyValue` of the packed row `row`. `rows` are those of the same transaction.
    pub(crate) fn read(
        &self,
        rows: &DurableRows,
        row: RowRevision,
        packed: &PackedRow<'_>,
        cursors: Option<&mut PieceCursors>,
    ) -> Result<Vec<u8>, StoreError> {
        let dictionary = match packed.base.filter(|base| *base != row) {
            Some(base) => self.dictionary(rows, base)?,
            None => Bytes::new(),
        };
        self.unpack(rows, row, packed, &dictionary, cursors)
    }

    /// The dictionary of the followers of `base`.
    pub(crate) fn dictionary(&self, rows: &DurableRows, base: RowRevision) -> Result<Bytes, StoreError> {
        if let Some(whole) = rows.in_cache(base) {
            return Ok(whole);
        }
        self.with_base(rows, base, |record| {
            let read = || self.unpack(rows, base, &record.packed, &[], None);
            record.cache_key(base).map_or_else(|| read().map(Bytes::from), |key| rows.cached(key, read))
        })
    }

    /// Passes the verified record of `base` to `read`.
    pub(crate) fn with_base<T>(
        &self,
        rows: &DurableRows,
        base: RowRevision,
        read: impl FnOnce(BaseRecord<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let key = format::row_key(base);
        rows.with_value((BASE_TABLE, &self.bases), None, &key, |value| {
            read(BaseRecord::read(&key, value).ok_or_else(|| rows.mismatch(BASE_TABLE, base, value))?)
        })
    }

    fn unpack(
        &self,
        rows: &DurableRows,
        row: RowRevision,
        packed: &PackedRow<'_>,
        dictionary: &[u8],
        cursors: Option<&mut PieceCursors>,
    ) -> Result<Vec<u8>, StoreError> {
        let stored = self.stored_bytes(rows, row, packed, cursors)?;
        packed.unpack(stored, dictionary).ok_or_else(|| rows.damaged(format::KEY_TABLE, row, "cannot be decompressed"))
    }

    /// The stored bytes of a packed row, verified.
    pub(crate) fn stored_bytes<'a>(
        &self,
        rows: &DurableRows,
        row: RowRevision,
        packed: &PackedRow<'a>,
        mut cursors: Option<&mut PieceCursors>,
    ) -> Result<Cow<'a, [u8]>, StoreError> {
        let mut stored = Vec::with_capacity(packed.bytes_in_pieces().min(RESERVED_BYTES_MAX));
        for piece in cut(packed.bytes_in_pieces()) {
            let key = piece.key(row);
            let (table, cursor) = match piece.is_block {
                true => (&self.blocks, cursors.as_mut().map(|cursors| &mut cursors.blocks)),
                false => (&self.parts, cursors.as_mut().map(|cursors| &mut cursors.parts)),
            };
            rows.with_value((piece.table(), table), cursor, &key, |value| {
                let bytes = format::opened(piece.table(), &key, value).filter(|bytes| bytes.len() == piece.bytes.len());
                stored.extend_from_slice(bytes.ok_or_else(|| rows.mismatch(piece.table(), row, value))?);
                Ok(())
            })?;
        }
        Ok(if stored.is_empty() { Cow::Borrowed(packed.inline) } else { Cow::Owned(stored) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lens(len: usize) -> Vec<usize> {
        cut(len).map(|piece| piece.bytes.len()).collect()
    }

    #[test]
    fn the_cuts_are_those_of_format_4() {
        assert_eq!(lens(0), [0; 0]);
        assert_eq!(lens(1000), [487, 487, 26]);
        assert_eq!(lens(3600), [3600]);
        assert_eq!(lens(13_000), [8164, 4068, 487, 281]);
        assert_eq!(lens(17_000), [16_356, 487, 157]);
        assert_eq!(lens(131_100), [65_508, 65_508, 84]);
    }

    #[test]
    fn pieces_cover_all_bytes_and_fill_their_pages() {
        for len in (0..140_000).step_by(7) {
            let mut at = 0;
            for piece in cut(len) {
                assert_eq!(piece.bytes.start, at);
                at = piece.bytes.end;
                let used = piece.bytes.len() + BLOCK_OVERHEAD_BYTES;
                assert!(!piece.is_block || used * 8 >= used.next_power_of_two() * 7, "{len}");
            }
            assert_eq!(at, len);
        }
    }

    #[test]
    fn each_state_of_a_blanked_base_has_its_own_name_in_the_cache() {
        let row = RowRevision::new(7, 1);
        let key = |rows, base| {
            BaseRecord { rows, packed: PackedRow { encoded_len: 1, stored_len: 1, base, inline: b"a" } }.cache_key(row)
        };
        assert_eq!([key(3, Some(row)), key(2, Some(row)), key(1000, None)], [Some(row), Some(row), None]);
        assert!(key(2, None) != key(1, None) && key(1, None).is_some_and(|key| key.main < 0));
    }
}
