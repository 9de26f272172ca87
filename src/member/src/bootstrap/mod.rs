//! Opens a member's data directory: the member founds a cluster, joins one, or restarts after a stop or a crash.
//!
//! The start of a member calls [`open`]. First [`plan`] decides what to do, and creates nothing. Then [`boot`] does it.
//!
//! *Founding, joining or restarting.* A directory with a log is a restart; the flags about founding and joining are
//! ignored then. Without a log, `--initial-cluster-state` says whether the member founds a cluster ([`founding`]) or
//! joins one ([`joining`]). Both ask the other members before they create anything. So a start that is refused, because
//! of a wrong flag or because the member has been running before, leaves nothing behind.
//!
//! *Founding and joining.* The database is created first, then the log. A founder's log appears together with its
//! founding entries. A joiner's log has only the ids, and the entries come from the leader. A crash between the two
//! steps leaves a database without a log. Then the next start founds or joins again and makes the database anew. A log
//! without entries always belongs to a joiner.
//!
//! *Restarting.* The database knows up to which entry it durably holds the state. The log is read from its newest
//! snapshot record at or below that entry. The log must reach at least as far as the database, because an entry is
//! applied only when the log durably has it. Raft starts with everything in the database as committed and applied, and
//! replays the rest. `--force-new-cluster` adds entries to the log before Raft starts ([`alone`]). A member does not
//! start if its own membership says that it was removed.

mod alone;
mod founding;
mod initial_cluster;
mod joining;
pub(crate) mod others;
pub(crate) mod peer_urls;
mod stopped;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorate_proto::{raftpb, walpb};
use quorate_raft::log::EntryId;
use quorate_raft::node::{Node, NodeConfig, Patience};
use quorate_raft::wal::{Wal, WalOptions};
use quorate_runtime::disk::{FileLock, remove_all};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{Rt, bug, random, witness};
use quorate_store::{Member as StoredMember, Store};
use quorate_types::history::History;
use quorate_types::{ClusterId, LogIndex, MemberId};

use crate::apply_loop::testify;
use crate::config::{ClusterState, MemberConfig};
use crate::history::file::{self as history_file, HistoryFile};
use crate::maintenance::disk_room::volume;
use crate::maintenance::etcd_db;
use crate::maintenance::files_guard::{self, PinnedDirs};
use crate::mending::record::Record;
use crate::start::data_dir::{self, DataDirError, DirContent};
use crate::start::raise;
use crate::start::start_error::StartError;
pub(crate) use alone::UNKNOWN_PEER_URL;
pub use alone::{FORCING_NEW_CLUSTER, check_finished};
pub use founding::{FoundingPlan, plan as plan_founding, plan_restored};
pub use joining::JoinPlan;
pub(crate) use joining::is_compatible;
pub use stopped::StoppedMember;
use stopped::{content, recover_history};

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
    /// After a restart: the members after the last committed entry, which the database may not have yet.
    pub members: Vec<StoredMember>,
    pub history: History,
    /// `None` if the file cannot be opened.
    pub history_file: Option<HistoryFile>,
    /// What the member remembers of its founding and its repairs.
    pub record: Record,
    pub pinned: Arc<PinnedDirs>,
    /// Keeps other processes from using the directory.
    pub lock: Box<dyn FileLock>,
    /// True if the data were restored, and the revision must rise before the member serves.
    pub awaits_raise: bool,
}

/// The way in which a member starts: it restarts, founds a cluster or joins one.
enum StartPlan {
    /// Restart with the data that is there.
    Restart,
    /// Found a cluster, with others or alone.
    Found(FoundingPlan),
    /// Join a cluster.
    Join(JoinPlan),
}

