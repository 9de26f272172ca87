//! etcd's `HashKV`: a hash over the rows up to a revision. Members compare it to detect that their data differ.
//!
//! The hash is a CRC-32C over the word `key`, and then over key and value of each counted row, as they are in etcd's
//! file and in the order of writing. Members delete compacted rows at different times, and the hash must not depend on
//! that. With C as the compacted revision and R as the requested one, these rows count:
//!
//! - Above C and up to R: all rows, including those that were overwritten since.
//! - Up to C: the rows that are still the newest of a live key at R. A tombstone at C never counts, because some
//!   versions of etcd keep it and some do not.
//!
//! If no key is live at R, etcd counts all rows up to C that its file still has. After the compaction at C is complete,
//! these are the newest rows of the keys that were live at C. Here exactly those rows count, even before the compaction
//! is complete.
//!
//! etcd also computes this hash at each compaction: R is then the revision of that compaction, and C the revision of
//! the compaction before. In that case, a tombstone written exactly at R counts as a live key when etcd checks whether
//! any key is live. etcd remembers the ten newest of these hashes, and responds to a later request for such a revision
//! from memory, with the old C. So members can be compared although some have compacted since. See `compaction_hashes`.

pub(crate) mod compaction_hashes;

use quorate_types::Revision;

use crate::error::StoreError;
use crate::hash_kv::compaction_hashes::DueHash;
use crate::mvcc::index::KeyIndex;
use crate::mvcc::revision::RowRevision;
use crate::rows::Rows;
use crate::rows::row_scan::RowScan;
use crate::snapshot::SnapshotRowKey;

/// The response to a `HashKV` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C.
    pub hash: u32,
    /// The revision that was hashed.
    pub hash_revision: Revision,
    /// The compacted revision with which the hash was computed; -1 if there was none.
    pub compact_revision: Revision,
    /// The newest revision of the view.
    pub current_revision: Revision,
}

/// A hash that a compaction has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionHash {
    /// The CRC-32C.
    pub hash: u32,
    /// The revision of the compaction.
    pub hash_revision: Revision,
    /// The revision of the compaction before; -1 if there was none.
    pub compact_revision: Revision,
    /// True if that revision has deleted the last key. A member that has not compacted yet then counts other rows.
    pub follows_last_key: bool,
}

/// What a hash is for. The rules differ if no key is live at its revision; see the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashPurpose {
    Request,
    Compaction,
}

/// A hash that is being computed. It owns its data, so any worker can continue it.
pub(crate) struct HashComputation {
    index: KeyIndex,
    rows: Rows,
    purpose: HashPurpose,
    compacted: i64,
    revision: i64,
    /// Created by the first step and not by `new`, because creating it walks through the whole index.
    scan: Option<HashScan>,
}

/// Hashes the rows of one view, a slice at a time. It never responds from the memory of compactions.
pub struct RowHasher(pub(crate) HashComputation);

impl RowHasher {
    /// Hashes about `budget_bytes` more bytes. Returns the hash once it is complete.
    pub fn step(&mut self, budget_bytes: usize) -> Result<Option<u32>, StoreError> {
        Ok(self.0.step(budget_bytes)?.map(|complete| complete.hash))
    }
}

struct HashScan {
    rows: RowScan,
    counted: CountedRows,
    sum: u32,
}

/// Tells which rows count. It must be asked about all rows in their order.
pub(crate) struct CountedRows {
    compacted: i64,
    /// The counted rows up to the compacted revision, in order, from the next one on.
    kept: std::vec::IntoIter<RowRevision>,
    next_kept: Option<RowRevision>,
}

impl CountedRows {
    /// The rows that count for a hash at `revision`, if everything below `compacted` is compacted.
    pub(crate) fn new(index: &KeyIndex, purpose: HashPurpose, compacted: i64, revision: i64) -> Self {
        let revision = Revision(revision);
        let has_living = match purpose {
            HashPurpose::Request => index.keep_at(revision).next().is_some(),
            HashPurpose::Compaction => index.compaction_keep_at(revision).next().is_some(),
        };
        let tell_by = if has_living { revision } else { Revision(compacted) };
        let mut kept: Vec<_> = index.keep_at(tell_by).filter(|row| row.main <= compacted).collect();
        kept.sort_unstable();
        let mut kept = kept.into_iter();
        let next_kept = kept.next();
        Self { compacted, kept, next_kept }
    }

    /// True if the row counts.
    pub(crate) fn count(&mut self, row: RowRevision) -> bool {
        if row.main > self.compacted {
            return true;
        }
        while self.next_kept.is_some_and(|next| next < row) {
            self.next_kept = self.kept.next();
        }
        // Tombstones are never among the kept rows.
        self.next_kept == Some(row)
    }
}

/// Adds a row to a hash.
pub(crate) fn add_row(sum: u32, revision: RowRevision, tombstone: bool, encoded: &[u8]) -> u32 {
    let key = SnapshotRowKey::new(revision, tombstone);
    crc32c::crc32c_append(crc32c::crc32c_append(sum, key.bytes()), encoded)
}

/// The hash before the first row.
pub(crate) fn empty_sum() -> u32 {
    crc32c::crc32c(b"key")
}

impl HashComputation {
    /// A hash over the rows up to `revision`, with the compacted revision `compacted`.
    pub(crate) fn new(index: &KeyIndex, rows: &Rows, purpose: HashPurpose, compacted: i64, revision: i64) -> Self {
        Self { index: index.clone(), rows: rows.clone(), purpose, compacted, revision, scan: None }
    }

    /// The hash that the compaction `due` leaves.
    pub(crate) fn of_compaction(index: &KeyIndex, rows: &Rows, due: DueHash) -> Self {
        Self::new(index, rows, HashPurpose::Compaction, due.before, due.at)
    }

    /// Computes the whole hash.
    pub(crate) fn all(mut self) -> Result<CompactionHash, StoreError> {
        Ok(self.step(usize::MAX)?.expect("a step without a limit completes the hash"))
    }

    fn begin(&self) -> Result<HashScan, StoreError> {
        let counted = CountedRows::new(&self.index, self.purpose, self.compacted, self.revision);
        Ok(HashScan { rows: self.rows.scan(self.revision)?, counted, sum: empty_sum() })
    }

    /// Hashes about `budget_bytes` more bytes. Returns the hash once it is complete.
    pub(crate) fn step(&mut self, budget_bytes: usize) -> Result<Option<CompactionHash>, StoreError> {
        let compacted = self.compacted;
        if self.scan.is_none() {
            self.scan = Some(self.begin()?);
        }
        let scan = self.scan.as_mut().expect("set above");
        let mut seen_bytes = 0;
        while seen_bytes < budget_bytes {
            let HashScan { rows, counted, sum } = scan;
            let row_bytes = rows.next(|row| {
                if counted.count(row.revision) {
                    *sum = add_row(*sum, row.revision, row.tombstone, row.encoded);
                }
                row.encoded.len() + size_of::<RowRevision>()
            })?;
            let Some(row_bytes) = row_bytes else {
                let at = Revision(self.revision);
                return Ok(Some(CompactionHash {
                    hash: *sum,
                    hash_revision: at,
                    compact_revision: Revision(compacted),
                    follows_last_key: self.index.keep_at(at).next().is_none()
                        && self.index.compaction_keep_at(at).next().is_some(),
                }));
            };
            seen_bytes += row_bytes;
        }
        Ok(None)
    }
}
