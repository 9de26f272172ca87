//! Opens a member's data directory: the member bootstraps a cluster, joins one, or restarts after a stop or a crash.
//!
//! The start of a member calls [`open`] with a [`Plan`]. `quorate_reconciler` has decided by then that the member may run.
//!
//! *Plans.* The plans for a bootstrap ([`new_cluster`]) and for a member that was added ([`joining`]) ask the other members
//! before anything is created. So a start that is refused, because of a wrong flag or because the member has been running
//! before, leaves nothing behind.
//!
//! *Bootstrapping and joining.* The database is created first, then the log. An initial member's log appears together with its
//! initial entries. A joiner's log has only the ids, and the entries come from the leader. A crash between the two
//! steps leaves a database without a log. Then the next start bootstraps or joins again and makes the database anew. A log
//! without entries always belongs to a joiner.
//!
//! *Restarting.* The database knows up to which entry it durably holds the state. The log is read from its newest
//! snapshot record at or below that entry. The log must reach at least as far as the database, because an entry is
//! applied only when the log durably has it. Raft starts with everything in the database as committed and applied, and
//! replays the rest. `--force-new-cluster` adds entries to the log before Raft starts ([`alone`]). A member does not
//! start if its own membership says that it was removed.

mod alone;
mod examined;
mod initial_cluster;
mod joining;
mod new_cluster;
mod others;
mod peer_urls;
mod stopped;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorate_proto::{raftpb, walpb};
use quorate_raft::log::EntryId;
use quorate_raft::node::{Node, NodeConfig, Patience, Rank};
use quorate_raft::wal::{Wal, WalOptions};
use quorate_runtime::disk::{FileLock, remove_all};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{Rt, bug, invariant_in_tests, random, witness};
use quorate_store::{Member as StoredMember, Store};
use quorate_types::lineage::Lineage;
use quorate_types::{ClusterId, LogIndex, MemberId};

use crate::config::MemberConfig;
use crate::data::files::data_dir::{self, DataDirError, DirContent};
use crate::data::files::etcd_db;
use crate::data::files::start_error::StartError;
use crate::data::lineage::file::{self as lineage_file, LineageFile};
use crate::data::raise::Recovery;
use crate::services::maintenance::disk_room::volume;
use crate::services::maintenance::files_guard::{self, PinnedDirs};
use crate::shared::sim_report;
pub(crate) use alone::UNKNOWN_PEER_URL;
pub use alone::{FORCING_NEW_CLUSTER, check_finished};
pub use examined::{Examined, examine};
pub use joining::{JoinPlan, is_compatible, plan as plan_joining};
pub use new_cluster::{BootstrapPlan, plan as plan_bootstrap, plan_restored};
pub use stopped::StoppedMember;
use stopped::content;

/// The opened data, with which a member runs.
pub struct MemberData {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub node: Node,
    pub store: Store,
    pub wal: Box<Wal>,
    /// The index of the newest snapshot record in the log.
    pub snapshot_index: LogIndex,
    /// The archive's fingerprint of the last applied entry, if the log tells it.
    pub fingerprint: Option<quorate_archive::Fingerprint>,
    /// For a joiner: the other members, as the cluster has listed them. The joiner's own membership does not have them
    /// yet.
    pub others: Vec<StoredMember>,
    /// Members that `--force-new-cluster` has removed from the cluster. The entries that say so are in the log, and are
    /// not applied yet.
    pub dropped: Vec<MemberId>,
    pub lineage: Lineage,
    /// `None` if the file cannot be opened.
    pub lineage_file: Option<LineageFile>,
    pub pinned: Arc<PinnedDirs>,
    /// Keeps other processes from using the directory.
    pub lock: Box<dyn FileLock>,
    /// Whether the revision must rise before the member serves.
    pub recovery: Recovery,
}

/// How a member gets its data.
pub enum Plan {
    /// Open the member's files, and restart.
    Restart,
    /// Restart with files that are open already.
    Resume(Box<Examined>),
    /// Bootstrap a cluster, with others or alone.
    Bootstrap(BootstrapPlan),
    /// Join a cluster that has added this member.
    Join(JoinPlan),
}

/// Opens the member's data, or bootstraps or joins a cluster. Files are read and written on `worker`. `first_volumes` are the
/// numbers of the volumes with which the cluster was bootstrapped, if they are known.
pub async fn open(
    rt: &Rt,
    config: &Arc<MemberConfig>,
    worker: &Arc<dyn Worker>,
    plan: Plan,
    first_volumes: Vec<u64>,
) -> Result<MemberData, StartError> {
    let (rt, config) = (rt.clone(), Arc::clone(config));
    let data = spawn::run_on(&**worker, move || boot(&rt, &config, plan, &first_volumes)).await;
    data.unwrap_or_else(|_gone| unreachable!("the caller holds the worker"))
}

