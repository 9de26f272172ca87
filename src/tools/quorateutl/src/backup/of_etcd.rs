//! Copies the data directory of an etcd, as `etcdctl backup` did in versions up to 3.5.
//!
//! The copy is the newest Raft snapshot and the log after it, with new ids. So a member that starts on it with
//! `--force-new-cluster` is the first member of another cluster, and never disturbs the old cluster. Entries about
//! members are replaced by empty ones. The keys of the v3 API are copied only with `with_v3`.
//!
//! etcd may run meanwhile. Only the v3 keys need its database, which is locked until etcd stops.

use std::path::{Path, PathBuf};

use prost::Message;
use quorate_bolt::{PAGE_BYTES, Planner, Reader, Writer};
use quorate_member::MemberConfig;
use quorate_member::offline::{Identity, NewLog};
use quorate_proto::raftpb;
use quorate_raft::wal::{SnapshotPosition, Wal, WalOptions};
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_types::{ClusterId, LogIndex, MemberId, Quoted};

use crate::directory::files;
use crate::directory::new_dir::NewDir;
use crate::directory::stopped::{locked, runs_on};
use crate::disks::overlay;
use crate::etcd_files::old_log;
use crate::etcd_files::snap_file::SnapFile;
use crate::failure::{Failure, Outcome};

/// The buckets of etcd's database that describe the old cluster.
const MEMBERSHIP: [&[u8]; 3] = [b"cluster", b"members", b"members_removed"];
const META: &[u8] = b"meta";
const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// Raft's configuration, in `meta`. etcd 3.5 and newer write it.
const CONF_STATE: &[u8] = b"confState";

/// The source, the destination and the options of a copy of etcd's data directory.
pub struct EtcdBackup<'a> {
    /// The data directory of the etcd.
    pub data_dir: &'a Path,
    /// The directory of its log.
    pub wal_dir: PathBuf,
    /// The new directories.
    pub new: &'a MemberConfig,
    /// Whether to copy the keys of the v3 API.
    pub with_v3: bool,
    /// Receives messages for the operator, for example one for each entry that is left out.
    pub log: &'a dyn Fn(&str),
}

/// Copies etcd's data directory into the new directories, with new ids.
pub async fn run(rt: &Rt, request: EtcdBackup<'_>) -> Outcome {
    let EtcdBackup { data_dir, wal_dir, new, with_v3, log } = request;
    check_empty(rt, &new.snap_dir())?;
    let snap_dir = data_dir.join("member/snap");
    // The log may be in use. On the read-only overlay, opening it changes nothing.
    let above = overlay::read_only(rt);
    old_log::pad(&above, &wal_dir)?;
    let snapshot = SnapFile::newest(&above, &snap_dir, &wal_dir, LogIndex(u64::MAX), log)?;
    let from = snapshot.as_ref().map_or(SnapshotPosition::START, |snapshot| snapshot.position);
    let (_, recovered) = Wal::open(above, &wal_dir, from, from.index, WalOptions::default())?;
    let (mut entries, hard_state) = (recovered.entries, recovered.hard_state);
    leave_out(&mut entries, with_v3, log);

    let database = snap_dir.join("db");
    let lock = match with_v3 {
        true => Some(lock_database(rt, &database, log).await?),
        false => None,
    };
    let new_dir = NewDir::begin(rt, new)?;
    if let Some(SnapFile { path, .. }) = &snapshot {
        let copy = new.snap_dir().join(path.file_name().unwrap_or_default());
        files::copy(rt, path, &copy, |_| ())?;
    }
    let new_database = new.snap_dir().join("db");
    match with_v3 {
        true => {
            let file = rt.open(&database, OpenMode::ReadOnly).map_err(Failure::io("open", &database))?;
            let reader = Reader::open(file, &database)?;
            write_database(rt, &new_database, |visit| visit_data(&reader, visit))?;
        }
        false => {
            let commit = hard_state.commit().max(from.index.0).to_be_bytes();
            write_database(rt, &new_database, |visit| {
                visit(DatabasePart::Bucket(META))?;
                visit(DatabasePart::Pair(CONSISTENT_INDEX, &commit))
            })?;
        }
    }
    drop(lock);
    let last = LogIndex(entries.last().map_or(from.index.0, raftpb::Entry::index));
    let (member, cluster) = (MemberId(rt.random_u64()), ClusterId(rt.random_u64()));
    let identity = Identity { member, cluster, applied: from.index, applied_term: from.term, last };
    let conf_state = snapshot.map(|snapshot| snapshot.conf_state).unwrap_or_default();
    NewLog { identity, hard_state, conf_state, entries: &entries }.write(rt, &new.wal_path(), WalOptions::default())?;
    rt.sync_dir(&new.snap_dir()).map_err(Failure::io("sync", &new.snap_dir()))?;
    new_dir.finish()
}

