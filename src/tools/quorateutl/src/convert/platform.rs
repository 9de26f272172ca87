//! Refuses a data directory whose platform would delete Quorate's files.
//!
//! Before each start of a member, Gardener's sidecar etcd-backup-restore opens `member/snap/db` with bbolt. It takes a
//! database of Quorate for corrupt, and deletes the data directory.

use std::path::Path;

use quorate_runtime::Rt;

/// The files that Gardener keeps beside the data directory. The sidecar writes `safe_guard` before a member's first
/// start. The start script of Gardener's older images leaves `validation_marker` when etcd stops.
const GARDENERS_FILES: [&str; 2] = ["safe_guard", "validation_marker"];

/// Fails if Gardener manages `data_dir`, which need not exist yet. The text says why, and what to do.
pub fn check_platform(rt: &Rt, data_dir: &Path) -> Result<(), String> {
    // The two differ for a directory that is missing, a link, or `.`.
    let parents = data_dir.parent().map(Path::to_path_buf).into_iter().chain([data_dir.join("..")]);
    let mut files = parents.flat_map(|parent| GARDENERS_FILES.map(|name| parent.join(name)));
    let Some(file) = files.find(|file| rt.exists(file).unwrap_or(false)) else { return Ok(()) };
    Err(format!(
        "{} shows that Gardener's etcd-backup-restore manages {}. It would take Quorate's database for corrupt, and delete \
         the data directory, so keep etcd there. If Gardener no longer uses this volume, remove that file. Nothing was changed",
        file.display(),
        data_dir.display()
    ))
}
