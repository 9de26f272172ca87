//! Hashes the rows, so that members can be compared. Each hash reads all rows, so it runs on a worker of low priority.

use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_runtime::spawn::{self, Worker, WorkerGone};
use quorate_store::{HashKv, ReadError, StoreReader, View};
use quorate_types::{Error, Revision};

use crate::metrics::KeyMetrics;

/// Hashes this member's rows. Cheap to clone.
#[derive(Clone)]
pub struct Hasher {
    rt: Rt,
    /// The worker that hashes. Defragmentations and backups also use it for their calls to the disk.
    pub worker: Arc<dyn Worker>,
    reader: StoreReader,
    metrics: KeyMetrics,
}

impl Hasher {
    /// Makes a hasher for the rows of `reader`, with a worker of its own.
    pub fn new(rt: &Rt, reader: StoreReader, metrics: KeyMetrics) -> Self {
        Self { rt: rt.clone(), worker: rt.background_worker("hash"), reader, metrics }
    }

    /// The hash over the rows up to `revision`, or up to the newest if that is 0; see
    /// [`View::hash_kv`](quorate_store::View::hash_kv).
    pub async fn hash_kv(&self, revision: Revision) -> Result<HashKv, ReadError> {
        self.hash_view(self.reader.view(), revision).await
    }

    /// As [`Self::hash_kv`], for the rows of `view`.
    pub(crate) async fn hash_view(&self, view: Arc<View>, revision: Revision) -> Result<HashKv, ReadError> {
        let (rt, metrics) = (self.rt.clone(), self.metrics.clone());
        let hashed = spawn::run_on(&*self.worker, move || {
            let begun_at = rt.mono_now();
            let hash = view.hash_kv(revision)?;
            if view.compaction_hash(revision).is_none() {
                metrics.revision_hashed(rt.mono_now() - begun_at);
            }
            Ok(hash)
        });
        // The worker ends only with the process.
        hashed.await.unwrap_or_else(|WorkerGone| Err(Error::Stopped.into()))
    }

    /// The revision up to which the rows are compacted now.
    pub fn compact_revision(&self) -> Revision {
        self.reader.view().compact_revision()
    }

    /// The hash over everything, and the revision that was hashed; see [`View::hash`](quorate_store::View::hash).
    pub async fn hash(&self) -> Result<(u32, Revision), ReadError> {
        let (rt, metrics, view) = (self.rt.clone(), self.metrics.clone(), self.reader.view());
        let hashed = spawn::run_on(&*self.worker, move || {
            let begun_at = rt.mono_now();
            let hash = view.hash()?;
            metrics.hashed(rt.mono_now() - begun_at);
            Ok((hash, view.revision()))
        });
        // The worker ends only with the process.
        hashed.await.unwrap_or_else(|WorkerGone| Err(Error::Stopped.into()))
    }
}
