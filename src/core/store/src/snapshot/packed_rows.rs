//! The bucket `quorate_rows`, which takes the place of `key` in a snapshot between two members of Quorate. Large rows
//! stay compressed as the sender has stored them, and the receiver stores the same bytes.
//!
//! The keys are those of the bucket `key`. A value is 0 and a `KeyValue`; or 1, the number of later rows that have this
//! one as their dictionary (u32), and a [`PackedRow`] with all its bytes. A row whose dictionary was compacted is sent
//! as a `KeyValue`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_runtime::mark;

use super::SnapshotRowKey;
use crate::database::cursor::PieceCursors;
use crate::database::format::StoredRow;
use crate::error::StoreError;
use crate::mvcc::revision::RowRevision;
use crate::rows::packing::{PackedRow, Packing};
use crate::rows::row_scan::RowScan;
use crate::rows::{DurableRows, Rows};
use crate::sync::Arc;

const PLAIN: u8 = 0;
const PACKED: u8 = 1;

/// Makes the pairs of the bucket, in two passes over the same rows.
pub(super) struct PackedExport {
    durable: Arc<DurableRows>,
    /// The bases among the rows, with the number of their followers. The first pass counts them.
    bases: BTreeMap<RowRevision, u32>,
    pieces: PieceCursors,
    value: Vec<u8>,
}

impl PackedExport {
    pub(super) fn new(rows: &Rows) -> Self {
        Self { durable: rows.durable(), bases: BTreeMap::new(), pieces: PieceCursors::default(), value: Vec::new() }
    }

    /// The first pass: whether the next row is a tombstone, and the length of its value.
    pub(super) fn next_len(&mut self, scan: &mut RowScan) -> Result<Option<(bool, usize)>, StoreError> {
        scan.next_stored(|row, stored| {
            if let StoredRow::Packed(PackedRow { base: Some(base), .. }) = stored {
                match base == row {
                    true => drop(self.bases.insert(row, 0)),
                    false => self.bases.get_mut(&base).into_iter().for_each(|followers| *followers += 1),
                }
            }
            let rest_bytes = match self.begin_value(row, &stored) {
                Some(packed) => packed.stored_len,
                None => stored.encoded_len(),
            };
            (stored.is_tombstone(), self.value.len() + rest_bytes)
        })
    }

    /// The second pass: the next pair.
    pub(super) fn next(&mut self, scan: &mut RowScan) -> Result<Option<(SnapshotRowKey, &[u8])>, StoreError> {
        let key = scan.next_stored(|row, stored| {
            match (self.begin_value(row, &stored), &stored) {
                (Some(packed), _) => {
                    self.value.extend_from_slice(&self.durable.stored_bytes(row, &packed, Some(&mut self.pieces))?)
                }
                (None, StoredRow::Packed(packed)) => {
                    self.value.extend(self.durable.unpack(row, packed, Some(&mut self.pieces))?)
                }
                (None, StoredRow::Plain { encoded, .. }) => self.value.extend_from_slice(encoded),
            }
            Ok(SnapshotRowKey::new(row, stored.is_tombstone()))
        })?;
        Ok(key.transpose()?.map(|key| (key, &self.value[..])))
    }

    /// Writes what precedes the bytes of the row. Returns its record if it is sent packed.
    fn begin_value<'a>(&mut self, row: RowRevision, stored: &StoredRow<'a>) -> Option<PackedRow<'a>> {
        self.value.clear();
        match *stored {
            StoredRow::Packed(packed) if packed.base.is_none_or(|base| self.bases.contains_key(&base)) => {
                self.value.push(PACKED);
                self.value.extend(self.bases.get(&row).copied().unwrap_or(0).to_be_bytes());
                PackedRow { base: packed.base.filter(|base| *base != row), inline: &[], ..packed }
                    .encode(&mut self.value);
                Some(packed)
            }
            _ => {
                self.value.push(PLAIN);
                None
            }
        }
    }
}

/// Reads the values of the bucket, in their order.
#[derive(Default)]
pub(super) struct PackedImport {
    /// The bases that still expect followers: the encoded row, and their number.
    bases: BTreeMap<RowRevision, (Bytes, u32)>,
}

impl PackedImport {
    /// The encoded `KeyValue` of a value, and how the sender has stored it. The error says what is wrong.
    pub(super) fn read(&mut self, row: RowRevision, value: &Bytes) -> Result<(Bytes, Option<Packing>), &'static str> {
        let (followers, record) = match value.split_first() {
            Some((&PLAIN, _)) => return Ok((value.slice(1..), None)),
            Some((&PACKED, rest)) => rest.split_first_chunk().ok_or("too short")?,
            _ => return Err("neither plain nor packed"),
        };
        let followers = u32::from_be_bytes(*followers);
        let packed = PackedRow::decode(record).filter(|packed| packed.bytes_in_pieces() == 0);
        let packed = packed.filter(|packed| packed.base.is_none() || followers == 0).ok_or("an impossible record")?;
        let dictionary = packed.base.map_or(Ok(Bytes::new()), |base| self.follow(base))?;
        let stored = value.slice_ref(packed.inline);
        let encoded = match packed.stored_len == packed.encoded_len {
            true => stored.clone(),
            false => packed.unpack(Cow::Borrowed(&stored), &dictionary).ok_or("cannot be decompressed")?.into(),
        };
        if followers > 0 {
            self.bases.insert(row, (encoded.clone(), followers));
        }
        Ok((encoded, Some(Packing { stored, base: packed.base, followers: followers.into() })))
    }

    /// Counts a follower of `base`, and returns its dictionary.
    fn follow(&mut self, base: RowRevision) -> Result<Bytes, &'static str> {
        mark!("row_imported_with_its_base");
        let (dictionary, left) = self.bases.remove(&base).ok_or("its dictionary is missing")?;
        if left > 1 {
            self.bases.insert(base, (dictionary.clone(), left - 1));
        }
        Ok(dictionary)
    }

    /// After the last row: a base whose followers have not all come.
    pub(super) fn unfinished(&mut self) -> Option<RowRevision> {
        self.bases.pop_first().map(|(base, _)| base)
    }
}
