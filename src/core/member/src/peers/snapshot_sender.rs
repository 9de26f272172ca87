//! Sends snapshots to peers that are too far behind. Each is made from the newest view, and read from the disk while it
//! is sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_raft::transport::{SnapshotBody, Transport};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{Rt, invariant_in_tests, select, tunable};
use quorate_store::{SnapshotExport, StoreReader, View};
use quorate_types::MemberId;

use crate::config::MemberConfig;
use crate::metrics::{DatabaseMetrics, SnapshotTimer};
use crate::peers::peer_inbox::PeerReport;
use crate::shared::sim_report;
use crate::stopping::StopSignal;

/// A new voter waits no longer for a compaction, because the quorum may need it.
const VOTER_WAIT_MAX: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Makes and sends the snapshots that Raft asks for.
pub struct SnapshotSender {
    pub rt: Rt,
    pub reader: StoreReader,
    pub transport: Arc<Transport>,
    pub worker: Arc<dyn Worker>,
    pub reports: mpsc::UnboundedSender<PeerReport>,
    pub metrics: DatabaseMetrics,
    /// Is told of damage that a snapshot meets.
    pub stopping: Arc<StopSignal>,
    pub config: Arc<MemberConfig>,
}

impl SnapshotSender {
    /// Sends the newest view as the body of `message`. The message gets the view's index, which may be later than the
    /// index that Raft has put into it.
    pub fn send(&self, mut message: raftpb::Message) {
        let (rt, reader, peer) = (self.rt.clone(), self.reader.clone(), MemberId(message.to()));
        let (worker, transport, reports) =
            (Arc::clone(&self.worker), Arc::clone(&self.transport), self.reports.clone());
        let timer = self.metrics.snapshot_begins(&self.rt);
        let offered = super::incoming::index_of(&message);
        let kept =
            message.snapshot.take().and_then(|snapshot| snapshot.metadata).filter(|_| self.config.snapshots_are_ahead);
        let is_packed = self.transport.reads_packed_snapshots(peer) && tunable!("packed-snapshots", 1_u64, 0..=0) > 0;
        let (stopping, config) = (Arc::clone(&self.stopping), Arc::clone(&self.config));
        self.rt.spawn(Box::pin(async move {
            let view = select! {
                biased;
                view = view_for(&rt, &reader, peer) => view,
                () = stopping.asked() => return,
            };
            invariant_in_tests!(
                view.applied().0 >= offered,
                "a snapshot has at least the entries that Raft was promised"
            );
            config.audit_own(&rt, "PeerSnapshot", format_args!("ID:{peer} revision:{}", view.revision().0));
            sim_report::of_state(MemberId(message.from()), view.applied().0, || view.replicated());
            let made = spawn::run_on(&*worker, move || {
                let (source, members) = (view.snapshot_source(), view.membership_v2_json());
                drop(view);
                if is_packed { source.export_packed() } else { source.export() }.map(|export| (export, members))
            });
            match made.await {
                Ok(Ok((export, data))) => {
                    let metadata = raftpb::SnapshotMetadata {
                        conf_state: Some(export.conf_state().clone()),
                        index: Some(export.index().0),
                        term: Some(export.term().0),
                    };
                    let metadata = Some(kept.unwrap_or(metadata));
                    message.snapshot = Some(raftpb::Snapshot { data: Some(data.into()), metadata });
                    transport
                        .send_snapshot(message, Box::new(ExportBody { export, is_packed, stopping, _timer: timer }));
                }
                Ok(Err(error)) => {
                    stopping.note_damage(&error);
                    tracing::warn!(peer = %peer, error = %error, "could not make a snapshot");
                    let _ = reports.send(PeerReport::SnapshotSent { peer, arrived: false });
                }
                // The worker ends only with the process.
                Err(spawn::WorkerGone) => {}
            }
        }));
    }
}

/// The newest view. For a new member, the compaction that is under way first deletes its rows.
async fn view_for(rt: &Rt, reader: &StoreReader, peer: MemberId) -> Arc<View> {
    let (compacted, began_at) = (reader.view().compact_revision(), rt.mono_now());
    loop {
        let view = reader.view();
        let new = view.members().iter().find(|member| member.id == peer && member.name.is_empty());
        let may_wait = new.is_some_and(|new| new.is_learner || rt.mono_now() - began_at < VOTER_WAIT_MAX);
        if !may_wait || view.finished_compact_revision() >= compacted {
            return view;
        }
        drop(view);
        rt.sleep(LOOK_INTERVAL).await;
    }
}

struct ExportBody {
    export: SnapshotExport,
    is_packed: bool,
    stopping: Arc<StopSignal>,
    _timer: SnapshotTimer,
}

impl SnapshotBody for ExportBody {
    fn len_bytes(&self) -> u64 {
        self.export.len_bytes()
    }

    fn is_packed(&self) -> bool {
        self.is_packed
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let chunk = self.export.next_chunk().inspect_err(|error| self.stopping.note_damage(error));
        chunk.map_err(|error| io::Error::other(error.to_string()))
    }
}
