//! Finds and reads etcd's Raft snapshots: the files `member/snap/*.snap`. Up to etcd 3.5 they contain all keys of the
//! v2 API.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::{raftpb, snappb};
use quorate_raft::wal::{LoggedRecord, SnapshotPosition, visit_records};
use quorate_runtime::Rt;
use quorate_runtime::disk::read_file;
use quorate_types::{LogIndex, Term};

use crate::failure::{Failure, Outcome};

/// A Raft snapshot in a file.
pub struct SnapFile {
    pub path: PathBuf,
    pub position: SnapshotPosition,
    pub conf_state: raftpb::ConfState,
    /// The v2 store as JSON.
    pub data: Bytes,
}

impl SnapFile {
    /// The newest snapshot up to the entry `at_most` that is intact and has a record in the log. After a crash, the log
    /// can lack the record of the newest file. `log` receives a line for each file that is skipped, with the reason.
    pub fn newest(
        rt: &Rt,
        snap_dir: &Path,
        wal_dir: &Path,
        at_most: LogIndex,
        log: &dyn Fn(&str),
    ) -> Outcome<Option<Self>> {
        let mut names = rt.list_dir(snap_dir).map_err(Failure::io("open", snap_dir))?;
        names.retain(|name| name.ends_with(".snap"));
        names.sort_unstable();
        rt.list_dir(wal_dir).map_err(Failure::io("open", wal_dir))?;
        let mut known = Vec::new();
        visit_records(rt, wal_dir, |record| {
            if let LoggedRecord::Snapshot(snapshot) = record {
                known.push(SnapshotPosition::of(&snapshot));
            }
        })?;
        for path in names.iter().rev().map(|name| snap_dir.join(name)) {
            let file = read_file(&**rt, &path).map_err(Failure::io("read", &path))?;
            match Self::read(&path, &file) {
                Some(found) if found.position.index > at_most => {}
                Some(found) if known.contains(&found.position) => return Ok(Some(found)),
                Some(_) => log(&format!("ignoring {}, which the log does not mention", path.display())),
                None => log(&format!("ignoring {}, which is damaged", path.display())),
            }
        }
        Ok(None)
    }

    /// Decodes a file. `None` if it is damaged.
    fn read(path: &Path, file: &[u8]) -> Option<Self> {
        let snappb::Snapshot { crc, data } = snappb::Snapshot::decode(file).ok()?;
        let data = data.filter(|data| crc == Some(crc32c::crc32c(data)))?;
        let raftpb::Snapshot { data, metadata } = raftpb::Snapshot::decode(data).ok()?;
        let metadata = metadata?;
        Some(Self {
            path: path.to_path_buf(),
            position: SnapshotPosition { index: LogIndex(metadata.index()), term: Term(metadata.term()) },
            conf_state: metadata.conf_state.unwrap_or_default(),
            data: data.unwrap_or_default(),
        })
    }
}
