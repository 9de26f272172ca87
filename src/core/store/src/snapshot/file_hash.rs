//! Computes `HashKV` over a snapshot file or the database of a stopped etcd, without importing it.

use std::path::Path;

use quorate_runtime::Rt;
use quorate_types::{Error, LeaseId, Revision};

use super::file::SnapshotFile;
use crate::error::{ReadError, StoreError};
use crate::hash_kv::{CountedRows, HashKv, HashPurpose, add_row, empty_sum};
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::{IndexBuilder, IndexRow, KeyIndex, KeyMetadata};

/// Returns the hash up to `revision`, which a member with these data would return. Revision 0 is the current one. Reads
/// all rows twice, and needs memory for the key index.
pub fn hash_kv_of_file(rt: &Rt, bolt_file: &Path, revision: Revision) -> Result<HashKv, ReadError> {
    let file = SnapshotFile::open(&**rt, bolt_file)?;
    let compacted = file.meta()?.compact_scheduled;
    let (index, newest) = file.key_index()?;
    let current = newest.max(compacted);
    let hash_revision = if revision.0 == 0 { current } else { revision.0 };
    if hash_revision < compacted {
        return Err(Error::Compacted.into());
    }
    if hash_revision > current {
        return Err(Error::FutureRev.into());
    }
    let mut counted = CountedRows::new(&index, HashPurpose::Request, compacted, hash_revision);
    let mut hash = empty_sum();
    for row in file.rows() {
        let row = row?;
        if row.revision.main <= hash_revision && counted.count(row.revision) {
            hash = add_row(hash, row.revision, row.tombstone, &row.encoded);
        }
    }
    Ok(HashKv {
        hash,
        hash_revision: Revision(hash_revision),
        compact_revision: Revision(compacted),
        current_revision: Revision(current),
    })
}

impl SnapshotFile<'_> {
    /// Reads all rows. Returns their index, and the newest revision among them, which is at least 1.
    pub(super) fn key_index(&self) -> Result<(KeyIndex, i64), StoreError> {
        let (mut builder, mut newest) = (IndexBuilder::default(), 1);
        for row in self.rows() {
            let row = row?;
            let fields = KeyValueRef::parse(&row.encoded).expect("the row was checked");
            let (create, version, lease) = (fields.create_revision, fields.version, LeaseId(fields.lease));
            let written = (!row.tombstone).then_some(KeyMetadata { create, version, lease });
            builder.push(IndexRow { key: fields.key, row: row.revision, written });
            newest = row.revision.main.max(newest);
        }
        Ok((builder.finish(), newest))
    }
}