/// Carries out `plan`. Blocking.
fn boot(rt: &Rt, config: &MemberConfig, plan: Plan, first_volumes: &[u64]) -> Result<MemberData, StartError> {
    let explain = |error| volume::explain(rt, config, error);
    let mut data = match plan {
        Plan::Resume(examined) => restart(rt, config, *examined),
        plan => match (data_dir::claim(rt, config)?, plan) {
            ((DirContent::Member, lock), Plan::Restart) => {
                restart(rt, config, Examined::of(rt, config, first_volumes, lock)?)
            }
            ((DirContent::Nothing, lock), Plan::Bootstrap(new_cluster)) => {
                bootstrap_cluster(rt, config, &new_cluster, lock).map_err(explain)
            }
            ((DirContent::Nothing, lock), Plan::Join(joining)) => {
                join_cluster(rt, config, joining, lock).map_err(explain)
            }
            _ => Err(DataDirError::Changed { path: config.wal_path() }.into()),
        },
    }?;
    data.lineage.note_first_volumes(first_volumes);
    // A full disk must not keep a member from starting. The next start tries again.
    let opened = LineageFile::open(rt, config, (data.id, data.cluster_id));
    if let Err(error) = opened.and_then(|file| data.lineage_file.insert(file).save(&data.lineage)) {
        tracing::warn!(%error, "cannot write member/quorate.history");
    }
    if let Err(error) = etcd_db::link(rt, &config.snap_dir()) {
        tracing::warn!(%error, "cannot create member/snap/db, which scripts for etcd look for");
    }
    Ok(data)
}

fn bootstrap_cluster(
    rt: &Rt,
    config: &MemberConfig,
    new_cluster: &BootstrapPlan,
    lock: Box<dyn FileLock>,
) -> Result<MemberData, StartError> {
    let (own, cluster_id) = (new_cluster.own, new_cluster.cluster_id);
    let store = new_database(rt, config)?;
    let batch = new_cluster.batch();
    let wal = Wal::create_with(rt.clone(), &config.wal_path(), metadata(own, cluster_id), &batch, wal_options(config))?;
    tell_start(config, own, cluster_id);
    let hard_state = batch.hard_state.unwrap_or_default();
    let log = RecoveredLog { wal, base: EntryId::default(), entries: batch.entries, hard_state };
    let lineage = Lineage::begin(store.revision().0, hard_state.commit(), 0).with_content(content(&store));
    Ok(MemberData { lineage, ..assemble(rt, config, (own, cluster_id), store, log, lock)? })
}

fn join_cluster(
    rt: &Rt,
    config: &MemberConfig,
    joining: JoinPlan,
    lock: Box<dyn FileLock>,
) -> Result<MemberData, StartError> {
    let JoinPlan { own, cluster_id, others, lineage } = joining;
    let store = new_database(rt, config)?;
    let wal = Wal::create(rt.clone(), &config.wal_path(), metadata(own, cluster_id), wal_options(config))?;
    tell_start(config, own, cluster_id);
    let log =
        RecoveredLog { wal, base: EntryId::default(), entries: Vec::new(), hard_state: raftpb::HardState::default() };
    Ok(MemberData { others, lineage, ..assemble(rt, config, (own, cluster_id), store, log, lock)? })
}

fn tell_start(config: &MemberConfig, own: MemberId, cluster_id: ClusterId) {
    tracing::info!(
        local_member_id = %own,
        cluster_id = %cluster_id,
        name = config.name,
        advertise_peer_urls = ?config.advertise_peer_urls,
        "starting local member"
    );
}

fn metadata(own: MemberId, cluster_id: ClusterId) -> walpb::Metadata {
    walpb::Metadata { node_id: Some(own.0), cluster_id: Some(cluster_id.0) }
}

/// Creates the database. A database that an interrupted start has left is replaced, if nothing was ever applied to it.
fn new_database(rt: &Rt, config: &MemberConfig) -> Result<Store, StartError> {
    let path = config.database_path();
    let io = |source| StartError::DataDir(DataDirError::Io { path: path.clone(), source });
    if rt.exists(&path).map_err(io)? {
        let left_over = Store::open(rt, &path, config.store_options())?;
        if left_over.durable_index() != LogIndex(0) && !bug!("database-without-a-log-is-replaced") {
            return Err(StartError::DataDir(DataDirError::Incomplete { present: path, missing: config.wal_path() }));
        }
        drop(left_over);
        rt.remove_file(&path).map_err(io)?;
    }
    remove_all(&**rt, &lineage_file::path(config)).and_then(|()| rt.sync_dir(&config.member_dir())).map_err(io)?;
    Ok(Store::create(rt, &path, config.store_options())?)
}

