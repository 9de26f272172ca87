//! The tool's side of a backup: asks the member that runs on a data directory for a snapshot, and waits for it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_runtime::disk::{File, OpenMode, shrink_gently};
use quorate_types::ClusterId;

use super::request_file::{self, CONTENT_OFFSET};
use crate::data::files::data_dir;

/// Time between two polls of the file.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// How long the member may take to open a request.
const OPEN_LIMIT: Duration = Duration::from_secs(30);

/// How long the member may write nothing. It reads every row once before it writes the first byte.
const STALL_LIMIT: Duration = Duration::from_secs(300);

/// The bytes that are copied at once.
const PIECE_BYTES: u64 = 1 << 20;

/// Why a running member has given no snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotRequestError {
    /// The member has not opened the request, or has stopped writing.
    #[error(
        "the member does not respond: it is still starting, or is busy with another backup. Try \
         again later, stop it first, or use `quoratectl snapshot save`"
    )]
    NoResponse,
    /// The member's process has ended.
    #[error("the member has stopped during the backup: run the command again")]
    Stopped,
    /// The member has responded with this reason.
    #[error("the member could not write a snapshot: {0}")]
    Refused(String),
    /// The file system returned an error.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

fn at(path: &Path) -> impl Fn(io::Error) -> SnapshotRequestError {
    move |source| SnapshotRequestError::Io { path: path.to_path_buf(), source }
}

/// A request for a snapshot. Its methods block on the disk.
pub struct SnapshotRequest {
    rt: Rt,
    data_dir: PathBuf,
    file: Box<dyn File>,
}

impl SnapshotRequest {
    /// Creates the request. If the file of an earlier request exists, first waits until the member has opened that
    /// file.
    pub async fn create(rt: &Rt, data_dir: &Path) -> Result<Self, SnapshotRequestError> {
        let (path, deadline) = (request_file::path(data_dir), rt.mono_now() + OPEN_LIMIT);
        while rt.mono_now() < deadline {
            match rt.open(&path, OpenMode::CreateNew) {
                Ok(file) => return Ok(Self { rt: rt.clone(), data_dir: data_dir.to_path_buf(), file }),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => rt.sleep(LOOK_INTERVAL).await,
                Err(error) => return Err(at(&path)(error)),
            }
        }
        // The tool that made the earlier request has given up by now. Its file must not block the next backup.
        let _ = rt.remove_file(&path);
        Err(SnapshotRequestError::NoResponse)
    }

    /// The file of the request. The member must have the right to write it.
    pub fn path(&self) -> PathBuf {
        request_file::path(&self.data_dir)
    }

    /// Waits for the snapshot and copies it into the new file `to`. Returns the id of the member's cluster. `progress`
    /// is told how many bytes the member has written.
    pub async fn save(self, to: &Path, progress: impl Fn(u64)) -> Result<ClusterId, SnapshotRequestError> {
        let cluster_id = self.wait(progress).await?;
        self.copy(to).map_err(at(to))?;
        Ok(cluster_id)
    }

    async fn wait(&self, progress: impl Fn(u64)) -> Result<ClusterId, SnapshotRequestError> {
        let (rt, path) = (&self.rt, self.path());
        let (mut is_opened, mut written_bytes, mut changed_at) = (false, 0, rt.mono_now());
        loop {
            // The member may respond to just before it stops, so the lock is examined first.
            let has_stopped = data_dir::lock(rt, &self.data_dir).is_ok();
            if let Some(response) = request_file::read_response(&*self.file).map_err(at(&path))? {
                return response.map_err(SnapshotRequestError::Refused);
            }
            let len_bytes = self.file.len_bytes().map_err(at(&path))?;
            if len_bytes != written_bytes {
                (written_bytes, changed_at) = (len_bytes, rt.mono_now());
                progress(len_bytes);
            }
            is_opened = is_opened || len_bytes > 0 || !rt.exists(&path).map_err(at(&path))?;
            if has_stopped || rt.mono_now() - changed_at > if is_opened { STALL_LIMIT } else { OPEN_LIMIT } {
                if !is_opened {
                    // An error is ignored: a leftover request only makes the member write one needless snapshot.
                    let _ = rt.remove_file(&path);
                }
                return Err(if has_stopped { SnapshotRequestError::Stopped } else { SnapshotRequestError::NoResponse });
            }
            rt.sleep(LOOK_INTERVAL).await;
        }
    }

    fn copy(&self, to: &Path) -> io::Result<()> {
        let (copy, end) = (self.rt.open(to, OpenMode::CreateNew)?, self.file.len_bytes()?);
        let mut piece = Vec::new();
        for offset in (CONTENT_OFFSET..end).step_by(PIECE_BYTES as usize) {
            piece.resize((end - offset).min(PIECE_BYTES) as usize, 0);
            self.file.read_exact_at(&mut piece, offset)?;
            copy.write_all_at(&piece, offset - CONTENT_OFFSET)?;
        }
        shrink_gently(&*self.file)
    }
}
