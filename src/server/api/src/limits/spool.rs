//! The pieces of a response that were read before its client wanted them, so that the read could end (`hold`).
//!
//! They stay in memory while their budget has much of it free. Further ones go to a file without a name.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::{self, File, OpenMode};
use quorate_runtime::sync::OwnedSemaphorePermit;
use quorate_runtime::{invariant_in_tests, mark, select, spawn, tunable};
use tonic::Status;

use crate::limits::hold::{Hold, Holds, Rank};
use crate::limits::memory_budget::{MemoryBudget, Reservation};

/// All spools together take at most this part of a budget, so that they alone make no call wait.
const MEMORY_PART: usize = 2;

/// A queue of pieces.
pub struct Spool {
    budget: MemoryBudget,
    /// Only its notifications are used: the state belongs to the read.
    hold: Hold,
    rank: Rank,
    memory: VecDeque<Bytes>,
    memory_bytes: usize,
    reservation: Reservation,
    /// The length and the checksum of each piece in the file. They follow those in memory.
    written: VecDeque<(usize, u32)>,
    file: Option<Arc<SpoolFile>>,
    read_bytes: u64,
    len_bytes: u64,
}

/// Why a spool has ended.
pub enum SpoolError {
    OverBound,
    Io(io::Error),
}

impl SpoolError {
    /// The end of the call. `dropped` is that of a client that is too slow.
    pub fn status(self, dropped: impl FnOnce() -> Status) -> Status {
        let Self::Io(error) = self else { return dropped() };
        tracing::warn!(%error, "cannot keep a response for a slow client on the disk");
        Status::unavailable(format!("the member cannot keep the rest of this response on its disk: {error}; try again"))
    }
}

