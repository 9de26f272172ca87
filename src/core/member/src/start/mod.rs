//! Starts a member: opens or creates its data, connects its parts, and spawns its loops and tasks.

pub(crate) mod background;
pub(crate) mod publish;
mod recovery;
pub(crate) mod tasks;
pub(crate) mod waiting;

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_raft::transport::{Carrier, Transport, TransportConfig, TransportLimits};
use quorate_runtime::disk::FileLock;
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::{mpsc, oneshot, watch};
use quorate_runtime::{BoxFuture, Rt, tunable};
use quorate_store::Member as StoredMember;
use quorate_types::{LogIndex, MemberId, Revision};

use crate::admission::shares;
use crate::apply_loop::replaced::ReplacedDatabases;
use crate::apply_loop::{ApplyContext, ApplyInbox, ApplyLoop};
use crate::archiving;
use crate::bootstrap::{self, MemberData, Plan};
use crate::config::MemberConfig;
use crate::data::files::start_error::StartError;
use crate::data::lineage::OwnLineage;
use crate::data::lineage::file::LineageFile;
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::peers::incoming::SnapshotSlot;
use crate::peers::peer_inbox::{INBOX_MESSAGES, PeerInbox, PeerReport};
use crate::peers::peer_outbox::PeerOutbox;
use crate::peers::snapshot_sender::SnapshotSender;
use crate::raft_loop::log_writer::LogWriter;
use crate::raft_loop::{self, RaftContext, RaftInbox, RaftLimits, RecoveredRaft};
use crate::services::maintenance::corruption;
use crate::services::maintenance::disk_room::volume;
use crate::services::maintenance::files_guard::PinnedDirs;
use crate::services::maintenance::hasher::Hasher;
use crate::services::membership::follow::MembershipFollower;
use crate::services::membership::report::MembershipReporter;
use crate::services::parts::{HandleQueues, MemberParts};
use crate::shared::Core;
use crate::shared::messages::{ApplyToRaft, RaftToApply};
use crate::status::PublishedStatus;
use crate::stopping::spawn_stopping_on_panic;

/// Requests that may wait for the raft loop. Further callers wait until the queue has room.
const PROPOSAL_QUEUE: usize = 8192;

/// A member whose files are open, and which has not run Raft yet.
pub struct Opened {
    rt: Rt,
    config: Arc<MemberConfig>,
    archive: Option<archiving::Prepared>,
    flush_worker: Arc<dyn Worker>,
    data: MemberData,
}

/// A running member, with what the caller that has started it may take care of.
pub struct Started {
    /// The member's parts.
    pub parts: Arc<MemberParts>,
    /// The worker that writes the database.
    pub flush_worker: Arc<dyn Worker>,
    /// Where the lineage is saved; `None` if the file cannot be opened.
    pub lineage_file: Option<LineageFile>,
    /// With a desired state, the member only says that it has published itself. The caller then makes it ready.
    pub gate: Option<(watch::Receiver<bool>, watch::Sender<bool>)>,
    /// Keeps the directory locked beyond the member's stop.
    pub files: Arc<HeldFiles>,
}

/// Opens or creates a member's data, as `plan` says. `config` must [fit the volumes](fit_to_volumes).
///
/// # Errors
/// See [`StartError`].
pub fn open(
    rt: Rt,
    config: Arc<MemberConfig>,
    plan: Plan,
    first_volumes: Vec<u64>,
) -> BoxFuture<'static, Result<Box<Opened>, StartError>> {
    Box::pin(async move {
        let archive = archiving::open(&rt, &config).map_err(StartError::Archive)?;
        let flush_worker = rt.worker("flush");
        let data = bootstrap::open(&rt, &config, &flush_worker, plan, first_volumes).await?;
        Ok(Box::new(Opened { rt, config, archive, flush_worker, data }))
    })
}

/// Starts the loops on the reactor that calls this. Messages to other members go through `carrier`, if there is one.
///
/// # Errors
/// The initial corruption check has failed.
pub fn run(opened: Box<Opened>, carrier: Option<Arc<dyn Carrier>>) -> BoxFuture<'static, Result<Started, StartError>> {
    Box::pin(start_loops(opened, carrier))
}

