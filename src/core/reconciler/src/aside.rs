//! Moves the files that a repair or a replacement gives up out of their place. One set of each kind is kept. All functions
//! block on the disk, and can be repeated after a crash.

use std::io;
use std::path::Path;

use quorate_member::MemberConfig;
use quorate_member::inner::is_transfer;
use quorate_member::inner::kept::{self, kept_database, places_for};
use quorate_member::inner::lineage_file;
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_all;
use quorate_store::second_name;

/// Leaves the database with one name, its own.
fn drop_second_name(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    let (database, second) = (config.database_path(), config.snap_dir().join("db"));
    if !rt.exists(&database)? && second_name::is_database(&**rt, &second) {
        return rt.rename(&second, &database);
    }
    second_name::release(&**rt, &database)?;
    remove_all(&**rt, &second)
}

/// Takes the database out of its place, for a repair.
pub fn move_database(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    drop_second_name(rt, config)?;
    if rt.exists(&config.database_path())? {
        match rt.rename(&config.database_path(), &kept_database(config)) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => return move_snap(rt, config),
            moved => moved?,
        }
        tracing::info!(file = %kept_database(config).display(), "the old database is kept aside; remove it when you no longer need it");
    }
    rt.sync_dir(&config.member_dir())?;
    rt.sync_dir(&config.snap_dir())
}

/// Takes all data out of their place, for a member with a new id.
pub fn move_member(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    move_files(rt, config, &config.wal_path(), "wal", |name| name.contains(".wal"))?;
    drop_second_name(rt, config)?;
    move_snap(rt, config)?;
    // Only the member's own work files: an operator may keep a copy such as `quorate.redb.bak` here.
    let is_work_file =
        |name: &&String| is_transfer(name) || [".redb.new", ".redb.defrag"].iter().any(|end| name.ends_with(end));
    for name in rt.list_dir(&config.snap_dir())?.iter().filter(is_work_file) {
        remove_all(&**rt, &config.snap_dir().join(name))?;
    }
    rt.sync_dir(&config.snap_dir())?;
    // Last, because a start after a crash needs it to prove the successor again.
    remove_all(&**rt, &lineage_file::path(config))?;
    rt.sync_dir(&config.member_dir())
}

fn move_snap(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    move_files(rt, config, &config.snap_dir(), "snap", |name| config.database_path().ends_with(name))
}

fn move_files(
    rt: &Rt,
    config: &MemberConfig,
    dir: &Path,
    kind: &str,
    is_moved: impl Fn(&str) -> bool,
) -> io::Result<()> {
    let (gathered, [usual, inside]) = (dir.join("replaced.new"), places_for(config, dir, kind));
    let names = if rt.exists(dir)? { rt.list_dir(dir)? } else { Vec::new() };
    for name in names.iter().filter(|name| is_moved(name)) {
        rt.create_dir_all(&gathered)?;
        rt.rename(&dir.join(name), &gathered.join(name))?;
    }
    if !rt.exists(&gathered)? {
        return Ok(());
    }
    rt.sync_dir(&gathered)?;
    [&usual, &inside].into_iter().try_for_each(|older| remove_all(&**rt, older))?;
    let kept =
        rt.rename(&gathered, &usual).map(|()| usual).or_else(|_| rt.rename(&gathered, &inside).map(|()| inside))?;
    tracing::info!(dir = %kept.display(), "the old files are kept aside; remove them when you no longer need them");
    rt.sync_dir(&config.member_dir())?;
    rt.sync_dir(dir)
}

/// Deletes kept files while their volume lacks the space for a successor, which must be proven. Its database needs
/// `database_bytes`.
pub fn make_room(rt: &Rt, config: &MemberConfig, database_bytes: u64) -> io::Result<()> {
    for kept in kept::places(config) {
        let needed_bytes =
            3 * config.wal_segment_bytes + if kept.starts_with(config.wal_path()) { 0 } else { database_bytes };
        let dir = quorate_runtime::disk::parent_dir(&kept);
        if rt.exists(&kept)? && rt.free_space_bytes(&dir)? < needed_bytes {
            remove_all(&**rt, &kept)?;
            rt.sync_dir(&dir)?;
            tracing::warn!(path = %kept.display(), "old files were removed, because there is no room to keep them");
        }
    }
    Ok(())
}
