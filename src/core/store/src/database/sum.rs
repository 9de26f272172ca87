//! The sum of the checksums of all rows in a table: `lease` and `v2_node`. An outdated page has rows with valid checksums,
//! and a flipped bit can hide whole rows, so only this sum reveals them. An event never changes, so for `v2_event` the
//! number of rows is enough.
//!
//! These figures are further fields of a record that every flush writes: `alarms` for the leases, and `v2` for the others.
//! So older releases drop them when they write, and the next flush adds them up anew.

use prost::Message as _;
use redb::{Key, ReadableTable, StorageError};

use crate::database::format::{self, META_TABLE};

#[derive(Clone, PartialEq, prost::Message)]
struct SumFields {
    #[prost(fixed64, optional, tag = "9")]
    sum: Option<u64>,
    #[prost(uint64, optional, tag = "10")]
    events: Option<u64>,
}

/// The bytes that are appended to a record.
pub(crate) fn encode(sum: u64, events: Option<u64>) -> Vec<u8> {
    SumFields { sum: Some(sum), events }.encode_to_vec()
}

/// The sum in the payload of a record, if it has one.
pub(crate) fn in_record(payload: &[u8]) -> Option<u64> {
    SumFields::decode(payload).ok()?.sum
}

/// The number of events in the payload of the record `v2`, if it has one.
pub(crate) fn events_in_record(payload: &[u8]) -> Option<u64> {
    SumFields::decode(payload).ok()?.events
}

/// The sum that the record `name` has, if any.
pub(crate) fn stored(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<u64>, StorageError> {
    Ok(meta.get(name)?.and_then(|value| in_record(format::opened(META_TABLE, name.as_bytes(), value.value())?)))
}

/// What the row with this value adds to the sum.
pub(crate) fn of_row(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |checksum| u32::from_le_bytes(*checksum).into())
}

/// Reads all rows, and adds them up.
pub(crate) fn of_table<K: Key + 'static>(table: &impl ReadableTable<K, &'static [u8]>) -> Result<u64, StorageError> {
    table.iter()?.try_fold(0, |sum: u64, row| Ok(sum.wrapping_add(of_row(row?.1.value()))))
}
