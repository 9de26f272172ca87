//! Decides how a large row is stored, and restores it. These are pure functions; `pieces` has the tables.
//!
//! A large row is *packed*: compressed with LZ4 if that helps. Objects of one kind are much alike, so the first row of
//! a kind in a transaction becomes the *base* of the next ones, which are compressed with the base as their dictionary.
//! A read therefore needs at most two rows, and no state outlives the transaction.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};
use quorate_runtime::{mark, tunable};

use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::revision::RowRevision;
use crate::rows::pending::KeyValueRow;

/// At least four values of this size share a page of the table `key`. Longer rows are packed, and longer packed bytes
/// are cut into pieces.
const INLINE_BYTES: usize = 980;

/// The number of rows that follow the decision for the first row of their kind: its dictionary, or no compression.
const FOLLOWERS: usize = 63;

/// A base with this many followers is stored uncompressed: it is read for each of them, and adds little to each.
const BUSY_BASE_FOLLOWERS: u64 = 16;

/// LZ4 cannot refer to more bytes of a dictionary.
const BASE_BYTES_MAX: usize = 64 << 10;

/// One byte of LZ4 never stands for more bytes than this.
const EXPANSION_MAX: usize = 255;

/// redb takes no larger value, so no earlier format has a larger row.
const ROW_BYTES_MAX: usize = 3 << 30;

/// The longest value that stands in the table `key` itself.
pub(crate) fn inline_bytes_max() -> usize {
    tunable!("inline-row-bytes", INLINE_BYTES, 8..=980)
}

/// See [`BUSY_BASE_FOLLOWERS`].
pub(crate) fn busy_base_followers() -> u64 {
    tunable!("busy-base-followers", BUSY_BASE_FOLLOWERS, 1..=16)
}

/// Rows below this revision are written as in format 3, and carried over later. It is 0, except in the simulator,
/// which has no older program to write such rows.
pub(crate) fn packed_from_revision() -> i64 {
    tunable!("packed-from-revision", 0, 20..=1000)
}

/// What the table `key` has of a packed row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PackedRow<'a> {
    /// The length of the encoded `KeyValue`.
    pub(crate) encoded_len: usize,
    /// The length of the stored bytes. They are compressed if they are fewer than `encoded_len`.
    pub(crate) stored_len: usize,
    /// The row that is the dictionary. A base names itself, and has no dictionary.
    pub(crate) base: Option<RowRevision>,
    /// The stored bytes. Empty if they are in pieces.
    pub(crate) inline: &'a [u8],
}

impl<'a> PackedRow<'a> {
    /// Appends the bytes of this record to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let base = self.base.unwrap_or(RowRevision::new(0, 0));
        for number in [self.encoded_len as u64, self.stored_len as u64, base.main as u64, base.sub.into()] {
            encode_varint(number, out);
        }
        out.extend_from_slice(self.inline);
    }

    /// Parses a record. `None` if its numbers are impossible, so that no claimed size is ever allocated.
    pub(crate) fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let mut number = || decode_varint(&mut bytes).ok();
        let (encoded_len, stored_len) = (usize::try_from(number()?).ok()?, usize::try_from(number()?).ok()?);
        let base = RowRevision::new(i64::try_from(number()?).ok()?, u32::try_from(number()?).ok()?);
        let is_possible = (1..=encoded_len).contains(&stored_len)
            && encoded_len <= stored_len.saturating_mul(EXPANSION_MAX).min(ROW_BYTES_MAX)
            && (bytes.is_empty() || bytes.len() == stored_len);
        is_possible.then_some(Self { encoded_len, stored_len, base: (base.main > 0).then_some(base), inline: bytes })
    }

    /// The number of stored bytes that are in pieces.
    pub(crate) fn bytes_in_pieces(&self) -> usize {
        self.stored_len - self.inline.len()
    }

    /// Restores the encoded `KeyValue` from the stored bytes. `None` if they do not give the promised length.
    pub(crate) fn unpack(&self, stored: Cow<'_, [u8]>, dictionary: &[u8]) -> Option<Vec<u8>> {
        assert_eq!(stored.len(), self.stored_len, "the caller has read all pieces");
        if self.stored_len == self.encoded_len {
            return Some(stored.into_owned());
        }
        let encoded = lz4_flex::block::decompress_with_dict(&stored, self.encoded_len, dictionary).ok()?;
        (encoded.len() == self.encoded_len).then_some(encoded)
    }

    /// Writes the bytes that this row copies from `dictionary` to the same places of `kept`. `None` if the stored bytes
    /// are no LZ4 block for that dictionary.
    pub(crate) fn keep_copied(&self, mut stored: &[u8], dictionary: &[u8], kept: &mut [u8]) -> Option<()> {
        const MATCH_BYTES_MIN: usize = 4;
        // Half a byte has the length. If that is 15, further bytes are added up to the first that is not 255.
        let length = |half: u8, stored: &mut &[u8]| {
            let (mut len, mut has_more) = (usize::from(half), half == 15);
            while has_more {
                let byte = *stored.split_off_first()?;
                (len, has_more) = (len + usize::from(byte), byte == 255);
            }
            Some(len)
        };
        if self.stored_len == self.encoded_len {
            return Some(());
        }
        // The row is written as if it followed the dictionary. Each sequence has literals, and all but the last a match.
        let mut end = dictionary.len();
        loop {
            let token = *stored.split_off_first()?;
            let literal_bytes = length(token >> 4, &mut stored)?;
            (stored, end) = (stored.get(literal_bytes..)?, end + literal_bytes);
            let Some((distance, rest)) = stored.split_first_chunk() else {
                return (end == dictionary.len() + self.encoded_len).then_some(());
            };
            stored = rest;
            let from = end.checked_sub(u16::from_le_bytes(*distance).into())?;
            let match_bytes = length(token & 15, &mut stored)? + MATCH_BYTES_MIN;
            let copied = from.min(dictionary.len())..(from + match_bytes).min(dictionary.len());
            kept[copied.clone()].copy_from_slice(&dictionary[copied]);
            end += match_bytes;
        }
    }
}

