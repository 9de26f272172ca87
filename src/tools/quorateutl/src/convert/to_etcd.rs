//! Reads the data directory of a stopped member of Quorate, and writes the files of etcd: its database, its log, and
//! the Raft snapshot with which etcd begins to read the log.
//!
//! etcd has no keys of the v2 API, so none may be left. The index and the history of the v2 store stay in a bucket that
//! etcd ignores, and entries about v2 keys are wrapped as for a peer. So a conversion back loses nothing.

use std::path::Path;
use std::sync::Arc;

use prost::Message as _;
use quorate_member::offline::{self, NewLog, StoppedMember};
use quorate_proto::{raftpb, snappb};
use quorate_raft::transport::{EtcdVersion, PeerProgram};
use quorate_raft::wal::WalOptions;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_store::{Command, Member, View};
use quorate_types::Revision;

use super::peers::Incompatible;
use super::{ConvertOptions, DatabaseHashes, Identity, NewFiles, Source, compare, to_v3, v2_keys};
use crate::directory::stopped::ClaimedMember;
use crate::failure::{Failure, Outcome};
use crate::migrate::Release;
use crate::{hashkv, snapshot};

/// A stopped member of Quorate.
pub struct QuorateMember {
    /// The state in the database.
    view: Arc<View>,
    /// The state after the last committed entry.
    newest: Arc<View>,
    /// Its entries are those that the database lacks.
    member: StoppedMember,
    identity: Identity,
    drops_v2: bool,
    /// The version to which the cluster is lowered.
    lowered_to: Option<Release>,
    /// Keeps a member from starting on the directory.
    _claimed: ClaimedMember,
}

impl QuorateMember {
    /// Locks and reads the directory. Changes nothing.
    pub async fn open(rt: &Rt, options: &ConvertOptions) -> Outcome<Self> {
        let claimed = ClaimedMember::take(rt, &options.data_dir, options.wal_dir.clone(), options.patience).await?;
        offline::check_finished(rt, &claimed.config)?;
        let mut member = claimed.look(rt)?;
        member.check_log_end(&claimed.config)?;
        let ((applied, applied_term), view) = (member.store.applied(), member.store.reader().view());
        if applied.0 == 0 {
            return Err(Failure::new("the database of this member does not contain any entry yet").advise(RUN_ONCE));
        }
        let (id, cluster, last) = (member.id, member.cluster_id, member.last_index());
        member.entries.retain(|entry| entry.index() > applied.0);
        if member.entries.iter().any(offline::is_raise) {
            return Err(Failure::new("the log ends with an entry that etcd cannot read").advise(RUN_ONCE));
        }
        let committed = member.entries.partition_point(|entry| entry.index() <= member.hard_state.commit());
        for entry in &member.entries[..committed] {
            to_v3::apply(&mut member.store, entry)?;
        }
        member.store.publish();
        let newest = member.store.reader().view();
        let count = v2_keys_of_clients(&newest);
        if count > 0 && !options.drops_v2 {
            let what =
                format!("this cluster has {count} files and directories of the v2 API, which etcd would not have");
            return Err(Failure::new(what).advise(
                "Delete them while the cluster runs (`quoratectl ls --recursive` lists them, except hidden keys and the \
                 users of the v2 API), or give --drop-v2. Nothing was changed",
            ));
        }
        let present = newest.cluster_version().and_then(Release::of);
        let lowered_to = options.target.filter(|target| present.is_none_or(|present| *target < present));
        if lowered_to.is_some() && !member.entries.iter().all(is_read_by_all) {
            let what = "the log ends with entries that an older etcd may not be able to read";
            return Err(Failure::new(what).advise(RUN_ONCE));
        }
        let identity = Identity { member: id, cluster, applied, applied_term, last };
        Ok(Self { view, newest, member, identity, drops_v2: options.drops_v2, lowered_to, _claimed: claimed })
    }

    /// The version that the cluster has in the new files.
    fn version(&self) -> Option<Release> {
        self.lowered_to.or_else(|| Release::of(self.newest.downgrade_target().or(self.newest.cluster_version())?))
    }

