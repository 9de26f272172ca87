//! Fits a member to a small volume, such as that of an edge device, a test, or an `emptyDir` in memory.
//!
//! A log segment has 64 MB, and as many bytes of applied rows may wait in memory for the next flush. The sum of both
//! must stay free (see `disk_room`). That would be most of a small volume, and the member would refuse writes from its
//! start on. So both are made smaller there.

use std::io;
use std::path::Path;

use quorate_raft::wal::WalError;
use quorate_runtime::Rt;
use quorate_store::StoreError;
use quorate_types::HumanBytes;

use super::{log_bytes_max, size_bytes_max};
use crate::config::MemberConfig;
use crate::data::files::start_error::StartError;

/// Lowers the settings that are too large for the member's volumes. Blocking.
pub fn fit(rt: &Rt, config: MemberConfig) -> MemberConfig {
    // An error is ignored here. The step of the start that first uses the volume will report it.
    let volume_bytes = |path: &Path| ask(path, |path| rt.volume_bytes(path)).unwrap_or(u64::MAX);
    let log_volume_bytes = volume_bytes(&config.wal_path());
    let segment_bytes = config.wal_segment_bytes.min(size_bytes_max(log_volume_bytes));
    let pending_bytes = (config.pending_bytes_max as u64).min(size_bytes_max(volume_bytes(&config.snap_dir())));
    if segment_bytes < config.wal_segment_bytes {
        tracing::info!(
            segment_size = %HumanBytes(segment_bytes),
            directory = %config.wal_path().display(),
            "the volume is small: the log is written in smaller segments"
        );
    }
    // `pending_bytes` is at most the `usize` that it was computed from.
    MemberConfig {
        wal_segment_bytes: segment_bytes,
        wal_bytes_max: config.wal_bytes_max.min(log_bytes_max(log_volume_bytes)),
        pending_bytes_max: pending_bytes as usize,
        ..config
    }
}

/// Explains why a new member could not be created: if the volume has no room, the error gets the free and the needed
/// bytes. Other errors are returned as they are. Blocking.
pub fn explain(rt: &Rt, config: &MemberConfig, error: StartError) -> StartError {
    let kind = match &error {
        StartError::Wal(WalError::Io { source, .. }) => source.kind(),
        StartError::Store(StoreError::Io { source, .. }) => source.kind(),
        _ => return error,
    };
    let path = config.wal_path();
    match ask(&path, |path| rt.free_space_bytes(path)) {
        Ok(free_bytes) if matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            StartError::NoRoom { path, free_bytes, needed_bytes: config.wal_segment_bytes }
        }
        _ => error,
    }
}

/// Asks the disk about `path`, or about its nearest parent that exists.
fn ask<T>(path: &Path, about: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let mut response = about(path);
    for holder in path.ancestors().skip(1) {
        match &response {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => break,
        }
        // The parent of a relative name is the present directory.
        response = about(if holder.as_os_str().is_empty() { Path::new(".") } else { holder });
    }
    response
}
