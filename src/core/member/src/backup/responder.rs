//! The member's side of a backup: a background task that looks for a tool's request file, and writes a snapshot into
//! that file. `background` spawns the task.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::disk::{File, OpenMode};
use quorate_runtime::{select, tunable};
use quorate_store::StoreReader;
use quorate_types::{ClusterId, Error};

use super::request_file::{self, CONTENT_OFFSET, SnapshotResult};
use crate::calls::linearizer::Linearizer;
use crate::metrics::DatabaseMetrics;
use crate::services::maintenance::disk_room::DiskRoom;
use crate::services::maintenance::save::{self, SnapshotPiece};
use crate::stopping::StopSignal;

/// Time between two polls for a request.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that serves requests for a backup, one after the other.
pub struct BackupResponder {
    /// Checks that the disk has space for a snapshot. Its worker also writes the snapshot.
    pub disk_room: DiskRoom,
    pub cluster_id: ClusterId,
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
    pub metrics: DatabaseMetrics,
    pub stopping: Arc<StopSignal>,
}

impl BackupResponder {
    /// Runs until the member stops.
    pub async fn run(self) {
        loop {
            select! {
                biased;
                () = self.stopping.asked() => return,
                () = self.disk_room.rt.sleep(tunable!("backup-look-interval", LOOK_INTERVAL, ms = 200..=2_000)) => {}
            }
            // If a request exists and cannot be opened, the tool reports that it gets no response.
            let Ok(file) = self.take_request().await else { continue };
            let response = self.write_snapshot(&file).await;
            match &response {
                Ok(_) => tracing::info!("wrote a snapshot for a backup"),
                Err(error) => tracing::warn!(error, "failed to write a snapshot for a backup"),
            }
            let responding = self.disk_room.on_worker(move |_, _| request_file::write_response(&*file, &response));
            if let Err(error) = responding.await {
                tracing::warn!(%error, "failed to answer the request for a backup");
            }
        }
    }

    async fn take_request(&self) -> io::Result<Arc<dyn File>> {
        let taking = self.disk_room.on_worker(|rt, config| {
            let path = request_file::path(&config.data_dir);
            let file = rt.open(&path, OpenMode::ReadWrite)?;
            rt.remove_file(&path)?;
            Ok(file.into())
        });
        taking.await
    }

    async fn write_snapshot(&self, file: &Arc<dyn File>) -> SnapshotResult {
        self.linearizer.linearize().await.map_err(|error| {
            format!(
                "it cannot confirm that it has all acknowledged writes ({error}). If the quorum is lost, stop the member and \
                 run the command again, or use `quoratectl snapshot save --rescue`"
            )
        })?;
        self.disk_room.check_copy(&self.reader).await?;
        let (DiskRoom { rt, config, .. }, view) = (&self.disk_room, self.reader.view());
        config.audit_own(rt, "Backup", format_args!("revision:{}", view.revision().0));
        let saving = save::save(rt, view, &self.metrics, &self.stopping);
        let mut snapshot = saving.await.map_err(|error| error.to_string())?;
        let mut offset = CONTENT_OFFSET;
        while let Some(piece) = snapshot.next().await {
            let SnapshotPiece::Data(data) = piece.map_err(|error| error.to_string())? else {
                return Ok(self.cluster_id);
            };
            let (file, len_bytes) = (Arc::clone(file), data.len() as u64);
            let writing = self.disk_room.on_worker(move |_, _| file.write_all_at(&data, offset));
            writing.await.map_err(|error| error.to_string())?;
            offset += len_bytes;
        }
        Err(Error::Stopped.to_string())
    }
}