    /// The end of the log, as etcd can read it.
    fn entries(&self) -> Vec<raftpb::Entry> {
        let mut entries = self.member.entries.clone();
        for entry in &mut entries {
            match v2_keys::command(entry) {
                Ok(Command::V2(_)) if self.drops_v2 => entry.data = None,
                Ok(Command::V2(_)) => PeerProgram::STRICTEST.adapt(std::slice::from_mut(entry)),
                _ => {}
            }
        }
        // An etcd 3.5 has published its name in the old form. The cluster keeps its version as long as that name counts.
        let Release(major, minor) = self.version().unwrap_or(Release(3, 0));
        PeerProgram::Etcd(EtcdVersion::new(major.into(), minor.into())).adapt(&mut entries);
        entries
    }
}

/// The number of files and directories of the v2 API, without a hidden key that releases up to 0.4.0 wrote, and its
/// directory.
fn v2_keys_of_clients(view: &View) -> u64 {
    let own = ["/2/guarded", "/2"].into_iter().filter(|path| view.v2_get(path, false, 0).is_ok());
    view.v2_key_count().unwrap_or(0).saturating_sub(own.count() as u64)
}

const RUN_ONCE: &str = "Start the member once, so that it applies its log, and stop it again. Nothing was changed";

/// True if every etcd from 3.4 on applies the entry.
fn is_read_by_all(entry: &raftpb::Entry) -> bool {
    let Ok(Command::Request(request)) = v2_keys::command(entry) else { return true };
    let is_about_keys = request.put.is_some() || request.txn.is_some() || request.delete_range.is_some();
    let is_about_leases =
        request.lease_grant.is_some() || request.lease_revoke.is_some() || request.lease_checkpoint.is_some();
    is_about_keys || is_about_leases || request.compaction.is_some() || request.alarm.is_some()
}

impl Source for QuorateMember {
    fn identity(&self) -> Identity {
        self.identity
    }

    fn members(&self) -> &[Member] {
        self.newest.members()
    }

    fn incompatible(&self) -> Option<Incompatible> {
        self.lowered_to.map(|_| Incompatible::Quorate)
    }

    fn database_bytes(&self) -> u64 {
        self.view.db_size_in_use_bytes()
    }

    fn successor(&self) -> String {
        self.version().map_or_else(|| "etcd".to_owned(), |version| format!("etcd {version} or newer"))
    }

    fn write(&self, rt: &Rt, new: &NewFiles, log: WalOptions) -> Outcome<DatabaseHashes> {
        let (Self { view, identity, .. }, database) = (self, new.snap.join("db"));
        let mut source = view.snapshot_source();
        if self.drops_v2 {
            source = source.without_v2();
        }
        if let Some(version) = self.lowered_to {
            source = source.with_cluster_version(&format!("{version}.0")).map_err(Failure::new)?;
        }
        write_raft_snapshot(rt, &new.snap, *identity, view, source.membership_v2_json())?;
        snapshot::write(rt, source, &database, "converting")?;
        let (hard_state, conf_state) = (self.member.hard_state, view.conf_state().clone());
        NewLog { identity: *identity, hard_state, conf_state, entries: &self.entries() }.write(rt, &new.wal, log)?;
        compare(rt, &database, None, view)?;
        Ok(DatabaseHashes { before: Some(view.hash_kv(Revision(0))?), after: hashkv::of_file(rt, &database, 0)? })
    }
}

/// Writes the snapshot with which etcd begins to read the log.
fn write_raft_snapshot(rt: &Rt, dir: &Path, identity: Identity, view: &View, v2_store: Vec<u8>) -> Outcome {
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(view.conf_state().clone()),
        index: Some(identity.applied.0),
        term: Some(identity.applied_term.0),
    };
    let snapshot = raftpb::Snapshot { data: Some(v2_store.into()), metadata: Some(metadata) }.encode_to_vec();
    let framed = snappb::Snapshot { crc: Some(crc32c::crc32c(&snapshot)), data: Some(snapshot.into()) };
    let path = dir.join(format!("{:016x}-{:016x}.snap", identity.applied_term.0, identity.applied.0));
    let file = rt.open(&path, OpenMode::CreateNew).map_err(Failure::io("create", &path))?;
    let written = file.write_all_at(&framed.encode_to_vec(), 0).and_then(|()| file.sync_all());
    written.map_err(Failure::io("write", &path))
}
