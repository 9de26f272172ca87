//! Starts a member, and mends it first if its last process has said so, or if its files do not open.

use std::sync::Arc;

use quorate_raft::transport::Carrier;
use quorate_raft::wal::WalError;
use quorate_runtime::Rt;
use quorate_runtime::disk::FileLock;
use quorate_store::{ReadError, applied_of_database};
use quorate_types::MemberId;

use super::join::{self, Next};
use super::lobby::Lobby;
use super::record::Record;
use super::repair::{self, WholeLog};
use super::restore;
use super::waiting::Mender;
use super::wire::Refusal;
use crate::config::{AutoRepair, MemberConfig};
use crate::parts::MemberParts;
use crate::start::data_dir::{self, DataDirError};
use crate::start::start_error::StartError;
use crate::stopping::Due;

const BY_HAND: &str = "If a majority runs, remove this member from the cluster, add it again, and start it with an empty \
                       directory, without --auto-join and with --initial-cluster-state=existing. If the majority is lost \
                       for good, go on from a sound member with --force-new-cluster. If the cluster was restored while an \
                       old member still ran, stop all members and restore again";

/// Starts a member; see [`Member::start_mending`](crate::Member::start_mending).
pub async fn start(
    rt: &Rt,
    config: &MemberConfig,
    carrier: Option<Arc<dyn Carrier>>,
    lobby: &Lobby,
) -> Result<Arc<MemberParts>, StartError> {
    let start = |plan| Box::pin(crate::start::start(rt.clone(), config.clone(), carrier.clone(), plan));
    if config.force_new_cluster {
        // The flag does nothing without a log, and the member would found a cluster under its old id.
        if config.auto_join && !data_dir::has_member(rt, config)? {
            let what = "--force-new-cluster needs the data of a member, and there is no log here. Remove that flag";
            return Err(StartError::Mismatch { path: config.data_dir.clone(), what: what.to_owned() });
        }
        return start(None).await;
    }
    let mender = Mender { rt, config: Arc::new(config.clone()), lobby, worker: rt.worker("mend") };
    // The error of a start with these files, and what would help. A second error stands.
    let mut failed = None;
    loop {
        let is_second = failed.is_some();
        let forces = Box::pin(super::continuing::decide(&mender)).await;
        lobby.show(None);
        if forces.map_err(|what| StartError::Mismatch { path: config.data_dir.clone(), what })? {
            let forced = MemberConfig { force_new_cluster: true, ..config.clone() };
            return Box::pin(crate::start::start(rt.clone(), forced, carrier.clone(), None)).await;
        }
        let next = match (failed.take(), mender.on_disk(look).await?) {
            (Some((trouble, error)), _) => Box::pin(mend(&mender, Some(trouble), Some(error))).await?,
            (None, Found::Nothing) => Next::Start,
            (None, Found::Empty) => Box::pin(mend(&mender, None, None)).await?,
            (None, Found::Trouble(due, reason)) => Box::pin(mend(&mender, Some((due, reason)), None)).await?,
        };
        let plan = match next {
            Next::Start => None,
            Next::Join(plan) => Some(plan),
            Next::LookAgain => {
                tracing::info!("the data directory has changed while this member waited; looking at it again");
                continue;
            }
        };
        let error = match start(plan).await {
            Err(error) if !is_second => error,
            started => return started,
        };
        let trouble = match (due_after(config, &error), &error) {
            (Some(due), _) => (due, error.to_string()),
            // A peer may have shown that the log has gone back.
            (None, StartError::Mismatch { .. }) => match mender.on_disk(look).await? {
                Found::Trouble(due, reason) => (due, reason),
                Found::Nothing | Found::Empty => return Err(error),
            },
            (None, _) => return Err(error),
        };
        failed = Some((trouble, error));
    }
}

enum Found {
    /// Nothing is known to be wrong.
    Nothing,
    /// There is no member yet, and `--auto-join` is set.
    Empty,
    Trouble(Due, String),
}

/// Looks at the directory, and changes nothing. Blocking.
fn look(rt: &Rt, config: &MemberConfig) -> Result<Found, DataDirError> {
    let io = |source| DataDirError::Io { path: config.member_dir(), source };
    let has_log = data_dir::has_member(rt, config)?;
    let record = Record::read(rt, config).map_err(io)?;
    if let Some((due, reason)) = record.due {
        return Ok(Found::Trouble(due, reason));
    }
    if has_log || !config.auto_join {
        return Ok(Found::Nothing);
    }
    // A founding or a restore that is interrupted leaves a database, and the number of its volume. The number alone proves
    // nothing: a member that has waited with old files has one too.
    let is_restoring = config.desired.is_some() && restore::is_interrupted(rt, config).map_err(io)?;
    for path in [config.database_path(), config.snap_dir().join("db")] {
        let is_unused = || applied_of_database(&**rt, &path).is_some_and(|(index, _)| index.0 == 0);
        if rt.exists(&path).map_err(io)? && !(record.volume.is_some() && (is_restoring || is_unused())) {
            return Ok(Found::Trouble(Due::Rejoin, format!("the log in {} is missing", config.wal_path().display())));
        }
    }
    Ok(Found::Empty)
}

fn is_damage(error: &WalError) -> bool {
    !matches!(error, WalError::Io { .. } | WalError::Unsynced { .. } | WalError::Locked { .. })
}

