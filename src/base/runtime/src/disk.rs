//! Files and directories. A member reaches its database, its log and all its other data only through [`Disk`].
//! `quorate-runtime-tokio` and the simulator implement it.
//!
//! All calls are synchronous, because redb, the database library, reads and writes synchronously. They run on a
//! [`crate::spawn::Worker`], never on a reactor. Only the start of a member may call them directly, since nothing is
//! served yet.
//!
//! The code may rely on two guarantees only. After [`File::sync_data`] has returned `Ok`, the bytes written before and
//! the file's length survive a crash. After [`Disk::sync_dir`] has returned `Ok`, the names in that directory survive a
//! crash. Everything else can be lost, kept or torn at any 512-byte sector, in any order. A failed sync may have lost
//! its data for good, so it must not be retried.

use std::io;
use std::path::{Path, PathBuf};

/// Advice for operators after a failed sync. Linux marks pages as clean even if it could not write them. Until the
/// cache is dropped, a new process reads them as if they were on disk, and syncs them without effect.
pub const FAILED_SYNC_ADVICE: &str = "Everything written since the last sync may be lost, even if it can still be read. \
                                      Repair the disk, then reboot the machine (or unmount and mount the file system) \
                                      before you start this member again";

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    ReadOnly,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Opens a file for reading and writing. If it is missing, it is created empty with mode 0600.
    OpenOrCreate,
    /// Creates a file with mode 0600 for reading and writing. It must not exist.
    CreateNew,
}

/// The kind and the length of a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// True for a directory, false for a file.
    pub is_dir: bool,
    /// Length of a file; 0 for a directory.
    pub len_bytes: u64,
}

/// A file system as one member sees it.
pub trait Disk {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;

