//! Finds the free pages of a database. redb does not tell them, so this module lets it allocate them.
//!
//! A second instance of redb opens the file, with a backend that keeps all writes in memory. A transaction that is never
//! committed fills it with *ballast*, largest pages first. Each page that it writes inside the file was free. So the
//! result depends only on copy-on-write, and not on how redb stores its allocator.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::tunable;
use redb::{Builder, Database, StorageBackend, TableDefinition, WriteTransaction};

use super::page_set::{PAGE_BYTES, PageSet};
use crate::database::backend::DatabaseFile;

const BALLAST: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("ballast");

/// A ballast value begins with these bytes, by which the backend knows its page.
const BALLAST_MARK: &[u8] = b"ballast of a probe";
/// What a page has before its only value: redb's header, and the key.
const HEADER_BYTES: usize = 8 + 8;
/// redb reads only the newest pages of ballast again.
const BALLAST_PAGES_KEPT: usize = 8;

const LARGEST_PAGE_BYTES: usize = if cfg!(test) { 32 << 10 } else { 256 << 10 };

/// Bytes of ballast in one job, which takes some ten milliseconds.
const STEP_BYTES: usize = if cfg!(test) { 256 << 10 } else { 64 << 20 };
/// A smaller page takes about as long as one of this size.
const PAGE_COST_BYTES_MIN: usize = 32 << 10;

/// A search for free pages.
pub(super) struct Probe {
    transaction: WriteTransaction,
    second: SecondInstance,
    /// The value for pages of the present size.
    ballast: Vec<u8>,
    next_key: u64,
}

impl Probe {
    /// Begins the search. Nobody may write the file during this call; afterwards the probe does not read it any more.
    pub(super) fn open(file: Arc<DatabaseFile>) -> Result<Self, redb::Error> {
        // Without a cache, each page reaches the backend when the next one is allocated.
        let second = SecondInstance::open(file, 0)?;
        let (transaction, shadow) = (second.database.begin_write()?, &second.shadow);
        shadow.lock().page_bytes = LARGEST_PAGE_BYTES;
        drop(transaction.open_table(BALLAST)?);
        shadow.lock().file = None;
        let mut ballast = BALLAST_MARK.to_vec();
        ballast.resize(LARGEST_PAGE_BYTES - HEADER_BYTES, 0);
        Ok(Self { transaction, second, ballast, next_key: 0 })
    }

    /// Searches for a while. Returns the free pages once all are found.
    pub(super) fn step(&mut self) -> Result<Option<PageSet>, redb::Error> {
        let mut table = self.transaction.open_table(BALLAST)?;
        let mut spent_bytes = 0;
        while spent_bytes < tunable!("probe-step-bytes", STEP_BYTES, 32 << 10..=1 << 20) {
            table.insert(self.next_key, &self.ballast[..])?;
            self.next_key += 1;
            let mut state = self.second.shadow.lock();
            spent_bytes += state.page_bytes.max(PAGE_COST_BYTES_MIN);
            if std::mem::take(&mut state.is_size_used_up) {
                if state.page_bytes as u64 == PAGE_BYTES {
                    return Ok(Some(std::mem::take(&mut state.free)));
                }
                state.page_bytes /= 2;
                self.ballast.truncate(state.page_bytes - HEADER_BYTES);
            }
        }
        Ok(None)
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // redb would roll the transaction back and commit once more. After an error it does neither.
        self.second.shadow.lock().is_closed = true;
        let _ = self
            .transaction
            .open_table(BALLAST)
            .map(|mut table| table.insert(self.next_key, &self.ballast[..]).map(drop));
    }
}

/// A second instance of redb on the file of the first.
pub(crate) struct SecondInstance {
    pub(crate) database: Database,
    shadow: Shadow,
}

impl SecondInstance {
    /// Opens the last commit. Fails if that would need a repair.
    pub(crate) fn open(file: Arc<DatabaseFile>, cache_bytes: usize) -> Result<Self, redb::Error> {
        let len_bytes = file.len_bytes()?;
        let state = ShadowState { file: Some(file), file_bytes: len_bytes, len_bytes, ..ShadowState::default() };
        let shadow = Shadow(Arc::new(Mutex::new(state)));
        let mut builder = Builder::new();
        builder.set_cache_size(cache_bytes).set_repair_callback(redb::RepairSession::abort);
        Ok(Self { database: builder.create_with_backend(shadow.clone())?, shadow })
    }
}

impl Drop for SecondInstance {
    fn drop(&mut self) {
        self.shadow.lock().is_closed = true;
    }
}

/// The backend of the second instance. It cannot change the file.
#[derive(Clone, Debug)]
struct Shadow(Arc<Mutex<ShadowState>>);

#[derive(Debug, Default)]
struct ShadowState {
    /// `None` from the moment at which the real database may change again.
    file: Option<Arc<DatabaseFile>>,
    /// The length of the real file.
    file_bytes: u64,
    /// The length that the second instance believes.
    len_bytes: u64,
    /// What was written, by offset. Of a page of ballast only the beginning is kept.
    written: BTreeMap<u64, Vec<u8>>,
    ballast_offsets: VecDeque<u64>,
    /// The size of the pages that are searched now; 0 before the transaction has begun.
    page_bytes: usize,
    /// True once a page of that size had to be put beyond the real file.
    is_size_used_up: bool,
    free: PageSet,
    is_closed: bool,
}

impl Shadow {
    fn lock(&self) -> MutexGuard<'_, ShadowState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self) -> io::Result<MutexGuard<'_, ShadowState>> {
        Some(self.lock()).filter(|state| !state.is_closed).ok_or_else(|| io::Error::other("the probe has ended"))
    }
}

impl StorageBackend for Shadow {
    fn len(&self) -> io::Result<u64> {
        Ok(self.open()?.len_bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.open()?;
        match (state.written.get(&offset), &state.file) {
            (Some(written), _) => {
                let known = written.len().min(out.len());
                out[..known].copy_from_slice(&written[..known]);
                Ok(())
            }
            (None, Some(file)) => file.read_exact_at(out, offset),
            (None, None) => Err(io::Error::other("the probe needs a page that may have changed")),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.open()?.len_bytes = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.open().map(drop)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.open()?;
        let end = offset + data.len() as u64;
        if state.page_bytes > 0 && offset >= PAGE_BYTES {
            let inside = offset..end.min(state.file_bytes);
            state.free.add(inside);
        }
        let mut kept = data;
        if data.get(HEADER_BYTES..).is_some_and(|value| value.starts_with(BALLAST_MARK)) {
            kept = &data[..HEADER_BYTES + BALLAST_MARK.len()];
            state.is_size_used_up |= data.len() == state.page_bytes && offset >= state.file_bytes;
            state.ballast_offsets.push_back(offset);
            if state.ballast_offsets.len() > BALLAST_PAGES_KEPT {
                let oldest = state.ballast_offsets.pop_front().expect("not empty");
                state.written.remove(&oldest);
            }
        }
        state.written.insert(offset, kept.to_vec());
        Ok(())
    }
}
