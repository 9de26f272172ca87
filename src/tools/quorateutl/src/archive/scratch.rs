//! A directory for the temporary files of one command. These have the cluster's secrets in plain text, so they have no names
//! on the disk: each loses its name while it is still empty. Nothing stays, however the command ends.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::Rt;
use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};

use crate::disks::with_disk::with_disk;
use crate::failure::{Failure, Outcome};

/// A directory that only `rt` sees. Its files are freed when this is dropped; those that are open stay usable.
pub struct Scratch {
    /// The runtime for the files in `path`. It reads all other files too.
    pub rt: Rt,
    pub path: PathBuf,
    files: Files,
}

#[derive(Clone, Default)]
struct Files(Arc<Mutex<BTreeMap<PathBuf, Arc<dyn File>>>>);

impl Files {
    fn all(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Arc<dyn File>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Scratch {
    /// Takes its space from the file system of `parent`.
    pub fn new(rt: &Rt, parent: &Path) -> Outcome<Self> {
        let (path, files) = (parent.join(format!("quorate-{:016x}.tmp", rt.random_u64())), Files::default());
        rt.create_dir_all(parent).map_err(Failure::io("mkdir", parent))?;
        let disk = ScratchDisk { below: rt.clone(), dir: path.clone(), files: files.clone() };
        disk.nameless_file().map_err(Failure::io("create", &path))?;
        Ok(Self { rt: with_disk(rt, disk), path, files })
    }

    /// Takes its space from the directory for temporary files.
    pub fn temporary(rt: &Rt) -> Outcome<Self> {
        Self::new(rt, &std::env::temp_dir())
            .map_err(|failure| failure.advise("Set TMPDIR to a directory with room for the database"))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.files.all().clear();
    }
}

struct ScratchDisk {
    below: Rt,
    dir: PathBuf,
    files: Files,
}

impl ScratchDisk {
    fn nameless_file(&self) -> io::Result<Arc<dyn File>> {
        let file = self.below.open(&self.dir, OpenMode::CreateNew)?;
        self.below.remove_file(&self.dir)?;
        Ok(file.into())
    }

    fn has(&self, path: &Path) -> bool {
        path.starts_with(&self.dir)
    }
}

impl Disk for ScratchDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if !self.has(path) {
            return self.below.open(path, mode);
        }
        let mut files = self.files.all();
        let file = match (files.get(path), mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(file), _) => Arc::clone(file),
            (None, OpenMode::CreateNew | OpenMode::OpenOrCreate) => self.nameless_file()?,
            (None, _) => return Err(io::ErrorKind::NotFound.into()),
        };
        files.insert(path.to_owned(), Arc::clone(&file));
        Ok(Box::new(ScratchFile(file)))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        if !self.has(path) {
            return self.below.metadata(path);
        }
        Ok(Metadata { is_dir: false, len_bytes: self.open(path, OpenMode::ReadOnly)?.len_bytes()? })
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.below.list_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if self.has(path) { Ok(()) } else { self.below.create_dir_all(path) }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert!(self.has(from) && self.has(to), "a temporary file gets no name on the disk");
        let mut files = self.files.all();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if !self.has(path) {
            return self.below.remove_file(path);
        }
        self.files.all().remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.has(path) { Ok(()) } else { self.below.sync_dir(path) }
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        self.below.free_space_bytes(self.dir.parent().filter(|_| self.has(path)).unwrap_or(path))
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.below.lock_exclusive(path)
    }
}

/// Is never synced, because it does not outlive the process.
struct ScratchFile(Arc<dyn File>);

impl File for ScratchFile {
    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.0.set_len(len_bytes)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_temporary_file_never_has_a_name_on_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        testing::run(async |rt| {
            let scratch = Scratch::new(&rt, dir.path()).unwrap();
            let [first, second] = ["first", "second"].map(|name| scratch.path.join(name));
            scratch.rt.open(&first, OpenMode::CreateNew).unwrap().write_all_at(b"secret", 0).unwrap();
            scratch.rt.rename(&first, &second).unwrap();
            assert!(!scratch.rt.exists(&first).unwrap() && rt.list_dir(dir.path()).unwrap().is_empty());
            let (file, mut content) = (scratch.rt.open(&second, OpenMode::ReadOnly).unwrap(), [0; 6]);
            drop(scratch);
            file.read_exact_at(&mut content, 0).unwrap();
            assert_eq!(&content, b"secret");
        });
    }
}