/// The fields of a v2 request in the log that decide whether it is copied.
#[derive(Clone, PartialEq, Message)]
struct V2RequestFields {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
}

/// Stands for a message whose content is ignored. Only its presence matters.
#[derive(Clone, PartialEq, Message)]
struct AnyMessage {}

/// The fields of a request in the log that decide whether it is copied. A request of the v2 API is either logged by
/// itself, or wrapped in this message.
#[derive(Clone, PartialEq, Message)]
struct RequestFields {
    #[prost(message, optional, tag = "2")]
    v2: Option<V2RequestFields>,
    #[prost(message, optional, tag = "100")]
    header: Option<AnyMessage>,
    /// The name and the URLs of a member, since etcd 3.5.
    #[prost(message, optional, tag = "1301")]
    attributes: Option<AnyMessage>,
}

/// Empties the entries about the old cluster's members, and those of the v3 API unless `with_v3` is set. Reports each
/// emptied entry to `log`. The other entries lose their tokens and passwords.
pub fn leave_out(entries: &mut [raftpb::Entry], with_v3: bool, log: &dyn Fn(&str)) {
    for entry in entries {
        if let Some(what) = left_out(entry, with_v3) {
            log(&what);
            (entry.r#type, entry.data) = (Some(raftpb::EntryType::EntryNormal as i32), None);
        }
        let without_credentials = |data| quorate_member::offline::without_credentials(data, LogIndex(entry.index()));
        if let Some(redacted) = entry.data.as_ref().and_then(without_credentials) {
            entry.data = Some(redacted.data.into());
        }
    }
}

/// The message for an entry that is not copied. `None` if the entry is copied.
fn left_out(entry: &raftpb::Entry, with_v3: bool) -> Option<String> {
    if entry.r#type() != raftpb::EntryType::EntryNormal {
        return Some("ignoring EntryConfChange raft entry".into());
    }
    let data = entry.data();
    let (v2, request) = match RequestFields::decode(data) {
        Ok(request) => (request.v2.clone(), request),
        Err(_) => (V2RequestFields::decode(data).ok(), RequestFields::default()),
    };
    match v2 {
        Some(V2RequestFields { method, path }) if method == "PUT" && is_member_attributes(&path) => {
            Some(format!("ignoring member attribute update on {path}"))
        }
        Some(_) => None,
        None if request.attributes.is_some() => Some("ignoring cluster_member_attr_set".into()),
        None if with_v3 || request.header.is_none() => None,
        None => Some("ignoring v3 raft entry".into()),
    }
}

