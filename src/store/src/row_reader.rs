//! Measures and reads the rows of a list. That is cheapest if the rows follow each other.

use bytes::Bytes;

use crate::cursor::{Cursor, PieceCursors};
use crate::error::StoreError;
use crate::mvcc::revision::RowRevision;
use crate::rows::{DurableRows, Rows};
use crate::sync::Arc;

/// A reader of the rows of one state.
pub(crate) struct RowReader<'a> {
    rows: &'a Rows,
    durable: Arc<DurableRows>,
    /// The number of rows that compete for the cache with each row that is read.
    rivals: usize,
    cursor: Cursor<12>,
    pieces: PieceCursors,
}

impl<'a> RowReader<'a> {
    /// A row goes to the cache if that can hold much of `rivals` rows like it.
    pub(crate) fn new(rows: &'a Rows, rivals: usize) -> Self {
        Self { rows, durable: rows.durable(), rivals, cursor: Cursor::of_rows(), pieces: PieceCursors::of_some_rows() }
    }

    /// The length of a row. A packed row is not unpacked for that. Another row has to be read, and so may go to the cache.
    pub(crate) fn len_of(&mut self, revision: RowRevision) -> Result<usize, StoreError> {
        if let Some(encoded) = self.rows.in_memory(revision) {
            return Ok(encoded.len());
        }
        let of_plain = |encoded: &[u8]| {
            if self.rows.are_worth_caching(self.rivals, encoded.len()) {
                self.durable.keep(revision, &Bytes::copy_from_slice(encoded));
            }
            encoded.len()
        };
        self.durable.look_up(revision, Some(&mut self.cursor), of_plain, |packed| Ok(packed.encoded_len))
    }

    /// The result of [`Rows::get`].
    pub(crate) fn get(&mut self, revision: RowRevision) -> Result<Bytes, StoreError> {
        if let Some(encoded) = self.rows.in_memory(revision) {
            return Ok(encoded);
        }
        let encoded = Bytes::from(self.durable.read(revision, Some(&mut self.cursor), &mut self.pieces)?);
        if self.rows.are_worth_caching(self.rivals, encoded.len()) {
            self.durable.keep(revision, &encoded);
        }
        Ok(encoded)
    }
}
