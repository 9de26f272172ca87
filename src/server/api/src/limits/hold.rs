//! Bounds the disk space that a read takes from the other clients while it waits for its own.
//!
//! As long as a read holds an old state of the store, the database can reuse no page, and its file grows with each write.
//! That growth counts as *pinned* by the read. Each such read has a [`Hold`]:
//!
//! 1. Once it has pinned much, it is *overtaken*. It reads its rest into a `spool`, and lets go of the state.
//! 2. Pinned bytes and spools may take two thirds of the room on the volume. Beyond that a response is dropped; of those
//!    with spools, the one whose client has read nothing for longest.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_member::{DiskUse, Member, SPOOL_FILE, SharedDiskUse};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::Worker;
use quorate_runtime::sync::{Semaphore, watch};
use quorate_runtime::{Rt, tunable};

/// A read is overtaken when it has pinned as much as the database has, because its copy costs no more; but not below this.
const PINNED_BYTES_MIN: u64 = 16 << 20;
/// It is also overtaken when it has pinned this part of the room.
const PINNED_ROOM_PART: u64 = 6;
/// And after this time, if it keeps compacted values in the file.
const AGE_MAX: Duration = Duration::from_secs(10 * 60);

/// The most spools that have a file. They must not use up the process's descriptors.
const FILES_MAX: usize = 32;

/// What the holds of a member share.
pub struct Holds {
    pub rt: Rt,
    pub disk: Arc<SharedDiskUse>,
    pub spool_path: PathBuf,
    pub file_permits: Arc<Semaphore>,
    in_use_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    worker: OnceLock<Arc<dyn Worker>>,
    claims: Mutex<Claims>,
}

/// What the spools have.
#[derive(Default)]
pub struct Claims {
    pub memory_bytes: usize,
    /// The length of each file, by its [`Rank`].
    pub files: BTreeMap<Rank, u64>,
    pub spools_begun: u64,
}

/// When the client of a spool last took a piece, and the number of the spool. The lowest one is dropped first.
pub type Rank = (MonoTime, u64);

impl Holds {
    pub fn new(rt: &Rt, member: &Member) -> Arc<Self> {
        let reader = member.store_reader().clone();
        Arc::new(Self {
            rt: rt.clone(),
            disk: Arc::clone(member.disk_use()),
            spool_path: member.config().snap_dir().join(SPOOL_FILE),
            file_permits: Arc::new(Semaphore::new(FILES_MAX)),
            in_use_bytes: Box::new(move || reader.in_use_bytes()),
            worker: OnceLock::new(),
            claims: Mutex::default(),
        })
    }

    /// The hold of a read of the present state.
    pub fn begin(self: &Arc<Self>) -> Hold {
        let latest = self.disk.latest.subscribe();
        let since = (*latest.borrow(), self.rt.mono_now());
        Hold { holds: Arc::clone(self), latest, since }
    }

    pub fn claims(&self) -> MutexGuard<'_, Claims> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The one worker of all spools.
    pub fn worker(&self) -> &dyn Worker {
        &**self.worker.get_or_init(|| self.rt.worker("spool"))
    }

    /// True if so many pinned bytes, and these files of spools, are within the bound.
    pub fn allow(&self, pinned_bytes: u64, files: impl Iterator<Item = u64>) -> bool {
        let (count, spooled_bytes) = files.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
        // The pinned bytes are missing from the room.
        let room_bytes = self.disk.latest.borrow().room_bytes.saturating_add(pinned_bytes);
        count <= FILES_MAX && pinned_bytes + spooled_bytes <= room_bytes - room_bytes / 3
    }
}

/// The account of one read.
pub struct Hold {
    pub holds: Arc<Holds>,
    latest: watch::Receiver<DiskUse>,
    /// The disk and the time when the state was the newest one.
    since: (DiskUse, MonoTime),
}

/// A read that has a hold.
pub trait Holder: Send {
    /// The hold, after the read has moved to the newest state if it can.
    fn renewed(&mut self) -> &mut Hold;
}

impl Holder for Hold {
    fn renewed(&mut self) -> &mut Hold {
        self
    }
}

impl Hold {
    /// Notes that the read has the newest state now.
    pub fn renew(&mut self) {
        self.since = (*self.latest.borrow(), self.holds.rt.mono_now());
    }

    pub fn pinned_bytes(&self) -> u64 {
        self.latest.borrow().grown_bytes - self.since.0.grown_bytes
    }

    /// True if the read should let go of its state.
    pub fn is_overtaken(&self) -> bool {
        let ((then, since), now, pinned_bytes) = (self.since, *self.latest.borrow(), self.pinned_bytes());
        let copy_bytes = (self.holds.in_use_bytes)().max(PINNED_BYTES_MIN);
        pinned_bytes > tunable!("pinned-bytes", copy_bytes, 0..=64 << 10)
            || pinned_bytes > now.room_bytes.saturating_add(pinned_bytes) / PINNED_ROOM_PART
            || now.compacted != then.compacted && self.holds.rt.mono_now() - since > AGE_MAX
    }

    /// Waits until the store has finished a job, or the spools want more than they may have.
    pub async fn changed(&mut self) {
        // `holds` has the sender, so this cannot fail.
        _ = self.latest.changed().await;
    }
}

/// Waits until `read` is overtaken, and renews it meanwhile.
pub async fn until_overtaken(read: &mut impl Holder) {
    loop {
        let hold = read.renewed();
        if hold.is_overtaken() {
            return;
        }
        hold.changed().await;
    }
}
