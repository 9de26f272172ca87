//! `hashkv`: prints the hash over all keys and their history, and changes no file.

use std::path::{Path, PathBuf};

use quorate_runtime::Rt;
use quorate_store::{HashKv, ReadError, Store, StoreOptions, hash_kv_of_file};
use quorate_types::Revision;
use serde::Serialize;

use crate::directory::stopped::{ClaimedMember, DatabaseKind, Owner, Patience, data_dir_of};
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};
use crate::output::{self, CommandOutput, Format, Out};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HashOutput {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}

impl CommandOutput for HashOutput {
    fn columns(&self) -> Vec<(&'static str, String)> {
        vec![
            ("hash", self.hash.to_string()),
            ("hash revision", self.hash_revision.to_string()),
            ("compact revision", self.compact_revision.to_string()),
        ]
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("Hash", self.hash.to_string()),
            ("Hash revision", self.hash_revision.to_string()),
            ("Compact revision", self.compact_revision.to_string()),
        ]
    }
}

/// Prints the hash of a data directory, of a database in one, or of a snapshot.
pub async fn run(
    rt: &Rt,
    path: &Path,
    wal_dir: Option<PathBuf>,
    revision: i64,
    patience: Patience,
    format: Format,
    out: Out<'_>,
) -> Outcome {
    let is_dir = rt.metadata(path).map_err(Failure::io("stat", path))?.is_dir;
    let above = overlay::read_only(rt);
    let hash = if is_dir && Owner::of(rt, path, None)? == Owner::Quorate {
        let claimed = ClaimedMember::take(&above, path, wal_dir, patience).await?;
        let member = claimed.look(rt)?;
        member.store.reader().view().hash_kv(Revision(revision)).map_err(failed)?
    } else if let Some(data_dir) = data_dir_of(rt, path) {
        let claimed = ClaimedMember::take(&above, &data_dir, None, patience).await?;
        of_file(rt, &claimed.config.database_path(), revision)?
    } else {
        let database = if is_dir { path.join("member/snap/db") } else { path.to_path_buf() };
        super::snapshot::refuse_live(rt, &database)?;
        of_file(rt, &database, revision)?
    };
    let HashKv { hash, hash_revision, compact_revision, .. } = hash;
    let output = HashOutput { hash, hash_revision: hash_revision.0, compact_revision: compact_revision.0 };
    output::print(&output, format, out)
}

/// The hash of a database or a snapshot.
pub fn of_file(rt: &Rt, path: &Path, revision: i64) -> Outcome<HashKv> {
    let hash = match DatabaseKind::of(rt, path)? {
        DatabaseKind::Bolt => {
            super::snapshot::open(rt, path)?;
            hash_kv_of_file(rt, path, Revision(revision))
        }
        DatabaseKind::Redb => {
            let store = Store::open(&overlay::read_only(rt), path, StoreOptions::default())?;
            store.reader().view().hash_kv(Revision(revision))
        }
    };
    hash.map_err(failed)
}

/// Turns a read error into a failure. Drops the prefix `etcdserver: `, because etcdutl reports a refused revision
/// without it.
fn failed(error: ReadError) -> Failure {
    let text = error.to_string();
    Failure::new(text.strip_prefix("etcdserver: ").unwrap_or(&text))
}
