//! Replaces the files of a member by new ones, also after a crash has interrupted that.
//!
//! ```text
//! default.etcd/member              the member
//! default.etcd/member.to-quorate   the new files, while they are written; right after the exchange, the old ones
//! default.etcd/member.etcd         the old files
//! ```
//!
//! Both directories are complete when they are exchanged. So a crash before the exchange leaves the old member and some
//! new files, which the next conversion removes. A crash after it leaves the new member, and the old files under the
//! wrong name, which the next conversion renames.
//!
//! A file system that cannot exchange two names needs two steps. Between them there is no `member`. An empty marker in
//! the data directory then keeps a member from starting there, and from bootstrapping a new cluster.
//!
//! Some files are replaced [in place](super::in_place), so that they stay on their disk:
//!
//! | layout | in place | the marker in `member` has |
//! |---|---|---|
//! | the log has a directory of its own | the log, after the exchange | the path of the log |
//! | `member`, `snap` or `wal` is a link or a mount point | everything | a line with the new owner, and the path of the log |

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{self, Path, PathBuf};
use std::{fmt, io};

use quorate_member::offline::{FORCING_NEW_CLUSTER, UNFINISHED};
use quorate_runtime::{Rt, bug};

use super::in_place::InPlace;
use super::{name, other};
use crate::directory::files::{self, exists};
use crate::directory::stopped::Owner;
use crate::failure::{Failure, Outcome};

/// The paths that a conversion uses.
pub struct Swap {
    data_dir: PathBuf,
    member: PathBuf,
    new: PathBuf,
    kept: PathBuf,
    to: Owner,
    /// The database's folder, if `member` cannot be exchanged.
    snap: Option<InPlace>,
    /// The log, if it is not exchanged with `member`.
    log: Option<InPlace>,
}

/// The folders into which a conversion writes.
pub struct NewFiles {
    /// For markers.
    pub member: PathBuf,
    /// For the database and Raft's snapshots.
    pub snap: PathBuf,
    pub wal: PathBuf,
}

/// Where the original files are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Original {
    /// The new path of the old folder `member`, or the folder with the old database.
    pub member: PathBuf,
    /// The log, if it is not in that folder.
    pub log: Option<PathBuf>,
}

impl fmt::Display for Original {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.member.display())?;
        self.log.iter().try_for_each(|log| write!(f, " and {}", log.display()))
    }
}

impl Swap {
    /// The paths for converting `data_dir` for `to`, if all files are in `member`.
    pub fn new(data_dir: &Path, to: Owner) -> Self {
        Self {
            data_dir: data_dir.to_path_buf(),
            member: data_dir.join("member"),
            new: data_dir.join(format!("member.to-{}", name(to))),
            kept: data_dir.join(format!("member.{}", name(other(to)))),
            to,
            snap: None,
            log: None,
        }
    }

    /// The paths for the layout that `data_dir` has. `wal_dir` is the member's `--wal-dir`.
    pub fn for_layout(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>, to: Owner) -> Outcome<Self> {
        let swap = Self::new(data_dir, to);
        let (snap, usual) = (swap.member.join("snap"), swap.member.join("wal"));
        let wal = wal_dir.unwrap_or(&usual);
        let real = |path: &Path| rt.real_path(path).map_err(Failure::io("open", path));
        // A missing log is reported later, with advice.
        let real_wal = if wal_dir.is_some() { Some(real(wal)?) } else { rt.real_path(wal).ok() };
        let is_usual = real_wal == rt.real_path(&usual).ok();
        let is_inside = real_wal.is_some_and(|wal| real(&swap.member).is_ok_and(|member| wal.starts_with(member)));
        let is_elsewhere = |path: &Path| matches!(rt.leads_elsewhere(path), Ok(true));
        let is_fixed = is_elsewhere(&swap.member)
            || is_elsewhere(&snap)
            || if is_usual { is_elsewhere(&usual) } else { is_inside };
        Ok(swap.with_places(is_fixed, (is_fixed || !is_usual).then_some(wal)))
    }

    fn with_places(self, is_fixed: bool, log: Option<&Path>) -> Self {
        let snap = is_fixed.then(|| InPlace::new(&self.member.join("snap"), "snap", self.to));
        Self { snap, log: log.map(|dir| InPlace::new(dir, "log", self.to)), ..self }
    }

    /// A conversion for `to` that was interrupted after it had begun to replace the member. Only renames remain to be
    /// done.
    pub fn interrupted(rt: &Rt, data_dir: &Path, to: Owner) -> Outcome<Option<Self>> {
        let swap = Self::new(data_dir, to);
        let has_new_owner = Owner::of_member_dir(rt, &swap.member) == Some(to);
        if let Some(marker) = files::read(rt, &swap.member.join(UNFINISHED))? {
            let (is_fixed, log) = match marker.strip_prefix(swap.in_place_line().as_bytes()) {
                Some(log) => (true, log),
                None if has_new_owner && marker.starts_with(b"/") => (false, &marker[..]),
                None => return Ok(None),
            };
            return Ok(Some(swap.with_places(is_fixed, Some(Path::new(OsStr::from_bytes(log))))));
        }
        let is_marked = files::read(rt, &data_dir.join(UNFINISHED))?.is_some_and(|marker| marker.is_empty());
        let is_interrupted = match (exists(rt, &swap.new), exists(rt, &swap.member)) {
            (true, true) => has_new_owner && Owner::of_member_dir(rt, &swap.new) == Some(other(to)),
            (true, false) => is_marked,
            (false, _) => is_marked && has_new_owner && exists(rt, &swap.kept),
        };
        if !is_interrupted {
            return Ok(None);
        }
        // Between the two steps of an exchange, the marker with the log's path is still in the new folder.
        let log = files::read(rt, &swap.new.join(UNFINISHED))?;
        Ok(Some(swap.with_places(false, log.as_deref().map(|log| Path::new(OsStr::from_bytes(log))))))
    }

