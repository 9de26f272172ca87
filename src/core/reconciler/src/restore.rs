//! Restores a cluster of one member in the place of a bootstrap. The others join it, so all get the same state.
//!
//! The tool writes beside the member's own files. The WAL moves in last, so a crash leaves an empty volume or a whole member.

use std::io;

use quorate_archive::{Archive, ArchiveError, Owner};
use quorate_member::MemberConfig;
use quorate_member::inner::data_dir;
use quorate_member::inner::{archiving, lineage_file};
use quorate_member::inner::{keeps_revisions_marker, recovery_note};
use quorate_member::{DesiredState, Restore};
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_all;

use super::waiting::Starter;

/// Where the tool writes.
fn staged(config: &MemberConfig) -> MemberConfig {
    let (data_dir, wal_dir) = (config.snap_dir().join("restoring"), Some(config.wal_path().join("restoring")));
    MemberConfig { data_dir, wal_dir, ..config.clone() }
}

/// True if an empty archive must be a mistake.
pub fn names_a_backup(desired: &DesiredState) -> bool {
    desired.restore.as_ref().is_some_and(|from| *from != Restore::default())
}

/// When all volumes are empty: what this member restores, or `None` for an empty cluster. The error says why it waits.
pub async fn backup_to_restore(starter: &Starter<'_>, desired: DesiredState) -> Result<Option<Restore>, String> {
    if !names_a_backup(&desired) && !archiving::has_data(starter.rt, &starter.config).await? {
        return Ok(None);
    }
    // All initial members have the same list, in any order.
    let first = starter.config.initial_cluster.iter().map(|(name, _)| name).min().expect("this member is listed");
    match desired.restore {
        Some(from) if *first == starter.config.name => Ok(Some(from)),
        Some(_) => Err(format!("{first} restores the cluster; see its log output")),
        None if starter.config.desired.is_some() => {
            Err("the archive has data, and all volumes are empty. Mount the volumes, or \
            add `restore` to the desired state (Helm: restore.enabled=true). To begin empty, give another archive"
                .to_owned())
        }
        None => Err(archiving::HAS_DATA.to_owned()),
    }
}

/// Makes the empty volume with the number `volume` a restored member.
pub async fn restore(starter: &Starter<'_>, mut from: Restore, volume: u64) -> Result<(), String> {
    let config = &starter.config;
    let source = config.desired.as_ref().expect("it has asked for the restore");
    let io = |error: io::Error| format!("{}: {error}", config.member_dir().display());
    refuse_outdated(starter.rt, config, &from).await?;
    let member = MemberConfig {
        initial_cluster: vec![(config.name.clone(), config.advertise_peer_urls.clone())],
        // New ids keep out the members of every earlier cluster.
        initial_cluster_token: volume.to_string(),
        ..staged(config)
    };
    let archive = || format!("--archive={}", from.archive.get_or_insert_with(|| source.archive()));
    let backup = from.snapshot.clone().unwrap_or_else(archive);
    starter
        .on_disk(|rt, config| clear(rt, config).and_then(|()| rt.create_dir_all(&config.wal_path())))
        .await
        .map_err(io)?;
    tracing::info!("all volumes are empty; restoring the cluster");
    let said = source.restore(starter.rt, member, from).await?;
    starter.on_disk(move_in).await.map_err(io)?;
    config.audit_own(starter.rt, "Restore", format_args!("{backup}"));
    tracing::info!(result = said.split("Then start").next(), "restored the cluster; the other members will join");
    Ok(())
}

/// Fails if `from` names a backup, and may only have been left in the desired state: the archive has the writes of a cluster
/// that has served with it. An archive without an owner record cannot tell.
async fn refuse_outdated(rt: &Rt, config: &MemberConfig, from: &Restore) -> Result<(), String> {
    let number = archiving::number_of(from);
    let Some(own) = config.archive.as_ref().filter(|_| number != 0) else { return Ok(()) };
    let (archive, text) = (Archive::open(rt, &own.location)?, |error: ArchiveError| error.to_string());
    let is_new = |owner: Owner| !owner.restores.contains(&number) || owner.is_offered_to(&config.advertise_peer_urls);
    if Owner::read(&archive).await.map_err(text)?.is_some_and(is_new) || !archive.has_data().await.map_err(text)? {
        return Ok(());
    }
    Err(format!(
        "the archive may have later writes than the backup that `restore` names. To get those, take the source and the time out \
         of `restore`. To restore that backup all the same, give another archive, or run `quorateutl archive take-over --archive \
         {} --peer-url {}`",
        own.location.word(),
        config.advertise_peer_urls.first().map_or("URL", String::as_str)
    ))
}

/// True if a restore may have moved its database in, but not its WAL. Blocking.
pub fn is_interrupted(rt: &Rt, config: &MemberConfig) -> io::Result<bool> {
    let has_log = |of: &MemberConfig| data_dir::has_log(rt, &of.wal_path()).map_err(io::Error::other);
    Ok(has_log(&staged(config))? && !has_log(config)?)
}

/// Removes what an interrupted restore has left. Blocking.
pub fn clear(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    let staged = staged(config);
    if is_interrupted(rt, config)? {
        remove_all(&**rt, &config.database_path())?;
        rt.sync_dir(&config.snap_dir())?;
    }
    remove_all(&**rt, &staged.data_dir)?;
    remove_all(&**rt, &staged.wal_path())
}

fn move_in(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    let staged = staged(config);
    if data_dir::has_log(rt, &config.wal_path()).map_err(io::Error::other)? {
        return Err(io::Error::other("a volume with data has appeared"));
    }
    rt.sync_dir(&config.wal_path())?;
    // An interrupted restore with other flags may have left it.
    remove_all(&**rt, &keeps_revisions_marker(config))?;
    for path in [lineage_file::path, keeps_revisions_marker, recovery_note] {
        if rt.exists(&path(&staged))? {
            rt.rename(&path(&staged), &path(config))?;
        }
    }
    rt.sync_dir(&config.member_dir())?;
    rt.rename(&staged.database_path(), &config.database_path())?;
    remove_all(&**rt, &staged.data_dir)?;
    rt.sync_dir(&config.snap_dir())?;
    let segments = Vec::from_iter(rt.list_dir(&staged.wal_path())?.into_iter().filter(|name| name.ends_with(".wal")));
    let [segment] = &segments[..] else { return Err(io::Error::other("a restored WAL must have one segment")) };
    rt.rename(&staged.wal_path().join(segment), &config.wal_path().join(segment))?;
    rt.sync_dir(&config.wal_path())?;
    remove_all(&**rt, &staged.wal_path())
}
