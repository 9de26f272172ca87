//! `snapshot restore`: makes the data directory of a new cluster's member from a snapshot, or from a copy of
//! Quorate's database.
//!
//! The member gets the ids that etcdutl would compute from the same flags. Its log begins with one entry for each
//! member of the new cluster, and with a snapshot record after them. So a member that is added later gets the restored
//! data as a snapshot, because the log does not contain them.

use std::path::{Path, PathBuf};

use quorate_member::offline::{self, BootstrapPlan, plan_restored};
use quorate_member::{MemberConfig, SERVER_VERSION};
use quorate_proto::{raftpb, walpb};
use quorate_raft::wal::{Wal, WalOptions};
use quorate_runtime::{Rt, bug};
use quorate_store::{
    Restoration, Store, StoreOptions, import_restored, member_ids_of_file, position_of_stopped, verify_database,
};
use quorate_types::{LogIndex, Revision, Term, Url};

use super::checksum::{self, Checksum};
use super::encrypted::Decrypted;
use super::with_log;
use crate::directory::files;
use crate::directory::new_dir::NewDir;
use crate::directory::stopped::DatabaseKind;
use crate::disks::{overlay, progress};
use crate::failure::{Failure, Outcome};
use crate::migrate::Release;

/// The flags of `snapshot restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    pub snapshot: PathBuf,
    /// The archive that is restored instead of a snapshot.
    pub archive: Option<String>,
    pub data_dir: PathBuf,
    /// A separate directory for the log.
    pub wal_dir: Option<PathBuf>,
    pub name: String,
    pub initial_cluster: String,
    pub initial_cluster_token: String,
    pub initial_advertise_peer_urls: String,
    pub skip_hash_check: bool,
    /// The files with the private keys, if the snapshot is encrypted.
    pub identity: String,
    /// How much the revision rises now. Without it, the first leader chooses a margin.
    pub revision_bump: Option<u64>,
}

/// The name of a snapshot that a restore makes for itself, in the new directory.
pub const EXPORTED: &str = "restored.db";

/// Restores a snapshot. After an error nothing is left of the new directory.
pub async fn run(rt: &Rt, options: &RestoreOptions) -> Outcome {
    let config = member_config(rt, options)?;
    let bootstrap = plan(rt, &config).await?;
    NewDir::check(rt, &config)?;
    let file = Decrypted::open(rt, &options.snapshot, &options.identity).map_err(Failure::new)?;
    let kind = check_file(rt, &file.path, options.skip_hash_check).map_err(|failure| file.blame(failure))?;

    let new = NewDir::begin(rt, &config)?;
    let exported = config.snap_dir().join(EXPORTED);
    let snapshot = match kind {
        _ if with_log::export(rt, &file.path, kind, &exported).await? => &exported,
        DatabaseKind::Bolt => &file.path,
        DatabaseKind::Redb => export(rt, &file.path, &exported).map(|()| &exported)?,
    };
    let revision = write_member(rt, &config, &bootstrap, new, snapshot, options.revision_bump, 0)?;
    tracing::info!(
        snapshot = %options.snapshot.display(),
        data_dir = %options.data_dir.display(),
        revision = revision.0,
        local_member_id = %bootstrap.own,
        cluster_id = %bootstrap.cluster_id,
        "restored snapshot"
    );
    Ok(())
}

/// The settings of the new member.
pub fn member_config(rt: &Rt, options: &RestoreOptions) -> Outcome<MemberConfig> {
    let peer_urls = Url::parse_list(&options.initial_advertise_peer_urls).map_err(Failure::new)?;
    let config = MemberConfig {
        wal_dir: options.wal_dir.clone(),
        initial_cluster: Url::parse_cluster(&options.initial_cluster).map_err(Failure::new)?,
        initial_cluster_token: options.initial_cluster_token.clone(),
        advertise_peer_urls: peer_urls.iter().map(Url::to_string).collect(),
        ..MemberConfig::single(&options.name, &options.data_dir, "", "")
    };
    Ok(offline::fit(rt, config))
}

/// Computes the ids of the new cluster.
pub async fn plan(rt: &Rt, config: &MemberConfig) -> Outcome<BootstrapPlan> {
    plan_restored(rt, config).await.map_err(|error| match error {
        quorate_member::StartError::NameNotFound { .. } => Failure::new(error).advise(
            "Give --initial-cluster too: it lists all members of the new cluster as name=peer-url, and this one must be \
             among them",
        ),
        error => error.into(),
    })
}

