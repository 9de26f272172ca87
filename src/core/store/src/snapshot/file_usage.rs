//! Counts the keys of a snapshot file or of the database of a stopped etcd by prefix, without importing it.

use std::path::Path;

use quorate_runtime::Rt;
use quorate_types::usage::{UsageQuery, UsageTally};

use super::V2;
use super::file::SnapshotFile;
use crate::error::StoreError;
use crate::v2;
use crate::view::usage::count_row;

/// Counts what a member with these data would count. Reads all rows twice, and needs memory for the key index.
pub fn usage_of_file(rt: &Rt, bolt_file: &Path, query: UsageQuery) -> Result<UsageTally, StoreError> {
    let file = SnapshotFile::open(&**rt, bolt_file)?;
    let compacted = file.meta()?.compact_scheduled;
    let (index, newest) = file.key_index()?;
    let mut tally = UsageTally::new(query);
    tally.revisions = (newest.max(compacted), compacted);
    for row in file.rows() {
        let row = row?;
        count_row(&mut tally, &index, row.revision, &row.encoded);
    }
    for pair in file.pairs(V2) {
        let (key, value) = pair?;
        v2::count_pair(&mut tally, &key, &value).map_err(|what| file.invalid_key(V2, &key, what))?;
    }
    Ok(tally)
}
