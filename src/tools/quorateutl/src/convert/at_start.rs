//! Brings a data directory that etcd or a script for etcd has left into the form on which a member starts.
//!
//! etcd bootstraps a new cluster whenever it finds no log, and keeps the keys of a database that is there. Scripts rely
//! on that: they copy a snapshot to `member/snap/db`, or restore without the `--wal-dir` with which the member runs.

use std::path::Path;

use futures_util::future::LocalBoxFuture;
use quorate_member::{ClusterState, MemberConfig, offline};
use quorate_raft::wal;
use quorate_runtime::Rt;
use quorate_types::Revision;

use super::from_etcd::is_just_restored;
use super::swap::Swap;
use super::{Original, SMALL_FILES_BYTES, check_room, convert_for_start, differs, needs_conversion};
use crate::directory::stopped::Owner;
use crate::directory::{files, ownership};
use crate::failure::{Failure, Outcome};
use crate::hashkv;
use crate::snapshot::checksum::{self, Checksum};
use crate::snapshot::{self, restore};

/// Prepares the directories of a member that is about to start. Unless the operator `has_asked` for a conversion, only
/// files on which no etcd has run are converted. `prepare_tls` is called before other members are asked.
///
/// The text of an error says what to do. Nothing is printed; the log has the steps.
pub fn prepare_start<'a>(
    rt: &'a Rt,
    config: &'a MemberConfig,
    has_asked: bool,
    prepare_tls: &'a dyn Fn() -> Result<(), String>,
) -> LocalBoxFuture<'a, Result<(), String>> {
    Box::pin(async move {
        let (data_dir, wal_dir) = (config.data_dir.as_path(), config.wal_dir.as_deref());
        let (writing, text) = (ownership::for_member_in(rt, data_dir), |failure: Failure| failure.text(". "));
        if let Some(wal_dir) = wal_dir {
            move_restored_log(&writing, data_dir, wal_dir).map_err(text)?;
        }
        let database = config.snap_dir().join("db");
        let has_log = |dir: &Path| wal::exists(rt, dir).unwrap_or(true);
        let original = if Owner::of(rt, data_dir, wal_dir) == Ok(Owner::Etcd)
            && files::exists(rt, &database)
            && !has_log(&config.wal_path())
            && !has_log(&data_dir.join("member/wal"))
            && !files::exists(rt, &config.member_dir().join(offline::UNFINISHED))
        {
            let is_snapshot = checksum::verify(rt, &database).map_err(text)? == Checksum::Right;
            if !is_snapshot && !has_asked {
                return Ok(());
            }
            prepare_tls()?;
            bootstrap_on(&writing, config, &database, is_snapshot).await.map_err(text)?
        } else if needs_conversion(rt, data_dir, wal_dir, has_asked) {
            prepare_tls()?;
            let is_restored = is_just_restored(rt, data_dir, wal_dir);
            let Some(original) = convert_for_start(rt, data_dir, wal_dir).await? else { return Ok(()) };
            // They are only a copy of a snapshot, and etcdutl would refuse the next restore beside them.
            if is_restored && original.log.iter().chain([&original.member]).all(|dir| files::remove(rt, dir).is_ok()) {
                tracing::info!(%original, "converted the restored data directory, and removed the original files");
                return Ok(());
            }
            original
        } else {
            return Ok(());
        };
        tracing::info!(%original, "converted the data directory; remove the original files when you no longer need them");
        Ok(())
    })
}

