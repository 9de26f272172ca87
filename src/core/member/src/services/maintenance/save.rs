//! Snapshots for operators: the whole state of one view, as a file in the format of etcd's database, followed by its
//! SHA-256.
//!
//! A task reads the file's pieces from the disk as the client takes them, at most `PIECES_AHEAD` ahead. So a slow
//! client costs no memory. But the database cannot reuse old pages while the snapshot is read. The API bounds that for its
//! clients, and any other reader that takes no piece for `STALL_LIMIT` gets no more.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::spawn::{self, Worker, WorkerGone};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{Rt, clock, select, tunable};
use quorate_store::{ReadError, SnapshotExport, SnapshotSource, StoreError, View};
use quorate_types::Error;
use sha2::{Digest as _, Sha256};

use crate::metrics::DatabaseMetrics;
use crate::stopping::StopSignal;

/// The longest time for which a client may take no piece.
const STALL_LIMIT: Duration = Duration::from_secs(300);

/// How many pieces are read before the client takes them.
const PIECES_AHEAD: usize = 2;

/// A snapshot that is being sent to a client.
pub struct SavedSnapshot {
    /// The length of the file.
    pub len_bytes: u64,
    /// The version that the cluster speaks, once that is known.
    pub cluster_version: Option<String>,
    pieces: mpsc::Receiver<Result<SnapshotPiece, ReadError>>,
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotPiece {
    /// The next bytes of the file.
    Data(Bytes),
    /// The SHA-256 of the whole file. Nothing comes after it.
    Digest(Bytes),
}

impl SavedSnapshot {
    /// The next piece. `None` after the last one, or if the client took too long.
    pub async fn next(&mut self) -> Option<Result<SnapshotPiece, ReadError>> {
        self.pieces.recv().await
    }
}

/// Makes a snapshot of `view`. Reads every row once before it returns; the pieces are read as the client takes them.
///
/// # Errors
/// `Stopped`, or the error of a read from the disk.
pub async fn save(
    rt: &Rt,
    view: Arc<View>,
    metrics: &DatabaseMetrics,
    stopping: &Arc<StopSignal>,
) -> Result<SavedSnapshot, ReadError> {
    save_with(rt, view, SnapshotSource::export, metrics, stopping).await
}

/// As [`save`], in the form that `export` makes.
pub async fn save_with(
    rt: &Rt,
    view: Arc<View>,
    export: fn(SnapshotSource) -> Result<SnapshotExport, StoreError>,
    metrics: &DatabaseMetrics,
    stopping: &Arc<StopSignal>,
) -> Result<SavedSnapshot, ReadError> {
    let timer = metrics.snapshot_begins(rt);
    let worker = rt.background_worker("save");
    let cluster_version = view.cluster_version().map(str::to_owned);
    let made = spawn::run_on(&*worker, move || {
        let source = view.snapshot_source();
        // Release the view early: while it is held, each write must copy the parts of the index that it changes.
        drop(view);
        Ok(export(source)?)
    })
    .await;
    // The worker ends only with the process.
    let export = made.unwrap_or_else(|WorkerGone| Err(ReadError::from(Error::Stopped)))?;
    let len_bytes = export.len_bytes();
    let (sender, pieces) = mpsc::channel(tunable!("snapshot-pieces-ahead", PIECES_AHEAD, 1..=2));
    let (task_rt, stopping) = (rt.clone(), Arc::clone(stopping));
    rt.spawn(Box::pin(async move {
        select! {
            biased;
            () = stopping.asked() => drop(sender.try_send(Err(Error::Stopped.into()))),
            () = send(&task_rt, &worker, export, &sender) => {}
        }
        drop(timer);
    }));
    Ok(SavedSnapshot { len_bytes, cluster_version, pieces })
}

/// Reads the pieces of `export` and sends them, until the client has them all, goes away, or takes too long.
async fn send(
    rt: &Rt,
    worker: &Arc<dyn Worker>,
    export: SnapshotExport,
    pieces: &mpsc::Sender<Result<SnapshotPiece, ReadError>>,
) {
    let mut reading = Some((export, Sha256::new()));
    while let Some((mut export, mut digest)) = reading.take() {
        let read = spawn::run_on(&**worker, move || {
            let chunk = export.next_chunk()?;
            if let Some(chunk) = &chunk {
                digest.update(chunk);
            }
            Ok::<_, ReadError>((export, digest, chunk))
        });
        let Ok(read) = read.await else { return };
        let piece = match read {
            Ok((export, digest, Some(chunk))) => {
                reading = Some((export, digest));
                Ok(SnapshotPiece::Data(chunk))
            }
            Ok((_, digest, None)) => Ok(SnapshotPiece::Digest(Bytes::copy_from_slice(&digest.finalize()))),
            Err(error) => Err(error),
        };
        match clock::timeout(&**rt, STALL_LIMIT, pieces.send(piece)).await {
            Ok(Ok(())) => {}
            // The client went away.
            Ok(Err(_gone)) => return,
            Err(clock::Elapsed) => {
                tracing::warn!(
                    limit_secs = STALL_LIMIT.as_secs(),
                    "a client has stopped reading its snapshot; the snapshot is given up"
                );
                return;
            }
        }
    }
}
