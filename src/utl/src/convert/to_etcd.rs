//! Reads the data directory of a stopped member of Quorate, and writes the files of etcd: its database, its log, and
//! the Raft snapshot with which etcd begins to read the log. `convert` calls it for `--to etcd`.

use std::path::Path;

use prost::Message as _;
use quorate_member::offline::{NewLog, StoppedMember};
use quorate_proto::{raftpb, snappb};
use quorate_raft::wal::WalOptions;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_store::View;
use quorate_types::Revision;

use super::{DatabaseHashes, Identity, Source};
use crate::failure::{Failure, Outcome};
use crate::stopped::{ClaimedMember, Patience};
use crate::{hashkv, snapshot};

/// A stopped member of Quorate.
pub struct QuorateMember {
    /// Keeps a member from starting on the directory.
    _claimed: ClaimedMember,
    member: StoppedMember,
}

impl QuorateMember {
    /// Locks and reads the directory. Changes nothing.
    pub async fn open(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>, patience: Patience) -> Outcome<Self> {
        let claimed = ClaimedMember::take(rt, data_dir, wal_dir.map(Path::to_path_buf), patience).await?;
        let member = claimed.look(rt)?;
        member.check_log_end(&claimed.config)?;
        if member.store.durable_index().0 == 0 {
            return Err(Failure::new("the database of this member does not contain any entry yet")
                .advise("Start the member once, so that it applies its log, and stop it again. Nothing was changed"));
        }
        if member.store.reader().view().v2_key_count().is_some() {
            return Err(Failure::new(
                "this cluster has keys of the v2 API, which members of etcd 3.6 and later cannot read",
            )
            .advise(
                "Save a snapshot and restore it with etcdutl for a new cluster, which then has all keys except those. \
                     Nothing was changed",
            ));
        }
        Ok(Self { _claimed: claimed, member })
    }
}

impl Source for QuorateMember {
    fn identity(&self) -> Identity {
        let (applied, applied_term) = self.member.store.applied();
        let (member, cluster) = (self.member.id, self.member.cluster_id);
        Identity { member, cluster, applied, applied_term, last: self.member.last_index() }
    }

    fn database_bytes(&self) -> u64 {
        self.member.store.reader().view().db_size_in_use_bytes()
    }

    fn successor(&self) -> String {
        let view = self.member.store.reader().view();
        match view.downgrade_target().or(view.cluster_version()) {
            Some(version) => format!("etcd {} or newer", version.strip_suffix(".0").unwrap_or(version)),
            None => "etcd".to_owned(),
        }
    }

    fn write(&self, rt: &Rt, dir: &Path, wal: &Path) -> Outcome<DatabaseHashes> {
        let snap = dir.join("snap");
        rt.create_dir_all(&snap).map_err(Failure::io("mkdir", &snap))?;
        let identity = self.identity();
        let view = self.member.store.reader().view();
        let database = snap.join("db");

        snapshot::write(rt, &view, &database, "converting")?;

        write_raft_snapshot(rt, &snap, identity, &view)?;

        let after_applied = self.member.entries.partition_point(|entry| entry.index() <= identity.applied.0);
        let log = NewLog {
            identity,
            hard_state: self.member.hard_state,
            conf_state: view.conf_state().clone(),
            entries: &self.member.entries[after_applied..],
        };
        log.write(rt, wal, WalOptions::default())?;
        for dir in [&snap, dir] {
            rt.sync_dir(dir).map_err(Failure::io("sync", dir))?;
        }
        Ok(DatabaseHashes { before: Some(view.hash_kv(Revision(0))?), after: hashkv::of_file(rt, &database, 0)? })
    }
}

/// Writes the snapshot with which etcd begins to read the log.
fn write_raft_snapshot(rt: &Rt, dir: &Path, identity: Identity, view: &View) -> Outcome {
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(view.conf_state().clone()),
        index: Some(identity.applied.0),
        term: Some(identity.applied_term.0),
    };
    let snapshot =
        raftpb::Snapshot { data: Some(view.membership_v2_json().into()), metadata: Some(metadata) }.encode_to_vec();
    let framed = snappb::Snapshot { crc: Some(crc32c::crc32c(&snapshot)), data: Some(snapshot.into()) };
    let path = dir.join(format!("{:016x}-{:016x}.snap", identity.applied_term.0, identity.applied.0));
    let file = rt.open(&path, OpenMode::CreateNew).map_err(Failure::io("create", &path))?;
    let written = file.write_all_at(&framed.encode_to_vec(), 0).and_then(|()| file.sync_all());
    written.map_err(Failure::io("write", &path))
}
