//! The files that both tools work with.

#[cfg(feature = "undelete")]
mod reader;

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use quorate_runtime::Rt;
use quorate_types::io_error_text;

#[cfg(feature = "undelete")]
pub use reader::Files;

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
