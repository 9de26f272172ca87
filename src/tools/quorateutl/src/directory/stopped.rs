//! Finds out whether a data directory belongs to Quorate or to etcd, and locks it. As long as a command holds the lock,
//! no member can start on the directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_member::offline::{self, DbFile, Listing, StoppedMember};
use quorate_member::{DataDirError, MemberConfig};
use quorate_runtime::Rt;
use quorate_runtime::disk::{FileLock, OpenMode};

use crate::directory::files;
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};

/// Time between two attempts to lock a file.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The first bytes of a redb file.
const REDB_MAGIC: &[u8] = b"redb";

/// The program to which the files of a directory belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Quorate,
    Etcd,
}

impl Owner {
    /// Finds out whose files are in `dir`, a folder such as `member` in a data directory. `None` if it has no member's
    /// files.
    pub fn of_member_dir(rt: &Rt, dir: &Path) -> Option<Self> {
        Self::with_log(rt, dir, None)
    }

    fn with_log(rt: &Rt, dir: &Path, wal_dir: Option<&Path>) -> Option<Self> {
        let (found, _) = Listing::read(rt, dir, wal_dir);
        if found.has_database || found.db == DbFile::Redb {
            return Some(Self::Quorate);
        }
        // Only etcd 2 has no database. A member of Quorate may have lost its own, but it has a lock file.
        let has_files =
            found.segment.is_some() || found.snapshots.iter().any(|file| file.extension() == Some("snap".as_ref()));
        let is_of_etcd_2 = has_files && !(found.has_lock && dir.ends_with("member"));
        (is_of_etcd_2 || rt.exists(&dir.join("snap/db")).unwrap_or(false)).then_some(Self::Etcd)
    }

    /// Finds the owner of a data directory. `wal_dir` is the log's own directory, if it has one. A directory without a
    /// member is an error, with the text that etcdutl has for it.
    pub fn of(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>) -> Outcome<Self> {
        let member = data_dir.join("member");
        let with_log = || Self::with_log(rt, &member, Some(wal_dir?));
        Self::of_member_dir(rt, &member).or_else(with_log).ok_or_else(|| {
            let database = data_dir.join("member/snap/db");
            match rt.metadata(&database) {
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                    Failure::io("stat", &database)(error).advise("Run this command as root, or as the member's user")
                }
                _ => Failure::new(format!("stat {}: no such file or directory", database.display())).advise(format!(
                    "{} has no member's data: give the --data-dir with which the member runs",
                    data_dir.display()
                )),
            }
        })
    }
}

/// The data directory to which the file `path` belongs, if that is the database of Quorate under any of its names.
pub fn data_dir_of(rt: &Rt, path: &Path) -> Option<PathBuf> {
    let is_named = |name| path.ends_with(Path::new("member/snap").join(name));
    let data_dir = path.ancestors().nth(3).filter(|_| is_named(offline::DATABASE) || is_named("db"))?;
    files::exists(rt, &path.with_file_name(offline::DATABASE)).then(|| data_dir.to_path_buf())
}

/// The format of a file with the state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseKind {
    /// Quorate's database.
    Redb,
    /// etcd's database, or a snapshot.
    Bolt,
}

impl DatabaseKind {
    /// Finds the format from the first bytes of the file. Every file that is not Quorate's counts as `Bolt`.
    pub fn of(rt: &Rt, path: &Path) -> Outcome<Self> {
        let file = rt.open(path, OpenMode::ReadOnly).map_err(Failure::io("open", path))?;
        let begins_with = |text: &[u8]| {
            let mut found = vec![0; text.len()];
            file.read_exact_at(&mut found, 0).is_ok() && found == text
        };
        if begins_with(offline::NO_DATABASE.as_bytes()) {
            return Err(Failure::new(format!("{} has no data: it only stands for the database", path.display()))
                .advise("Use the file member/snap/quorate.redb of that data directory instead"));
        }
        Ok(if begins_with(REDB_MAGIC) { Self::Redb } else { Self::Bolt })
    }
}

/// How long to wait for a lock; `None` for ever.
pub type Patience = Option<Duration>;

/// A stopped member of Quorate. No member can start on its directory as long as this exists.
pub struct ClaimedMember {
    pub config: MemberConfig,
    _lock: Box<dyn FileLock>,
}

impl ClaimedMember {
    /// Locks the directory. `rt` may be read-only; then nothing is changed.
    pub async fn take(rt: &Rt, data_dir: &Path, wal_dir: Option<PathBuf>, patience: Patience) -> Outcome<Self> {
        Self::unless_running(rt, data_dir, wal_dir, patience).await?.ok_or_else(|| runs_on(data_dir))
    }

    /// Locks the directory. `None` if a member still runs on it when `patience` has run out.
    pub async fn unless_running(
        rt: &Rt,
        data_dir: &Path,
        wal_dir: Option<PathBuf>,
        patience: Patience,
    ) -> Outcome<Option<Self>> {
        if Owner::of(rt, data_dir, None)? == Owner::Etcd {
            return Err(Failure::new(format!("{} belongs to etcd", data_dir.display()))
                .advise("Use etcdutl for it, or turn it into a directory of Quorate with `quorateutl convert`"));
        }
        let config = MemberConfig { wal_dir, ..MemberConfig::single("", data_dir, "", "") };
        let lock = locked(rt, patience, || match offline::lock(rt, data_dir) {
            Err(DataDirError::Locked { .. }) => Ok(None),
            locked => Ok(Some(locked?)),
        })
        .await?;
        Ok(lock.map(|lock| Self { config, _lock: lock }))
    }

    /// Opens the member's log and database as its next start would, without changing a file.
    pub fn look(&self, rt: &Rt) -> Outcome<StoppedMember> {
        Ok(StoppedMember::open(&overlay::read_only(rt), &self.config)?)
    }
}

/// Calls `attempt` until it returns a lock, or until `patience` has run out.
pub async fn locked<L>(
    rt: &Rt,
    patience: Patience,
    mut attempt: impl FnMut() -> Outcome<Option<L>>,
) -> Outcome<Option<L>> {
    let deadline = patience.map(|patience| rt.mono_now() + patience);
    loop {
        if let Some(lock) = attempt()? {
            return Ok(Some(lock));
        }
        if deadline.is_some_and(|deadline| rt.mono_now() >= deadline) {
            return Ok(None);
        }
        rt.sleep(RETRY_AFTER).await;
    }
}

/// The error for a directory that is in use.
pub fn runs_on(data_dir: &Path) -> Failure {
    Failure::new(format!("a member runs on {}", data_dir.display())).advise("Stop it first. Nothing was changed")
}
