//! What `quoratectl` needs from snapshots, archives and data directories.
//!
//! Only `quorateutl` can read them, because that takes the store and the WAL. It implements [`Files`], and the program
//! `quorate` passes that to `quoratectl`.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use quorate_archive::Point;
use quorate_runtime::Rt;
use quorate_types::usage::{UsageQuery, UsageTally};
use quorate_undelete::{ArchivedPast, Reading, StoredPast};

use super::BackupRequest;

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