async fn start_loops(opened: Box<Opened>, carrier: Option<Arc<dyn Carrier>>) -> Result<Started, StartError> {
    let Opened { rt, config, archive, flush_worker, data } = *opened;
    let wal_worker = rt.worker("wal");
    let MemberData {
        id: own,
        cluster_id,
        node,
        store,
        wal,
        snapshot_index,
        fingerprint,
        others,
        dropped,
        lineage,
        lineage_file,
        pinned,
        lock,
        recovery,
    } = data;
    let applied = store.applied();
    let core = Core {
        reader: store.reader(),
        metrics: make_metrics(own, &config),
        status: Arc::new(PublishedStatus::new(own, applied.0)),
        stopping: Arc::default(),
        lineage: Arc::new(OwnLineage::new(lineage)),
        barriers: Arc::default(),
        config,
        own,
        cluster_id,
        rt,
    };
    let hasher = Hasher::new(&core.rt, core.reader.clone(), core.metrics.keys.clone());
    compare_with_others(&core, &hasher).await?;

    // Connect the parts.
    let Queues { handles, peers, raft_inbox, to_apply, apply_inbox, to_raft, compacted, ready } = Queues::new(&core);
    let snapshot_slot = Arc::new(SnapshotSlot::default());
    let snapshot_worker = core.rt.background_worker("snapshot");
    let snapshot_reports = peers.reports.clone();
    let peer_inbox = make_peer_inbox(&core, peers, &snapshot_slot, &snapshot_worker, &dropped);
    let transport = open_transport(&core, peer_inbox, carrier);
    let parts = Arc::new(MemberParts::new(&core, handles, &transport, hasher));

    let (archive, archiver_ended) =
        archive.map(|archive| archiving::spawn(archive, &parts, fingerprint, !dropped.is_empty())).unzip();

    // Make the loops.
    let log = LogWriter::new(core.rt.clone(), wal_worker, wal, to_apply.clone());
    let outbox = make_peer_outbox(&core, &transport, &snapshot_worker, snapshot_reports);
    let raft_context = RaftContext {
        rt: core.rt.clone(),
        own,
        limits: RaftLimits::of(&core.config),
        wal_dir: core.config.wal_path(),
        snapshot_slot,
        to_apply,
        lineage: Arc::clone(&core.lineage),
        status: Arc::clone(&core.status),
        stopping: Arc::clone(&core.stopping),
        metrics: core.metrics.clone(),
    };
    let recovered = RecoveredRaft { node, snapshot_index, applied };
    let raft_loop = raft_loop::run(raft_context, raft_inbox, log, Box::new(outbox), recovered);
    let apply_context = ApplyContext {
        rt: core.rt.clone(),
        own,
        config: Arc::clone(&core.config),
        lineage: Arc::clone(&core.lineage),
        barriers: Arc::clone(&core.barriers),
        flush_worker: Arc::clone(&flush_worker),
        to_raft,
        compacted,
        proposer: Arc::clone(&parts.proposer),
        watches: parts.watches.clone(),
        lessor: Arc::clone(&parts.leases.lessor),
        v2_clock: Arc::clone(&parts.v2.clock),
        tokens: Arc::clone(&parts.logins.tokens),
        archive,
        status: Arc::clone(&core.status),
        stopping: Arc::clone(&core.stopping),
        metrics: core.metrics.clone(),
    };
    let membership = follow_membership(&core, &transport, others, dropped);
    let replaced = ReplacedDatabases::new(snapshot_worker);
    let apply_loop = ApplyLoop::new(apply_context, apply_inbox, store, membership, replaced);

    // Run everything.
    let guarded = Arc::downgrade(&pinned);
    let files = Arc::new(HeldFiles { flush_worker: Arc::clone(&flush_worker), _pinned: pinned, _lock: lock });
    run_loops(&parts, raft_loop, apply_loop.run(), archiver_ended, transport, Arc::clone(&files));
    let (publishes, gate) = match core.config.desired {
        Some(_) => {
            let (publishes, published) = watch::channel(false);
            (publishes, Some((published, ready)))
        }
        None => (ready, None),
    };
    background::spawn(&parts, publishes, guarded, recovery);
    Ok(Started { parts, flush_worker, lineage_file, gate, files })
}

/// Lowers the sizes in the settings that are too large for the member's volumes.
pub async fn fit_to_volumes(rt: &Rt, config: MemberConfig, worker: &Arc<dyn Worker>) -> Arc<MemberConfig> {
    let rt = rt.clone();
    let fitted = spawn::run_on(&**worker, move || volume::fit(&rt, config)).await;
    Arc::new(fitted.unwrap_or_else(|_gone| unreachable!("the caller holds the worker")))
}