/// Opens the member's data, or founds or joins a cluster. Files are read and written on `worker`. `admitted` is set if a
/// cluster has just added this member at its own request.
pub async fn open(
    rt: &Rt,
    config: &Arc<MemberConfig>,
    worker: &Arc<dyn Worker>,
    admitted: Option<JoinPlan>,
) -> Result<MemberData, StartError> {
    let plan = match admitted {
        Some(joining) => StartPlan::Join(joining),
        None => plan(rt, config, worker).await?,
    };
    let (rt, config) = (rt.clone(), Arc::clone(config));
    let data = spawn::run_on(&**worker, move || boot(&rt, &config, plan)).await;
    data.unwrap_or_else(|_gone| unreachable!("the caller holds the worker"))
}

/// Decides whether the member restarts, founds a cluster or joins one. Creates nothing.
async fn plan(rt: &Rt, config: &Arc<MemberConfig>, worker: &Arc<dyn Worker>) -> Result<StartPlan, StartError> {
    let looking = {
        let (rt, config) = (rt.clone(), Arc::clone(config));
        spawn::run_on(&**worker, move || data_dir::has_member(&rt, &config)).await
    };
    if looking.unwrap_or_else(|_gone| unreachable!("the caller holds the worker"))? {
        return Ok(StartPlan::Restart);
    }
    match config.initial_cluster_state {
        ClusterState::New => founding::plan_empty(rt, config).await.map(StartPlan::Found),
        ClusterState::Existing => joining::plan(rt, config).await.map(StartPlan::Join),
    }
}

/// Carries out `plan`. Blocking.
fn boot(rt: &Rt, config: &MemberConfig, plan: StartPlan) -> Result<MemberData, StartError> {
    let (found, lock) = data_dir::claim(rt, config)?;
    if found == DirContent::Nothing && !(config.auto_join && matches!(plan, StartPlan::Found(_))) {
        // The founders that the record names may be those of another history.
        let forgotten = Record::change(rt, config, |record| record.founders.clear());
        forgotten.map_err(|source| DataDirError::Io { path: config.member_dir(), source })?;
    }
    let mut data = match (found, plan) {
        (DirContent::Member, _) => restart(rt, config, lock),
        (DirContent::Nothing, StartPlan::Found(founding)) => {
            found_cluster(rt, config, &founding, lock).map_err(|error| volume::explain(rt, config, error))
        }
        (DirContent::Nothing, StartPlan::Join(joining)) => {
            join_cluster(rt, config, joining, lock).map_err(|error| volume::explain(rt, config, error))
        }
        (DirContent::Nothing, StartPlan::Restart) => {
            Err(StartError::mismatch(&config.wal_path(), "the log was there a moment ago, and is gone"))
        }
    }?;
    // The log may make promises from now on, so no founder may take this volume for an empty one any more.
    let started = Record::change(rt, config, |record| {
        (record.volume, record.due) = (None, None);
        if config.force_new_cluster {
            record.rivals.clear();
        }
        if let Some(token) = record.forces.take().filter(|_| config.force_new_cluster) {
            record.continued.tokens.push(token.clone());
            record.continued.forced.push(token);
        }
    });
    data.record = started.map_err(|source| DataDirError::Io { path: config.member_dir(), source })?;
    data.history.note_founders(&data.record.founders);
    // A full disk must not keep a member from starting. The next start tries again.
    let opened = HistoryFile::open(rt, config, (data.id, data.cluster_id));
    if let Err(error) = opened.and_then(|file| data.history_file.insert(file).save(&data.history)) {
        tracing::warn!(%error, "cannot write member/quorate.history");
    }
    if let Err(error) = etcd_db::link(rt, &config.snap_dir()) {
        tracing::warn!(%error, "cannot create member/snap/db, which scripts for etcd look for");
    }
    Ok(data)
}

fn found_cluster(
    rt: &Rt,
    config: &MemberConfig,
    founding: &FoundingPlan,
    lock: Box<dyn FileLock>,
) -> Result<MemberData, StartError> {
    let (own, cluster_id) = (founding.own, founding.cluster_id);
    let store = new_database(rt, config)?;
    let batch = founding.batch();
    let wal = Wal::create_with(rt.clone(), &config.wal_path(), metadata(own, cluster_id), &batch, wal_options(config))?;
    tell_start(config, own, cluster_id);
    let hard_state = batch.hard_state.unwrap_or_default();
    let log = RecoveredLog { wal, base: EntryId::default(), entries: batch.entries, hard_state };
    let history = History::begin(store.revision().0, hard_state.commit(), 0).with_content(content(&store));
    Ok(MemberData { history, ..assemble(rt, config, (own, cluster_id), store, log, lock)? })
}

