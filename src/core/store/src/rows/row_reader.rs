//! Measures and reads the rows of a list. That is cheapest if the rows follow each other.

use bytes::Bytes;
use quorate_runtime::{mark, tunable};

use crate::database::cursor::{Cursor, PieceCursors};
use crate::database::format::KEY_TABLE;
use crate::error::StoreError;
use crate::mvcc::revision::RowRevision;
use crate::rows::packing::{self, PackedRow};
use crate::rows::{DurableRows, Rows};
use crate::sync::Arc;

/// A list with more rows is read past redb's cache, and its neighbouring leaves in one call.
const FEW_ROWS: usize = if cfg!(test) { 3 } else { 256 };
/// For the table `key`, a later page of a range must be this many times as long: shorter ones need the same leaves again.
const KEY_CURSOR_FACTOR: usize = if cfg!(test) { 1 } else { 8 };

/// What tells how the rows of a list are read best.
#[derive(Clone, Copy, Default)]
pub(crate) struct ListShape {
    pub(crate) listed_rows: usize,
    pub(crate) is_later_page: bool,
    /// The number of rows that compete for the cache with each row that is read.
    pub(crate) rivals: usize,
    /// True once a large row was found that is compressed, or is not in pieces.
    pub(crate) has_compressed: bool,
}

/// A reader of the rows of one state.
pub(crate) struct RowReader<'a> {
    rows: &'a Rows,
    durable: Arc<DurableRows>,
    pub(crate) shape: ListShape,
    cursor: Option<Cursor>,
    pieces: Option<PieceCursors>,
}

impl<'a> RowReader<'a> {
    /// A row goes to the cache if that can hold much of its rivals.
    pub(crate) fn new(rows: &'a Rows, shape: ListShape) -> Self {
        let few_rows = tunable!("few-listed-rows", FEW_ROWS, 0..=4);
        let factor = if shape.is_later_page { KEY_CURSOR_FACTOR } else { 1 };
        let cursor = (shape.listed_rows > factor * few_rows).then(|| {
            mark!("list_read_with_cursors");
            Cursor::new(KEY_TABLE)
        });
        let pieces = (shape.rivals > few_rows).then(PieceCursors::default);
        Self { rows, durable: rows.durable(), shape, cursor, pieces }
    }

    /// The length of a row. A packed row is not unpacked for that. Another row has to be read, and so may go to the cache.
    pub(crate) fn len_of(&mut self, revision: RowRevision) -> Result<usize, StoreError> {
        if let Some(encoded) = self.rows.in_memory(revision) {
            return Ok(encoded.len());
        }
        let of_plain = |encoded: &[u8]| {
            if self.rows.are_worth_caching(self.shape.rivals, encoded.len()) {
                self.durable.keep(revision, &Bytes::copy_from_slice(encoded));
            }
            (encoded.len(), 0)
        };
        let of_packed = |packed: &PackedRow<'_>| Ok((packed.encoded_len, packed.bytes_in_pieces()));
        let (len, bytes_in_pieces) = self.durable.look_up(revision, self.cursor.as_mut(), of_plain, of_packed)?;
        // Such a leaf only points to its rows, a hundred of them, and is needed again for each.
        if let Some(cursor) = self.cursor.as_mut().filter(|_| bytes_in_pieces > 0) {
            cursor.keep_leaf(&self.durable.commit);
        }
        self.shape.has_compressed |= len > packing::inline_bytes_max() && bytes_in_pieces != len;
        Ok(len)
    }

    /// The result of [`Rows::get`], which has `len` bytes.
    pub(crate) fn get(&mut self, revision: RowRevision, len: usize) -> Result<Bytes, StoreError> {
        if let Some(encoded) = self.rows.in_memory(revision) {
            return Ok(encoded);
        }
        // The length of an uncompressed row tells its pieces, which saves a look-up. Those of any other row do not fit.
        let raw = PackedRow { encoded_len: len, stored_len: len, base: None, inline: &[] };
        let is_raw = !self.shape.has_compressed && self.pieces.is_some() && len > packing::inline_bytes_max();
        let encoded = match is_raw.then(|| self.durable.unpack(revision, &raw, self.pieces.as_mut())) {
            Some(Ok(encoded)) => Bytes::from(encoded),
            _ => {
                self.shape.has_compressed |= is_raw;
                Bytes::from(self.durable.read(revision, self.cursor.as_mut(), self.pieces.as_mut())?)
            }
        };
        if self.rows.are_worth_caching(self.shape.rivals, encoded.len()) {
            self.durable.keep(revision, &encoded);
        }
        Ok(encoded)
    }
}