/// A row on its way into the database.
pub(crate) struct PreparedRow<'a> {
    pub(crate) row: &'a KeyValueRow,
    /// The bytes to store. `None` if the row is not packed.
    pub(crate) stored: Option<Cow<'a, [u8]>>,
    base: Option<RowRevision>,
    /// The number of rows that have this one as their dictionary.
    pub(crate) followers: u64,
}

impl PreparedRow<'_> {
    /// The record for the table `key`. `None` if the row is not packed.
    pub(crate) fn packed(&self) -> Option<PackedRow<'_>> {
        let stored = self.stored.as_deref()?;
        Some(PackedRow {
            encoded_len: self.row.encoded.len(),
            stored_len: stored.len(),
            base: if self.followers > 0 { Some(self.row.revision) } else { self.base },
            inline: if stored.len() <= inline_bytes_max() { stored } else { &[] },
        })
    }
}

/// How another database has stored a large row.
pub(crate) struct Packing {
    pub(crate) stored: Bytes,
    /// The earlier row that is its dictionary.
    pub(crate) base: Option<RowRevision>,
    /// The number of rows that have this one as their dictionary.
    pub(crate) followers: u64,
}

/// As [`prepare`], but rows that have a packing keep it. Their followers may come in later transactions.
pub(crate) fn prepare_imported(rows: &[(KeyValueRow, Option<Packing>)], packed_from: i64) -> Vec<PreparedRow<'_>> {
    let keeps = |row: &KeyValueRow, packing: &Packing| packing.base.unwrap_or(row.revision).main >= packed_from;
    let rows = rows.iter().map(|(row, packing)| (row, packing.as_ref().filter(|packing| keeps(row, packing))));
    let others = rows.clone().filter(|(_, packing)| packing.is_none()).map(|(row, _)| row);
    let mut others = prepare(others, packed_from).into_iter();
    rows.map(|(row, packing)| match packing {
        Some(&Packing { ref stored, base, followers }) => {
            PreparedRow { row, stored: Some(Cow::Borrowed(stored)), base, followers }
        }
        None => others.next().expect("each row without a packing was prepared"),
    })
    .collect()
}

/// The rows of one kind that follow the same decision.
struct Group {
    /// The place of the first row among the prepared ones.
    first: usize,
    places_left: usize,
    compresses: bool,
}

