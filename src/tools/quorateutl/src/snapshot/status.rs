//! `snapshot status`: prints hash, revision, number of keys, size and version of a snapshot. `execute` in `lib.rs` runs
//! the command.

use std::collections::HashSet;
use std::path::Path;

use bytes::Bytes;
use futures_util::future::join;
use indicatif::ProgressBar;
use prost::Message as _;
use quorate_command_line::terminal::wrapped;
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::{Rt, spawn};
use quorate_types::HumanBytes;
use serde::Serialize;

use super::{checksum, restore};
use crate::archive::scratch::Scratch;
use crate::directory::stopped::DatabaseKind;
use crate::disks::progress;
use crate::failure::{Failure, Outcome};
use crate::output::{self, CommandOutput, Format, Out};

/// The length of a row's key, whose first 8 bytes are its revision. The key of a deletion has one byte more.
const ROW_KEY_BYTES: usize = 17;

/// The facts that etcdutl prints about a snapshot.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatus {
    /// A CRC-32C over all buckets.
    hash: u32,
    revision: i64,
    total_key: usize,
    total_size: u64,
    /// Empty if the cluster was older than 3.6.
    version: String,
}

impl CommandOutput for SnapshotStatus {
    fn columns(&self) -> Vec<(&'static str, String)> {
        vec![
            ("hash", format!("{:x}", self.hash)),
            ("revision", self.revision.to_string()),
            ("total keys", self.total_key.to_string()),
            ("total size", HumanBytes(self.total_size).to_string()),
            ("version", self.version.clone()),
        ]
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("Hash", self.hash.to_string()),
            ("Revision", self.revision.to_string()),
            ("Keys", self.total_key.to_string()),
            ("Size", self.total_size.to_string()),
            ("Version", self.version.clone()),
        ]
    }
}

/// Prints the status of the snapshot `path`.
pub async fn run(rt: &Rt, path: &Path, format: Format, out: Out<'_>) -> Outcome {
    let status = read(rt, path).await?;
    // A copy of Quorate's database has checksums of its own. Scripts for etcdutl expect status 0 for one of etcd's.
    if DatabaseKind::of(rt, path)? != DatabaseKind::Redb && !checksum::is_there(rt, path)? {
        eprintln!("{}", wrapped(checksum::UNCHECKED));
    }
    output::print(&status, format, out)
}

/// Reads the whole snapshot. Keeps all its keys in memory, without their values, to count them.
pub async fn read(rt: &Rt, path: &Path) -> Outcome<SnapshotStatus> {
    rt.metadata(path).map_err(Failure::io("stat", path))?;
    super::refuse_live(rt, path)?;
    if DatabaseKind::of(rt, path)? == DatabaseKind::Redb {
        // A copy of `member/snap/db` has the status of the snapshot that a restore makes of it.
        let scratch = Scratch::temporary(rt)?;
        let snapshot = scratch.path.join(restore::EXPORTED);
        return restore::export(&scratch.rt, path, &snapshot).and_then(|()| of_rows(&scratch.rt, &snapshot));
    }
    super::open(rt, path)?;
    // etcdutl does not look at the checksum here, and reports a damaged file as if it were whole.
    let (worker, own_rt, own_path) = (rt.worker("checksum"), rt.clone(), path.to_path_buf());
    let verified =
        spawn::run_on(&*worker, move || checksum::verify_with(&own_rt, &own_path, |_| ProgressBar::hidden()));
    let (verified, status) = join(verified, async { of_rows(rt, path) }).await;
    verified.expect("the worker lives while it is held")?;
    status
}

fn of_rows(rt: &Rt, path: &Path) -> Outcome<SnapshotStatus> {
    let len_bytes = rt.metadata(path).map_err(Failure::io("stat", path))?.len_bytes;
    let bar = progress::bar("reading", len_bytes);
    let reader = super::open(&progress::reading(rt, path, &bar), path)?;
    let mut status = SnapshotStatus {
        total_size: reader.len_bytes(),
        version: super::storage_version(&reader)?.unwrap_or_default(),
        ..SnapshotStatus::default()
    };
    let mut keys: HashSet<Bytes> = HashSet::new();
    let mut add = |bytes: &[u8]| status.hash = crc32c::crc32c_append(status.hash, bytes);
    for (name, bucket) in reader.buckets() {
        add(name);
        for pair in bucket.entries() {
            let (key, value) = pair?;
            add(&key);
            add(&value);
            if name != b"key" {
                continue;
            }
            let revision =
                key.first_chunk().map(|main| i64::from_be_bytes(*main)).filter(|_| key.len() >= ROW_KEY_BYTES);
            let invalid = |what: &str| Failure::new(format!("{}: bucket key: {what}", path.display()));
            status.revision = revision.ok_or_else(|| invalid("a key is not a revision"))?;
            let named = KeyValue::decode(value).map_err(|error| invalid(&error.to_string()))?.key;
            if key.len() > ROW_KEY_BYTES {
                keys.remove(&named);
            } else {
                // A copy, because the original is a part of a whole page.
                keys.insert(Bytes::copy_from_slice(&named));
            }
        }
    }
    status.total_key = keys.len();
    Ok(status)
}
