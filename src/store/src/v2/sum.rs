//! The sum of the checksums of all rows in `v2_node`. A row is replaced under its key, so an outdated page has rows with
//! valid checksums, and only this sum reveals it.
//!
//! The sum is one more field of the record `v2`. Older releases drop it when they write; the next flush then adds it up anew.

use prost::Message as _;
use redb::{ReadableTable, StorageError};

use crate::format::{self, META_TABLE, V2};

#[derive(Clone, PartialEq, prost::Message)]
struct SumField {
    #[prost(fixed64, optional, tag = "9")]
    sum: Option<u64>,
}

/// The bytes that are appended to the record `v2`.
pub(super) fn encode(sum: u64) -> Vec<u8> {
    SumField { sum: Some(sum) }.encode_to_vec()
}

/// The sum that the table `meta` has, if any.
pub(super) fn stored(meta: &impl ReadableTable<&'static str, &'static [u8]>) -> Result<Option<u64>, StorageError> {
    Ok(meta
        .get(V2)?
        .and_then(|value| SumField::decode(format::opened(META_TABLE, V2.as_bytes(), value.value())?).ok()?.sum))
}

/// What the row with this value adds to the sum.
pub(super) fn of_row(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |checksum| u32::from_le_bytes(*checksum).into())
}

/// Reads all rows, and adds them up.
pub(super) fn of_table(nodes: &impl ReadableTable<&'static [u8], &'static [u8]>) -> Result<u64, StorageError> {
    nodes.iter()?.try_fold(0, |sum: u64, row| Ok(sum.wrapping_add(of_row(row?.1.value()))))
}
