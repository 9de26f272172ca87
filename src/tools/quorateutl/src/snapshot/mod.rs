//! Opens and writes snapshot files, which have the format of etcd's database. The commands `snapshot status` and
//! `snapshot restore` are the submodules.

pub mod checksum;
pub mod encrypted;
pub mod restore;
pub mod status;
#[cfg(test)]
mod tests;
mod with_log;

use std::path::Path;

use quorate_bolt::Reader;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_store::SnapshotSource;

use crate::directory::stopped::{DatabaseKind, data_dir_of};
use crate::disks::progress;
use crate::failure::{Failure, Outcome};

/// Opens a bbolt file.
pub fn open(rt: &Rt, path: &Path) -> Outcome<Reader> {
    if DatabaseKind::of(rt, path)? == DatabaseKind::Redb {
        return Err(Failure::new(format!("{} is a database of Quorate, and no snapshot", path.display())).advise(
            "`quorateutl hashkv` reads it, and `quorateutl snapshot restore --skip-hash-check` makes a member from it",
        ));
    }
    let file = rt.open(path, OpenMode::ReadOnly).map_err(Failure::io("open", path))?;
    Reader::open(file, path).map_err(|error| {
        Failure::new("invalid database").advise(format!(
            "{} is damaged, or no snapshot: use another file that `etcdctl snapshot save` has written ({error})",
            path.display()
        ))
    })
}

/// Returns an error if a running member uses the file. Reads of it would then mix states of different times.
pub fn refuse_live(rt: &Rt, path: &Path) -> Outcome {
    let is_ours = data_dir_of(rt, path).is_some_and(|dir| quorate_member::offline::is_locked(rt, &dir));
    if is_ours || rt.is_locked(path).map_err(Failure::io("open", path))? {
        return Err(Failure::new(format!("{} is in use by a running etcd", path.display()))
            .advise("Save a snapshot with `etcdctl snapshot save`, or stop the etcd first"));
    }
    Ok(())
}

/// The version of etcd that is needed to read the file, if the file says so.
pub fn storage_version(reader: &Reader) -> Outcome<Option<String>> {
    text_in(reader, b"meta", b"storageVersion")
}

/// The value of `wanted` in a small bucket.
pub(crate) fn text_in(reader: &Reader, bucket: &[u8], wanted: &[u8]) -> Outcome<Option<String>> {
    let Some(bucket) = reader.bucket(bucket) else { return Ok(None) };
    for pair in bucket.entries() {
        let (key, value) = pair?;
        if &key[..] == wanted {
            return Ok(Some(String::from_utf8_lossy(&value).into_owned()));
        }
    }
    Ok(None)
}

/// Writes the snapshot into a new file, and syncs it. `what` is the text of the progress bar.
pub fn write(rt: &Rt, source: SnapshotSource, path: &Path, what: &str) -> Outcome {
    let mut export = source.export()?;
    let bar = progress::bar(what, export.len_bytes());
    let file = rt.open(path, OpenMode::CreateNew).map_err(Failure::io("create", path))?;
    let mut at = 0;
    while let Some(chunk) = export.next_chunk()? {
        file.write_all_at(&chunk, at).map_err(Failure::io("write", path))?;
        at += chunk.len() as u64;
        bar.set_position(at);
    }
    file.sync_all().map_err(Failure::io("sync", path))
}
