//! Replaces the directory of a member by a new one in one step. `convert` calls it, also to finish a conversion that a
//! crash has interrupted.
//!
//! ```text
//! default.etcd/member              the member
//! default.etcd/member.to-quorate   the new files, while they are written; right after the exchange, the old ones
//! default.etcd/member.etcd         the old files
//! ```
//!
//! Both directories are complete when they are exchanged. So a crash before the exchange leaves the old member and some
//! new files, which the next conversion removes. A crash after it leaves the new member, and the old files under the
//! wrong name. The next conversion renames them. The next conversion tells the two cases apart by the kind of files in
//! `member.to-quorate`: Quorate's or etcd's.
//!
//! If the log has a [directory of its own](super::log_dir), more steps follow the exchange. Then the new `member`
//! directory has a marker file with the path of the log's directory, and no member starts until the last step is done.
//!
//! A file system that cannot exchange two names needs two steps. Between them there is no `member`. A marker in the
//! data directory then keeps a member from starting there, and from founding a new cluster.

use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{self, Path, PathBuf};

use quorate_member::offline::UNFINISHED;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::log_dir::LogDir;
use super::{name, other};
use crate::failure::{Failure, Outcome};
use crate::stopped::Owner;

/// The paths that a conversion uses inside the data directory.
pub struct Swap {
    data_dir: PathBuf,
    member: PathBuf,
    new: PathBuf,
    kept: PathBuf,
    to: Owner,
    /// The log, if it is not in `member`.
    log: Option<LogDir>,
}

/// Where the original files are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Original {
    /// The new path of the old folder `member`.
    pub member: PathBuf,
    /// The log, if it had a directory of its own.
    pub log: Option<PathBuf>,
}

impl fmt::Display for Original {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.member.display())?;
        self.log.iter().try_for_each(|log| write!(f, " and {}", log.display()))
    }
}

impl Swap {
    /// The paths for converting `data_dir` for `to`. `wal_dir` is the log's own directory, if it has one.
    pub fn new(data_dir: &Path, wal_dir: Option<&Path>, to: Owner) -> Self {
        Self {
            data_dir: data_dir.to_path_buf(),
            member: data_dir.join("member"),
            new: data_dir.join(format!("member.to-{}", name(to))),
            kept: data_dir.join(format!("member.{}", name(other(to)))),
            to,
            log: wal_dir.map(|dir| LogDir::new(dir, to)),
        }
    }

    /// The program that will own the member's files.
    pub fn to(&self) -> Owner {
        self.to
    }

    /// Where the original files will be.
    pub fn original(&self) -> Original {
        Original { member: self.kept.clone(), log: self.log.as_ref().map(|log| log.kept().to_path_buf()) }
    }

    /// The log, if it has a directory of its own.
    pub fn log(&self) -> Option<&LogDir> {
        self.log.as_ref()
    }

    /// True if a conversion was interrupted after it had replaced the member. Then only renames remain to be done.
    pub fn is_interrupted(&self) -> bool {
        if self.member.join(UNFINISHED).exists() {
            return Owner::of_member_dir(&self.member) == Some(self.to);
        }
        match self.new.exists() {
            true => Owner::of_member_dir(&self.new) == Some(other(self.to)) || !self.member.exists(),
            false => self.kept.exists() && self.data_dir.join(UNFINISHED).exists(),
        }
    }

    /// Returns an error if the original of an earlier conversion has a name that this one needs.
    pub fn check_free(&self) -> Outcome {
        let Original { member, log } = self.original();
        [Some(member), log].iter().flatten().try_for_each(|path| check_missing(path))
    }

