//! For tests and fuzz targets that build a command's input, and run no command.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use quorate_archive::Point;
use quorate_command_line::files::{BackupRequest, Files};
use quorate_runtime::Rt;
use quorate_types::usage::{UsageQuery, UsageTally};
use quorate_undelete::{ArchivedPast, Reading, StoredPast};

/// Panics if a file is asked for.
pub struct NoFiles;

impl Files for NoFiles {
    fn run(&self, arguments: Vec<OsString>) -> ExitCode {
        panic!("a test runs {arguments:?}")
    }

    fn back_up<'a>(&self, _: &'a Rt, request: BackupRequest, _: &'a dyn Fn(&str)) -> Reading<'a, ()> {
        panic!("a test runs {request:?}")
    }

    fn usage<'a>(&self, _: &'a Rt, path: &'a Path, _: &'a str, _: UsageQuery) -> Reading<'a, UsageTally> {
        panic!("a test reads {}", path.display())
    }

    fn snapshot(&self, _: &Rt, path: &Path, _: &str) -> Result<Box<dyn StoredPast>, String> {
        panic!("a test reads {}", path.display())
    }

    fn archive<'a>(
        &self,
        _: &'a Rt,
        location: &'a str,
        _: &'a str,
        _: Point,
        _: &'a str,
        _: Option<u64>,
    ) -> Reading<'a, Box<dyn ArchivedPast>> {
        panic!("a test reads {location}")
    }
}
