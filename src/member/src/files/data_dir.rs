//! Claims a data directory for this process, and finds out what it holds.
//!
//! | path in the data directory | content |
//! |---|---|
//! | `member/snap/quorate.redb` | the database |
//! | `member/wal/` | the log |
//! | `member/quorate.lock` | the lock that the member's process holds |
//! | `quorate.lock` | the same up to 0.2.0. etcd's tools restore only into an empty directory, so a start removes it |
//! | `quorate.unfinished` | a tool has not finished writing this directory |
//! | `member/quorate.unfinished` | a tool has not finished `member`, or a conversion has not moved the log yet |
//! | `member/snap/db` | a second name of the database (`etcd_db`), or etcd's database |
//!
//! A directory that has etcd's database and not Quorate's belongs to etcd. The start is refused, and changes nothing in
//! it; it does not even take the lock.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::Rt;
use quorate_runtime::disk::FileLock;
use quorate_store::second_name;

use crate::config::MemberConfig;
use crate::files::etcd_db;

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirContent {
    /// No member; or the database of a start that was interrupted before it created the log.
    Nothing,
    /// A member's log and database.
    Member,
}

/// The file that keeps a member from starting on files that are not complete. It is in a data directory while a tool
/// fills that directory for the first time. It is in `member` then too, and while a conversion replaces a log that has a directory of
/// its own.
pub const UNFINISHED: &str = "quorate.unfinished";

/// The name of the lock file.
pub const LOCK: &str = "quorate.lock";

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory belongs to etcd.
    #[error(
        "{path} is an etcd database: this data directory belongs to etcd and was left untouched. Start with --convert, or \
         run `quorateutl convert`, to turn it into one of Quorate; or start on an empty --data-dir, and copy the keys from \
         the running etcd with `etcdctl make-mirror`",
        path = path.display()
    )]
    Etcd {
        /// etcd's database.
        path: PathBuf,
    },
    /// A tool was interrupted while it wrote the directory.
    #[error(
        "{path}: this data directory is not complete, because the command that wrote it was interrupted: run that command \
         again (quorateutl snapshot restore, backup or convert). If you have put a whole `member` back instead, remove this \
         file",
        path = path.display()
    )]
    Unfinished {
        /// The marker file.
        path: PathBuf,
    },
    /// Another process uses the directory.
    #[error(
        "{path} is locked by another process: a data directory serves one member at a time. Stop the other process, or \
         give this one its own --data-dir",
        path = path.display()
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The directory has a log without a database, or a database that was in use without a log.
    #[error(
        "{present} is there but {missing} is missing: part of this member's data was removed or lost. Bring it back, or \
         remove this member from the cluster and add it anew with an empty directory",
        present = present.display(),
        missing = missing.display()
    )]
    Incomplete {
        /// The log or database that exists.
        present: PathBuf,
        /// The log or database that is missing.
        missing: PathBuf,
    },
    /// The file system returned an error.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_path_buf();
    move |source| DataDirError::Io { path, source }
}

/// True if the directory has a log. Then the start ignores the flags about founding and joining. Changes nothing.
pub fn has_member(rt: &Rt, config: &MemberConfig) -> Result<bool, DataDirError> {
    refuse_unusable(rt, config)?;
    has_log(rt, &config.wal_path())
}

