//! Steps on files that several commands take. An error names the call and the path.

use std::io;
use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::disk::{self, OpenMode, parent_dir};

use crate::failure::{Failure, Outcome};

/// The bytes that are copied at once.
const PIECE_BYTES: u64 = 1 << 20;

/// True if `path` exists. A path that cannot be examined counts as existing, so that nothing is overwritten.
pub fn exists(rt: &Rt, path: &Path) -> bool {
    rt.exists(path).unwrap_or(true)
}

/// The content of a small file; `None` if it is missing.
pub fn read(rt: &Rt, path: &Path) -> Outcome<Option<Vec<u8>>> {
    match disk::read_file(&**rt, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(Failure::io("read", path)),
    }
}

/// Writes a small file durably. After a crash it is whole, or as before.
pub fn write(rt: &Rt, path: &Path, content: &[u8]) -> Outcome {
    let new = path.with_added_extension("new");
    let written = || -> io::Result<()> {
        let file = rt.open(&new, OpenMode::OpenOrCreate)?;
        file.set_len(0)?;
        file.write_all_at(content, 0)?;
        file.sync_all()
    };
    written().map_err(Failure::io("write", &new))?;
    rename(rt, &new, path)
}

/// Copies a file, and syncs the copy. `progress` gets the number of bytes of each piece.
pub fn copy(rt: &Rt, from: &Path, to: &Path, progress: impl Fn(u64)) -> Outcome {
    let copied = || -> io::Result<()> {
        let (file, copy) = (rt.open(from, OpenMode::ReadOnly)?, rt.open(to, OpenMode::CreateNew)?);
        let (end, mut piece) = (file.len_bytes()?, Vec::new());
        for offset in (0..end).step_by(PIECE_BYTES as usize) {
            piece.resize((end - offset).min(PIECE_BYTES) as usize, 0);
            file.read_exact_at(&mut piece, offset)?;
            copy.write_all_at(&piece, offset)?;
            progress(piece.len() as u64);
        }
        copy.sync_all()
    };
    copied().map_err(Failure::io("copy", from))
}

/// Renames a file or a directory inside its directory, durably.
pub fn rename(rt: &Rt, from: &Path, to: &Path) -> Outcome {
    rt.rename(from, to).map_err(Failure::io("rename", from))?;
    sync_dir(rt, &parent_dir(to))
}

/// Removes a file, or a directory with everything in it, durably. Does nothing if `path` is missing.
pub fn remove(rt: &Rt, path: &Path) -> Outcome {
    if !exists(rt, path) {
        return Ok(());
    }
    disk::remove_all(&**rt, path).map_err(Failure::io("remove", path))?;
    sync_dir(rt, &parent_dir(path))
}

/// Makes the names in `dir` durable.
pub fn sync_dir(rt: &Rt, dir: &Path) -> Outcome {
    rt.sync_dir(dir).map_err(Failure::io("sync", dir))
}
