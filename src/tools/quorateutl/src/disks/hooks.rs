//! A runtime that tells a tool what is done to its disk, for [`progress`](crate::disks::progress) and
//! [`ownership`](crate::directory::ownership).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};

use crate::disks::with_disk::WithDisk;

/// Reacts to calls of a disk. An error makes the call fail.
pub trait DiskHooks: Send + Sync + 'static {
    /// Returns the file that the caller gets for `path`.
    fn opened(&self, _path: &Path, file: Box<dyn File>) -> Box<dyn File> {
        file
    }

    /// Called after a file, a link or a directory was created.
    fn created(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Called before a name is changed or removed.
    fn changes_name(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns `rt` with these hooks.
pub fn with_hooks(rt: &Rt, hooks: impl DiskHooks) -> Rt {
    Arc::new(WithDisk { inner: rt.clone(), disk: HookedDisk { below: rt.clone(), hooks: Box::new(hooks) } })
}

struct HookedDisk {
    below: Rt,
    hooks: Box<dyn DiskHooks>,
}

impl HookedDisk {
    /// Makes a call that creates `path` if it is missing.
    fn creating<T>(&self, path: &Path, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let existed = self.below.exists(path)?;
        let result = call()?;
        if !existed {
            self.hooks.created(path)?;
        }
        Ok(result)
    }
}

impl Disk for HookedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        Ok(self.hooks.opened(path, self.creating(path, || self.below.open(path, mode))?))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut dirs: Vec<&Path> = path.ancestors().filter(|dir| !dir.as_os_str().is_empty()).collect();
        dirs.reverse();
        dirs.into_iter().try_for_each(|dir| self.creating(dir, || self.below.create_dir_all(dir)))
    }

    fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        self.creating(path, || self.below.symlink(target, path))
    }

    fn hard_link(&self, existing: &Path, path: &Path) -> io::Result<()> {
        self.creating(path, || self.below.hard_link(existing, path))
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.creating(path, || self.below.lock_exclusive(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.hooks.changes_name().and_then(|()| self.below.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.hooks.changes_name().and_then(|()| self.below.remove_file(path))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.below.metadata(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.below.list_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.below.remove_dir(path)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.below.exchange(one, other)
    }

    fn leads_elsewhere(&self, path: &Path) -> io::Result<bool> {
        self.below.leads_elsewhere(path)
    }

    fn is_same_dir(&self, one: &Path, other: &Path) -> io::Result<bool> {
        self.below.is_same_dir(one, other)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.below.real_path(path)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.below.is_locked(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.below.sync_dir(path)
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        self.below.free_space_bytes(path)
    }

    fn volume_bytes(&self, path: &Path) -> io::Result<u64> {
        self.below.volume_bytes(path)
    }
}
