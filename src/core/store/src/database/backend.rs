//! Opens the redb database on a [`File`] of the runtime.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::disk::{Disk, File, OpenMode};
use redb::{Builder, Database, StorageBackend, StorageError};

use crate::database::cached_read::{self, CachedReads};
use crate::database::gathered_pages::{GatheredPages, unsynced};
use crate::database::own_pages::{self, KnownPages};
use crate::database::pages::{HEADER_BYTES, Header};
use crate::error::{FileName, StoreError, guarded};
use crate::maintenance::trim::{PAGE_BYTES, PageSet};

/// The number of reads that are remembered, to find the offset of damage.
const RECENT_READS: usize = 32;

/// Options for opening the database file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackendOptions {
    /// Memory in bytes for the database's page cache. A commit may briefly take as much again.
    pub(crate) cache_bytes: usize,
    /// Skips all syncs: a crash may lose or damage the whole database.
    pub(crate) unsafe_no_fsync: bool,
    /// See [`StoreOptions::salvages`](crate::StoreOptions::salvages).
    pub(crate) salvages: bool,
}

/// Opens the database at `path`. `mode` says whether a new file is created. No commit in a new file is durable before
/// [`OpenDatabase::finish`].
pub(crate) fn open_database(
    disk: &(dyn Disk + '_),
    path: &Path,
    mode: OpenMode,
    options: &BackendOptions,
) -> Result<OpenDatabase, StoreError> {
    let file = disk.open(path, mode).map_err(|error| StoreError::io(path, "opening", error))?;
    let mut known = KnownPages::default();
    if mode != OpenMode::CreateNew {
        let len_bytes = file.len_bytes().map_err(|error| StoreError::io(path, "reading the length", error))?;
        if len_bytes == 0 {
            // redb would create a new database in an empty file. But this file held a database before, so its data are
            // lost.
            return Err(StoreError::damaged(path, "the file is empty"));
        }
        if !options.salvages {
            known = own_pages::verify(&*file, path, len_bytes)?;
        }
    }
    let file = DatabaseFile::new(file);
    file.is_unfinished.store(mode == OpenMode::CreateNew && !options.unsafe_no_fsync, Ordering::Relaxed);
    let (gathered, unsafe_no_fsync) = (GatheredPages::new(options.cache_bytes), options.unsafe_no_fsync);
    let backend = Backend { file: Arc::clone(&file), known: known.into(), gathered, unsafe_no_fsync };
    let database = Builder::new()
        .set_cache_size(options.cache_bytes)
        .create_with_backend(backend)
        .map_err(|error| StoreError::database(path, "opening the database", error))?;
    Ok(OpenDatabase { database: Some(database), file, name: path.into(), readers: Arc::default() })
}

/// An open database. redb commits once more when it is closed. If that fails because of damage, the error is only
/// logged: earlier commits stay durable.
pub(crate) struct OpenDatabase {
    /// `None` only while the database is being closed.
    database: Option<Database>,
    file: Arc<DatabaseFile>,
    name: FileName,
    /// Each open read transaction holds a clone. Closing the database would end these transactions.
    readers: Arc<()>,
}

impl OpenDatabase {
    /// The file below the database.
    pub(crate) fn file(&self) -> &Arc<DatabaseFile> {
        &self.file
    }

    /// A token that a read transaction must hold until it ends.
    pub(crate) fn reader_token(&self) -> Arc<()> {
        Arc::clone(&self.readers)
    }

    /// Verifies the checksums of all pages, and repairs the file if it can. Returns false if the file was damaged.
    pub(crate) fn check_pages(&mut self) -> Result<bool, StoreError> {
        let database = self.database.as_mut().expect("a database in use is not closed");
        match database.check_integrity() {
            // After a commit in two phases, redb has no older state to fall back on.
            Err(redb::DatabaseError::Storage(redb::StorageError::Corrupted(_))) => Ok(false),
            checked => checked.map_err(|error| StoreError::database(&self.name, "checking the pages", error)),
        }
    }

    /// Makes all commits of a new file durable, and each later one too.
    pub(crate) fn finish(&self) -> Result<(), StoreError> {
        let was_unfinished = self.file.is_unfinished.swap(false, Ordering::Relaxed);
        let synced = if was_unfinished { self.file.file.sync_data() } else { Ok(()) };
        synced.map_err(|error| StoreError::io(&self.name, "committing", unsynced(error)))
    }

    /// Records that the file was renamed.
    pub(crate) fn named(mut self, name: FileName) -> Self {
        self.name = name;
        self
    }

    /// The number of open read transactions.
    pub(crate) fn open_reads(&self) -> usize {
        Arc::strong_count(&self.readers) - 1
    }
}

impl Deref for OpenDatabase {
    type Target = Database;

    fn deref(&self) -> &Database {
        self.database.as_ref().expect("a database in use is not closed")
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        self.file.is_closed.store(true, Ordering::Release);
        let database = self.database.take();
        let closed = guarded(&self.name, "closing the database", move || {
            own_pages::committing(|| drop(database));
            Ok(())
        });
        if let Err(error) = closed {
            tracing::warn!(%error, "failed to close the database");
        }
    }
}

/// The file of an open database. Only redb writes data into it.
pub(crate) struct DatabaseFile {
    file: Box<dyn File>,
    pub(crate) cached: CachedReads,
    /// The offsets and lengths of the last reads.
    recent_reads: Mutex<VecDeque<(u64, usize)>>,
    /// The pages that were written during a trim. `None` at other times.
    written: Mutex<Option<PageSet>>,
    /// What redb has read or written last at the beginning of the file.
    header: Mutex<Header>,
    /// True while a crash would only leave a file that the next start removes.
    is_unfinished: AtomicBool,
    is_closed: AtomicBool,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DatabaseFile {
    pub(crate) fn new(file: Box<dyn File>) -> Arc<Self> {
        Arc::new(Self {
            file,
            cached: CachedReads::default(),
            recent_reads: Mutex::default(),
            written: Mutex::default(),
            header: Mutex::new(Header([0; HEADER_BYTES])),
            is_unfinished: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        })
    }

    pub(crate) fn len_bytes(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }

    pub(crate) fn occupied_bytes(&self) -> io::Result<u64> {
        self.file.occupied_bytes()
    }

    pub(crate) fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    pub(crate) fn header(&self) -> Header {
        *locked(&self.header)
    }

    fn note_header(&self, offset: u64, bytes: &[u8]) {
        if let Some(header) = bytes.first_chunk().filter(|_| offset == 0) {
            *locked(&self.header) = Header(*header);
        }
    }

    /// Reads pages for a cursor. Once the database is closed, another one may have changed them.
    pub(crate) fn read_pages(&self, pages: &mut [u8], offset: u64) -> Result<(), StorageError> {
        let read = self.read_noted(pages, offset);
        if self.is_closed.load(Ordering::Acquire) { Err(StorageError::DatabaseClosed) } else { Ok(read?) }
    }

    fn read_noted(&self, pages: &mut [u8], offset: u64) -> io::Result<()> {
        let mut reads = locked(&self.recent_reads);
        if reads.len() == RECENT_READS {
            reads.pop_front();
        }
        reads.push_back((offset, pages.len()));
        drop(reads);
        self.cached.read(&*self.file, pages, offset)
    }

    /// Gives the space of free pages back.
    pub(crate) fn make_hole(&self, offset: u64, len_bytes: u64) -> io::Result<()> {
        assert!(offset > 0, "the header is never free");
        self.file.make_hole(offset, len_bytes)
    }

    /// Overwrites free pages with zeros. Those that have only zeros are not written, so no page begins to take space.
    pub(crate) fn blank(&self, offset: u64, len_bytes: u64) -> io::Result<()> {
        assert!(offset > 0, "the header is never free");
        const ZEROS: &[u8] = &[0; PAGE_BYTES as usize];
        let mut pages = vec![0; len_bytes.min(self.len_bytes()?.saturating_sub(offset)) as usize];
        self.file.read_exact_at(&mut pages, offset)?;
        let mut pages = (offset..).step_by(ZEROS.len()).zip(pages.chunks(ZEROS.len()));
        pages.try_for_each(|(at, page)| if page == ZEROS { Ok(()) } else { self.file.write_all_at(ZEROS, at) })
    }

    /// Begins or ends to note which pages are written.
    pub(crate) fn note_writes(&self, notes: bool) {
        *locked(&self.written) = notes.then(PageSet::default);
    }

    /// Removes the noted pages from `pages`.
    pub(crate) fn remove_written_from(&self, pages: &mut PageSet) {
        pages.remove(locked(&self.written).as_ref().expect("writes are noted during a trim"));
    }

    /// The offset of `value` in the file, if one of the last reads had it. redb does not tell where a value is.
    pub(crate) fn find(&self, value: &[u8]) -> Option<u64> {
        let start = &value[..value.len().min(64)];
        let reads = locked(&self.recent_reads).clone();
        reads.into_iter().rev().filter(|_| !start.is_empty() && !cached_read::is_attempt()).find_map(|(offset, len)| {
            let mut page = vec![0; len];
            self.file.read_exact_at(&mut page, offset).ok()?;
            Some(offset + page.windows(start.len()).position(|bytes| bytes == start)? as u64)
        })
    }
}

impl fmt::Debug for DatabaseFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DatabaseFile").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Backend {
    file: Arc<DatabaseFile>,
    known: Mutex<KnownPages>,
    gathered: GatheredPages,
    unsafe_no_fsync: bool,
}

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.gathered.before_read(&*self.file.file, offset, out.len())?;
        self.file.read_noted(out, offset)?;
        self.file.note_header(offset, out);
        if own_pages::is_committing() { locked(&self.known).check(offset, out) } else { Ok(()) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        // A page that waits must not make the file longer again.
        if len < self.file.len_bytes()? {
            self.gathered.write_out(&*self.file.file)?;
        }
        self.file.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        let file = &*self.file.file;
        if self.unsafe_no_fsync {
            return self.gathered.write_out(file);
        }
        self.file.cached.during(|| {
            self.gathered.before_sync(file)?;
            let is_unfinished = self.file.is_unfinished.load(Ordering::Relaxed);
            if is_unfinished { file.begin_sync() } else { file.sync_data() }.map_err(unsynced)
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if let Some(written) = &mut *locked(&self.file.written) {
            written.add(offset..offset + data.len() as u64);
        }
        locked(&self.known).note(offset, data);
        self.file.note_header(offset, data);
        self.gathered.write(&*self.file.file, data, offset)
    }
}