impl Spool {
    /// A spool for the read of `hold`, unless the `left_bytes` of its response are sure not to fit. Its client last
    /// took a piece at `read_at`.
    pub fn for_rest(budget: &MemoryBudget, hold: &Hold, left_bytes: usize, read_at: MonoTime) -> Option<Self> {
        let holds = &hold.holds;
        let mut claims = holds.claims();
        let file_bytes = left_bytes.saturating_sub(memory_bytes_max(budget).saturating_sub(claims.memory_bytes));
        if !holds.allow(hold.pinned_bytes(), [file_bytes as u64].into_iter()) && (file_bytes > 0 || left_bytes == 0) {
            return None;
        }
        mark!("answer_spooled");
        claims.spools_begun += 1;
        Some(Self {
            budget: budget.clone(),
            hold: holds.begin(),
            rank: (read_at, claims.spools_begun),
            memory: VecDeque::new(),
            memory_bytes: 0,
            reservation: Reservation::default(),
            written: VecDeque::new(),
            file: None,
            read_bytes: 0,
            len_bytes: 0,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.memory.is_empty() && self.written.is_empty()
    }

    pub fn has_memory(&self) -> bool {
        self.memory_bytes > 0
    }

    /// False if this spool's file must go, beside the files of the clients that have read more lately.
    fn may_stay(&self) -> bool {
        let claims = self.hold.holds.claims();
        !claims.files.contains_key(&self.rank)
            || self.hold.holds.allow(0, claims.files.range(self.rank..).map(|(_, bytes)| *bytes))
    }

    /// Waits until this spool's file must go.
    pub async fn until_over_bound(&mut self) {
        while self.may_stay() {
            self.hold.changed().await;
        }
    }

    /// Adds a piece at the end.
    pub async fn push(&mut self, piece: Bytes) -> Result<(), SpoolError> {
        let holds = Arc::clone(&self.hold.holds);
        let offset = self.len_bytes;
        {
            let mut claims = holds.claims();
            if offset == 0
                && claims.memory_bytes + piece.len() <= memory_bytes_max(&self.budget)
                && self.budget.try_grow(&mut self.reservation, self.memory_bytes + piece.len())
            {
                invariant_in_tests!(self.written.is_empty(), "the pieces in memory come before those in the file");
                claims.memory_bytes += piece.len();
                self.memory_bytes += piece.len();
                self.memory.push_back(piece);
                return Ok(());
            }
            self.len_bytes += piece.len() as u64;
            claims.files.insert(self.rank, self.len_bytes);
            if !holds.allow(0, claims.files.values().copied()) {
                // Each spool then looks whether it is the one to go.
                holds.disk.latest.send_modify(|_| {});
            }
        }
        if !self.may_stay() {
            return Err(SpoolError::OverBound);
        }
        if self.file.is_none() {
            mark!("answer_spooled_to_a_file");
            let permit = select! {
                biased;
                permit = Arc::clone(&holds.file_permits).acquire_owned() => permit.expect("it is never closed"),
                () = self.until_over_bound() => return Err(SpoolError::OverBound),
            };
            let opening = Arc::clone(&holds);
            self.file = Some(on_worker(&holds, move || SpoolFile::open(opening, permit)).await?);
        }
        let (file, len) = (self.file.clone().expect("opened above"), piece.len());
        let write = move || file.append(&piece, offset).map(|()| crc32c::crc32c(&piece));
        self.written.push_back((len, on_worker(&holds, write).await?));
        Ok(())
    }

    /// Takes the first piece for the client.
    pub async fn pop(&mut self) -> Result<Bytes, SpoolError> {
        let holds = Arc::clone(&self.hold.holds);
        {
            let (mut claims, rank) = (holds.claims(), (holds.rt.mono_now(), self.rank.1));
            if let Some(bytes) = claims.files.remove(&std::mem::replace(&mut self.rank, rank)) {
                claims.files.insert(rank, bytes);
            }
            if let Some(piece) = self.memory.pop_front() {
                claims.memory_bytes -= piece.len();
                self.memory_bytes -= piece.len();
                self.reservation.shrink_to(self.memory_bytes);
                return Ok(piece);
            }
        }
        invariant_in_tests!(self.memory_bytes == 0, "the bytes of the pieces in memory add up");
        let (len, checksum) = self.written.pop_front().expect("the spool is not empty");
        let (file, offset) = (self.file.clone().expect("it has the piece"), self.read_bytes);
        self.read_bytes += len as u64;
        invariant_in_tests!(self.read_bytes <= self.len_bytes, "a spool reads only what it has written");
        on_worker(&holds, move || {
            let mut piece = vec![0; len];
            file.file().read_exact_at(&mut piece, offset)?;
            let is_whole = crc32c::crc32c(&piece) == checksum;
            is_whole
                .then(|| piece.into())
                .ok_or_else(|| io::Error::other(format!("checksum mismatch at offset {offset}")))
        })
        .await
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        let mut claims = self.hold.holds.claims();
        claims.memory_bytes -= self.memory_bytes;
        claims.files.remove(&self.rank);
    }
}

fn memory_bytes_max(budget: &MemoryBudget) -> usize {
    tunable!("spool-memory-bytes", budget.bytes / MEMORY_PART, 0..=16 << 10)
}

async fn on_worker<T: Send + 'static>(
    holds: &Holds,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, SpoolError> {
    let done = spawn::run_on(holds.worker(), call).await;
    done.unwrap_or_else(|_gone| Err(io::Error::other("the member stops"))).map_err(SpoolError::Io)
}

/// The file of a spool.
struct SpoolFile {
    holds: Arc<Holds>,
    /// `None` only while it is dropped.
    open: Option<(Box<dyn File>, OwnedSemaphorePermit)>,
    len_bytes: AtomicU64,
}

impl SpoolFile {
    /// Blocking. All spools use one worker, so they can use one name.
    fn open(holds: Arc<Holds>, permit: OwnedSemaphorePermit) -> io::Result<Arc<Self>> {
        let file = holds.rt.open(&holds.spool_path, OpenMode::OpenOrCreate)?;
        holds.rt.remove_file(&holds.spool_path)?;
        Ok(Arc::new(Self { holds, open: Some((file, permit)), len_bytes: 0.into() }))
    }

    fn file(&self) -> &dyn File {
        &*self.open.as_ref().expect("it is not dropped").0
    }

    /// Blocking.
    fn append(&self, piece: &[u8], offset: u64) -> io::Result<()> {
        self.file().write_all_at(piece, offset)?;
        self.len_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        self.holds.disk.spooled_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for SpoolFile {
    /// Freeing a large file takes long, so it has a worker of its own.
    fn drop(&mut self) {
        let (open, len_bytes, disk) = (self.open.take(), *self.len_bytes.get_mut(), Arc::clone(&self.holds.disk));
        self.holds.rt.background_worker("spool-free").submit(Box::new(move || {
            // After an error, closing the file frees it all the same.
            open.into_iter().for_each(|(file, _permit)| _ = disk::shrink_gently(&*file));
            disk.spooled_bytes.fetch_sub(len_bytes, Ordering::Relaxed);
            Box::new(|| {})
        }));
    }
}