    /// Creates the directory for the new files. Removes any files that an interrupted conversion has left there.
    pub fn begin(&self, rt: &Rt) -> Outcome<&Path> {
        self.discard()?;
        rt.create_dir_all(&self.new).map_err(Failure::io("mkdir", &self.new))?;
        if let Some(log) = &self.log {
            // The path must be absolute, because the next conversion may be started in another working directory.
            let path = path::absolute(log.dir()).map_err(Failure::io("stat", log.dir()))?;
            mark(rt, &self.new, path.as_os_str().as_bytes())?;
        }
        Ok(&self.new)
    }

    /// Where the new log belongs until the exchange.
    pub fn new_log(&self) -> PathBuf {
        self.log.as_ref().map_or_else(|| self.new.join("wal"), |log| log.new_log().to_path_buf())
    }

    /// Removes the new files.
    pub fn discard(&self) -> Outcome {
        for dir in [Some(self.new.as_path()), self.log.as_ref().map(LogDir::new_log)].into_iter().flatten() {
            match fs::remove_dir_all(dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Failure::io("remove", dir)(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Replaces the member by the new files, which must be complete and durable.
    pub fn exchange(&self, rt: &Rt) -> Outcome {
        if let Some(log) = &self.log {
            log.prepare(rt)?;
        }
        let sync = || rt.sync_dir(&self.data_dir).map_err(Failure::io("sync", &self.data_dir));
        sync()?;
        match renameat_with(CWD, &self.new, CWD, &self.member, RenameFlags::EXCHANGE) {
            Ok(()) => {}
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS | rustix::io::Errno::XDEV) => {
                mark(rt, &self.data_dir, b"")?;
                rt.rename(&self.member, &self.kept).map_err(Failure::io("rename", &self.member))?;
                sync()?;
                rt.rename(&self.new, &self.member).map_err(Failure::io("rename", &self.new))?;
            }
            Err(error) => return Err(Failure::io("exchange", &self.member)(error.into())),
        }
        sync()
    }

    /// Gives all files their final names. Returns where the original ones are.
    pub fn finish(&self, rt: &Rt) -> Outcome<Original> {
        if !self.member.exists() {
            rt.rename(&self.new, &self.member).map_err(Failure::io("rename", &self.new))?;
        } else if self.new.exists() {
            check_missing(&self.kept)?;
            rt.rename(&self.new, &self.kept).map_err(Failure::io("rename", &self.new))?;
        }
        unmark(rt, &self.data_dir)?;
        rt.sync_dir(&self.data_dir).map_err(Failure::io("sync", &self.data_dir))?;
        let marker = self.member.join(UNFINISHED);
        let log = match fs::read(&marker) {
            Ok(path) => Some(LogDir::new(Path::new(OsStr::from_bytes(&path)), self.to)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(Failure::io("read", &marker)(error)),
        };
        if let Some(log) = &log {
            log.finish(rt)?;
            unmark(rt, &self.member)?;
        }
        Ok(Original { member: self.kept.clone(), log: log.map(|log| log.kept().to_path_buf()) })
    }
}

fn check_missing(path: &Path) -> Outcome {
    if !path.exists() {
        return Ok(());
    }
    Err(Failure::new(format!("{} exists: an earlier conversion has left it", path.display()))
        .advise("Remove it, or move it away, if you no longer need it. Nothing was changed"))
}

/// Writes the marker that keeps a member from starting.
fn mark(rt: &Rt, dir: &Path, content: &[u8]) -> Outcome {
    let marker = dir.join(UNFINISHED);
    let marked = || -> io::Result<()> {
        let file = rt.open(&marker, OpenMode::OpenOrCreate)?;
        file.write_all_at(content, 0)?;
        file.sync_all()?;
        rt.sync_dir(dir)
    };
    marked().map_err(Failure::io("write", &marker))
}

fn unmark(rt: &Rt, dir: &Path) -> Outcome {
    let marker = dir.join(UNFINISHED);
    if marker.exists() {
        let removed = rt.remove_file(&marker).and_then(|()| rt.sync_dir(dir));
        removed.map_err(Failure::io("remove", &marker))?;
    }
    Ok(())
}
