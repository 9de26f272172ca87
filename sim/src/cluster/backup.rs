//! Backups of running members, made with the code of the tools. Scenarios take one, and start a new cluster from it.

use std::error::Error;
use std::path::Path;

use quorate_member::backup::{Backup, SnapshotRequest};
use quorate_member::{MemberConfig, offline};
use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file, remove_all};
use quorate_store::View;
use quorate_types::ClusterId;
use sha2::{Digest as _, Sha256};

use crate::cluster::tools;

/// The path of the snapshot file on a machine's disk, while a backup is taken or restored.
const SNAPSHOT: &str = "/backup.db";

/// A backup that the operator keeps outside all machines.
#[derive(Clone)]
pub struct KeptBackup {
    cluster_id: ClusterId,
    pub(super) snapshot: Vec<u8>,
    /// `None` restores it as `quoratectl backup` does.
    as_snapshot: Option<SnapshotRestore>,
}

/// How an operator runs `quorateutl snapshot restore`.
#[derive(Clone)]
pub struct SnapshotRestore {
    /// The members of the new cluster, each as `name=url`.
    pub members: Vec<String>,
    /// The value of `--bump-revision`.
    pub bump: Option<u64>,
    /// True if the last page of the file is missing.
    pub is_cut_short: bool,
    /// The new cluster's token. `None` takes that of the members' settings.
    pub token: Option<&'static str>,
}

impl KeptBackup {
    /// Takes a backup of the member that runs on `data_dir`. `rt` is a runtime on its machine.
    pub async fn take(rt: &Rt, data_dir: &Path) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let path = Path::new(SNAPSHOT);
        if rt.exists(path)? {
            rt.remove_file(path)?;
        }
        let cluster_id = SnapshotRequest::create(rt, data_dir).await?.save(path, |_| ()).await?;
        Ok(Self { cluster_id, snapshot: read_file(&**rt, path)?, as_snapshot: None })
    }

    /// The backup of a state. `None` if a read fails.
    pub(crate) fn of(view: &View) -> Option<Self> {
        let (mut export, mut snapshot) = (view.snapshot().ok()?, Vec::new());
        while let Some(chunk) = export.next_chunk().ok()? {
            snapshot.extend_from_slice(&chunk);
        }
        Some(Self { cluster_id: ClusterId(0), snapshot, as_snapshot: None })
    }

    /// This backup in the form of a file of `quoratectl snapshot save`, which ends with its hash.
    pub(crate) fn as_snapshot(&self, restore: SnapshotRestore) -> Self {
        let mut snapshot = [&self.snapshot[..], &Sha256::digest(&self.snapshot)].concat();
        if restore.is_cut_short {
            snapshot.truncate(snapshot.len() - 4096);
        }
        Self { cluster_id: self.cluster_id, snapshot, as_snapshot: Some(restore) }
    }

    /// The backup in a file of `snapshot save`.
    pub fn saved(mut file: Vec<u8>) -> Self {
        file.truncate(file.len().saturating_sub(Sha256::output_size()));
        Self { cluster_id: ClusterId(0), snapshot: file, as_snapshot: None }
    }

    /// The content of `file`, and the words of `quorateutl` that make the member of `config` from it.
    pub fn restore_command(&self, file: &Path, config: &MemberConfig) -> (&[u8], Vec<String>) {
        let urls = config.advertise_peer_urls.join(",");
        let members = self.as_snapshot.as_ref().map(|restore| restore.members.join(","));
        let token = self.as_snapshot.as_ref().and_then(|restore| restore.token);
        let mut words = vec![
            "snapshot".to_owned(),
            "restore".to_owned(),
            file.display().to_string(),
            format!("--data-dir={}", config.data_dir.display()),
            format!("--name={}", config.name),
            format!("--initial-cluster={}", members.unwrap_or_else(|| format!("{}={urls}", config.name))),
            format!("--initial-cluster-token={}", token.unwrap_or(&config.initial_cluster_token)),
            format!("--initial-advertise-peer-urls={urls}"),
        ];
        words.extend(config.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
        match self.as_snapshot {
            None => words.push("--skip-hash-check".to_owned()),
            Some(SnapshotRestore { bump: None, .. }) => {}
            Some(SnapshotRestore { bump: Some(bump), .. }) => {
                words.extend([format!("--bump-revision={bump}"), format!("--mark-compacted={}", bump > 0)]);
            }
        }
        (&self.snapshot, words)
    }

    /// Writes the data directory for `config`, on a disk that is empty or has an earlier attempt.
    pub fn restore(&self, rt: &Rt, config: &MemberConfig) -> Result<(), Box<dyn Error + Send + Sync>> {
        let snapshot = Path::new(SNAPSHOT);
        remove_all(&**rt, snapshot)?;
        rt.open(snapshot, OpenMode::CreateNew)?.write_all_at(&self.snapshot, 0)?;
        if self.as_snapshot.is_some() {
            let words = self.restore_command(snapshot, config).1;
            let words = Vec::from_iter(words.iter().map(String::as_str));
            let restored = tools::command(rt, &words).or_else(|error| {
                if !error.to_string().contains("not empty") {
                    return Err(error);
                }
                // The earlier attempt had written everything. The operator cannot know that, and moves it away.
                config.wal_dir.iter().chain([&config.data_dir]).try_for_each(|dir| tools::discard(rt, dir))?;
                tools::command(rt, &words)
            });
            restored.map_err(|error| error.to_string())?;
            return Ok(remove_all(&**rt, snapshot)?);
        }
        rt.create_dir_all(&config.snap_dir())?;
        Backup { cluster_id: self.cluster_id, snapshot, entries: &[] }.write_member(rt, config)?;
        Ok(offline::sync_names(rt, config)?)
    }
}
