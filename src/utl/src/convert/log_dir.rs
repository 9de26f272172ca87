//! Replaces the log of a member whose log has a directory of its own (`--wal-dir`). `swap` calls it as the last step of
//! a conversion.
//!
//! ```text
//! /log/*.wal             the log
//! /log/log.to-quorate/   the new log, while it is written
//! /log/log.etcd/         the old log
//! ```
//!
//! Such a directory is often a volume, which cannot be renamed. So the files move one by one. This begins when
//! [`Swap`](super::swap::Swap) has exchanged the member's directories. The new `member` directory has a marker file,
//! which keeps a member from starting. After a crash the next conversion finds the marker, and moves the remaining
//! files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::Rt;

use super::{name, other};
use crate::failure::{Failure, Outcome};
use crate::ownership::give_to_owner_of;
use crate::stopped::Owner;

/// Returns the log's own directory, or `None` if the log is at its usual place.
pub fn outside<'a>(data_dir: &Path, wal_dir: Option<&'a Path>) -> Outcome<Option<&'a Path>> {
    let Some(dir) = wal_dir else { return Ok(None) };
    let real = fs::canonicalize(dir).map_err(Failure::io("open", dir))?;
    let member = data_dir.join("member");
    let member = fs::canonicalize(&member).map_err(Failure::io("open", &member))?;
    match real.strip_prefix(&member) {
        Err(_) => Ok(Some(dir)),
        Ok(below) if below == Path::new("wal") => Ok(None),
        Ok(_) => Err(Failure::new(format!("the log in {} is a part of {}", dir.display(), member.display()))
            .advise("Move it out of there, and give its new place as --wal-dir. Nothing was changed")),
    }
}

/// The paths that a conversion uses inside the log's own directory.
pub struct LogDir {
    dir: PathBuf,
    new: PathBuf,
    /// The old files move here. It is renamed to `kept` once none of them is left in `dir`.
    leaving: PathBuf,
    kept: PathBuf,
}

impl LogDir {
    /// The paths for converting the log in `dir` for `to`.
    pub fn new(dir: &Path, to: Owner) -> Self {
        let from = name(other(to));
        Self {
            dir: dir.to_path_buf(),
            new: dir.join(format!("log.to-{}", name(to))),
            leaving: dir.join(format!("log.from-{from}")),
            kept: dir.join(format!("log.{from}")),
        }
    }

    /// The directory of the member's log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Where the new log is written.
    pub fn new_log(&self) -> &Path {
        &self.new
    }

    /// Where the original log will be.
    pub fn kept(&self) -> &Path {
        &self.kept
    }

    /// Gives the new files to the owner of the log's directory. The new files must be complete and durable.
    pub fn prepare(&self, rt: &Rt) -> Outcome {
        give_to_owner_of(&self.dir, &self.new)?;
        rt.sync_dir(&self.dir).map_err(Failure::io("sync", &self.dir))
    }

    /// Moves the old files away, and then the new ones to their place. Continues where a crash has stopped it.
    pub fn finish(&self, rt: &Rt) -> Outcome {
        if !self.kept.exists() {
            rt.create_dir_all(&self.leaving).map_err(Failure::io("mkdir", &self.leaving))?;
            move_files(rt, &self.dir, &self.leaving)?;
            give_to_owner_of(&self.dir, &self.leaving)?;
            rt.rename(&self.leaving, &self.kept).map_err(Failure::io("rename", &self.leaving))?;
            rt.sync_dir(&self.dir).map_err(Failure::io("sync", &self.dir))?;
        }
        if self.new.exists() {
            move_files(rt, &self.new, &self.dir)?;
            fs::remove_dir(&self.new).map_err(Failure::io("remove", &self.new))?;
            rt.sync_dir(&self.dir).map_err(Failure::io("sync", &self.dir))?;
        }
        Ok(())
    }
}

/// Moves all files, but no folders.
fn move_files(rt: &Rt, from: &Path, to: &Path) -> Outcome {
    let moved = || -> io::Result<()> {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                rt.rename(&entry.path(), &to.join(entry.file_name()))?;
            }
        }
        rt.sync_dir(to)?;
        rt.sync_dir(from)
    };
    moved().map_err(Failure::io("move the files of", from))
}
