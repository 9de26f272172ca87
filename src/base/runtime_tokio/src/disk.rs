//! Implements `Disk` of `quorate_runtime` with real files: reads and writes at offsets, `fdatasync`, directory syncs
//! and `flock`.
//!
//! Errors of the kernel (ENOSPC, EIO, …) are returned unchanged. The caller knows the file's purpose, and adds the
//! explanation. Files get mode 0600 and directories 0700, because other users must not read the store's data.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::{self, DirBuilder, OpenOptions, TryLockError};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode, PinnedDir, parent_dir};
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, OFlags, RenameFlags, SeekFrom, StatxAttributes, StatxFlags, fallocate, fcntl_setfl,
    renameat_with, seek, statx,
};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use crate::TokioRuntime;

const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// Some sandboxes and file systems cannot begin a sync, and not all say so. A real one after so many bounds the last one.
const BEGUN_SYNCS_MAX: u32 = 64;

impl Disk for TokioRuntime {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::ReadOnly => {}
            OpenMode::ReadWrite => _ = options.write(true),
            OpenMode::OpenOrCreate => _ = options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => _ = options.write(true).create_new(true),
        }
        if mode != OpenMode::ReadOnly {
            self.pins.check(path)?;
        }
        Ok(Box::new(RealFile { file: options.open(path)?, keeps_access_time: OnceLock::new(), begun_syncs: 0.into() }))
    }

    fn read_pipe(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        // A pipe can be read only once in a process. But certificates are read again for each connection.
        static READ: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
        let Some(found) = fs::metadata(path).ok().filter(|found| found.file_type().is_fifo()) else { return Ok(None) };
        Ok(Some(match READ.lock().unwrap_or_else(PoisonError::into_inner).entry((found.dev(), found.ino())) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(fs::read(path)?).clone(),
        }))
    }

    fn is_same_dir(&self, one: &Path, other: &Path) -> io::Result<bool> {
        let identity = |dir: &Path| fs::metadata(dir).map(|found| (found.dev(), found.ino()));
        Ok(identity(one)? == identity(other)?)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let found = fs::metadata(path)?;
        let is_dir = found.is_dir();
        Ok(Metadata { is_dir, len_bytes: if is_dir { 0 } else { found.len() } })
    }

    /// Replaces bytes of a name that are not UTF-8, so that an error message can show it. Quorate itself creates no
    /// such names.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.pins.check(to)?;
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.pins.check(path)?;
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).map_err(|error| match error {
            Errno::INVAL | Errno::NOSYS | Errno::XDEV => io::ErrorKind::Unsupported.into(),
            error => error.into(),
        })
    }

    fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(target, path).map_err(of_link)
    }

    fn hard_link(&self, existing: &Path, path: &Path) -> io::Result<()> {
        fs::hard_link(existing, path).map_err(of_link)
    }

    fn leads_elsewhere(&self, path: &Path) -> io::Result<bool> {
        let found = fs::symlink_metadata(path)?;
        // A directory that is mounted from the same file system has its parent's device. Linux tells it since 5.8.
        let is_mounted = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
            .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
        let is_on_another_device = found.is_dir() && found.dev() != fs::metadata(parent_dir(path))?.dev();
        Ok(found.is_symlink() || is_mounted || is_on_another_device)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn pin_dir(&self, path: &Path) -> io::Result<Option<Box<dyn PinnedDir>>> {
        self.pins.add(path).map(Some)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        let about = rustix::fs::statvfs(path)?;
        Ok(bytes_of(about.f_bavail, &about))
    }

    fn volume_bytes(&self, path: &Path) -> io::Result<u64> {
        let about = rustix::fs::statvfs(path)?;
        Ok(bytes_of(about.f_blocks, &about))
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        // Other errors mean a file system without locks, on which no member runs.
        Ok(matches!(fs::File::open(path)?.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// The bytes of so many blocks. A file system that reports no size, such as ramfs, is unlimited and not full.
fn bytes_of(blocks: u64, about: &rustix::fs::StatVfs) -> u64 {
    if about.f_blocks == 0 { u64::MAX } else { blocks.saturating_mul(about.f_frsize) }
}

/// Recognises the errors of a file system without this kind of link.
fn of_link(error: io::Error) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => io::ErrorKind::Unsupported.into(),
        _ => error,
    }
}

/// A lock on a file. The kernel releases it when the file is closed, even if the process is killed.
struct RealLock {
    _file: fs::File,
}

impl FileLock for RealLock {}

struct RealFile {
    file: fs::File,
    /// Whether reads leave the time of the last access alone. Its update could wait for the file system's journal.
    keeps_access_time: OnceLock<bool>,
    /// The calls of `begin_sync` since the last sync.
    begun_syncs: AtomicU32,
}

impl File for RealFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if !self.keeps_access_time.get_or_init(|| fcntl_setfl(&self.file, OFlags::NOATIME).is_ok()) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let len = buffer.len();
        match preadv2(&self.file, &mut [io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
            Ok(read) if read == len => Ok(()),
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => Err(io::ErrorKind::Unsupported.into()),
            // An ordinary read reports any other error.
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.begun_syncs.store(0, Ordering::Relaxed);
        self.file.sync_data()
    }

    #[expect(unsafe_code, reason = "rustix has no sync_file_range")]
    fn begin_sync(&self) -> io::Result<()> {
        if self.begun_syncs.fetch_add(1, Ordering::Relaxed) >= BEGUN_SYNCS_MAX {
            return self.sync_data();
        }
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
        // SAFETY: the descriptor is open while `self` lives, and the call takes no pointer.
        let has_begun = unsafe { libc::sync_file_range(self.file.as_raw_fd(), 0, 0, flags) } == 0;
        let is_lacking = |error: &io::Error| {
            matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM | libc::EINVAL | libc::EOPNOTSUPP))
        };
        (!has_begun).then(io::Error::last_os_error).filter(|error| !is_lacking(error)).map_or(Ok(()), Err)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn occupied_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.blocks() * 512)
    }

    fn written_len_bytes(&self) -> io::Result<u64> {
        let mut end = 0;
        loop {
            match seek(&self.file, SeekFrom::Data(end)).and_then(|data| seek(&self.file, SeekFrom::Hole(data))) {
                Ok(hole) if hole > end => end = hole,
                Err(Errno::NXIO) => return Ok(end),
                _ => return self.len_bytes(),
            }
        }
    }

    #[expect(unsafe_code, reason = "rustix has no leases")]
    fn is_shared(&self) -> bool {
        // SAFETY: the descriptor is open while `self` lives, and this command takes no pointer.
        let lease = |kind: libc::c_int| unsafe { libc::fcntl(self.file.as_raw_fd(), libc::F_SETLEASE, kind) } == 0;
        // Linux grants a write lease only to the sole opener of a file.
        let is_nameless = self.file.metadata().is_ok_and(|file| file.nlink() == 0);
        !(is_nameless && discard_signals(&self.file) && lease(libc::F_WRLCK) && lease(libc::F_UNLCK))
    }

    fn reserve(&self, len_bytes: u64) -> io::Result<()> {
        Ok(fallocate(&self.file, FallocateFlags::empty(), 0, len_bytes)?)
    }

    fn make_hole(&self, offset: u64, len_bytes: u64) -> io::Result<()> {
        Ok(fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len_bytes)?)
    }
}

/// Makes a thread that has ended the receiver of the signals of `file`. Returns false if that fails.
///
/// If a process opens a file while this one holds a lease on it, Linux sends SIGIO, which kills by default. A handler is
/// no cure, because the program that embeds a server owns the signals.
#[expect(unsafe_code, reason = "rustix has no F_SETOWN_EX")]
fn discard_signals(file: &std::fs::File) -> bool {
    const F_SETOWN_EX: libc::c_int = 15;
    const F_OWNER_TID: libc::c_int = 0;
    let own = || {
        // SAFETY: the descriptor is open while `file` lives, and `struct f_owner_ex` consists of these two numbers.
        unsafe { libc::fcntl(file.as_raw_fd(), F_SETOWN_EX, [F_OWNER_TID, libc::gettid()].as_ptr()) == 0 }
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new().spawn_scoped(scope, own).is_ok_and(|thread| thread.join().unwrap_or(false))
    })
}