fn restart(rt: &Rt, config: &MemberConfig, examined: Examined) -> Result<MemberData, StartError> {
    let Examined { stopped: found, mut lineage, lock, .. } = examined;
    let last = found.last_index().0;
    let StoppedMember { id, cluster_id, store, wal, base, entries, mut hard_state } = found;
    let durable = store.durable_index();
    witness::recovers(id.0, hard_state.term(), hard_state.vote(), last);
    sim_report::of_state(id, durable, || store.replicated());
    // Everything in the database was committed, even if the commit index did not reach the disk.
    let wal_commit_index = hard_state.commit();
    hard_state.commit = Some(wal_commit_index.max(durable.0));
    let mut log = RecoveredLog { wal, base, entries, hard_state };
    let dropped = match config.force_new_cluster {
        true => alone::force(rt, config, (id, cluster_id), &store, wal_commit_index, &mut log)?,
        false => {
            alone::check_finished(rt, config)?;
            tracing::info!(
                local_member_id = %id,
                cluster_id = %cluster_id,
                commit_index = hard_state.commit(),
                applied_index = durable.0,
                "restarting local member"
            );
            Vec::new()
        }
    };
    invariant_in_tests!(!dropped.contains(&id), "a forced start keeps this member");
    invariant_in_tests!(log.hard_state.commit() >= durable.0, "a start gives up no entry that the database has");
    invariant_in_tests!(log.hard_state.term() <= log.wal.hard_state().term(), "Raft starts in a term that the WAL has");
    if !dropped.is_empty() {
        lineage.branch(log.hard_state.commit());
    }
    let recovery = Recovery::find(rt, config, &store, last)
        .map_err(|source| DataDirError::Io { path: config.member_dir(), source })?;
    Ok(MemberData { dropped, lineage, recovery, ..assemble(rt, config, (id, cluster_id), store, log, lock)? })
}

/// The log, with its content. `base` is the position before the first of `entries`.
struct RecoveredLog {
    wal: Wal,
    base: EntryId,
    entries: Vec<raftpb::Entry>,
    hard_state: raftpb::HardState,
}

fn assemble(
    rt: &Rt,
    config: &MemberConfig,
    (id, cluster_id): (MemberId, ClusterId),
    store: Store,
    log: RecoveredLog,
    lock: Box<dyn FileLock>,
) -> Result<MemberData, StartError> {
    let mut conf_state = raftpb::ConfState::clone(&store.conf_state());
    if config.force_new_cluster && bug!("forced-in-memory-only") {
        conf_state = raftpb::ConfState { voters: vec![id.0], ..Default::default() };
    }
    let fingerprint = crate::archiving::fingerprint_at(&log.entries, store.applied().0);
    let mut node = Node::new(
        NodeConfig {
            id,
            election_ticks: config.election_ticks(),
            pre_vote: config.pre_vote,
            announces_commits: config.announces_commits,
            applied: store.applied().0,
            base: log.base,
            entries: log.entries,
            hard_state: log.hard_state,
            conf_state,
        },
        random::generator(&**rt),
    )?;
    if config.fast_failover {
        let patience = if config.election_ms_is_set { Patience::WholeTimeout } else { Patience::Adaptive };
        node.fail_over_fast(patience, Rank::new(config.leader_priority, config.election_ms));
    }
    let (index, term) = store.applied();
    if index > LogIndex(0) && !bug!("no-snapshot-to-give-after-a-start") {
        // If the only other voter of the cluster needs a snapshot, nothing can be committed until it has one.
        node.offer_snapshot(EntryId { index: index.0, term: term.0 }, &store.conf_state());
    }
    Ok(MemberData {
        id,
        cluster_id,
        node,
        store,
        wal: Box::new(log.wal),
        snapshot_index: LogIndex(log.base.index),
        fingerprint,
        others: Vec::new(),
        dropped: Vec::new(),
        lineage: Lineage::default(),
        lineage_file: None,
        pinned: Arc::new(files_guard::pin(rt, config).unwrap_or_default()),
        lock,
        recovery: Recovery::NONE,
    })
}

/// The settings of the log.
pub fn wal_options(config: &MemberConfig) -> WalOptions {
    WalOptions { segment_bytes: config.wal_segment_bytes, unsafe_no_fsync: config.unsafe_no_fsync }
}