/// Writes the database and the log of the new member, and finishes its directory. Returns its revision.
/// `highest` is the highest revision in the archive that is restored.
pub fn write_member(
    rt: &Rt,
    config: &MemberConfig,
    bootstrap: &BootstrapPlan,
    new: NewDir<'_>,
    snapshot: &Path,
    revision_bump: Option<u64>,
    highest: i64,
) -> Outcome<Revision> {
    check_version(rt, snapshot)?;
    let (revision, conf_state) =
        write_database(rt, bootstrap, snapshot, &config.database_path(), revision_bump.unwrap_or(0))?;
    if revision_bump == Some(0) {
        files::write(rt, &offline::keeps_revisions_marker(config), b"")?;
    }
    let (entries, is_bumped) = (position_of_stopped(rt, snapshot)?.index.0, revision_bump.is_some());
    let note = offline::RecoveryNote::Restored { entries, highest, is_bumped };
    note.write(rt, config).map_err(Failure::io("write in", &config.member_dir()))?;
    let old_ids = member_ids_of_file(rt, snapshot)?;
    files::remove(rt, &config.snap_dir().join(EXPORTED))?;
    write_log(rt, bootstrap, conf_state, &config.wal_path(), config.wal_segment_bytes)?;
    new.finish()?;
    if old_ids.len() > 1 && bootstrap.stored_members().iter().any(|member| old_ids.contains(&member.id)) {
        tracing::warn!(
            "the restored cluster has the ids of the cluster that the snapshot is from. If a member of that cluster comes \
             back with its old data, it is accepted and can undo the restore. Restore on every member, or restore again \
             with an --initial-cluster-token that was never used"
        );
    }
    Ok(revision)
}

/// Writes the database of a new member from a snapshot. Returns its revision and its voters.
pub fn write_database(
    rt: &Rt,
    bootstrap: &BootstrapPlan,
    snapshot: &Path,
    database: &Path,
    revision_bump: u64,
) -> Outcome<(Revision, raftpb::ConfState)> {
    let members = bootstrap.stored_members();
    let index = LogIndex(bootstrap.batch().entries.len() as u64);
    let restoration = Restoration { members, index, term: Term(1), revision_bump };
    let len_bytes = rt.metadata(snapshot).map_err(Failure::io("stat", snapshot))?.len_bytes;
    let bar = progress::bar("restoring", len_bytes);
    let reading = progress::reading(rt, snapshot, &bar);
    let imported = import_restored(&reading, snapshot, database, &restoration, &StoreOptions::default())?;
    Ok((imported.revision, imported.conf_state))
}

/// Writes the log that belongs to the database of [`write_database`].
pub fn write_log(
    rt: &Rt,
    bootstrap: &BootstrapPlan,
    conf_state: raftpb::ConfState,
    dir: &Path,
    segment_bytes: u64,
) -> Outcome {
    let metadata = walpb::Metadata { node_id: Some(bootstrap.own.0), cluster_id: Some(bootstrap.cluster_id.0) };
    let (first, options) = (bootstrap.batch(), WalOptions { segment_bytes, ..WalOptions::default() });
    let mut wal = Wal::create_with(rt.clone(), dir, metadata, &first, options)?;
    if !bug!("restored-log-looks-complete") {
        wal.record_snapshot(walpb::Snapshot {
            index: Some(first.entries.len() as u64),
            term: Some(1),
            conf_state: Some(conf_state),
        })?;
    }
    Ok(())
}

/// Refuses a file that is damaged or in use.
fn check_file(rt: &Rt, path: &Path, skip_hash_check: bool) -> Outcome<DatabaseKind> {
    if rt.metadata(path).map_err(Failure::io("open", path))?.is_dir {
        return Err(Failure::io("read", path)(std::io::ErrorKind::IsADirectory.into()));
    }
    super::refuse_live(rt, path)?;
    let kind = DatabaseKind::of(rt, path)?;
    if !skip_hash_check && checksum::verify(rt, path)? == Checksum::Missing {
        return Err(Failure::new("snapshot missing hash but --skip-hash-check=false").advise(
            "The file was cut off, is no snapshot, or was copied from a data directory. Only in the last case use \
             --skip-hash-check",
        ));
    }
    if kind == DatabaseKind::Bolt {
        super::open(rt, path)?;
    }
    Ok(kind)
}

/// Writes the snapshot of a copy of Quorate's database. The member may have written to it during the copy.
pub fn export(rt: &Rt, database: &Path, snapshot: &Path) -> Outcome {
    let store = open_verified(rt, database)?;
    if store.durable_index() == LogIndex(0) {
        return Err(Failure::new(format!("{} is empty: its member had not written to it yet", database.display()))
            .advise("Copy the whole data directory instead, with `quorateutl backup`"));
    }
    super::write(rt, store.reader().view().snapshot_source(), snapshot, "reading")
}

/// Opens a database of Quorate, after reading all of it. Changes stay in memory.
pub(super) fn open_verified(rt: &Rt, database: &Path) -> Outcome<Store> {
    let damaged = |what: &dyn std::fmt::Display| {
        Failure::new(format!("{} is no whole database: {what}", database.display()))
            .advise("Copy it again while its member is stopped, or use `quoratectl snapshot save`")
    };
    let above = overlay::read_only(rt);
    if let Some(fault) = verify_database(&above, database).map_err(|error| damaged(&error))?.first() {
        return Err(damaged(fault));
    }
    Store::open(&above, database, StoreOptions::default()).map_err(|error| damaged(&error))
}

/// Refuses a snapshot that a later release has written.
pub fn check_version(rt: &Rt, path: &Path) -> Outcome {
    match super::storage_version(&super::open(rt, path)?)? {
        Some(version) if Release::of(&version) > Release::of(SERVER_VERSION) => Err(Failure::new(format!(
            "the snapshot is of version {version}, and this program knows versions up to {SERVER_VERSION}"
        ))
        .advise("Restore it with a newer release")),
        _ => Ok(()),
    }
}