/// Moves the log that a restore has written to `member/wal` into `wal_dir`, unless another log is there.
fn move_restored_log(rt: &Rt, data_dir: &Path, wal_dir: &Path) -> Outcome {
    let usual = data_dir.join("member/wal");
    let is_elsewhere =
        rt.real_path(&usual).is_ok_and(|usual| !rt.real_path(wal_dir).is_ok_and(|dir| dir.starts_with(usual)))
            && !rt.is_same_dir(wal_dir, &usual).unwrap_or(false);
    let is_finished =
        [data_dir, &data_dir.join("member")].iter().all(|dir| !files::exists(rt, &dir.join(offline::UNFINISHED)));
    if !is_elsewhere || !is_finished || offline::is_locked(rt, data_dir) || !is_just_restored(rt, data_dir, None) {
        return Ok(());
    }
    let names = rt.list_dir(&usual).map_err(Failure::io("open", &usual))?;
    let [name] = &Vec::from_iter(names.iter().filter(|name| name.ends_with(".wal")))[..] else { return Ok(()) };
    let (from, to) = (usual.join(name), wal_dir.join(name));
    let segment = files::read(rt, &from)?;
    if let (Some(segment), false) = (&segment, wal::exists(rt, wal_dir)?) {
        rt.create_dir_all(wal_dir).map_err(Failure::io("mkdir", wal_dir))?;
        files::write(rt, &to, segment)?;
    }
    // They are also equal if a crash has come between the copy and the removal.
    if files::read(rt, &to)? == segment {
        files::sync_dir(rt, wal_dir)?;
        files::sync_dir(rt, &quorate_runtime::disk::parent_dir(wal_dir))?;
        files::remove(rt, &from)?;
        tracing::info!(wal_dir = %wal_dir.display(), "moved the log of the restored member to --wal-dir");
    }
    Ok(())
}

/// Makes the initial member that `config` describes from `database`, which has no log.
async fn bootstrap_on(rt: &Rt, config: &MemberConfig, database: &Path, is_snapshot: bool) -> Outcome<Original> {
    let refusal = |advice: &str| {
        let what = format!("{} has no log in {}", database.display(), config.wal_path().display());
        Failure::new(what)
            .advise(format!("If the member has another --wal-dir, give it. {advice}. Nothing was changed"))
    };
    if config.initial_cluster_state == ClusterState::Existing {
        return Err(refusal(
            "Otherwise move `member` away, and remove and add this member: it gets all data from the others",
        ));
    }
    // The databases of stopped members are rarely equal, and nothing would make them so.
    if config.initial_cluster.len() > 1 && !is_snapshot {
        return Err(refusal(
            "Otherwise replace this member, or restore all members from one file: `quorateutl snapshot restore --skip-hash-check`",
        ));
    }
    snapshot::refuse_live(rt, database)?;
    restore::check_version(rt, database)?;
    let bootstrap = offline::plan_bootstrap(rt, config).await?;
    if let Some(dir) = &config.wal_dir {
        rt.create_dir_all(dir).map_err(Failure::io("mkdir", dir))?;
    }
    let swap = Swap::for_layout(rt, &config.data_dir, config.wal_dir.as_deref(), Owner::Quorate)?;
    let segment_bytes = offline::fit(rt, config.clone()).wal_segment_bytes;
    let database_bytes = rt.metadata(database).map_err(Failure::io("stat", database))?.len_bytes;
    check_room(rt, swap.database_volume(), database_bytes * 3 / 2 + segment_bytes + SMALL_FILES_BYTES)?;
    swap.rename_older_originals(rt)?;
    let write = || -> Outcome<(_, Revision)> {
        let new = swap.begin(rt)?;
        let path = new.snap.join(offline::DATABASE);
        let (revision, conf_state) = restore::write_database(rt, &bootstrap, database, &path, 0)?;
        restore::write_log(rt, &bootstrap, conf_state, &new.wal, segment_bytes)?;
        if hashkv::of_file(rt, database, 0)? != hashkv::of_file(rt, &path, 0)? {
            return Err(differs("it has other keys"));
        }
        Ok((new, revision))
    };
    let (new, revision) = write().inspect_err(|_| drop(swap.discard(rt)))?;
    swap.commit(rt, &new)?;
    tracing::warn!(
        revision = revision.0,
        cluster_id = %bootstrap.cluster_id,
        "the database has no log; bootstrapping a new cluster with its keys. Later writes, and keys of the v2 API, \
         are not in it"
    );
    swap.finish(rt)
}