    fn in_place_line(&self) -> String {
        format!("in place for {}\n", name(self.to))
    }

    /// The program that will own the member's files.
    pub fn to(&self) -> Owner {
        self.to
    }

    /// Where the original files will be.
    pub fn original(&self) -> Original {
        let member = self.snap.as_ref().map_or(&self.kept, |snap| &snap.kept).clone();
        Original { member, log: self.log.as_ref().map(|log| log.kept.clone()) }
    }

    /// The directory on whose volume the new database will be.
    pub fn database_volume(&self) -> &Path {
        self.snap.as_ref().map_or(&self.data_dir, |snap| &snap.dir)
    }

    /// The log's directory, if the log is replaced in place.
    pub fn log_dir(&self) -> Option<&Path> {
        self.log.as_ref().map(|log| log.dir.as_path())
    }

    /// The originals of earlier conversions that have a name that this one needs.
    pub fn in_the_way(&self, rt: &Rt) -> Vec<PathBuf> {
        let Original { member, log } = self.original();
        [Some(member), log].into_iter().flatten().filter(|path| exists(rt, path)).collect()
    }

    /// Gives the originals that are in the way a number at the end of their names.
    pub fn rename_older_originals(&self, rt: &Rt) -> Outcome {
        self.in_the_way(rt).iter().try_for_each(|path| {
            let mut names = (1..).map(|number: u32| path.with_added_extension(number.to_string()));
            files::rename(rt, path, &names.find(|name| !exists(rt, name)).expect("a number is free"))
        })
    }

    /// Creates the folders for the new files. Removes any files that an interrupted conversion has left there.
    pub fn begin(&self, rt: &Rt) -> Outcome<NewFiles> {
        self.discard(rt)?;
        let member = if self.snap.is_some() { &self.member } else { &self.new };
        let snap = self.snap.as_ref().map_or_else(|| self.new.join("snap"), |snap| snap.new.clone());
        let wal = self.log.as_ref().map_or_else(|| self.new.join("wal"), |log| log.new.clone());
        rt.create_dir_all(&snap).map_err(Failure::io("mkdir", &snap))?;
        Ok(NewFiles { member: member.clone(), snap, wal })
    }

    /// Removes the new files.
    pub fn discard(&self, rt: &Rt) -> Outcome {
        if self.snap.is_some() && self.to == Owner::Quorate {
            files::remove(rt, &self.member.join(FORCING_NEW_CLUSTER))?;
        }
        let in_place = [&self.snap, &self.log].into_iter().flatten().map(|place| &place.new);
        [&self.new].into_iter().chain(in_place).try_for_each(|dir| files::remove(rt, dir))
    }

    /// Makes the new files the member. Their content must be complete and durable.
    pub fn commit(&self, rt: &Rt, new: &NewFiles) -> Outcome {
        if !bug!("converted-files-not-synced") {
            let in_place = [&self.snap, &self.log].into_iter().flatten().map(|place| &place.dir);
            let mut dirs = [&new.snap, &new.member, &self.data_dir].into_iter().chain(in_place);
            dirs.try_for_each(|dir| files::sync_dir(rt, dir))?;
        }
        if let Some(log) = &self.log {
            // The path must be absolute, because the next conversion may be started in another working directory.
            let path = path::absolute(&log.dir).map_err(Failure::io("stat", &log.dir))?;
            let line = if self.snap.is_some() { self.in_place_line() } else { String::new() };
            files::write(rt, &new.member.join(UNFINISHED), &[line.as_bytes(), path.as_os_str().as_bytes()].concat())?;
        }
        if self.snap.is_some() {
            return Ok(());
        }
        match rt.exchange(&self.new, &self.member) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                files::write(rt, &self.data_dir.join(UNFINISHED), b"")?;
                files::rename(rt, &self.member, &self.kept)
            }
            exchanged => exchanged.map_err(Failure::io("exchange", &self.member)),
        }
    }

    /// Gives all files their final names. Returns where the original ones are.
    pub fn finish(&self, rt: &Rt) -> Outcome<Original> {
        // Each rename below relies on the one before it, which a killed process may not have synced.
        files::sync_dir(rt, &self.data_dir)?;
        if !exists(rt, &self.member) {
            files::rename(rt, &self.new, &self.member)?;
        } else if exists(rt, &self.new) {
            if exists(rt, &self.kept) {
                return Err(left_by_a_conversion(&self.kept));
            }
            files::rename(rt, &self.new, &self.kept)?;
        }
        files::remove(rt, &self.data_dir.join(UNFINISHED))?;
        if self.snap.is_some() && self.to == Owner::Quorate {
            // It is left from before an earlier conversion, and would refuse the new database.
            files::remove(rt, &self.member.join("quorate.history"))?;
        }
        files::sync_dir(rt, &self.member)?;
        // An etcd ignores the marker. It cannot start as long as the database is Quorate's.
        let places = if self.to == Owner::Quorate { [&self.snap, &self.log] } else { [&self.log, &self.snap] };
        places.into_iter().flatten().try_for_each(|place| place.finish(rt))?;
        files::remove(rt, &self.member.join(UNFINISHED))?;
        Ok(self.original())
    }
}

/// The error for an original that has a name that this conversion needs.
pub fn left_by_a_conversion(path: &Path) -> Failure {
    Failure::new(format!("{} exists: an earlier conversion has left it", path.display()))
        .advise("Remove it, or move it away, if you no longer need it. Nothing was changed")
}