/// Makes the member's metrics, and sets those that never change.
fn make_metrics(own: MemberId, config: &MemberConfig) -> Metrics {
    let metrics = Metrics::new();
    metrics.set_identity(&own.to_string(), config.server_version);
    metrics.quota_bytes.set(config.quota_bytes.unwrap_or(0) as f64);
    metrics.is_standby.set(config.is_standby.into());
    metrics.leader_priority.set(config.leader_priority.into());
    metrics
}

/// Compares this member's rows with the other members', if the settings ask for that. A new member has nothing to
/// compare.
async fn compare_with_others(core: &Core, hasher: &Hasher) -> Result<(), StartError> {
    let view = core.reader.view();
    if !core.config.initial_corrupt_check || view.applied().0 == LogIndex(0) {
        return Ok(());
    }
    let own_hash = hasher.hash_kv(Revision(0)).await?;
    let limit = core.config.request_timeout();
    corruption::initial_check(&core.rt, (core.own, core.cluster_id), &view, hasher, &own_hash, limit)
        .await
        .map_err(StartError::Inconsistent)
}

/// The ends of the queues between handles, loops and transport, by the part that gets them.
struct Queues {
    handles: HandleQueues,
    peers: PeerQueues,
    raft_inbox: RaftInbox,
    to_apply: mpsc::UnboundedSender<RaftToApply>,
    apply_inbox: ApplyInbox,
    to_raft: mpsc::UnboundedSender<ApplyToRaft>,
    compacted: watch::Sender<Revision>,
    ready: watch::Sender<bool>,
}

/// The ends that the transport's inbox gets.
struct PeerQueues {
    messages: mpsc::Sender<raftpb::Message>,
    reports: mpsc::UnboundedSender<PeerReport>,
}

impl Queues {
    fn new(core: &Core) -> Self {
        let (proposals, proposals_in) = mpsc::channel(tunable!("proposal-queue", PROPOSAL_QUEUE, 4..=8192));
        let (reads, reads_in) = mpsc::unbounded_channel();
        let (raft_commands, raft_commands_in) = mpsc::unbounded_channel();
        let (apply_commands, apply_commands_in) = mpsc::unbounded_channel();
        let (to_apply, from_raft) = mpsc::unbounded_channel();
        let (to_raft, from_apply) = mpsc::unbounded_channel();
        let (peer_messages, peer_messages_in) =
            mpsc::channel(tunable!("peer-inbox-messages", INBOX_MESSAGES, 16..=4096));
        let (peer_reports, peer_reports_in) = mpsc::unbounded_channel();
        let (compacted, compacted_seen) = watch::channel(core.reader.view().compact_revision());
        let (ready, ready_seen) = watch::channel(false);
        Self {
            handles: HandleQueues {
                proposals,
                reads,
                raft_commands,
                apply_commands,
                compacted: compacted_seen,
                ready: ready_seen,
            },
            peers: PeerQueues { messages: peer_messages, reports: peer_reports },
            raft_inbox: RaftInbox {
                proposals: proposals_in,
                reads: reads_in,
                commands: raft_commands_in,
                from_apply,
                peer_messages: peer_messages_in,
                peer_reports: peer_reports_in,
            },
            to_apply,
            apply_inbox: ApplyInbox { messages: from_raft, commands: apply_commands_in },
            to_raft,
            compacted,
            ready,
        }
    }
}

/// Makes the inbox, to which the transport delivers the peers' messages and snapshots.
fn make_peer_inbox(
    core: &Core,
    queues: PeerQueues,
    snapshot_slot: &Arc<SnapshotSlot>,
    snapshot_worker: &Arc<dyn Worker>,
    dropped: &[MemberId],
) -> PeerInbox {
    PeerInbox {
        rt: core.rt.clone(),
        snap_dir: core.config.snap_dir(),
        store_options: core.config.store_options(),
        messages: queues.messages,
        reports: queues.reports,
        reader: core.reader.clone(),
        snapshot_slot: Arc::clone(snapshot_slot),
        worker: Arc::clone(snapshot_worker),
        dropped: dropped.to_vec(),
        lineage: Arc::clone(&core.lineage),
        metrics: core.metrics.clone(),
        stopping: Arc::clone(&core.stopping),
    }
}

