//! Defragmentations: takes operators' requests to the apply loop, and their results back.
//!
//! An operator compacts and then defragments, often in one script. So a defragmentation waits until this member has
//! applied that compaction, and the store waits until the compaction has deleted its rows.
//!
//! The store copies its database while it goes on applying entries (`quorate_store`, `defragment`). One defragmentation
//! runs at a time. Requests that arrive meanwhile wait for the next defragmentation and share it, because the copy
//! under way may still hold rows that were compacted after it began. The next defragmentation begins once the disk
//! space of the replaced file is freed (`replaced`).
//!
//! When a snapshot from another member is installed, all defragmentations end with success: the new database is as
//! dense as a copy.
//!
//! With `--bootstrap-defrag-threshold-megabytes`, a member defragments once after its start. Unlike etcd, it serves
//! clients meanwhile, and the start does not fail if the defragmentation does.

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{invariant_in_tests, mark, tunable};
use quorate_store::{Defragmented, Store, StoreError, StoreReader, View};
use quorate_types::{Error, GoDuration, HumanBytes};

use crate::calls::linearizer::Linearizer;
use crate::services::maintenance::disk_room::DiskRoom;
use crate::shared::messages::{ApplyCommand, DefragmentError, DefragmentReply};

/// The longest wait for entries that other members have applied. A member without a quorum can be defragmented too.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(1);
/// Pause between two checks whether a compaction has finished.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Asks the apply loop for defragmentations.
#[derive(Clone)]
pub struct Defragmenter {
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
    pub disk_room: DiskRoom,
    pub apply_commands: mpsc::UnboundedSender<ApplyCommand>,
}

impl Defragmenter {
    /// Copies the database into a new file, without the pages that it does not use, and continues with that file.
    /// Requests are served meanwhile.
    pub async fn defragment(&self) -> Result<(), DefragmentError> {
        if self.linearizer.status.leader().is_some() {
            let _behind = clock::timeout(
                &*self.disk_room.rt,
                tunable!("defragment-catch-up-limit", CATCH_UP_LIMIT, ms = 10..=2_000),
                self.linearizer.linearize(),
            )
            .await;
        }
        self.check_room().await.map_err(|text: String| DefragmentError::Failed(text.into()))?;
        let (reply, response) = oneshot::channel();
        let asked = self.apply_commands.send(ApplyCommand::Defragment { reply });
        asked.map_err(|_gone| DefragmentError::Refused(Error::Stopped))?;
        response.await.unwrap_or(Err(DefragmentError::Refused(Error::Stopped)))
    }

    /// Checks that the disk has room for the copy. A compaction that is under way may still make the copy small enough.
    async fn check_room(&self) -> Result<(), String> {
        let compaction = self.reader.view().compact_revision();
        loop {
            let is_finished = self.reader.view().finished_compact_revision() >= compaction;
            let checked = self.disk_room.check_copy(&self.reader).await;
            if checked.is_ok() || is_finished || self.apply_commands.is_closed() {
                return checked;
            }
            self.disk_room.rt.sleep(tunable!("defragment-look-interval", LOOK_INTERVAL, ms = 5..=200)).await;
        }
    }
}

/// Called after a start: defragments the database, if that gives back at least `threshold_bytes` (etcd
/// `server/etcdserver/bootstrap.go`).
pub async fn at_start(defragmenter: Defragmenter, threshold_bytes: u64) {
    let sizes = DatabaseSizes::of(&defragmenter.reader.view());
    if sizes.total_bytes.saturating_sub(sizes.in_use_bytes) < threshold_bytes {
        tracing::info!(
            current_db_size_bytes = sizes.total_bytes,
            current_db_size = %HumanBytes(sizes.total_bytes),
            current_db_size_in_use_bytes = sizes.in_use_bytes,
            current_db_size_in_use = %HumanBytes(sizes.in_use_bytes),
            bootstrap_defrag_threshold_bytes = threshold_bytes,
            bootstrap_defrag_threshold = %HumanBytes(threshold_bytes),
            "Skipping defragmentation"
        );
        return;
    }
    if let Err(error) = defragmenter.defragment().await {
        tracing::warn!(%error, "the database is not defragmented at this start");
    }
}

