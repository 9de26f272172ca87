//! The file `member/quorate.archive`, which names the directory in which this member has seen its archive. Only that tells
//! a volume that is not mounted from a new archive. All functions block on the disk.

use std::io;
use std::path::PathBuf;

use quorate_archive::Location;
use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file};

use super::file::{Spare, checksum};
use crate::config::MemberConfig;

/// Where the file is.
pub fn path(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("quorate.archive")
}

/// The content for the configured archive, if that is a directory.
fn wanted(config: &MemberConfig) -> Option<String> {
    let Location::Dir(root) = &config.archive.as_ref()?.location else { return None };
    Some(format!("{}\n", PathBuf::from_iter(root.components()).display()))
}

/// Empty if the file cannot be read.
fn found(rt: &Rt, config: &MemberConfig) -> String {
    String::from_utf8_lossy(&read_file(&**rt, &path(config)).unwrap_or_default()).into_owned()
}

fn spare_of(text: &str) -> String {
    checksum(text) + "\n"
}

/// True if the file or its spare names the configured archive.
pub(crate) fn is_written(rt: &Rt, config: &MemberConfig) -> bool {
    let spare = || Spare::Archive.read(rt, config).ok().flatten();
    wanted(config).is_some_and(|text| found(rt, config) == text || spare() == Some(spare_of(&text).into_bytes()))
}

/// Names the configured archive, durably.
pub(crate) fn write(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    let Some(text) = wanted(config) else { return Ok(()) };
    if found(rt, config) != text {
        let file = rt.open(&path(config), OpenMode::OpenOrCreate)?;
        file.set_len(0)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_all()?;
        rt.sync_dir(&config.member_dir())?;
    }
    Spare::Archive.write(rt, config, &spare_of(&text))
}

/// Erases the spare in a copy of a member, which may go to a machine with a new archive.
///
/// # Errors
/// The file of the lineage cannot be written.
pub fn forget(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    Spare::Archive.write(rt, config, &"\0".repeat(spare_of("").len()))
}

/// True unless the file differs from its spare.
pub fn is_whole(rt: &Rt, config: &MemberConfig) -> io::Result<bool> {
    Ok(Spare::Archive.read(rt, config)?.is_none_or(|spare| spare == spare_of(&found(rt, config)).as_bytes()))
}