fn join_cluster(
    rt: &Rt,
    config: &MemberConfig,
    joining: JoinPlan,
    lock: Box<dyn FileLock>,
) -> Result<MemberData, StartError> {
    let JoinPlan { own, cluster_id, others, history } = joining;
    let store = new_database(rt, config)?;
    let wal = Wal::create(rt.clone(), &config.wal_path(), metadata(own, cluster_id), wal_options(config))?;
    tell_start(config, own, cluster_id);
    let log =
        RecoveredLog { wal, base: EntryId::default(), entries: Vec::new(), hard_state: raftpb::HardState::default() };
    Ok(MemberData { others, history, ..assemble(rt, config, (own, cluster_id), store, log, lock)? })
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
    remove_all(&**rt, &history_file::path(config)).and_then(|()| rt.sync_dir(&config.member_dir())).map_err(io)?;
    Ok(Store::create(rt, &path, config.store_options())?)
}

fn restart(rt: &Rt, config: &MemberConfig, lock: Box<dyn FileLock>) -> Result<MemberData, StartError> {
    let found = StoppedMember::open(rt, config)?;
    if !config.force_new_cluster && found.store.membership().is_removed(found.id) {
        return Err(StartError::Removed { id: found.id });
    }
    found.check_log_end(config)?;
    let path = config.snap_dir().join("db");
    if etcd_db::is_other_database(rt, &config.snap_dir())
        .map_err(|source| DataDirError::Io { path: path.clone(), source })?
    {
        let what = "this is another database than quorate.redb beside it, which has the member's data. Move it out of the \
                    directory. To use its data instead, also move `member` away, and run `quorateutl snapshot restore FILE \
                    --skip-hash-check`";
        return Err(StartError::Mismatch { path, what: what.to_owned() });
    }
    let mut history = recover_history(rt, config, &found)?;
    let last = found.last_index().0;
    let StoppedMember { id, cluster_id, store, wal, base, entries, mut hard_state } = found;
    let durable = store.durable_index();
    witness::recovers(id.0, hard_state.term(), hard_state.vote(), last);
    testify::of_state(id, durable, || store.replicated());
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
    alone::raise_in_copy(rt, config, id, &store, &mut log)?;
    if !dropped.is_empty() {
        history.branch(log.hard_state.commit());
    }
    let mut membership = store.membership();
    let unapplied =
        log.entries.iter().filter(|entry| (durable.0 + 1..=log.hard_state.commit()).contains(&entry.index()));
    unapplied.filter_map(alone::conf_change).for_each(|change| _ = membership.apply(&change, config.max_learners));
    let members = membership.members().to_vec();
    let marker = raise::keeps_revisions_marker(config);
    let keeps_revisions = rt.exists(&marker).map_err(|source| DataDirError::Io { path: marker, source })?;
    let awaits_raise = raise::is_due(&store) && !keeps_revisions && !bug!("restore-keeps-the-old-revision");
    Ok(MemberData {
        dropped,
        members,
        history,
        awaits_raise,
        ..assemble(rt, config, (id, cluster_id), store, log, lock)?
    })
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
        node.fail_over_fast(if config.election_ms_is_set { Patience::WholeTimeout } else { Patience::Adaptive });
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
        members: Vec::new(),
        history: History::default(),
        history_file: None,
        record: Record::default(),
        pinned: Arc::new(files_guard::pin(rt, config).unwrap_or_default()),
        lock,
        awaits_raise: false,
    })
}

/// The settings of the log.
pub fn wal_options(config: &MemberConfig) -> WalOptions {
    WalOptions { segment_bytes: config.wal_segment_bytes, unsafe_no_fsync: config.unsafe_no_fsync }
}
