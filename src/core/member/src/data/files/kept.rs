//! Where the files that a repair or a replacement has given up are kept.

use std::path::{Path, PathBuf};

use crate::config::MemberConfig;

/// All places in which replaced files may be kept.
pub fn places(config: &MemberConfig) -> Vec<PathBuf> {
    let folders = [places_for(config, &config.wal_path(), "wal"), places_for(config, &config.snap_dir(), "snap")];
    [&folders.concat()[..], &[kept_database(config)]].concat()
}

/// The place for the files of `dir`, and the one for a `dir` on another file system.
pub fn places_for(config: &MemberConfig, dir: &Path, kind: &str) -> [PathBuf; 2] {
    [config.member_dir().join(format!("{kind}.replaced")), dir.join("replaced")]
}

/// Where the database that a repair has replaced is kept.
pub fn kept_database(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("quorate.redb.damaged")
}