/// Creates the directories, takes the lock, and returns whether the directory holds a member. Refuses a directory that
/// belongs to etcd.
pub fn claim(rt: &Rt, config: &MemberConfig) -> Result<(DirContent, Box<dyn FileLock>), DataDirError> {
    refuse_unusable(rt, config)?;
    for dir in [&config.data_dir, &config.member_dir(), &config.snap_dir()] {
        rt.create_dir_all(dir).map_err(at(dir))?;
    }
    let lock = lock(rt, &config.data_dir)?;
    let old_lock = config.data_dir.join(LOCK);
    if rt.exists(&old_lock).map_err(at(&old_lock))? {
        // The member works with it, too.
        let _ = rt.remove_file(&old_lock);
    }
    let (database, wal) = (config.database_path(), config.wal_path());
    let has_database = rt.exists(&database).map_err(at(&database))?;
    let has_wal = has_log(rt, &wal)?;
    match (has_database, has_wal) {
        (true, true) => {
            // The last process may have died between renaming a database and syncing that. A later power failure would
            // bring the old database back, for which the log is too short by then.
            rt.sync_dir(&config.snap_dir()).map_err(at(&config.snap_dir()))?;
            Ok((DirContent::Member, lock))
        }
        (false, true) => Err(DataDirError::Incomplete { present: wal, missing: database }),
        // It is a copy that somebody has put back, and a founding would overwrite it.
        (false, false) if second_name::is_database(&**rt, &config.snap_dir().join("db")) => {
            Err(DataDirError::Incomplete { present: config.snap_dir().join("db"), missing: wal })
        }
        // The database is created first, so an interrupted start may leave one without a log.
        (_, false) => {
            sync_names(rt, config)?;
            Ok((DirContent::Nothing, lock))
        }
    }
}

/// Takes the lock that a running member holds on its data directory.
pub fn lock(rt: &Rt, data_dir: &Path) -> Result<Box<dyn FileLock>, DataDirError> {
    let path = data_dir.join("member").join(LOCK);
    rt.lock_exclusive(&path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => DataDirError::Locked { path },
        _ => DataDirError::Io { path, source: error },
    })
}

/// The lock files that a member of this or an older release has left in `data_dir`, or holds.
pub fn lock_files(rt: &Rt, data_dir: &Path) -> Vec<PathBuf> {
    let paths = [data_dir.join("member").join(LOCK), data_dir.join(LOCK)];
    paths.into_iter().filter(|path| rt.exists(path).unwrap_or(true)).collect()
}

/// True if a member or a tool holds the lock of `data_dir`. Changes nothing.
pub fn is_locked(rt: &Rt, data_dir: &Path) -> bool {
    matches!(rt.is_locked(&data_dir.join("member").join(LOCK)), Ok(true))
}

/// Syncs the parents of all directories that this process may have created, so that their names survive a power
/// failure. Every founding does this, also if the directories exist: an earlier start may have created them and died
/// before it synced them.
pub fn sync_names(rt: &Rt, config: &MemberConfig) -> Result<(), DataDirError> {
    for dir in [config.member_dir(), config.data_dir.clone()] {
        rt.sync_dir(&dir).map_err(at(&dir))?;
    }
    for ancestor in config.data_dir.ancestors().skip(1) {
        let dir = if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor };
        match rt.sync_dir(dir) {
            Ok(()) => {}
            // If this process may not open a directory, it has created neither that directory nor its parents.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
            Err(error) => return Err(at(dir)(error)),
        }
    }
    Ok(())
}

fn refuse_unusable(rt: &Rt, config: &MemberConfig) -> Result<(), DataDirError> {
    for unfinished in [&config.data_dir, &config.member_dir()].map(|dir| dir.join(UNFINISHED)) {
        if rt.exists(&unfinished).map_err(at(&unfinished))? {
            return Err(DataDirError::Unfinished { path: unfinished });
        }
    }
    let (snap_dir, database) = (config.snap_dir(), config.database_path());
    if let Some(path) = etcd_db::find(rt, &snap_dir).map_err(at(&snap_dir))? {
        if !rt.exists(&database).map_err(at(&database))? {
            return Err(DataDirError::Etcd { path });
        }
        // An etcd has been started on a directory of Quorate 0.1.0, and may still run.
        if rt.is_locked(&path).map_err(at(&path))? {
            return Err(DataDirError::Locked { path });
        }
    }
    Ok(())
}

/// True if `dir` has a segment of a log.
pub fn has_log(rt: &Rt, dir: &Path) -> Result<bool, DataDirError> {
    match rt.list_dir(dir) {
        Ok(names) => Ok(names.iter().any(|name| name.ends_with(".wal"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(at(dir)(error)),
    }
}