/// Decides how each row of one transaction is stored. Rows below the revision `packed_from` are not packed.
pub(crate) fn prepare<'a>(rows: impl Iterator<Item = &'a KeyValueRow>, packed_from: i64) -> Vec<PreparedRow<'a>> {
    let inline_bytes_max = inline_bytes_max();
    let mut prepared: Vec<PreparedRow<'a>> = Vec::new();
    let mut groups = BTreeMap::<&[u8], Group>::new();
    for row in rows {
        let mut next = PreparedRow { row, stored: None, base: None, followers: 0 };
        let encoded = &row.encoded[..];
        if row.tombstone || encoded.len() <= inline_bytes_max || row.revision.main < packed_from {
            prepared.push(next);
            continue;
        }
        let kind = kind_of(KeyValueRef::parse(encoded).expect("each row was parsed before").key);
        // A base stays until its last follower is compacted. So a small row must not hold a much larger one.
        let fits = |group: &Group| prepared[group.first].row.encoded.len() <= BASE_BYTES_MAX.min(2 * encoded.len());
        let group = groups.get_mut(kind).filter(|group| group.places_left > 0 && (!group.compresses || fits(group)));
        let compressed = match group {
            Some(group) => {
                group.places_left -= 1;
                let base = &mut prepared[group.first];
                let compressed = group.compresses.then(|| compress(encoded, &base.row.encoded)).flatten();
                group.compresses = compressed.is_some();
                if group.compresses {
                    mark!("row_packed_with_a_base");
                    next.base = Some(base.row.revision);
                    base.followers += 1;
                    if base.followers == busy_base_followers() {
                        base.stored = Some(Cow::Borrowed(&base.row.encoded[..]));
                    }
                }
                compressed
            }
            None => {
                let compressed = compress(encoded, &[]);
                let places_left = tunable!("base-followers", FOLLOWERS, 1..=63);
                groups.insert(kind, Group { first: prepared.len(), places_left, compresses: compressed.is_some() });
                compressed
            }
        };
        next.stored = Some(compressed.map_or(Cow::Borrowed(encoded), Cow::Owned));
        prepared.push(next);
    }
    prepared
}

/// `None` unless the compression saves an eighth.
pub(crate) fn compress(encoded: &[u8], dictionary: &[u8]) -> Option<Vec<u8>> {
    let mut compressed = match dictionary {
        [] => lz4_flex::block::compress(encoded),
        _ => lz4_flex::block::compress_with_dict(encoded, dictionary),
    };
    (compressed.len() < encoded.len() - encoded.len() / 8).then(|| {
        compressed.shrink_to_fit();
        compressed
    })
}

/// The key up to its third slash, such as `/registry/pods/`; or up to its last one, if it has fewer.
fn kind_of(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    &key[..slashes.take(3).last().map_or(0, |(place, _)| place + 1)]
}

/// Restores a packed row from its record with inline bytes, as a read of the database does. For fuzzers.
pub fn unpack_inline(record: &[u8], dictionary: &[u8]) -> Option<Vec<u8>> {
    let packed = PackedRow::decode(record).filter(|packed| packed.bytes_in_pieces() == 0)?;
    packed.unpack(Cow::Borrowed(packed.inline), dictionary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_ends_with_the_third_slash_or_the_last() {
        for (key, kind) in [("/registry/pods/a/b", "/registry/pods/"), ("/a/b", "/a/"), ("a/b", "a/"), ("ab", "")] {
            assert_eq!(kind_of(key.as_bytes()), kind.as_bytes());
        }
    }

    #[test]
    fn a_record_that_claims_an_impossible_size_is_refused() {
        let is_taken = |encoded_len, stored_len, inline| {
            let mut record = Vec::new();
            PackedRow { encoded_len, stored_len, base: None, inline }.encode(&mut record);
            PackedRow::decode(&record).is_some()
        };
        assert!(is_taken(510, 2, b"ab"));
        assert!(!is_taken(511, 2, b"ab"));
        assert!(!is_taken(1, 2, b"ab"));
        assert!(!is_taken(9, 3, b"ab"));
        assert!(!is_taken(0, 0, b""));
        assert!(!is_taken(1 << 40, 1 << 40, b""));
    }

    #[test]
    fn the_best_compression_stays_within_the_limit_of_a_record() {
        let zeros = vec![0; 10 << 20];
        for dictionary in [&[][..], &zeros[..BASE_BYTES_MAX]] {
            assert!(compress(&zeros, dictionary).unwrap().len() * EXPANSION_MAX >= zeros.len());
        }
    }
}
