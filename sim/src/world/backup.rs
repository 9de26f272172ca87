//! Backups of running members, made with the code of the tools. Scenarios (`scenario::calls`) take one, and start a new
//! cluster from it.

use std::error::Error;
use std::path::Path;

use quorate_member::backup::{Backup, SnapshotRequest};
use quorate_member::{MemberConfig, offline};
use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file};
use quorate_types::ClusterId;

/// The path of the snapshot file on a machine's disk, while a backup is taken or restored.
const SNAPSHOT: &str = "/backup.db";

/// A backup that the operator keeps outside all machines.
#[derive(Clone)]
pub struct KeptBackup {
    cluster_id: ClusterId,
    snapshot: Vec<u8>,
}

impl KeptBackup {
    /// Takes a backup of the member that runs on `data_dir`. `rt` is a runtime on its machine.
    pub async fn take(rt: &Rt, data_dir: &Path) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let path = Path::new(SNAPSHOT);
        if rt.exists(path)? {
            rt.remove_file(path)?;
        }
        let cluster_id = SnapshotRequest::create(rt, data_dir).await?.save(path, |_| ()).await?;
        Ok(Self { cluster_id, snapshot: read_file(&**rt, path)? })
    }

    /// Writes the data directory for `config` on an empty disk.
    pub fn restore(&self, rt: &Rt, config: &MemberConfig) -> Result<(), Box<dyn Error + Send + Sync>> {
        let snapshot = Path::new(SNAPSHOT);
        rt.open(snapshot, OpenMode::CreateNew)?.write_all_at(&self.snapshot, 0)?;
        rt.create_dir_all(&config.snap_dir())?;
        Backup { cluster_id: self.cluster_id, snapshot, entries: &[] }.write_member(rt, config)?;
        Ok(offline::sync_names(rt, config)?)
    }
}
