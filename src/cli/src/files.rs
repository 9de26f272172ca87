//! What `quoratectl` needs from snapshots, archives and data directories.
//!
//! Only `quorateutl` can read them, because that takes the store and the WAL. It implements [`Files`], and the program
//! `quorate` passes that to `quoratectl`.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_archive::Point;
use quorate_runtime::Rt;
use quorate_types::io_error_text;
use quorate_types::usage::{UsageQuery, UsageTally};
use quorate_undelete::{ArchivedPast, Reading, StoredPast};

/// The parts of `quoratectl`'s commands that read files. An error says what is wrong, and what the operator can do.
/// `identity` names the files with the private keys of an encrypted backup.
pub trait Files {
    /// Runs a command of `quorateutl`. `arguments` lacks the name of the program.
    fn run(&self, arguments: Vec<OsString>) -> ExitCode;

    /// Copies a data directory of Quorate or of etcd. The copy is the first member of another cluster. `log` receives a
    /// line for each entry that is left out, and one with the new ids.
    fn back_up<'a>(&self, rt: &'a Rt, request: BackupRequest, log: &'a dyn Fn(&str)) -> Reading<'a, ()>;

    /// Counts the keys in a snapshot, in a data directory of Quorate or etcd, or in the database of one.
    fn usage<'a>(&self, rt: &'a Rt, path: &'a Path, identity: &'a str, query: UsageQuery) -> Reading<'a, UsageTally>;

    /// Reads a snapshot of Quorate or of etcd, or a copy of etcd's database.
    fn snapshot(&self, rt: &Rt, path: &Path, identity: &str) -> Result<Box<dyn StoredPast>, String>;

    /// Opens an archive, and chooses the series that has `point`, as [`quorate_archive::Catalog::choose`] does.
    fn archive<'a>(
        &self,
        rt: &'a Rt,
        location: &'a str,
        identity: &'a str,
        point: Point,
        series: &'a str,
        cluster: Option<u64>,
    ) -> Reading<'a, Box<dyn ArchivedPast>>;
}

/// The directories and options of `quoratectl backup`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRequest {
    /// The data directory, of Quorate or of etcd.
    pub data_dir: PathBuf,
    /// The directory of its log, if that is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The new directory.
    pub new_dir: PathBuf,
    /// A separate new directory for the log.
    pub new_wal_dir: Option<PathBuf>,
    /// Whether to copy the keys of the v3 API from a directory of etcd. A copy of our own directories always has them.
    pub with_v3: bool,
}

/// Makes a file in `$TMPDIR` that has no name, and returns it with a path by which this process can open it again.
///
/// # Errors
/// The text says what is wrong.
pub fn nameless_file(rt: &Rt) -> Result<(File, PathBuf), String> {
    let named = std::env::temp_dir().join(format!("quoratectl-{:016x}", rt.random_u64()));
    let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&named);
    let file = made.and_then(|file| fs::remove_file(&named).map(|()| file)).map_err(|error| {
        format!(
            "cannot make {}: {}; set TMPDIR to a directory with room for a snapshot",
            named.display(),
            io_error_text(&error)
        )
    })?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    Ok((file, path))
}
