//! The key and the size of each row, from which a member adds up the bytes of limited prefixes. Sizes are those that the
//! quota counts. Both walks block on the disk.

use quorate_types::Revision;

use crate::error::StoreError;
use crate::format::ROW_OVERHEAD_BYTES;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::KeyRange;
use crate::row_scan::ScannedRow;
use crate::view::{StoreReader, View};

impl View {
    /// Visits the rows of the keys from `start` to before `end`, history included. Rows that a compaction has hidden are
    /// left out, also if they are not deleted yet. No value is unpacked.
    pub fn visit_sizes(&self, start: &[u8], end: &[u8], mut visit: impl FnMut(&[u8], u64)) -> Result<(), StoreError> {
        let range = KeyRange::from_request(start, end);
        self.index().visit_history(&range, self.compact_revision(), |key, row| {
            let encoded_len = match row {
                Some(row) => self.rows().len_without_caching(row)?,
                None => KeyValueRef { key, ..KeyValueRef::default() }.encoded_len(),
            };
            visit(key, ROW_OVERHEAD_BYTES + encoded_len as u64);
            Ok(())
        })
    }
}

impl StoreReader {
    /// Visits the rows that are newer than `after`, and returns the newest revision. Makes no view.
    pub fn visit_sizes_after(
        &self,
        after: Revision,
        mut visit: impl FnMut(&[u8], u64),
    ) -> Result<Revision, StoreError> {
        let recent = self.recent();
        if recent.revision > after.0 {
            let mut scan = recent.rows.scan_from(after.0 + 1, recent.revision)?;
            let mut pass_on = |row: ScannedRow<'_>| {
                let key = KeyValueRef::parse(row.encoded).unwrap_or_default().key;
                visit(key, ROW_OVERHEAD_BYTES + row.encoded.len() as u64);
            };
            while scan.next(&mut pass_on)?.is_some() {}
        }
        Ok(Revision(recent.revision))
    }
}
