//! etcd's hash over the whole database file: a CRC-32C over the name of each bucket and its pairs, in order.
//!
//! Some data may differ between members with the same state, and are left out: the position in the log, and the version
//! of the file layout (etcd `server/storage/schema/bucket.go`, `DefaultIgnores`).

use super::{BUCKETS, CONSISTENT_INDEX, KEY, META, STORAGE_VERSION, SnapshotRowKey, StateWithoutRows, TERM};
use crate::error::StoreError;
use crate::rows::Rows;

const LEFT_OUT: [&str; 3] = [CONSISTENT_INDEX, TERM, STORAGE_VERSION];

/// Computes etcd's hash over the whole state. Reads every row.
pub(crate) fn hash(state: &StateWithoutRows, rows: &Rows) -> Result<u32, StoreError> {
    let mut hash = 0;
    let mut add = |bytes: &[u8]| hash = crc32c::crc32c_append(hash, bytes);
    for name in BUCKETS {
        add(name.as_bytes());
        for (key, value) in state.pairs(name, rows.compact_finished()) {
            if name == META && LEFT_OUT.iter().any(|left_out| left_out.as_bytes() == key) {
                continue;
            }
            add(&key);
            add(&value);
        }
        if name == KEY {
            let mut scan = rows.scan(state.revision)?;
            let mut row = |row: crate::rows::row_scan::ScannedRow<'_>| {
                add(SnapshotRowKey::new(row.revision, row.tombstone).bytes());
                add(row.encoded);
            };
            while scan.next(&mut row)?.is_some() {}
        }
    }
    Ok(hash)
}
