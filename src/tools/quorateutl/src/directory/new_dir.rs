//! Writes a new data directory. A crash leaves either no member, or a directory that is recognised as unfinished.
//!
//! A marker file is in the directory until all of its content is durable. A member refuses to start as long as it is
//! there. The next command that writes to the same directory removes the files of the interrupted command. A second
//! marker in `member` proves that these files are the command's own, because the operator may have put the old `member` back.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use quorate_member::MemberConfig;
use quorate_member::offline::{self, LOCK, StoppedMember, UNFINISHED, sync_names};
use quorate_runtime::Rt;
use quorate_runtime::disk::{FileLock, OpenMode};
use quorate_types::Quoted;

use crate::directory::files;
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};

/// The beginning of both markers. The log's directory follows. A conversion's markers are empty, or begin otherwise.
const NEW_MEMBER: &[u8] = b"new member\n";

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
    pub fn check(rt: &Rt, config: &MemberConfig) -> Outcome {
        let names = names_in(rt, &config.data_dir)?;
        let marked = files::read(rt, &config.member_dir().join(UNFINISHED))?;
        let is_ours = is_left_over(rt, config, marked.as_deref());
        let is_in_the_way = |name: &String| match name.as_str() {
            "member" => !is_ours,
            UNFINISHED | "quorate.lock" | "lost+found" => false,
            // The originals of earlier conversions stay where they are.
            name => !name.starts_with("member.etcd") && !name.starts_with("member.quorate"),
        };
        if names.iter().any(is_in_the_way) {
            return Err(not_empty(&config.data_dir));
        }
        match &config.wal_dir {
            Some(wal_dir) if files::exists(rt, wal_dir) && marked != Some(marker_of(config)) => {
                let shown = wal_dir.to_string_lossy();
                Err(Failure::new(format!("wal-dir {} exists", Quoted(&shown)))
                    .advise("Give a directory that does not exist yet: nothing is ever overwritten"))
            }
            _ => Ok(()),
        }
    }

    /// Creates the directory. Removes any files that an interrupted command has left there.
    pub fn begin(rt: &'a Rt, config: &'a MemberConfig) -> Outcome<Self> {
        Self::check(rt, config)?;
        let data_dir = &config.data_dir;
        let is_created = !files::exists(rt, data_dir);
        rt.create_dir_all(data_dir).map_err(Failure::io("mkdir", data_dir))?;
        let marker = data_dir.join(UNFINISHED);
        let lock = rt.lock_exclusive(&marker).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => not_empty(data_dir).advise("Another command is writing to it"),
            _ => Failure::io("lock", &marker)(error),
        })?;
        let new = Self { rt, config, is_created, is_finished: false, _lock: lock };
        new.clear()?;
        let mark = || -> io::Result<()> {
            let file = rt.open(&marker, OpenMode::ReadWrite)?;
            file.set_len(0)?;
            file.write_all_at(&marker_of(config), 0)?;
            file.sync_all()?;
            rt.sync_dir(data_dir)
        };
        mark().map_err(Failure::io("write", &marker))?;
        let member = config.member_dir();
        rt.create_dir_all(&member).map_err(Failure::io("mkdir", &member))?;
        files::write(rt, &member.join(UNFINISHED), &marker_of(config))?;
        files::sync_dir(rt, data_dir)?;
        rt.create_dir_all(&config.snap_dir()).map_err(Failure::io("mkdir", &config.snap_dir()))?;
        Ok(new)
    }

    /// Checks that a member can start on the files, makes their names durable, and removes the marker. The files
    /// themselves must be durable.
    pub fn finish(mut self) -> Outcome {
        let Self { rt, config, .. } = self;
        if files::exists(rt, &config.database_path()) {
            StoppedMember::open(&overlay::read_only(rt), config)?.check_log_end(config)?;
            offline::link_as_etcd_db(rt, &config.snap_dir()).map_err(Failure::io("link in", &config.snap_dir()))?;
        }
        sync_names(rt, config)?;
        files::remove(rt, &config.data_dir.join(UNFINISHED))?;
        files::remove(rt, &config.member_dir().join(UNFINISHED))?;
        self.is_finished = true;
        Ok(())
    }

    /// Removes everything that a command writes, except for the outer marker. The inner marker goes last.
    fn clear(&self) -> Outcome {
        let (rt, member) = (self.rt, self.config.member_dir());
        self.config.wal_dir.iter().try_for_each(|dir| files::remove(rt, dir))?;
        for name in names_in(rt, &member)?.iter().filter(|name| *name != UNFINISHED) {
            files::remove(rt, &member.join(name))?;
        }
        files::remove(rt, &member)
    }
}

/// True if `member`, which has this marker, has only the files of an interrupted command.
fn is_left_over(rt: &Rt, config: &MemberConfig, marker: Option<&[u8]>) -> bool {
    let member = config.member_dir();
    let Ok(names) = rt.list_dir(&member) else { return false };
    // The old `member` may have been copied or moved into the new one.
    let is_foreign = |name: &String| {
        let path = member.join(name);
        let is_ours = ["snap", "wal"].contains(&name.as_str()) || config.wal_path().starts_with(&path);
        name == LOCK || (!is_ours && rt.metadata(&path).is_ok_and(|found| found.is_dir))
    };
    match marker {
        Some(marker) => marker.starts_with(NEW_MEMBER) && !names.iter().any(is_foreign),
        None => {
            files::exists(rt, &config.data_dir.join(UNFINISHED))
                && names.iter().all(|name| name.starts_with(UNFINISHED))
        }
    }
}

impl Drop for NewDir<'_> {
    fn drop(&mut self) {
        // If something cannot be removed, the marker stays, and no member starts on the directory.
        let marker = self.config.data_dir.join(UNFINISHED);
        if !self.is_finished && files::exists(self.rt, &marker) && self.clear().is_ok() {
            let _ = self.rt.remove_file(&marker);
            if self.is_created {
                let _ = self.rt.remove_dir(&self.config.data_dir);
            }
        }
    }
}

/// The marker names the log's directory, so that the same command may write there again.
fn marker_of(config: &MemberConfig) -> Vec<u8> {
    [NEW_MEMBER, config.wal_dir.as_deref().map_or(b"", |dir| dir.as_os_str().as_bytes())].concat()
}

fn not_empty(dir: &Path) -> Failure {
    let shown = dir.to_string_lossy();
    Failure::new(format!("data-dir {} not empty or could not be read", Quoted(&shown)))
        .advise("Give a directory that is empty or does not exist yet: nothing is ever overwritten")
}

fn names_in(rt: &Rt, dir: &Path) -> Outcome<Vec<String>> {
    match rt.list_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(|_| not_empty(dir)),
    }
}
