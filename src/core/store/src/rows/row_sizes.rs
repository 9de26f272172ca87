//! The key and the size of each row, from which a member adds up the bytes of limited prefixes and of their history.
//! Sizes are those that the quota counts. All walks block on the disk.

use std::ops::ControlFlow;

use quorate_types::Revision;

use crate::database::format::ROW_OVERHEAD_BYTES;
use crate::error::StoreError;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::KeyRange;
use crate::mvcc::revision::RowRevision;
use crate::rows::row_scan::ScannedRow;
use crate::view::{StoreReader, View};

/// The lengths of rows, in 16 bytes each. With those of an earlier walk, a walk reads only the rows that are new.
#[derive(Debug, Default)]
pub struct RowLengths(Vec<(i64, u32, u32)>);

impl RowLengths {
    fn get(&self, row: RowRevision) -> Option<usize> {
        let at = self.0.binary_search_by_key(&(row.main, row.sub), |(main, sub, _)| (*main, *sub)).ok()?;
        Some(self.0[at].2 as usize)
    }
}

/// What a compaction at the newest revision would free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldRevisions {
    /// The size of those rows.
    pub bytes: u64,
    /// The first compaction that frees half of them. `None` if there are none.
    pub half_freed_at: Option<Revision>,
}

impl OldRevisions {
    /// `rows` are sorted, and each has the first compaction that removes it, and its size.
    fn of(mut rows: impl Iterator<Item = (Revision, u64)> + Clone) -> Self {
        let (bytes, mut freed_bytes) = (rows.clone().map(|(_, bytes)| bytes).sum(), 0);
        let half = rows.find(|(_, row_bytes)| {
            freed_bytes += row_bytes;
            2 * freed_bytes >= bytes
        });
        Self { bytes, half_freed_at: half.map(|(gone_at, _)| gone_at) }
    }
}

/// The history of some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixHistory {
    /// All old rows.
    pub all: OldRevisions,
    /// The old rows of the keys that still exist.
    pub overwritten: OldRevisions,
}

impl View {
    /// Measures the history of the keys that begin with `prefix`. Reads no current value.
    pub fn old_revisions(&self, prefix: &[u8]) -> Result<PrefixHistory, StoreError> {
        let end = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
            None => vec![0],
        };
        let mut found = Vec::new();
        let range = KeyRange::from_request(prefix, &end);
        self.index().visit_old_rows(&range, self.compact_revision(), |key, row, gone_at, exists| {
            if gone_at <= self.revision() {
                let encoded_len = match row {
                    Some(row) => self.rows().len_without_caching(row)?,
                    None => KeyValueRef { key, ..KeyValueRef::default() }.encoded_len(),
                };
                found.push((gone_at, ROW_OVERHEAD_BYTES + encoded_len as u64, exists));
            }
            Ok::<_, StoreError>(())
        })?;
        found.sort_unstable();
        let measure = |with_deleted: bool| {
            let rows = found.iter().filter(|(.., exists)| with_deleted || *exists);
            OldRevisions::of(rows.map(|(gone_at, bytes, _)| (*gone_at, *bytes)))
        };
        Ok(PrefixHistory { all: measure(true), overwritten: measure(false) })
    }

    /// Visits the rows of the keys in `ranges`, history included, until `visit` breaks. A range has the keys from its
    /// start to before its end. Rows that a compaction has hidden are left out, also if they are not deleted yet.
    ///
    /// Reads the rows that are not `known`, and unpacks no value. Returns the lengths of the visited rows.
    pub fn visit_sizes(
        &self,
        ranges: &[(&[u8], Vec<u8>)],
        known: &RowLengths,
        mut visit: impl FnMut(&[u8], u64) -> ControlFlow<()>,
    ) -> Result<RowLengths, StoreError> {
        let mut found = Vec::new();
        let mut of_row = |key: &[u8], row: Option<RowRevision>| {
            let encoded_len = match row {
                Some(row) => {
                    let len = known.get(row).map_or_else(|| self.rows().len_without_caching(row), Ok).map_err(Some)?;
                    found.push((row.main, row.sub, u32::try_from(len).expect("the database takes no row of 4 GiB")));
                    len
                }
                None => KeyValueRef { key, ..KeyValueRef::default() }.encoded_len(),
            };
            visit(key, ROW_OVERHEAD_BYTES + encoded_len as u64).continue_value().ok_or(None)
        };
        let mut ranges = ranges.iter().map(|(start, end)| KeyRange::from_request(start, end));
        let walked = ranges.try_for_each(|it| self.index().visit_history(&it, self.compact_revision(), &mut of_row));
        if let Err(Some(error)) = walked {
            return Err(error);
        }
        found.sort_unstable();
        found.shrink_to_fit();
        Ok(RowLengths(found))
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
