//! The file `FILE.part`, to which a snapshot or an export is written. It is renamed when it is whole, so `FILE` is
//! always whole.
//!
//! A command holds the lock of the file while it uses the name. So two saves never share it.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quorate_runtime::disk::parent_dir;
use quorate_types::io_error_text;

/// A new file that only its owner can read. It is removed when this is dropped, unless it was finished.
pub struct PartFile {
    pub file: File,
    pub path: PathBuf,
}

/// etcdctl's text for an operation on a file that has failed.
pub fn could_not(what: &str, path: &Path, error: &io::Error) -> String {
    format!("could not {what} {0} ({what} {0}: {1})", path.display(), io_error_text(error))
}

fn part_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

impl PartFile {
    /// Creates the file that is to become `of`. Removes one that an interrupted command has left, with whatever mode it has.
    pub fn claim(of: &Path) -> Result<Self, String> {
        let path = part_of(of);
        let failed = |error| could_not("open", &path, &error);
        loop {
            let (file, is_new) = match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                // NFS locks only files that are open for writing.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    (OpenOptions::new().write(true).open(&path).map_err(failed)?, false)
                }
                created => (created.map_err(failed)?, true),
            };
            file.try_lock().map_err(|error| match error {
                TryLockError::WouldBlock => {
                    format!("another command is saving to {}: wait for it, or choose another name", of.display())
                }
                TryLockError::Error(error) => could_not("lock", &path, &error),
            })?;
            // The last holder of the lock may have renamed or removed the file.
            match (has_name(&file, &path), is_new) {
                (true, true) => return Ok(Self { file, path }),
                (true, false) => fs::remove_file(&path).map_err(failed)?,
                (false, _) => {}
            }
        }
    }

    /// Gives the file its final name, durably.
    pub fn finish(self, path: &Path) -> Result<(), String> {
        if !has_name(&self.file, &self.path) {
            return Err(format!("{} was removed or replaced while it was written: try again", self.path.display()));
        }
        rename(&self.path, path)
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if has_name(&self.file, &self.path) {
            // The command's own error matters more.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Gives the file `path` the second name `name`, in place of the file that had it.
pub fn link(path: &Path, name: &Path) -> Result<(), String> {
    let part = part_of(name);
    // If a file is still there, the link fails.
    let _ = fs::remove_file(&part);
    fs::hard_link(path, &part).map_err(|error| could_not("link", &part, &error))?;
    rename(&part, name)
}

fn has_name(file: &File, path: &Path) -> bool {
    let identity = |found: io::Result<fs::Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
    identity(fs::metadata(path)).is_some_and(|named| Some(named) == identity(file.metadata()))
}

fn rename(from: &Path, to: &Path) -> Result<(), String> {
    let renamed = fs::rename(from, to).and_then(|()| File::open(parent_dir(to))?.sync_all());
    renamed
        .map_err(|error| format!("could not rename {} to {} ({})", from.display(), to.display(), io_error_text(&error)))
}
