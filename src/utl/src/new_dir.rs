//! Writes a new data directory. A crash leaves either no directory, or one that is recognised as unfinished.
//! `snapshot restore` and the backup commands use it.
//!
//! A marker file is in the directory until all of its content is durable. A member refuses to start as long as it is
//! there. The next command that writes to the same directory removes the files of the interrupted command.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use quorate_member::MemberConfig;
use quorate_member::offline::{UNFINISHED, sync_names};
use quorate_runtime::Rt;
use quorate_runtime::disk::{FileLock, OpenMode};
use quorate_types::Quoted;

use crate::failure::{Failure, Outcome};
use crate::ownership::give_to_owner_of;

/// A data directory that is being written. If it is dropped before [`NewDir::finish`], everything in it is removed.
pub struct NewDir<'a> {
    rt: &'a Rt,
    config: &'a MemberConfig,
    /// The directory did not exist before.
    is_created: bool,
    is_finished: bool,
    /// Keeps a second command from writing to the directory at the same time.
    _lock: Box<dyn FileLock>,
}

impl<'a> NewDir<'a> {
    /// Checks that the directory, and a separate one for the log, may be written. Changes nothing.
    pub fn check(config: &MemberConfig) -> Outcome {
        let names = names_in(&config.data_dir)?;
        let marker = config.data_dir.join(UNFINISHED);
        // An interrupted conversion leaves the same marker. But it keeps the member's files in a folder such as
        // `member.etcd`, so its directory must not be reused.
        let is_converted = names.iter().any(|name| name.as_bytes().starts_with(b"member."));
        if is_converted || !names.is_empty() && !marker.exists() {
            return Err(not_empty(&config.data_dir));
        }
        match &config.wal_dir {
            Some(wal_dir) if wal_dir.exists() && separate_log(&marker).as_ref() != Some(wal_dir) => {
                let shown = wal_dir.to_string_lossy();
                Err(Failure::new(format!("wal-dir {} exists", Quoted(&shown)))
                    .advise("Give a directory that does not exist yet: nothing is ever overwritten"))
            }
            _ => Ok(()),
        }
    }

    /// Creates the directory. Removes any files that an interrupted command has left there.
    pub fn begin(rt: &'a Rt, config: &'a MemberConfig) -> Outcome<Self> {
        Self::check(config)?;
        let is_created = !config.data_dir.exists();
        rt.create_dir_all(&config.data_dir).map_err(Failure::io("mkdir", &config.data_dir))?;
        let marker = config.data_dir.join(UNFINISHED);
        let lock = rt.lock_exclusive(&marker).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => not_empty(&config.data_dir).advise("Another command is writing to it"),
            _ => Failure::io("lock", &marker)(error),
        })?;
        let new = Self { rt, config, is_created, is_finished: false, _lock: lock };
        remove(config, separate_log(&marker).as_deref()).map_err(Failure::io("clear", &config.data_dir))?;
        let mark = || -> io::Result<()> {
            let file = rt.open(&marker, OpenMode::ReadWrite)?;
            let log = config.wal_dir.as_deref().map_or(&b""[..], |dir| dir.as_os_str().as_bytes());
            file.set_len(0)?;
            file.write_all_at(log, 0)?;
            file.sync_all()?;
            rt.sync_dir(&config.data_dir)
        };
        mark().map_err(Failure::io("write", &marker))?;
        rt.create_dir_all(&config.snap_dir()).map_err(Failure::io("mkdir", &config.snap_dir()))?;
        Ok(new)
    }

    /// Gives all files to the owner of the directory, makes their names durable, and removes the marker. The files
    /// themselves must be durable.
    pub fn finish(mut self) -> Outcome {
        for dir in [Some(&self.config.member_dir()), self.config.wal_dir.as_ref()].into_iter().flatten() {
            give_to_owner_of(&self.config.data_dir, dir)?;
        }
        sync_names(self.rt, self.config)?;
        let marker = self.config.data_dir.join(UNFINISHED);
        let finished = self.rt.remove_file(&marker).and_then(|()| self.rt.sync_dir(&self.config.data_dir));
        finished.map_err(Failure::io("remove", &marker))?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for NewDir<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // If something cannot be removed, the marker stays, and no member starts on the directory.
        if remove(self.config, self.config.wal_dir.as_deref()).is_ok() {
            let _ = fs::remove_file(self.config.data_dir.join(UNFINISHED));
            if self.is_created {
                let _ = fs::remove_dir(&self.config.data_dir);
            }
        }
    }
}

fn not_empty(dir: &Path) -> Failure {
    let shown = dir.to_string_lossy();
    Failure::new(format!("data-dir {} not empty or could not be read", Quoted(&shown)))
        .advise("Give a directory that is empty or does not exist yet: nothing is ever overwritten")
}

fn names_in(dir: &Path) -> Outcome<Vec<std::ffi::OsString>> {
    match fs::read_dir(dir) {
        Ok(entries) => Ok(entries.filter_map(|entry| Some(entry.ok()?.file_name())).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(_) => Err(not_empty(dir)),
    }
}

/// The separate directory for the log that an interrupted command has used.
fn separate_log(marker: &Path) -> Option<PathBuf> {
    let path = fs::read(marker).ok().filter(|path| !path.is_empty())?;
    Some(PathBuf::from(OsStr::from_bytes(&path)))
}

/// Removes everything that a command writes into the directory, except for the marker.
fn remove(config: &MemberConfig, wal_dir: Option<&Path>) -> io::Result<()> {
    for dir in [Some(config.member_dir().as_path()), wal_dir].into_iter().flatten() {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
