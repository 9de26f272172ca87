//! Initial members of a cluster that was restored from a backup with a raised revision. In some runs the process of
//! each initial member (`cluster::process`) writes these files first, and does not start on an empty disk.
//!
//! The files are those that `etcdutl snapshot restore --bump-revision 1 --mark-compacted` makes of an empty backup:
//! revision 1 has a row without bytes, and everything up to it is compacted. Clients see no difference to a new
//! cluster, so all workloads and checkers apply. But each member must keep that row, count it, and send it in
//! snapshots.

use std::io;
use std::path::Path;

use prost::Message as _;
use quorate_member::{MemberConfig, ids};
use quorate_proto::{raftpb, walpb};
use quorate_raft::wal::{self, Batch, SnapshotPosition, Wal, WalOptions};
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_store::{StoreOptions, import_snapshot};
use quorate_types::{LogIndex, MemberId};

use crate::cluster::bolt_file::{self, Bucket};

/// Everything up to this revision is compacted.
pub(crate) const COMPACTED: i64 = 1;

/// The key of the row at revision 1.
const MADE_UP: &[u8] = b"\0\0\0\0\0\0\0\x01_\0\0\0\0\0\0\0\0";

/// An initial member, and the JSON under which etcd stores it.
struct RestoredMember {
    id: MemberId,
    json: Vec<u8>,
}

/// Writes the database and the log of an initial member, unless both exist. After an error the next call begins anew.
pub fn prepare(rt: &Rt, config: &MemberConfig) -> Result<(), String> {
    let wal_path = config.wal_path();
    let initial = initial(config);
    let applied = initial.len() as u64;
    if wal::exists(rt, &wal_path).map_err(|error| error.to_string())? {
        // The snapshot record is written last, so a log without it is incomplete. A log that cannot be read is left for
        // the member to report.
        let has_record =
            |newest: Option<SnapshotPosition>| newest.is_some_and(|newest| newest.index >= LogIndex(applied));
        if wal::newest_snapshot(rt, &wal_path, LogIndex(u64::MAX)).map_or(true, has_record) {
            return Ok(());
        }
        for name in rt.list_dir(&wal_path).map_err(at(&wal_path))? {
            rt.remove_file(&wal_path.join(name)).map_err(at(&wal_path))?;
        }
    }
    let own = config.initial_cluster.iter().find(|(name, _)| *name == config.name);
    let own = own.map(|(_, urls)| ids::initial_member_id(urls, &config.initial_cluster_token));
    let own = own.ok_or("it is not an initial member")?;
    make_database(rt, config, &initial)?;

    let cluster_id = ids::cluster_id(&initial.iter().map(|member| member.id).collect::<Vec<_>>());
    let metadata = walpb::Metadata { node_id: Some(own.0), cluster_id: Some(cluster_id.0) };
    let hard_state = raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(applied) };
    let batch = Batch { hard_state: Some(hard_state), entries: entries(&initial), sync: true };
    let options = WalOptions { segment_bytes: config.wal_segment_bytes, unsafe_no_fsync: config.unsafe_no_fsync };
    let mut wal =
        Wal::create_with(rt.clone(), &wal_path, metadata, &batch, options).map_err(|error| error.to_string())?;
    // The database holds state that replaying these entries would not produce, so a member that joins needs a snapshot.
    let voters = initial.iter().map(|member| member.id.0).collect();
    let conf_state = Some(raftpb::ConfState { voters, auto_leave: Some(false), ..raftpb::ConfState::default() });
    let record = walpb::Snapshot { index: Some(applied), term: Some(1), conf_state };
    wal.record_snapshot(record).map_err(|error| error.to_string())
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> String {
    let path = path.display().to_string();
    move |error| format!("{path}: {error}")
}

/// The initial members in the order of their ids.
fn initial(config: &MemberConfig) -> Vec<RestoredMember> {
    let member = |(name, urls): &(String, Vec<String>)| {
        let id = ids::initial_member_id(urls, &config.initial_cluster_token);
        let json = serde_json::json!({ "id": id.0, "peerURLs": urls, "name": name });
        RestoredMember { id, json: json.to_string().into_bytes() }
    };
    let mut initial: Vec<RestoredMember> = config.initial_cluster.iter().map(member).collect();
    initial.sort_unstable_by_key(|member| member.id);
    initial
}

/// The first entries of the cluster's log: one for each initial member.
fn entries(initial: &[RestoredMember]) -> Vec<raftpb::Entry> {
    let entry = |(member, index): (&RestoredMember, u64)| {
        let change = raftpb::ConfChange {
            id: None,
            r#type: Some(raftpb::ConfChangeType::ConfChangeAddNode as i32),
            node_id: Some(member.id.0),
            context: Some(member.json.clone().into()),
        };
        raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            term: Some(1),
            index: Some(index),
            data: Some(change.encode_to_vec().into()),
        }
    };
    initial.iter().zip(1..).map(entry).collect()
}

fn make_database(rt: &Rt, config: &MemberConfig, initial: &[RestoredMember]) -> Result<(), String> {
    let (database, backup) = (config.database_path(), config.snap_dir().join("restored.db"));
    rt.create_dir_all(&config.snap_dir()).map_err(at(&config.snap_dir()))?;
    for left_over in [&database, &backup] {
        if rt.exists(left_over).map_err(at(left_over))? {
            rt.remove_file(left_over).map_err(at(left_over))?;
        }
    }
    let file = rt.open(&backup, OpenMode::CreateNew).map_err(at(&backup))?;
    file.write_all_at(&contents(initial), 0).map_err(at(&backup))?;
    drop(file);
    let options = StoreOptions { unsafe_no_fsync: config.unsafe_no_fsync, ..StoreOptions::default() };
    import_snapshot(rt, &backup, &database, &options).map_err(|error| error.to_string())?;
    rt.remove_file(&backup).map_err(at(&backup))?;
    // The directories may be new, so their names must be synced as well.
    for dir in config.snap_dir().ancestors() {
        rt.sync_dir(dir).map_err(at(dir))?;
    }
    Ok(())
}

/// The contents of the file that etcd's tool would write.
fn contents(initial: &[RestoredMember]) -> Vec<u8> {
    let members = initial.iter().map(|member| (member.id.to_string().into_bytes(), member.json.clone()));
    let applied = initial.len() as u64;
    let meta = [
        (b"consistent_index".to_vec(), applied.to_be_bytes().to_vec()),
        (b"scheduledCompactRev".to_vec(), MADE_UP.to_vec()),
        (b"term".to_vec(), 1u64.to_be_bytes().to_vec()),
    ];
    bolt_file::content(&[
        Bucket { name: "key".into(), pairs: [(MADE_UP.to_vec(), Vec::new())].into() },
        Bucket { name: "members".into(), pairs: members.collect() },
        Bucket { name: "meta".into(), pairs: meta.into() },
    ])
}
