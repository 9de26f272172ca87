//! `snapshot restore`: makes the data directory of a new cluster's member from a snapshot. `execute` in `lib.rs` runs
//! the command.
//!
//! The member gets the ids that etcdutl would compute from the same flags. Its log begins with one entry for each
//! member of the new cluster, and with a snapshot record after them. So a member that is added later gets the restored
//! data as a snapshot, because the log does not contain them.

use std::path::{Path, PathBuf};

use quorate_member::offline::{self, plan_restored};
use quorate_member::{MemberConfig, SERVER_VERSION};
use quorate_proto::walpb;
use quorate_raft::wal::{Wal, WalOptions};
use quorate_runtime::Rt;
use quorate_store::{Restoration, StoreOptions, import_restored};
use quorate_types::{LogIndex, Term, Url};

use super::checksum::{self, Checksum};
use crate::failure::{Failure, Outcome};
use crate::migrate::Release;
use crate::new_dir::NewDir;
use crate::progress;

/// The flags of `snapshot restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreOptions {
    pub snapshot: PathBuf,
    pub data_dir: PathBuf,
    /// A separate directory for the log.
    pub wal_dir: Option<PathBuf>,
    pub name: String,
    pub initial_cluster: String,
    pub initial_cluster_token: String,
    pub initial_advertise_peer_urls: String,
    pub skip_hash_check: bool,
    /// How much the revision rises; 0 if it stays.
    pub revision_bump: u64,
}

/// Restores a snapshot. After an error nothing is left of the new directory.
pub async fn run(rt: &Rt, options: &RestoreOptions) -> Outcome {
    let peer_urls = Url::parse_list(&options.initial_advertise_peer_urls).map_err(Failure::new)?;
    let config = MemberConfig {
        wal_dir: options.wal_dir.clone(),
        initial_cluster: Url::parse_cluster(&options.initial_cluster).map_err(Failure::new)?,
        initial_cluster_token: options.initial_cluster_token.clone(),
        advertise_peer_urls: peer_urls.iter().map(Url::to_string).collect(),
        ..MemberConfig::single(&options.name, &options.data_dir, "", "")
    };
    let config = offline::fit(rt, config);
    let founding = plan_restored(rt, &config).await.map_err(|error| match error {
        quorate_member::StartError::NameNotFound { .. } => Failure::new(error).advise(
            "Give --initial-cluster too: it lists all members of the new cluster as name=peer-url, and this one must be \
             among them",
        ),
        error => error.into(),
    })?;
    NewDir::check(&config)?;
    check_snapshot(rt, &options.snapshot, options.skip_hash_check)?;

    let new = NewDir::begin(rt, &config)?;
    let first = founding.batch();
    let restoration = Restoration {
        members: founding.stored_members(),
        index: LogIndex(first.entries.len() as u64),
        term: Term(1),
        revision_bump: options.revision_bump,
    };
    let len_bytes = rt.metadata(&options.snapshot).map_err(Failure::io("stat", &options.snapshot))?.len_bytes;
    let bar = progress::bar("restoring", len_bytes);
    let reading = progress::reading(rt, &options.snapshot, &bar);
    let database = config.database_path();
    let imported = import_restored(&reading, &options.snapshot, &database, &restoration, &StoreOptions::default())?;

    let metadata = walpb::Metadata { node_id: Some(founding.own.0), cluster_id: Some(founding.cluster_id.0) };
    let wal_options = WalOptions { segment_bytes: config.wal_segment_bytes, ..WalOptions::default() };
    let mut wal = Wal::create_with(rt.clone(), &config.wal_path(), metadata, &first, wal_options)?;
    wal.record_snapshot(walpb::Snapshot {
        index: Some(restoration.index.0),
        term: Some(restoration.term.0),
        conf_state: Some(imported.conf_state),
    })?;
    drop(wal);
    new.finish()?;
    tracing::info!(
        snapshot = %options.snapshot.display(),
        data_dir = %options.data_dir.display(),
        revision = imported.revision.0,
        local_member_id = %founding.own,
        cluster_id = %founding.cluster_id,
        "restored snapshot"
    );
    Ok(())
}

/// Refuses a damaged snapshot, and one that a later release has written.
fn check_snapshot(rt: &Rt, path: &Path, skip_hash_check: bool) -> Outcome {
    if rt.metadata(path).map_err(Failure::io("open", path))?.is_dir {
        return Err(Failure::io("read", path)(std::io::ErrorKind::IsADirectory.into()));
    }
    super::refuse_live(path)?;
    if !skip_hash_check && checksum::verify(rt, path)? == Checksum::Missing {
        return Err(Failure::new("snapshot missing hash but --skip-hash-check=false").advise(
            "The file was cut off, is no snapshot, or was copied from a data directory. Only in the last case use \
             --skip-hash-check",
        ));
    }
    match super::storage_version(&super::open(rt, path)?)? {
        Some(version) if Release::of(&version) > Release::of(SERVER_VERSION) => Err(Failure::new(format!(
            "the snapshot is of version {version}, and this program knows versions up to {SERVER_VERSION}"
        ))
        .advise("Restore it with a newer release")),
        _ => Ok(()),
    }
}