/// What would help after a start that has failed with `error`, if the settings allow it.
fn due_after(config: &MemberConfig, error: &StartError) -> Option<Due> {
    let due = match error {
        StartError::Store(error) | StartError::Unhashed(ReadError::Damaged(error)) if error.is_damage() => Due::Repair,
        StartError::DataDir(DataDirError::Incomplete { present, .. }) if *present == config.wal_path() => Due::Repair,
        // The database is older than the log that was kept for it.
        StartError::Wal(WalError::StartsLater { .. } | WalError::MarkNotFound { .. } | WalError::IndexGap { .. }) => {
            Due::Repair
        }
        StartError::Inconsistent(_) if config.auto_repair == AutoRepair::Diverged => Due::Repair,
        StartError::Wal(error) if is_damage(error) => Due::Rejoin,
        StartError::DataDir(DataDirError::Incomplete { .. }) | StartError::AlreadyBootstrapped { .. } => Due::Rejoin,
        StartError::Removed { .. } => Due::AskIfRemoved,
        _ => return None,
    };
    config.allows(due).then_some(due)
}

/// Mends `trouble`, or finds the cluster for an empty directory.
/// `error` is that of a start that has just failed, and stands if there is nothing to try.
async fn mend(
    mender: &Mender<'_>,
    trouble: Option<(Due, String)>,
    error: Option<StartError>,
) -> Result<Next, StartError> {
    // Only the first sentence: the advice after it is for a member that does not mend itself.
    let trouble = trouble.map(|(due, reason)| (due, reason.split(". ").next().unwrap_or_default().to_owned()));
    let _lock = mender.on_disk(lock).await?;
    let mended = match &trouble {
        Some((due, reason)) => mend_files(mender, *due, reason).await,
        None => join::join(mender, None).await,
    };
    mender.lobby.show(None);
    let why = match mended {
        Ok(next) => return Ok(next),
        Err(why) => why,
    };
    if let (Refusal::NotHere(_), Some(error)) = (&why, error) {
        return Err(error);
    }
    // The next start may use a damaged database again, but never a log that has lost promises.
    let forget = |record: &mut Record| drop(record.due.take_if(|(due, _)| *due != Due::Rejoin));
    let _ = mender.change(forget).await;
    let what = match (why, trouble) {
        (Refusal::Removed, _) => {
            let log = mender.on_disk(WholeLog::examine).await;
            return Err(StartError::Removed { id: MemberId(log.map_or(0, |log| log.id)) });
        }
        (why, None) => format!("this member cannot join by itself: {why}. {BY_HAND}"),
        (why, Some((_, reason))) => {
            tracing::info!(reason = %why, "this member cannot mend itself");
            format!("{reason}. This member cannot mend itself: {why}. {BY_HAND}")
        }
    };
    Err(StartError::Mismatch { path: mender.config.data_dir.clone(), what })
}

async fn mend_files(mender: &Mender<'_>, due: Due, reason: &str) -> Result<Next, Refusal> {
    let (config, now_secs) = (&mender.config, || mender.rt.wall_now().unix_secs());
    let record = mender.change(|_| {}).await.map_err(Refusal::Never)?;
    let mut due = due;
    if due != Due::AskIfRemoved {
        record.check_count(config, now_secs()).map_err(Refusal::Never)?;
    }
    if due == Due::Repair && config.allows(due) {
        match mender.on_disk(WholeLog::examine).await {
            Ok(log) if !log.has_company => {
                return Err(Refusal::NotHere("the other voters are too few for a majority".to_owned()));
            }
            Ok(log) => {
                tracing::warn!(reason, "the database is damaged or missing; this member repairs it from a majority");
                match repair::repair(mender, log, &record.peers).await {
                    Err(Refusal::Removed) => due = Due::AskIfRemoved,
                    Err(why) => return Err(why),
                    Ok(()) => {
                        let now_secs = now_secs();
                        let finished = mender.change(move |record| record.finish(now_secs)).await;
                        return finished.map(|_| Next::Start).map_err(Refusal::Never);
                    }
                }
            }
            Err(error) if is_damage(&error) => due = Due::Rejoin,
            Err(error) => return Err(Refusal::Never(error.to_string())),
        }
    }
    let is_wanted_back = match mender.desired().await.map_err(Refusal::Never)? {
        Some(state) => state.members.contains(&config.name),
        None => ![&record.instance, ""].contains(&&*config.auto_join_instance),
    };
    if due == Due::AskIfRemoved && config.auto_join && is_wanted_back {
        due = Due::Rejoin;
    }
    match due {
        Due::AskIfRemoved if !config.auto_join => return Err(Refusal::Removed),
        Due::AskIfRemoved => tracing::info!("this member was removed; asking whether its volume has gone back"),
        Due::Repair => return Err(Refusal::NotHere("--auto-repair is off".to_owned())),
        Due::Rejoin if !config.auto_join => {
            return Err(Refusal::NotHere("its log is not whole, and --auto-join is not set".to_owned()));
        }
        Due::Rejoin => tracing::warn!(reason, "the log is lost or has gone back; this member asks to be replaced"),
    }
    join::join(mender, Some((due, reason.to_owned()))).await
}

fn lock(rt: &Rt, config: &MemberConfig) -> Result<Box<dyn FileLock>, DataDirError> {
    rt.create_dir_all(&config.snap_dir()).map_err(|source| DataDirError::Io { path: config.snap_dir(), source })?;
    let lock = data_dir::lock(rt, &config.data_dir)?;
    data_dir::sync_names(rt, config)?;
    Ok(lock)
}