/// The requests for defragmentations, as the apply loop keeps them.
#[derive(Default)]
pub struct DefragmentQueue {
    /// Requests for the next defragmentation.
    waiting: Vec<DefragmentReply>,
    /// The defragmentation that is under way.
    current: Option<RunningDefragmentation>,
}

struct RunningDefragmentation {
    replies: Vec<DefragmentReply>,
    begun_at: MonoTime,
    before: DatabaseSizes,
}

#[derive(Clone, Copy)]
struct DatabaseSizes {
    total_bytes: u64,
    in_use_bytes: u64,
}

impl DatabaseSizes {
    fn of(view: &View) -> Self {
        Self { total_bytes: view.db_size_bytes(), in_use_bytes: view.db_size_in_use_bytes() }
    }
}

impl DefragmentQueue {
    /// Queues a request for the next defragmentation.
    pub fn want(&mut self, reply: DefragmentReply) {
        self.waiting.push(reply);
    }

    /// True if a defragmentation is under way.
    pub fn is_active(&self) -> bool {
        self.current.is_some()
    }

    /// Begins the next defragmentation, if there are requests and none is under way.
    pub fn begin(&mut self, store: &mut Store, now: MonoTime) {
        invariant_in_tests!(self.current.is_some() == store.is_defragmenting(), "each defragmentation has its callers");
        if self.waiting.is_empty() || self.current.is_some() {
            return;
        }
        let before = DatabaseSizes::of(&store.reader().view());
        tracing::info!(
            current_db_size_bytes = before.total_bytes,
            current_db_size = %HumanBytes(before.total_bytes),
            current_db_size_in_use_bytes = before.in_use_bytes,
            current_db_size_in_use = %HumanBytes(before.in_use_bytes),
            "defragmenting"
        );
        store.defragment();
        self.current =
            Some(RunningDefragmentation { replies: std::mem::take(&mut self.waiting), begun_at: now, before });
    }

    /// Serves the requests of the defragmentation that has `ended`. If it was successful, returns the database that it
    /// has replaced and how long it took.
    pub fn end(
        &mut self,
        ended: Result<Defragmented, StoreError>,
        store: &Store,
        now: MonoTime,
    ) -> Option<(Defragmented, Duration)> {
        let RunningDefragmentation { replies, begun_at, before } =
            self.current.take().expect("a defragmentation is under way");
        let took = now - begun_at;
        match ended {
            Ok(defragmented) => {
                let after = DatabaseSizes::of(&store.reader().view());
                tracing::info!(
                    current_db_size_bytes_diff = after.total_bytes.cast_signed() - before.total_bytes.cast_signed(),
                    current_db_size_bytes = after.total_bytes,
                    current_db_size = %HumanBytes(after.total_bytes),
                    current_db_size_in_use_bytes_diff =
                        after.in_use_bytes.cast_signed() - before.in_use_bytes.cast_signed(),
                    current_db_size_in_use_bytes = after.in_use_bytes,
                    current_db_size_in_use = %HumanBytes(after.in_use_bytes),
                    took = %GoDuration::from(took),
                    "finished defragmenting directory"
                );
                mark!("defragmented");
                respond(replies, &Ok(()));
                Some((defragmented, took))
            }
            Err(error) => {
                tracing::warn!(%error, "failed to defragment; the database is as it was");
                respond(replies, &Err(DefragmentError::Failed(error.to_string().into())));
                None
            }
        }
    }

    /// Responds to all requests, running or waiting, with success. Called when the database of a received snapshot has
    /// replaced the database that they were to defragment.
    pub fn overtaken(&mut self) {
        let mut replies = std::mem::take(&mut self.waiting);
        replies.extend(self.current.take().into_iter().flat_map(|current| current.replies));
        if !replies.is_empty() {
            mark!("defragmentation_overtaken");
            respond(replies, &Ok(()));
        }
    }
}

fn respond(replies: Vec<DefragmentReply>, result: &Result<(), DefragmentError>) {
    for reply in replies {
        // The caller may have gone away.
        let _ = reply.send(result.clone());
    }
}
