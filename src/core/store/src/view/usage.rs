//! Counts the store's rows for `quoratectl du`.

use quorate_types::usage::UsageTally;

use crate::database::format::ROW_OVERHEAD_BYTES;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::KeyIndex;
use crate::mvcc::revision::RowRevision;

/// Counts a row of the v3 API. `index` knows the current row of each key.
pub(crate) fn count_row(tally: &mut UsageTally, index: &KeyIndex, revision: RowRevision, encoded: &[u8]) {
    let key = KeyValueRef::parse(encoded).unwrap_or_default().key;
    // A restore that raises the revision leaves a row without a key.
    if !key.is_empty() {
        let is_live = || index.get(key).is_some_and(|current| current.row == revision);
        tally.add_v3(key, ROW_OVERHEAD_BYTES + encoded.len() as u64, is_live);
    }
}
