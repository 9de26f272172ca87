//! Reads files for `quoratectl`.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use quorate_archive::Point;
use quorate_command_line::files::{BackupRequest, Files};
use quorate_runtime::Rt;
use quorate_types::usage::{UsageQuery, UsageTally};
use quorate_undelete::{ArchivedPast, Reading, StoredPast};

use crate::archive::past::{ArchiveHistory, PastCopy};
use crate::snapshot::encrypted::Decrypted;
use crate::{backup, usage};

/// The parts of `quoratectl`'s commands that read files.
pub struct FileReader;

impl Files for FileReader {
    fn run(&self, arguments: Vec<OsString>) -> ExitCode {
        crate::run([OsString::from("quorateutl")].into_iter().chain(arguments))
    }

    fn back_up<'a>(&self, rt: &'a Rt, request: BackupRequest, log: &'a dyn Fn(&str)) -> Reading<'a, ()> {
        Box::pin(backup::back_up(rt, request, log))
    }

    fn usage<'a>(&self, rt: &'a Rt, path: &'a Path, identity: &'a str, query: UsageQuery) -> Reading<'a, UsageTally> {
        Box::pin(async move {
            let file = Decrypted::open(rt, path, identity)?;
            usage::count(rt, &file.path, query).await.map_err(|failure| file.blame(failure).text(". "))
        })
    }

    fn snapshot(&self, rt: &Rt, path: &Path, identity: &str) -> Result<Box<dyn StoredPast>, String> {
        let file = Decrypted::open(rt, path, identity)?;
        Ok(Box::new(PastCopy::of_snapshot(rt, &file.path).map_err(|text| file.named(&text))?))
    }

    fn archive<'a>(
        &self,
        rt: &'a Rt,
        location: &'a str,
        identity: &'a str,
        point: Point,
        series: &'a str,
        cluster: Option<u64>,
    ) -> Reading<'a, Box<dyn ArchivedPast>> {
        Box::pin(async move {
            let archive = ArchiveHistory::open(rt, location, identity, point, series, cluster).await?;
            Ok(Box::new(archive) as Box<dyn ArchivedPast>)
        })
    }
}
