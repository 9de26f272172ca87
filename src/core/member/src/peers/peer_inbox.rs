//! Takes what the transport receives, and passes it on: Raft's messages and reports about peers to the raft loop,
//! snapshots to a worker that builds databases.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_raft::transport::{Full, Inbox, ReceivedSnapshot, SnapshotWay};
use quorate_runtime::disk;
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{BoxFuture, Rt};
use quorate_store::{StoreOptions, StoreReader};
use quorate_types::lineage::Lineage;
use quorate_types::{LogIndex, MemberId};

use crate::data::lineage::OwnLineage;
use crate::metrics::Metrics;
use crate::peers::incoming::{self, BuildError, SnapshotSlot};
use crate::stopping::{StopReason, StopSignal};

/// The most messages from peers that wait for the raft loop (etcd `server/etcdserver/api/rafthttp/peer.go`).
pub const INBOX_MESSAGES: usize = 4096;

/// The transport's reports to the raft loop.
#[derive(Clone, Copy, Debug)]
pub enum PeerReport {
    /// A message to this peer was lost.
    Unreachable(MemberId),
    /// The process of this peer has ended.
    Gone(MemberId),
    /// A snapshot that was sent has arrived, or has not.
    SnapshotSent {
        /// The receiver.
        peer: MemberId,
        /// True if the snapshot arrived.
        arrived: bool,
    },
    /// A peer cannot apply the entry at this index, and needs a snapshot in its place.
    CannotApply(LogIndex),
    /// A peer says that this member was removed from the cluster.
    Removed {
        /// The peer.
        by: MemberId,
    },
}

/// Receives all messages, snapshots and reports from the transport.
pub struct PeerInbox {
    pub rt: Rt,
    /// Where received snapshots are built into databases.
    pub snap_dir: PathBuf,
    pub store_options: StoreOptions,
    /// Raft's messages. The queue is bounded. A message that does not fit is dropped, and Raft sends it again.
    pub messages: mpsc::Sender<raftpb::Message>,
    /// The transport's reports. The queue is unbounded, because no report may be lost.
    pub reports: mpsc::UnboundedSender<PeerReport>,
    pub reader: StoreReader,
    /// Members that `--force-new-cluster` has removed, before the entries that say so are applied; see
    /// `bootstrap::alone`.
    pub dropped: Vec<MemberId>,
    pub snapshot_slot: Arc<SnapshotSlot>,
    pub worker: Arc<dyn Worker>,
    pub metrics: Metrics,
    pub stopping: Arc<StopSignal>,
    pub lineage: Arc<OwnLineage>,
}

impl Inbox for PeerInbox {
    fn deliver(&self, message: raftpb::Message) -> Result<(), Full> {
        self.messages.try_send(message).map_err(|_full_or_gone| Full)
    }

    fn ready_for_snapshot(&self) -> BoxFuture<'static, Result<(), String>> {
        let incoming = Arc::clone(&self.snapshot_slot);
        Box::pin(async move {
            if incoming.ended().await {
                return Ok(());
            }
            // The sender may not get the reason, because the connection is closed while it still sends its database. So
            // the reason is logged here.
            tracing::info!(
                "refused a snapshot, because another one was received meanwhile; the sender decides anew whether this \
                 member needs one"
            );
            Err("another snapshot was received meanwhile, and may have been enough".to_owned())
        })
    }

    fn deliver_snapshot(&self, received: ReceivedSnapshot) -> BoxFuture<'static, Result<(), String>> {
        let (rt, snap_dir, options) = (self.rt.clone(), self.snap_dir.clone(), self.store_options.clone());
        let (messages, incoming, worker) =
            (self.messages.clone(), Arc::clone(&self.snapshot_slot), Arc::clone(&self.worker));
        let (metrics, stopping, lineage) = (self.metrics.clone(), Arc::clone(&self.stopping), self.lineage.get());
        let taking = async move {
            let index = incoming::index_of(&received.message);
            if index.0 == 0 || !incoming.begin() {
                worker.submit(Box::new(move || {
                    if let Err(error) = disk::remove_gently(&*rt, &received.file) {
                        tracing::warn!(file = %received.file.display(), %error, "could not remove the file of an unwanted snapshot");
                    }
                    Box::new(|| {})
                }));
                return Err("another snapshot came first, or this one has no index".to_owned());
            }
            tracing::info!(
                index = index.0,
                size_bytes = received.size_bytes,
                "received a snapshot; building the database"
            );
            metrics.database.saved(received.saved);
            let built =
                spawn::run_on(&*worker, move || incoming::build(&rt, &snap_dir, received, lineage, &options)).await;
            let sent = match built {
                Ok(Ok(message)) => messages.send(message).await.map_err(|_gone| "the member stops".to_owned()),
                Ok(Err(BuildError::Failed(reason))) => Err(reason),
                Ok(Err(BuildError::Unsupported(reason))) => {
                    tracing::error!(error = reason, "this version cannot follow its cluster; this member stops");
                    stopping.ask(StopReason::Failed(reason.clone()));
                    Err(reason)
                }
                Err(spawn::WorkerGone) => Err("the member stops".to_owned()),
            };
            if sent.is_err() {
                incoming.end();
            }
            sent
        };
        // This is a task of its own, so that it runs to its end even if the sender closes the connection. Otherwise
        // `snapshot_slot` would stay taken, and no other snapshot could ever be received.
        let taken = spawn::spawn_with_result(&*self.rt, taking);
        Box::pin(async move { taken.await.unwrap_or_else(|_dropped| Err("the member stops".to_owned())) })
    }

    fn has_v2_keys(&self) -> bool {
        self.reader.view().v2_key_count() > Some(0)
    }

    fn lineage(&self) -> Lineage {
        self.lineage.get()
    }

    fn peer_lineage(&self, lineage: Lineage) {
        self.lineage.note_accepted(lineage);
    }

    fn other_lineage(&self, urls: &str) {
        self.lineage.note_refused(urls);
    }

    fn unreachable(&self, peer: MemberId) {
        // Errors of `send` are ignored here and below: the raft loop ends only when the member stops.
        let _ = self.reports.send(PeerReport::Unreachable(peer));
    }

    fn gone(&self, peer: MemberId) {
        let _ = self.reports.send(PeerReport::Gone(peer));
    }

    fn snapshot_sent(&self, peer: MemberId, ok: bool) {
        let _ = self.reports.send(PeerReport::SnapshotSent { peer, arrived: ok });
    }

    fn transfer_begins(&self, way: SnapshotWay, peer: MemberId) {
        self.metrics.snapshot_transfers.begin(way, peer);
    }

    fn transfer_ends(&self, way: SnapshotWay, peer: MemberId, arrived: bool, took: Duration) {
        self.metrics.snapshot_transfers.end(way, peer, arrived, took);
    }

    fn removed(&self, by: MemberId) {
        let _ = self.reports.send(PeerReport::Removed { by });
    }

    fn probed(&self, peer: MemberId, smoothed: Duration) {
        self.metrics.observe_round_trip(peer, smoothed);
    }

    fn is_stranger(&self, id: MemberId) -> bool {
        let view = self.reader.view();
        // Members publish their client URLs after the entries of all initial members.
        view.members().iter().any(|member| !member.client_urls.is_empty())
            && view.members().iter().all(|member| member.id != id)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.dropped.contains(&id) || self.reader.view().removed().binary_search(&id).is_ok()
    }
}
