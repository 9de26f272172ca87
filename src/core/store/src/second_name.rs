//! `db`, the name of etcd's database, as a hard link to this one. Scripts copy and measure the file under that name.
//!
//! A hard link stays with its file. So each rename over the database stands between [`release`] and [`follow`]. Then a
//! `db` with other content than the database is always an operator's file, and is never deleted.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::disk::{Disk, OpenMode, parent_dir, remove_all};

/// Makes `db` beside `database` a name of that file, in one step. The caller syncs the directory. Returns `Unsupported`,
/// and changes nothing, on a file system without hard links.
pub fn give(disk: &(impl Disk + ?Sized), database: &Path) -> io::Result<()> {
    let new = database.with_file_name("db.new");
    match disk.hard_link(database, &new) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            remove_all(disk, &new)?;
            disk.hard_link(database, &new)?;
        }
        linked => linked?,
    }
    disk.rename(&new, &database.with_file_name("db"))?;
    // A rename does nothing if both names belong to one file already.
    remove_all(disk, &new)
}

/// True if `db` is a file with other data than `database`. redb's header has a checksum over all data, so the headers
/// decide. Nobody may write the database during this call.
pub fn is_foreign(disk: &(impl Disk + ?Sized), database: &Path) -> io::Result<bool> {
    let header = |path: &Path| {
        let mut header = [0; 512];
        match disk.open(path, OpenMode::ReadOnly).and_then(|file| file.read_exact_at(&mut header, 0)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => Ok(None),
            read => read.map(|()| Some(header)),
        }
    };
    let found = header(&database.with_file_name("db"))?;
    Ok(found.is_some() && found != header(database)?)
}

/// Renames `db` to `name`, with a number if that name is taken. Returns the new path.
pub fn keep_as(disk: &(impl Disk + ?Sized), database: &Path, name: &str) -> io::Result<PathBuf> {
    let (mut kept, mut number) = (database.with_file_name(name), 1);
    while disk.exists(&kept)? {
        number += 1;
        kept.set_file_name(format!("{name}.{number}"));
    }
    disk.rename(&database.with_file_name("db"), &kept).map(|()| kept)
}

/// Durably takes the name `db` from the file `database`, which is about to be replaced. A symbolic link stands in.
pub fn release(disk: &(impl Disk + ?Sized), database: &Path) -> io::Result<()> {
    let (name, new) = (database.with_file_name("db"), database.with_file_name("db.new"));
    if is_foreign(disk, database)? {
        let kept = keep_as(disk, database, "db.kept")?;
        tracing::warn!(file = %kept.display(), "member/snap/db was not this member's database; the file is kept");
    } else if name == database || !is_database(disk, &name) {
        return Ok(());
    }
    let target = Path::new(database.file_name().unwrap_or_default());
    disk.symlink(target, &new).and_then(|()| disk.rename(&new, &name)).or_else(|_| remove_all(disk, &name))?;
    disk.sync_dir(&parent_dir(database))
}

/// Moves the name `db` to the file that has just replaced `database`. The caller syncs the directory.
pub fn follow(disk: &(impl Disk + ?Sized), database: &Path) {
    match give(disk, database) {
        Err(error) if error.kind() != io::ErrorKind::Unsupported => {
            tracing::warn!(%error, "cannot create member/snap/db, which scripts for etcd look for");
            // A missing file fails a backup. An old one would spoil it silently.
            let _ = disk.remove_file(&database.with_file_name("db"));
        }
        _ => {}
    }
}

/// True if `path` begins as a database of Quorate does.
pub fn is_database(disk: &(impl Disk + ?Sized), path: &Path) -> bool {
    let mut magic = [0; 4];
    let file = disk.open(path, OpenMode::ReadOnly);
    file.and_then(|file| file.read_exact_at(&mut magic, 0)).is_ok() && magic == *b"redb"
}