/// Makes the transport. It delivers the peers' messages to `inbox`. If there is a `carrier`, the transport uses it
/// instead of byte streams.
fn open_transport(core: &Core, inbox: PeerInbox, carrier: Option<Arc<dyn Carrier>>) -> Arc<Transport> {
    let (config, usual) = (&core.config, TransportLimits::default());
    let queued_bytes_max = usual.queued_bytes_max.min(shares::PEER_QUEUE.of(config.memory_limit_bytes));
    let transport_config = TransportConfig {
        id: core.own,
        cluster_id: core.cluster_id,
        peer_urls: config.advertise_peer_urls.clone(),
        server_version: config.server_version,
        election_timeout: config.election_timeout(),
        snapshot_dir: config.snap_dir(),
        limits: TransportLimits { wait: config.peer_limits, queued_bytes_max, ..usual },
    };
    let transport = Transport::with_carrier(core.rt.clone(), transport_config, Arc::new(inbox), carrier);
    core.metrics.watch_peers(core.own, Arc::downgrade(&transport));
    transport
}

/// Makes the outbox through which the raft loop sends messages to peers.
fn make_peer_outbox(
    core: &Core,
    transport: &Arc<Transport>,
    snapshot_worker: &Arc<dyn Worker>,
    reports: mpsc::UnboundedSender<PeerReport>,
) -> PeerOutbox {
    let snapshots = SnapshotSender {
        rt: core.rt.clone(),
        reader: core.reader.clone(),
        transport: Arc::clone(transport),
        worker: Arc::clone(snapshot_worker),
        reports,
        metrics: core.metrics.database.clone(),
        stopping: Arc::clone(&core.stopping),
        config: Arc::clone(&core.config),
    };
    let heartbeat = Duration::from_millis(core.config.heartbeat_ms);
    let heartbeat_failures = core.metrics.heartbeat_failures.clone();
    let (rt, status) = (core.rt.clone(), Arc::clone(&core.status));
    PeerOutbox::new(rt, Arc::clone(transport), status, snapshots, heartbeat, heartbeat_failures)
}

/// Makes the part that the apply loop calls with each new membership. The peers in `others` can be reached from now on.
fn follow_membership(
    core: &Core,
    transport: &Arc<Transport>,
    others: Vec<StoredMember>,
    dropped: Vec<MemberId>,
) -> MembershipFollower {
    MembershipFollower {
        reporter: MembershipReporter::begin(core),
        peers: Peers::new(core.rt.clone(), Arc::clone(transport), core.own, others, dropped),
        rt: core.rt.clone(),
        own: core.own,
        status: Arc::clone(&core.status),
        stopping: Arc::clone(&core.stopping),
    }
}

/// A member's hold on its data directory.
pub struct HeldFiles {
    flush_worker: Arc<dyn Worker>,
    _pinned: Arc<PinnedDirs>,
    _lock: Box<dyn FileLock>,
}

/// Spawns both loops, and a task that closes the member when they have ended.
fn run_loops(
    parts: &MemberParts,
    raft_loop: impl Future<Output = ()> + Send + 'static,
    apply_loop: impl Future<Output = ()> + Send + 'static,
    archiver_ended: Option<oneshot::Receiver<()>>,
    transport: Arc<Transport>,
    files: Arc<HeldFiles>,
) {
    let (rt, stopping) = (&parts.core.rt, Arc::clone(&parts.core.stopping));
    // Each loop has a task of its own, so that a wake-up of one loop does not poll the other.
    let raft_ended = spawn_stopping_on_panic(rt, "raft loop", &stopping, raft_loop);
    let apply_ended = spawn_stopping_on_panic(rt, "apply loop", &stopping, apply_loop);
    rt.spawn(Box::pin(async move {
        quorate_runtime::join!(raft_ended, apply_ended);
        transport.stop();
        if let Some(ended) = archiver_ended {
            // The sender is dropped when the last entries are written.
            let _ = ended.await;
        }
        // An apply loop that has failed may have left a job, which closes the database when it ends.
        let _ = spawn::run_on(&*files.flush_worker, || ()).await;
        // Another process may take the directory only now: nothing of this member can write to it any more.
        drop(files);
        stopping.set_ended();
    }));
}