/// True for `/0/members/ID/attributes`.
fn is_member_attributes(path: &str) -> bool {
    let id = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    id.is_some_and(|id| (1..=16).contains(&id.len()) && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Waits until etcd has released its database.
async fn lock_database(
    rt: &Rt,
    database: &Path,
    log: &dyn Fn(&str),
) -> Outcome<Box<dyn quorate_runtime::disk::FileLock>> {
    let attempt = || match rt.lock_exclusive(database) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(Failure::io("open", database)(error)),
    };
    if let Some(lock) = attempt()? {
        return Ok(lock);
    }
    log(&format!("waiting to acquire lock on {}", database.display()));
    locked(rt, None, attempt).await?.ok_or_else(|| runs_on(database))
}

/// A part of a database, in the order of the file.
enum DatabasePart<'a> {
    Bucket(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
}

type Visit<'a> = &'a mut dyn FnMut(DatabasePart<'_>) -> Outcome;

/// Visits all buckets and pairs, except those that describe the old cluster.
fn visit_data(reader: &Reader, visit: Visit<'_>) -> Outcome {
    for (name, bucket) in reader.buckets().filter(|(name, _)| !MEMBERSHIP.contains(name)) {
        visit(DatabasePart::Bucket(name))?;
        for pair in bucket.entries() {
            let (key, value) = pair?;
            if (name, &key[..]) != (META, CONF_STATE) {
                visit(DatabasePart::Pair(&key, &value))?;
            }
        }
    }
    Ok(())
}

/// Writes a database. `pieces` is called twice, and must visit the same buckets and pairs each time.
fn write_database(rt: &Rt, path: &Path, pieces: impl Fn(Visit<'_>) -> Outcome) -> Outcome {
    let mut planner = Planner::new(PAGE_BYTES);
    pieces(&mut |piece| {
        match piece {
            DatabasePart::Bucket(name) => planner.bucket(name.len()),
            DatabasePart::Pair(key, value) => planner.pair(key.len(), value.len()),
        }
        Ok(())
    })?;
    let file = rt.open(path, OpenMode::CreateNew).map_err(Failure::io("create", path))?;
    let mut writer = Writer::new(planner.finish());
    let mut at = 0;
    let mut save = |writer: &mut Writer| -> Outcome {
        while let Some(chunk) = writer.pop_chunk() {
            file.write_all_at(&chunk, at).map_err(Failure::io("write", path))?;
            at += chunk.len() as u64;
        }
        Ok(())
    };
    pieces(&mut |piece| {
        let written = match piece {
            DatabasePart::Bucket(name) => writer.bucket(name),
            DatabasePart::Pair(key, value) => writer.pair(key, value),
        };
        written.map_err(Failure::new)?;
        save(&mut writer)
    })?;
    writer.finish().map_err(Failure::new)?;
    save(&mut writer)?;
    file.sync_all().map_err(Failure::io("sync", path))
}

/// Refuses a directory that has snapshots already, with etcdctl's text.
fn check_empty(rt: &Rt, snap_dir: &Path) -> Outcome {
    let names = rt.list_dir(snap_dir).unwrap_or_default();
    if names.is_empty() {
        return Ok(());
    }
    let shown = snap_dir.display().to_string();
    let names: Vec<String> = names.iter().map(|name| Quoted(name).to_string()).collect();
    let reason = format!("expected {} to be empty, got [{}]", Quoted(&shown), names.join(" "));
    Err(Failure::new(format!("failed creating backup snapshot dir {shown}: {reason}")))
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};

    use super::*;

    fn entry(data: Vec<u8>) -> raftpb::Entry {
        raftpb::Entry { r#type: Some(0), data: Some(data.into()), ..raftpb::Entry::default() }
    }

    fn v2(method: &str, path: &str) -> raftpb::Entry {
        entry(V2RequestFields { method: method.into(), path: path.into() }.encode_to_vec())
    }

    #[test]
    fn a_login_is_copied_without_its_token() {
        let login = |token: &str| {
            let mut request = InternalRaftRequest::default();
            token.clone_into(&mut request.authenticate.insert(Default::default()).simple_token);
            entry(request.encode_to_vec())
        };
        let mut entries = [login("canary")];
        leave_out(&mut entries, true, &|_| {});
        assert_eq!(entries, [login("")]);
    }

    #[test]
    fn entries_about_members_are_left_out() {
        let change = raftpb::Entry { r#type: Some(1), ..raftpb::Entry::default() };
        assert_eq!(left_out(&change, true).unwrap(), "ignoring EntryConfChange raft entry");
        let attributes = "/0/members/8e9e05c52164694d/attributes";
        let text = format!("ignoring member attribute update on {attributes}");
        assert_eq!(left_out(&v2("PUT", attributes), true), Some(text));
        for (method, path) in [
            ("PUT", "/1/a"),
            ("PUT", "/1/0/members/1/x/attributes"),
            ("POST", "/1/a"),
            ("DELETE", "/1/a"),
            ("QGET", "/1"),
            ("SYNC", ""),
            ("PUT", "/0/members/xyz/attributes"),
        ] {
            assert_eq!(left_out(&v2(method, path), false), None, "{method} {path}");
        }
        assert_eq!(left_out(&entry(Vec::new()), false), None);
    }

    #[test]
    fn v3_requests_are_copied_only_if_wanted() {
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        let header = Some(RequestHeader { id: 7, ..RequestHeader::default() });
        let put = entry(InternalRaftRequest { header, put: Some(put), ..Default::default() }.encode_to_vec());
        assert_eq!((left_out(&put, true), left_out(&put, false)), (None, Some("ignoring v3 raft entry".into())));
    }
}
