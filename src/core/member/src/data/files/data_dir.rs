//! Finds out what a data directory holds, and claims it for this process.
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
use quorate_runtime::disk::{FileLock, parent_dir};

use crate::config::MemberConfig;
use crate::data::files::etcd_db::DATABASE;
pub use crate::data::files::etcd_db::DbFile;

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

/// What a data directory shows before any of its files is opened as a database or a log.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The names in the data directory itself.
    pub names: Vec<String>,
    /// The name `member` leads somewhere. A link to a volume that is not mounted does not.
    pub has_member_dir: bool,
    /// The marker [`UNFINISHED`], in either of its places.
    pub unfinished: Option<PathBuf>,
    /// There is a lock file. Neither etcd nor a restore creates one.
    pub has_lock: bool,
    /// There is `quorate.redb`.
    pub has_database: bool,
    /// What is under the name of etcd's database.
    pub db: DbFile,
    /// The files in `snap` with the names of etcd's snapshots, if there is no `quorate.redb`.
    pub snapshots: Vec<PathBuf>,
    /// The first segment of the log. If there is one, a start ignores the flags about bootstrapping and joining.
    pub segment: Option<PathBuf>,
    /// The log has a directory of its own.
    pub has_wal_dir: bool,
    /// That directory has a log, and `member/wal` has another one. Only a directory without a lock file is searched for it.
    pub has_second_log: bool,
    /// The original files that a conversion has kept.
    pub original: Option<PathBuf>,
}

impl Listing {
    /// Reads `member_dir` and the data directory around it, and changes nothing. What cannot be read counts as missing, and
    /// the first such error is returned too.
    pub fn read(rt: &Rt, member_dir: &Path, wal_dir: Option<&Path>) -> (Self, Result<(), DataDirError>) {
        fn or_missing<T: Default>(first: &mut Result<(), DataDirError>, read: Result<T, DataDirError>) -> T {
            read.map_err(|error| *first = std::mem::replace(first, Ok(())).and(Err(error))).unwrap_or_default()
        }
        let (data_dir, snap, usual) = (parent_dir(member_dir), member_dir.join("snap"), member_dir.join("wal"));
        let (exists, mut result) = (|path: &Path| rt.exists(path).map_err(at(path)), Ok(()));
        let mut found = Self { has_wal_dir: wal_dir.is_some(), ..Self::default() };
        found.names = or_missing(&mut result, list(rt, &data_dir));
        found.has_member_dir = or_missing(&mut result, exists(member_dir));
        let segments = or_missing(&mut result, ending_with(rt, wal_dir.unwrap_or(&usual), &[".wal"]));
        found.segment = segments.into_iter().next();
        let mut find = |name: &str| {
            [&data_dir, member_dir]
                .map(|dir| dir.join(name))
                .into_iter()
                .find(|path| or_missing(&mut result, exists(path)))
        };
        (found.unfinished, found.has_lock) = (find(UNFINISHED), find(LOCK).is_some());
        found.has_database = or_missing(&mut result, exists(&snap.join(DATABASE)));
        let db = snap.join("db");
        found.db = or_missing(&mut result, DbFile::read(rt, &db, found.has_database).map_err(at(&db)));
        if !found.has_database {
            found.snapshots = or_missing(&mut result, ending_with(rt, &snap, &[".snap", ".snap.db"]));
        }
        if let Some(dir) = wal_dir.filter(|_| !found.has_lock && found.segment.is_some()) {
            found.has_second_log =
                or_missing(&mut result, has_log(rt, &usual)) && !rt.is_same_dir(dir, &usual).unwrap_or(false);
        }
        let mut originals = ["member.etcd", "member.quorate"].map(|name| data_dir.join(name)).into_iter();
        found.original = originals.find(|dir| rt.metadata(&dir.join("snap")).is_ok_and(|snap| snap.is_dir));
        (found, result)
    }

    /// Reads the directory of a member. Refuses one that is unfinished or belongs to etcd, which nobody may claim.
    pub fn of(rt: &Rt, config: &MemberConfig) -> Result<Self, DataDirError> {
        let (found, result) = Self::read(rt, &config.member_dir(), config.wal_dir.as_deref());
        if let Some(path) = found.unfinished {
            return Err(DataDirError::Unfinished { path });
        }
        result?;
        match found.db.is_etcds() && !found.has_database {
            true => Err(DataDirError::Etcd { path: config.snap_dir().join("db") }),
            false => Ok(found),
        }
    }

    /// True if the data directory itself has `name`.
    pub fn has(&self, name: &str) -> bool {
        self.names.iter().any(|found| found == name)
    }
}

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
    /// A log has appeared or disappeared since the start was decided.
    #[error("{path}: the data directory has changed during the start. Start the member again", path = path.display())]
    Changed {
        /// The directory of the log.
        path: PathBuf,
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

/// True if the directory has a log. Changes nothing.
pub fn has_member(rt: &Rt, config: &MemberConfig) -> Result<bool, DataDirError> {
    Ok(Listing::of(rt, config)?.segment.is_some())
}

/// Creates the directories, takes the lock, and returns whether the directory holds a member. Refuses a directory that
/// belongs to etcd.
pub fn claim(rt: &Rt, config: &MemberConfig) -> Result<(DirContent, Box<dyn FileLock>), DataDirError> {
    Listing::of(rt, config)?;
    for dir in [&config.data_dir, &config.member_dir(), &config.snap_dir()] {
        rt.create_dir_all(dir).map_err(at(dir))?;
    }
    let lock = lock(rt, &config.data_dir)?;
    // Another process may have changed the files before this one got the lock.
    let (found, database, wal) = (Listing::of(rt, config)?, config.database_path(), config.wal_path());
    if found.has(LOCK) {
        // The member works with it, too.
        let _ = rt.remove_file(&config.data_dir.join(LOCK));
    }
    match (found.has_database, found.segment.is_some()) {
        (true, true) => {
            // The last process may have died between renaming a database and syncing that. A later power failure would
            // bring the old database back, for which the log is too short by then.
            rt.sync_dir(&config.snap_dir()).map_err(at(&config.snap_dir()))?;
            Ok((DirContent::Member, lock))
        }
        (false, true) => Err(DataDirError::Incomplete { present: wal, missing: database }),
        // It is a copy that somebody has put back, and a bootstrap would overwrite it.
        (false, false) if found.db == DbFile::Redb => {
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

/// True if a member or a tool holds the lock of `data_dir`. Changes nothing.
pub fn is_locked(rt: &Rt, data_dir: &Path) -> bool {
    matches!(rt.is_locked(&data_dir.join("member").join(LOCK)), Ok(true))
}

/// Syncs the parents of all directories that this process may have created, so that their names survive a power
/// failure. Every bootstrap does this, also if the directories exist: an earlier start may have created them and died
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

/// True if `dir` has a segment of a log.
pub fn has_log(rt: &Rt, dir: &Path) -> Result<bool, DataDirError> {
    Ok(!ending_with(rt, dir, &[".wal"])?.is_empty())
}

fn ending_with(rt: &Rt, dir: &Path, ends: &[&str]) -> Result<Vec<PathBuf>, DataDirError> {
    let names = list(rt, dir)?.into_iter().filter(|name| ends.iter().any(|end| name.ends_with(end)));
    Ok(names.map(|name| dir.join(name)).collect())
}

/// A missing directory is empty.
fn list(rt: &Rt, dir: &Path) -> Result<Vec<String>, DataDirError> {
    match rt.list_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(at(dir)),
    }
}
