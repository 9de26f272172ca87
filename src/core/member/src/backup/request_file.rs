//! The file through which a running member hands a snapshot to a tool.
//!
//! | offset | content |
//! |---|---|
//! | 0 | 0 while the member writes, then [`DONE`] or [`FAILED`]. The member writes this byte last |
//! | 1 | the id of the cluster, u64 in big-endian order |
//! | 9 | the snapshot, or the reason of the failure |

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::disk::File;
use quorate_types::ClusterId;

/// Where the snapshot begins.
pub const CONTENT_OFFSET: u64 = 9;

const DONE: u8 = 1;
const FAILED: u8 = 2;

/// The longest reason that is read.
const REASON_BYTES_MAX: u64 = 4096;

/// The id of the cluster whose snapshot is in the file, or the reason why there is no snapshot.
pub type SnapshotResult = Result<ClusterId, String>;

/// The name of the file until the member has opened it.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("member/backup-request")
}

/// Writes the member's response, which completes the file.
pub fn write_response(file: &dyn File, response: &SnapshotResult) -> io::Result<()> {
    match response {
        Ok(cluster_id) => {
            file.write_all_at(&cluster_id.0.to_be_bytes(), 1)?;
            file.write_all_at(&[DONE], 0)
        }
        Err(reason) => {
            file.set_len(CONTENT_OFFSET)?;
            file.write_all_at(reason.as_bytes(), CONTENT_OFFSET)?;
            file.write_all_at(&[FAILED], 0)
        }
    }
}

/// Reads the member's response. `None` while the file is not complete.
pub fn read_response(file: &dyn File) -> io::Result<Option<SnapshotResult>> {
    if file.len_bytes()? < CONTENT_OFFSET {
        return Ok(None);
    }
    let mut state = [0];
    file.read_exact_at(&mut state, 0)?;
    Ok(match state {
        [DONE] => {
            let mut id = [0; 8];
            file.read_exact_at(&mut id, 1)?;
            Some(Ok(ClusterId(u64::from_be_bytes(id))))
        }
        [FAILED] => {
            let mut reason = vec![0; (file.len_bytes()? - CONTENT_OFFSET).min(REASON_BYTES_MAX) as usize];
            file.read_exact_at(&mut reason, CONTENT_OFFSET)?;
            Some(Err(String::from_utf8_lossy(&reason).into_owned()))
        }
        _ => None,
    })
}
