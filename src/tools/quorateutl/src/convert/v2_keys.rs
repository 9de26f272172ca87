//! Rebuilds the keys of the v2 API from etcd's last Raft snapshot and the log after it, because etcd's database does
//! not have them.

use std::path::Path;

use prost::Message as _;
use quorate_member::offline::LoggedRequest;
use quorate_proto::raftpb;
use quorate_raft::wal::{LoggedRecord, SnapshotPosition, visit_records};
use quorate_runtime::Rt;
use quorate_store::v2::V2Replay;
use quorate_store::{Command, Membership};
use quorate_types::LogIndex;

use crate::etcd_files::snap_file::SnapFile;
use crate::failure::{Failure, Outcome};

/// The keys of the v2 API in a Raft snapshot, and the position of that snapshot.
pub struct SnapshotKeys {
    pub position: SnapshotPosition,
    pub keys: V2Replay,
    /// The size of the snapshot.
    pub bytes: u64,
}

/// Returns the keys in the newest snapshot up to the entry `at_most`. Without a snapshot, the log begins with the first
/// entry.
pub fn in_snapshot(rt: &Rt, snap_dir: &Path, wal_dir: &Path, at_most: LogIndex) -> Outcome<SnapshotKeys> {
    let warn = |what: &str| tracing::warn!("{what}");
    let Some(snapshot) = SnapFile::newest(rt, snap_dir, wal_dir, at_most, &warn)? else {
        return Ok(SnapshotKeys { position: SnapshotPosition::START, keys: V2Replay::default(), bytes: 0 });
    };
    let SnapFile { path, position, conf_state, data } = snapshot;
    let mut keys = match data.is_empty() {
        // A snapshot of etcd 3.7 has no keys of the v2 API.
        true => V2Replay::default(),
        false => V2Replay::from_snapshot(&data).map_err(|what| {
            Failure::new(format!("{} has keys of the v2 API that cannot be converted: {what}", path.display())).advise(
                "Delete or shorten such keys while etcd runs, or restore the file from a backup. Nothing was changed",
            )
        })?,
    };
    keys.keep_learners(&conf_state);
    Ok(SnapshotKeys { position, keys, bytes: data.len() as u64 })
}

/// Applies entries to the keys of the v2 API. Raft must have committed them.
pub fn apply<'a>(replay: &mut V2Replay, entries: impl Iterator<Item = &'a raftpb::Entry>) -> Outcome {
    for entry in entries {
        replay.apply(&command(entry)?).map_err(|what| {
            Failure::new(format!("entry {} of the log cannot be converted: {what}", entry.index()))
                .advise("Delete this key while etcd runs, and try again. Nothing was changed")
        })?;
    }
    Ok(())
}

/// Returns the members after those of `entries` that `commit` covers.
pub fn members_after(membership: Membership, entries: &[raftpb::Entry], commit: u64) -> Outcome<Membership> {
    let mut replay = V2Replay::of_members(membership);
    let committed = entries.iter().take_while(|entry| entry.index() <= commit);
    apply(&mut replay, committed.filter(|entry| !matches!(command(entry), Ok(Command::V2(_)))))?;
    Ok(replay.membership().clone())
}

/// Decodes an entry.
pub fn command(entry: &raftpb::Entry) -> Outcome<Command> {
    let data = entry.data.clone().unwrap_or_default();
    let invalid = |error: prost::DecodeError| {
        Failure::new(format!("entry {} of the log cannot be read: {error}", entry.index()))
            .advise("Replace this member, or restore a snapshot. Nothing was changed")
    };
    if data.is_empty() {
        return Ok(Command::Empty);
    }
    if entry.r#type() != raftpb::EntryType::EntryNormal {
        let change = raftpb::ConfChange::decode(data).map_err(invalid)?;
        return Ok(Command::ConfChange { change, conf_state: raftpb::ConfState::default() });
    }
    Ok(match LoggedRequest::decode(data).map_err(invalid)? {
        LoggedRequest::V3(request) => Command::Request(request),
        LoggedRequest::V2(request) => Command::V2(request),
    })
}

/// True if an entry writes a key of the v2 API.
pub fn is_write(entry: &raftpb::Entry) -> bool {
    let is_put = |request: &quorate_proto::etcdserverpb::Request| matches!(request.method.as_str(), "PUT" | "POST");
    matches!(command(entry), Ok(Command::V2(request)) if is_put(&request))
}

/// Estimates the date of the entry `at`, in nanoseconds since 1970. Uses the last `SYNC` entry up to `at`, or else the
/// first `SYNC` entry after it.
pub fn date_at(rt: &Rt, wal_dir: &Path, at: LogIndex) -> Outcome<Option<i64>> {
    let (mut before, mut after) = (None, None);
    visit_records(rt, wal_dir, |record| {
        if let LoggedRecord::Entry(entry) = record
            && let Ok(Command::V2(request)) = command(&entry)
            && request.method == "SYNC"
        {
            match entry.index() <= at.0 {
                true => before = Some(request.time),
                false => after = after.or(Some(request.time)),
            }
        }
    })?;
    Ok(before.or(after))
}
