//! Replaces the files in a directory that cannot be renamed: a volume, the target of a link, or the log's own directory.
//!
//! ```text
//! /log/*.wal             the log
//! /log/log.to-quorate/   the new log, while it is written
//! /log/log.etcd/         the old log
//! ```
//!
//! The files move one by one. Meanwhile `member` has a marker file, which keeps a member from starting. After a crash the
//! next conversion finds the marker, and moves the remaining files.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::Rt;

use super::{name, other};
use crate::directory::files;
use crate::directory::stopped::Owner;
use crate::failure::{Failure, Outcome};

/// The paths that a conversion uses inside one directory.
pub struct InPlace {
    pub dir: PathBuf,
    /// Where the new files are written.
    pub new: PathBuf,
    /// The old files move here. It is renamed to `kept` once none of them is left in `dir`.
    leaving: PathBuf,
    /// Where the original files will be.
    pub kept: PathBuf,
}

impl InPlace {
    /// The paths for converting the files in `dir` for `to`. The names of the folders begin with `stem`.
    pub fn new(dir: &Path, stem: &str, to: Owner) -> Self {
        let from = name(other(to));
        Self {
            dir: dir.to_path_buf(),
            new: dir.join(format!("{stem}.to-{}", name(to))),
            leaving: dir.join(format!("{stem}.from-{from}")),
            kept: dir.join(format!("{stem}.{from}")),
        }
    }

    /// Moves the old files away, and then the new ones to their place. Continues where a crash has stopped it.
    pub fn finish(&self, rt: &Rt) -> Outcome {
        // Without new files, the ones in `dir` are the member's, even if the operator has removed the originals.
        if files::exists(rt, &self.new) && !files::exists(rt, &self.kept) {
            rt.create_dir_all(&self.leaving).map_err(Failure::io("mkdir", &self.leaving))?;
            files::sync_dir(rt, &self.dir)?;
            move_files(rt, &self.dir, &self.leaving)?;
            rt.rename(&self.leaving, &self.kept).map_err(Failure::io("rename", &self.leaving))?;
        }
        // A process that was killed may have renamed the folder without this sync.
        files::sync_dir(rt, &self.dir)?;
        if files::exists(rt, &self.new) {
            move_files(rt, &self.new, &self.dir)?;
            rt.remove_dir(&self.new).map_err(Failure::io("remove", &self.new))?;
            files::sync_dir(rt, &self.dir)?;
        }
        Ok(())
    }
}

/// Moves all files and links, but no folders.
fn move_files(rt: &Rt, from: &Path, to: &Path) -> Outcome {
    let moved = || -> io::Result<()> {
        for name in rt.list_dir(from)? {
            if !rt.metadata(&from.join(&name)).is_ok_and(|found| found.is_dir) {
                rt.rename(&from.join(&name), &to.join(&name))?;
            }
        }
        rt.sync_dir(to)?;
        rt.sync_dir(from)
    };
    moved().map_err(Failure::io("move the files of", from))
}