    /// The content of `path` if it is a pipe, such as a shell makes for `<(cat ca.crt)`. Each call returns the same.
    fn read_pipe(&self, _path: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Returns the kind and the length of `path`, or `NotFound`.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// Returns the names (not paths) in a directory, sorted.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Creates a directory and its missing parents with mode 0700. Succeeds if the directory exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Renames a file. A file that is at `to` already is replaced. Durable only after [`Disk::sync_dir`] on the parent.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable only after [`Disk::sync_dir`] on the parent.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory. Durable only after [`Disk::sync_dir`] on the parent.
    fn remove_dir(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Exchanges two names of one directory in one step. Returns `Unsupported` if the file system cannot do that.
    fn exchange(&self, _one: &Path, _other: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes `path` a symbolic link to `target`. Returns `Unsupported` if the file system has no links.
    fn symlink(&self, _target: &Path, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Gives the file `existing` the further name `path`. Returns `Unsupported` if the file system has no hard links.
    fn hard_link(&self, _existing: &Path, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// True if `path` is a symbolic link or a mount point. Then its content may be on another disk than its parent.
    fn leads_elsewhere(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns the absolute path of an existing file or directory, without links.
    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.metadata(path).map(|_| path.to_path_buf())
    }

    /// True if two existing paths lead to one directory, also through a bind mount.
    fn is_same_dir(&self, one: &Path, other: &Path) -> io::Result<bool> {
        Ok(self.real_path(one)? == self.real_path(other)?)
    }

    /// Opens a directory, to notice later that another one has taken its name. `None` if this disk cannot tell.
    fn pin_dir(&self, _path: &Path) -> io::Result<Option<Box<dyn PinnedDir>>> {
        Ok(None)
    }

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns how many bytes can still be written to the file system that holds `path`.
    fn free_space_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Returns the size of the file system that holds `path`. The default is unlimited.
    fn volume_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    /// Takes an exclusive lock on `path`, which is created if missing. The lock is held until the result is dropped or
    /// the process dies. Returns `WouldBlock` if the lock is held already, by another process or by this one.
    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;

    /// True if a process holds an exclusive lock on `path`. Needs only the right to read it.
    fn is_locked(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// True if `path` exists.
    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.metadata(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// A lock that [`Disk::lock_exclusive`] has taken. Dropping it releases the lock.
pub trait FileLock: Send + Sync {}

/// A directory that [`Disk::pin_dir`] has opened.
pub trait PinnedDir: Send + Sync {
    /// True if the path by which the directory was opened now leads to another one.
    fn is_replaced(&self) -> bool;
}

/// An open file. Calls take an offset; there is no cursor.
pub trait File: Send + Sync {
    /// Returns the length in bytes.
    fn len_bytes(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;

    /// Fills `buffer` from `offset`. Returns `UnexpectedEof` if the file ends earlier.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Fills `buffer` from `offset` if the kernel has these bytes in its cache. A reactor may call this. Returns
    /// `WouldBlock` if it has not, and `Unsupported` if the file system cannot tell.
    fn read_cached_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Writes all of `data` at `offset`. Extends the file if necessary.
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the content and the length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Begins to write the content to the disk, and waits only for what the call before has begun. Makes nothing durable,
    /// but leaves little to the next sync. After an error that sync proves nothing.
    fn begin_sync(&self) -> io::Result<()> {
        Ok(())
    }

    /// Makes the content, the length and the attributes durable.
    fn sync_all(&self) -> io::Result<()>;

    /// Returns the space that the file takes on the disk. Holes take none.
    fn occupied_bytes(&self) -> io::Result<u64> {
        self.len_bytes()
    }

    /// Returns an offset from which on the file has only holes and reserved space, which read as zeros.
    fn written_len_bytes(&self) -> io::Result<u64> {
        self.len_bytes()
    }

    /// False only if this handle is the last way to reach the file: it has no name, and nobody else has it open.
    fn is_shared(&self) -> bool {
        false
    }

    /// Extends an empty file with zeros, and reserves their space without writing them. Returns `Unsupported` if the
    /// file system cannot do that.
    fn reserve(&self, _len_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Gives the space of these bytes back, so that they read as zeros. The length stays. Returns `Unsupported` if the
    /// file system has no holes.
    fn make_hole(&self, _offset: u64, _len_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Number of bytes that are freed at once. Files in a simulation are small, so the value is smaller there.
const SHRINK_STEP_BYTES: u64 = if cfg!(feature = "simulation") { 64 << 10 } else { 16 << 20 };

/// Removes a file that may be large and is no longer read. See [`shrink_gently`].
pub fn remove_gently(disk: &(impl Disk + ?Sized), path: &Path) -> io::Result<()> {
    // The file is removed even if it could not be shrunk.
    let _ = disk.open(path, OpenMode::ReadWrite).and_then(|file| shrink_gently(&*file));
    disk.remove_file(path)
}

/// Truncates a file in steps until at most one step is left. Otherwise the file system frees the whole file at once
/// when its last name and last handle are gone. That blocks every sync, on ext4 with `discard` for 0.4 s per GiB.
pub fn shrink_gently(file: &dyn File) -> io::Result<()> {
    let mut len_bytes = file.len_bytes()?;
    let step_bytes = crate::tunable!("shrink-step-bytes", SHRINK_STEP_BYTES, 16 << 10..=64 << 10);
    if len_bytes > step_bytes {
        crate::mark!("file_freed_in_steps");
    }
    while len_bytes > step_bytes {
        len_bytes -= step_bytes;
        file.set_len(len_bytes)?;
        // Without a sync after each step, the file system would free all steps at once.
        file.sync_data()?;
    }
    Ok(())
}

/// Removes a file, or a directory with everything in it. Does not follow links. Succeeds if `path` is missing.
pub fn remove_all(disk: &(impl Disk + ?Sized), path: &Path) -> io::Result<()> {
    match disk.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(_) if disk.metadata(path).is_ok_and(|found| found.is_dir) => {
            disk.list_dir(path)?.iter().try_for_each(|name| remove_all(disk, &path.join(name)))?;
            disk.remove_dir(path)
        }
        removed => removed,
    }
}

/// Reads a whole file.
pub fn read_file(disk: &(impl Disk + ?Sized), path: &Path) -> io::Result<Vec<u8>> {
    if let Some(contents) = disk.read_pipe(path)? {
        return Ok(contents);
    }
    let file = disk.open(path, OpenMode::ReadOnly)?;
    let len_bytes = usize::try_from(file.len_bytes()?).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut contents = vec![0; len_bytes];
    file.read_exact_at(&mut contents, 0)?;
    Ok(contents)
}

/// Returns the directory that contains the name of `path`.
pub fn parent_dir(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
        _ => PathBuf::from("."),
    }
}
