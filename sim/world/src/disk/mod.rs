//! The simulated disk: a page cache in front of a medium that loses unsynced data when the power fails.
//!
//! A machine has one [`SimDisk`], which outlives the processes that use it; faults change its behaviour. Each process
//! has a [`ProcessDisk`], which it reaches through its runtime (`runtime`). A call acts on the cache at once, and has a
//! random duration:
//!
//! - On a worker, the calls of a job follow each other from the moment when the job began ([`SimDisk::begin_job`]). The
//!   worker then sleeps for the sum ([`SimDisk::end_job`]) before it reports the result. So at any moment of true time
//!   some calls of the job are done, one is under way, and the others have not happened.
//! - Outside a job, as in the recovery at a start, a call ends at once. A read then holds up its reactor (`reactors`).
//!
//! **What survives a power failure**: bytes and lengths that were written before a `sync_data` that has returned, and
//! names that were changed before a `sync_dir` that has returned. **What may be lost**: of everything else, each
//! 512-byte sector is kept, lost or torn independently (`file`), and each change of a name is kept or lost (`names`).
//! If only the process dies, everything that it has written survives.
//!
//! After a kill every call of the dead process fails, and this begins *before* its tasks are dropped. Otherwise a
//! destructor that commits would turn the crash into a clean shutdown.
//!
//! A *fuse* cuts the power at a certain call instead of at a certain time: it counts the calls that change something,
//! and the power fails inside one of them. This also reaches calls that take no time.

pub mod file;
pub mod image;
pub mod names;
mod pending;
mod process;
mod volume;

pub use process::{Layout, ProcessDisk};
pub use volume::VolumeImage;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Component, Path};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_runtime::disk::Disk;
use quorate_runtime::sync::Notify;

use crate::clock::{self, SimTime};
use crate::disk::file::CachedFile;
use crate::disk::names::{CachedDirectory, InodeId};
use crate::lock;
use crate::process::reactors;
use crate::rng::{Latency, Rng};
use crate::trace::{Trace, TraceEvent};

/// How the disk behaves. Faults change this at any time.
#[derive(Clone, Copy, Debug)]
pub struct DiskKnobs {
    /// Duration of a read, mostly from the cache.
    pub read: Latency,
    /// A worker's job that begins with a read takes so much longer, however much it reads.
    pub seek: Duration,
    /// Duration of a write into the cache.
    pub write: Latency,
    /// Duration of a sync, or of a change of a name.
    pub sync: Latency,
    /// All durations are multiplied by this percentage.
    pub slowness_percent: u64,
    /// This many of a million reads fail with EIO.
    pub read_errors_per_million: u64,
    /// This many of a million writes fail with EIO and write nothing.
    pub write_errors_per_million: u64,
    /// This many of a million syncs fail with EIO, and may lose the data for good.
    pub sync_errors_per_million: u64,
    /// Size of the medium. A write beyond it fails with ENOSPC. `None` means unlimited.
    pub capacity_bytes: Option<u64>,
    /// If set, the log's folder is a volume of this size, and `capacity_bytes` is the size of the other volume.
    pub log_capacity_bytes: Option<u64>,
    /// No call ends before this time, except those for the log's files.
    pub database_hangs_until: SimTime,
    /// No sync ends before this time.
    pub syncs_hang_until: SimTime,
    /// Until this time the kernel's cache has nothing for a read that must not wait.
    pub misses_until: SimTime,
}

impl Default for DiskKnobs {
    fn default() -> Self {
        const fn micros(base: u64, spread: u64, tail_per_million: u64, tail: u64) -> Latency {
            Latency { base_ns: base * 1000, spread_ns: spread * 1000, tail_per_million, tail_ns: tail * 1000 }
        }
        Self {
            read: micros(2, 20, 1000, 5000),
            seek: Duration::ZERO,
            write: micros(2, 20, 500, 2000),
            sync: micros(80, 900, 20_000, 30_000),
            slowness_percent: 100,
            read_errors_per_million: 0,
            write_errors_per_million: 0,
            sync_errors_per_million: 0,
            capacity_bytes: None,
            log_capacity_bytes: None,
            database_hangs_until: SimTime::default(),
            syncs_hang_until: SimTime::default(),
            misses_until: SimTime::default(),
        }
    }
}

/// What happened on a disk, for the report of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounters {
    /// Kills and power failures.
    pub crashes: u64,
    /// Power failures that lost or tore written bytes that were not synced.
    pub crashes_with_loss: u64,
    /// Power failures that tore a sector.
    pub crashes_with_torn_sectors: u64,
    /// Power failures that lost a change of a name.
    pub crashes_with_lost_names: u64,
    /// Bytes lost or torn.
    pub bytes_lost: u64,
    /// Writes.
    pub writes: u64,
    /// Syncs of files and directories.
    pub syncs: u64,
    /// Errors that were injected.
    pub errors: u64,
}

impl std::ops::AddAssign for DiskCounters {
    fn add_assign(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.crashes_with_loss += other.crashes_with_loss;
        self.crashes_with_torn_sectors += other.crashes_with_torn_sectors;
        self.crashes_with_lost_names += other.crashes_with_lost_names;
        self.bytes_lost += other.bytes_lost;
        self.writes += other.writes;
        self.syncs += other.syncs;
        self.errors += other.errors;
    }
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// It exits. The page cache survives.
    Exit,
    /// It is killed (`kill -9`). The page cache survives.
    Kill,
    /// The machine loses power, and with it the page cache.
    PowerFailure,
}

/// The disk of a machine.
pub struct SimDisk {
    state: Mutex<DiskState>,
    /// Notifies the waiting fault when a fuse has cut the power.
    fuse_blown: Notify,
}

struct DiskState {
    machine: u64,
    nodes: BTreeMap<InodeId, Inode>,
    next_node: InodeId,
    locked: BTreeSet<InodeId>,
    /// The number of handles of each open file. A file without a name takes space until it is closed.
    handles: BTreeMap<InodeId, u32>,
    /// The log's folder and its files.
    of_log: BTreeSet<InodeId>,
    /// The number of the process that may use the disk, or 0.
    process: u64,
    last_process: u64,
    /// The time at which the running job's last call ends.
    cursor: Option<SimTime>,
    fuse: Option<Fuse>,
    /// A sync has failed since the machine last lost power, so the cache may show data that the medium does not hold.
    sync_failed: bool,
    /// See [`SimDisk::limited`].
    limited: Range<SimTime>,
    knobs: DiskKnobs,
    rng: Rng,
    trace: Trace,
    counters: DiskCounters,
}

#[derive(Clone)]
enum Inode {
    File(CachedFile),
    Directory(CachedDirectory),
}

enum Fuse {
    /// This many further calls that change the disk will succeed.
    Burning(u64),
    /// The power fails at this time.
    Blown(SimTime),
}

/// The kinds of calls. The trace records their numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskCall {
    Read = 1,
    Write = 2,
    SetLen = 3,
    Sync = 4,
    Name = 5,
    SyncDirectory = 6,
}

const ROOT: InodeId = 0;

impl SimDisk {
    /// An empty disk of machine number `machine`, on which the directory `/var/lib` exists durably.
    pub fn new(machine: u64, rng: Rng, trace: Trace) -> Arc<Self> {
        let mut nodes = BTreeMap::new();
        nodes.insert(ROOT, Inode::Directory(CachedDirectory::default()));
        let disk = Arc::new(Self {
            state: Mutex::new(DiskState {
                machine,
                nodes,
                next_node: ROOT + 1,
                locked: BTreeSet::new(),
                handles: BTreeMap::new(),
                of_log: BTreeSet::new(),
                process: 0,
                last_process: 0,
                cursor: None,
                fuse: None,
                sync_failed: false,
                limited: SimTime::NEVER..SimTime::NEVER,
                knobs: DiskKnobs::default(),
                rng,
                trace,
                counters: DiskCounters::default(),
            }),
            fuse_blown: Notify::new(),
        });
        disk.format();
        disk.state().counters = DiskCounters::default();
        disk
    }

    /// Replaces the medium by an empty one without faults. No process may use the disk.
    pub fn replace(self: &Arc<Self>) {
        let counters = {
            let mut state = self.state();
            assert_eq!(state.process, 0, "a process still uses the disk");
            state.nodes.clear();
            state.nodes.insert(ROOT, Inode::Directory(CachedDirectory::default()));
            state.sync_failed = false;
            state.knobs = DiskKnobs::default();
            state.counters
        };
        self.format();
        self.state().counters = counters;
    }

    fn format(self: &Arc<Self>) {
        let installer = self.begin_process();
        for path in ["/var/lib", "/var", "/"] {
            installer.create_dir_all(Path::new(path)).expect("an empty disk takes a directory");
            installer.sync_dir(Path::new(path)).expect("an empty disk syncs");
        }
        self.end_process(Death::Exit, clock::now());
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        lock(&self.state)
    }

    /// Gives the disk to a new process. No other process may use it.
    pub fn begin_process(self: &Arc<Self>) -> ProcessDisk {
        let mut state = self.state();
        assert_eq!(state.process, 0, "a disk serves one process at a time");
        state.last_process += 1;
        state.process = state.last_process;
        state.fuse = None;
        state.cursor = None;
        ProcessDisk::new(Arc::clone(self), state.process)
    }

    /// Ends the process that uses the disk, which died at `at` (not later than now). From here on its calls fail and
    /// its locks are free. The disk keeps what survives such a death.
    pub fn end_process(&self, death: Death, at: SimTime) {
        let mut guard = self.state();
        let state = &mut *guard;
        state.process = 0;
        state.locked.clear();
        state.handles.clear();
        state.cursor = None;
        state.fuse = None;
        state.sync_failed &= death != Death::PowerFailure;
        state.counters.crashes += u64::from(death != Death::Exit);
        let (mut loss_bytes, mut torn_sectors, mut names_lost) = (0, 0, 0);
        for node in state.nodes.values_mut() {
            match (node, death) {
                (Inode::File(file), Death::Exit | Death::Kill) => file.process_died(at),
                (Inode::Directory(directory), Death::Exit | Death::Kill) => directory.process_died(at),
                (Inode::File(file), Death::PowerFailure) => {
                    let loss = file.power_failed(at, &mut state.rng);
                    loss_bytes += loss.bytes;
                    torn_sectors += loss.torn_sectors;
                }
                (Inode::Directory(directory), Death::PowerFailure) => {
                    names_lost += directory.power_failed(at, &mut state.rng);
                }
            }
        }
        state.counters.crashes_with_loss += u64::from(loss_bytes > 0);
        state.counters.crashes_with_torn_sectors += u64::from(loss_bytes > 0 && torn_sectors > 0);
        state.counters.crashes_with_lost_names += u64::from(names_lost > 0);
        state.counters.bytes_lost += loss_bytes;
        state.collect_unreachable();
        state.trace.note(TraceEvent::Disk, &[state.machine, loss_bytes, torn_sectors, names_lost], b"crash");
    }

    /// Makes durable what a killed process has left in the cache, as the kernel does after some seconds.
    pub fn write_back(&self) {
        for node in self.state().nodes.values_mut() {
            match node {
                Inode::File(file) => file.write_back(),
                Inode::Directory(directory) => directory.write_back(),
            }
        }
    }

    /// Begins a job: the calls that follow belong to it.
    pub fn begin_job(&self) {
        self.state().cursor = Some(clock::now());
    }

    /// When the last call of the running job ends. Zero outside a job.
    pub(crate) fn time_in_job(&self) -> SimTime {
        self.state().cursor.unwrap_or_default()
    }

    /// Ends the job, and returns how long its calls take together.
    pub fn end_job(&self) -> Duration {
        let end = self.state().cursor.take();
        end.map_or(Duration::ZERO, |end| end.since(clock::now()))
    }

    /// Lets `calls` calls that change the disk succeed, and cuts the power inside the next such call.
    pub fn light_fuse(&self, calls: u64) {
        self.state().fuse = Some(Fuse::Burning(calls));
    }

    /// Removes a fuse that has not cut the power yet.
    pub fn remove_fuse(&self) {
        let mut state = self.state();
        if matches!(state.fuse, Some(Fuse::Burning(_))) {
            state.fuse = None;
        }
    }

    /// Waits until a fuse cuts the power. Returns the time of the power failure, which is now or later.
    pub async fn fuse_blown(&self) -> SimTime {
        loop {
            let rung = self.fuse_blown.notified();
            if let Some(Fuse::Blown(at)) = self.state().fuse {
                return at;
            }
            rung.await;
        }
    }

    /// True after a fuse has cut the power, until the process is ended.
    pub fn is_fuse_blown(&self) -> bool {
        matches!(self.state().fuse, Some(Fuse::Blown(_)))
    }

    /// True if a sync has failed since the machine last lost power.
    pub fn has_failed_to_sync(&self) -> bool {
        self.state().sync_failed
    }

    /// How long calls take now, in percent of the usual time.
    pub fn slowness_percent(&self) -> u64 {
        self.state().knobs.slowness_percent
    }

    /// Changes the disk's behaviour.
    pub fn tune(&self, change: impl FnOnce(&mut DiskKnobs)) {
        let mut guard = self.state();
        let state = &mut *guard;
        let from = state.knobs.slowness_percent;
        change(&mut state.knobs);
        if state.knobs.capacity_bytes.or(state.knobs.log_capacity_bytes).is_some() {
            state.limited = state.limited.start.min(clock::now())..SimTime::NEVER;
        } else if state.limited.start != SimTime::NEVER {
            state.limited.end = state.limited.end.min(clock::now());
        }
        let to = state.knobs.slowness_percent;
        // On a faster disk the jobs under way end earlier, so their calls must end earlier, too. On a slower disk the
        // calls may keep their times, because the jobs only end later.
        if to < from {
            for node in state.nodes.values_mut() {
                match node {
                    Inode::File(file) => file.speed_up(clock::now(), from, to),
                    Inode::Directory(directory) => directory.speed_up(clock::now(), from, to),
                }
            }
        }
    }

    /// From the first limit of this machine's space to the end of the last one.
    pub fn limited(&self) -> Range<SimTime> {
        self.state().limited.clone()
    }

    /// The counters of this disk so far.
    pub fn counters(&self) -> DiskCounters {
        self.state().counters
    }

    /// The bytes that files and directories occupy now, without those of a log that has a volume of its own.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes(false)
    }

    /// The bytes that the log occupies on a volume of its own.
    pub fn log_bytes(&self) -> u64 {
        self.state().used_bytes(true)
    }

    /// The bytes that a file occupies now.
    pub fn occupied_bytes(&self, path: &Path) -> io::Result<u64> {
        let mut state = self.state();
        let node = state.resolve(path)?;
        Ok(state.file(node)?.cache().occupied_bytes())
    }

    /// True if a file contains `text`.
    pub fn contains(&self, text: &[u8]) -> bool {
        self.state().nodes.values().any(|node| matches!(node, Inode::File(file) if file.cache().contains(text)))
    }

    /// True if the file at `path` contains `text`.
    pub fn file_has(&self, path: &Path, text: &[u8]) -> bool {
        let mut state = self.state();
        state.resolve(path).is_ok_and(|node| state.file(node).is_ok_and(|file| file.cache().contains(text)))
    }

    /// True if a file that has a name contains `text`.
    pub fn has_file_with(&self, text: &[u8]) -> bool {
        let state = self.state();
        let directories = state.nodes.values().filter_map(|node| match node {
            Inode::Directory(directory) => Some(directory.names().values()),
            Inode::File(_) => None,
        });
        directories.flatten().any(|node| matches!(&state.nodes[node], Inode::File(file) if file.cache().contains(text)))
    }

    /// Flips one bit of a file, on the medium and in the cache.
    pub fn rot(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        let mut state = self.state();
        let node = state.resolve(path)?;
        state.file(node)?.rot(offset, bit);
        Ok(())
    }
}

impl DiskState {
    /// Records a call, draws its duration, and applies the fuse. Returns when the call begins and ends, or the error
    /// with which it fails.
    fn call(
        &mut self,
        call: DiskCall,
        words: [u64; 3],
        bytes: &[u8],
        blown: &Notify,
    ) -> io::Result<(SimTime, SimTime)> {
        let latency = match call {
            DiskCall::Read => self.knobs.read,
            DiskCall::Write | DiskCall::SetLen => self.knobs.write,
            DiskCall::Sync | DiskCall::Name | DiskCall::SyncDirectory => self.knobs.sync,
        };
        let start = self.cursor.unwrap_or_else(clock::now);
        let mut end = start;
        if self.cursor.is_some() || call == DiskCall::Read && reactors::current().is_some() {
            let mut cost_ns = latency.draw(&mut self.rng) * self.knobs.slowness_percent / 100;
            // The cache moves about 1 GB a second.
            cost_ns += words[2].min(1 << 40);
            if call == DiskCall::Read && self.cursor == Some(clock::now()) {
                cost_ns += self.knobs.seek.as_nanos() as u64;
            }
            if call == DiskCall::Name {
                cost_ns /= 20;
            }
            // Earlier reads of the same poll may have waited for the end of a hang already.
            let begun = self.cursor.unwrap_or_else(|| start.plus(reactors::held_up()));
            let hangs = begun < self.knobs.database_hangs_until && !self.of_log.contains(&words[0]);
            let freed = if hangs { self.knobs.database_hangs_until } else { begun };
            let is_sync = matches!(call, DiskCall::Sync | DiskCall::SyncDirectory);
            let done = if is_sync { freed.max(self.knobs.syncs_hang_until) } else { freed }.plus_nanos(cost_ns);
            match &mut self.cursor {
                Some(cursor) => (end, *cursor) = (done, done),
                None => reactors::hold_up(done.since(begun)),
            }
        }
        let words = [self.machine, call as u64, words[0], words[1], words[2]];
        self.trace.note(TraceEvent::Disk, &words, bytes);
        if call != DiskCall::Read {
            if matches!(self.fuse, Some(Fuse::Blown(at)) if at <= start && self.cursor.is_none()) {
                return Err(power_is_gone());
            }
            match &mut self.fuse {
                Some(Fuse::Burning(0)) => {
                    let at = start.plus_nanos(self.rng.below(end.since(start).as_nanos() as u64));
                    self.fuse = Some(Fuse::Blown(at));
                    blown.notify_waiters();
                    if start == end {
                        return Err(power_is_gone());
                    }
                }
                Some(Fuse::Burning(calls)) => *calls -= 1,
                _ => {}
            }
        }
        Ok((start, end))
    }

    fn injected(&mut self, per_million: u64) -> io::Result<()> {
        if self.rng.per_million(per_million) {
            self.counters.errors += 1;
            self.trace.note(TraceEvent::Fault, &[self.machine], b"input/output error");
            return Err(io::Error::other("input/output error (injected by the simulator)"));
        }
        Ok(())
    }

    /// The bytes that are occupied on the log's own volume, or on the other one.
    fn used_bytes(&self, on_log_volume: bool) -> u64 {
        let names = self.nodes.values().filter_map(|node| match node {
            Inode::Directory(directory) => Some(directory.names().values()),
            Inode::File(_) => None,
        });
        let living: BTreeSet<_> = names.flatten().chain(self.handles.keys()).chain([&ROOT]).collect();
        let here = living.into_iter().filter(|node| self.is_on_log_volume(**node) == on_log_volume);
        let sizes = here.map(|node| match &self.nodes[node] {
            Inode::File(file) => file.cache().occupied_bytes(),
            Inode::Directory(_) => 4096,
        });
        sizes.sum()
    }

    fn is_on_log_volume(&self, node: InodeId) -> bool {
        self.knobs.log_capacity_bytes.is_some() && self.of_log.contains(&node)
    }

    fn capacity_bytes(&self, of_log_volume: bool) -> Option<u64> {
        if of_log_volume { self.knobs.log_capacity_bytes } else { self.knobs.capacity_bytes }
    }

    /// `None` if the volume is unlimited.
    fn free_bytes(&self, on_log_volume: bool) -> Option<u64> {
        Some(self.capacity_bytes(on_log_volume)?.saturating_sub(self.used_bytes(on_log_volume)))
    }

    fn room_for(&mut self, node: InodeId, offset: u64, len: usize) -> io::Result<()> {
        let on_log_volume = self.is_on_log_volume(node);
        if self.capacity_bytes(on_log_volume).is_none() {
            return Ok(());
        }
        let grows_by = self.file(node)?.cache().grows_by(offset, len);
        if grows_by > 0 && self.free_bytes(on_log_volume).is_some_and(|free_bytes| grows_by > free_bytes) {
            self.counters.errors += 1;
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on the simulated disk"));
        }
        Ok(())
    }

    fn file(&mut self, node: InodeId) -> io::Result<&mut CachedFile> {
        match self.nodes.get_mut(&node) {
            Some(Inode::File(file)) => Ok(file),
            Some(Inode::Directory(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn directory(&mut self, node: InodeId) -> io::Result<&mut CachedDirectory> {
        match self.nodes.get_mut(&node) {
            Some(Inode::Directory(directory)) => Ok(directory),
            Some(Inode::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn resolve(&mut self, path: &Path) -> io::Result<InodeId> {
        let mut node = ROOT;
        for component in path.components() {
            if let Component::Normal(name) = component {
                let name = name.to_str().ok_or(io::ErrorKind::InvalidFilename)?;
                node = *self.directory(node)?.names().get(name).ok_or_else(|| not_found(path))?;
            }
        }
        Ok(node)
    }

    /// The directory that holds `path`, and the last component of `path`.
    fn resolve_parent(&mut self, path: &Path) -> io::Result<(InodeId, String)> {
        let name = path.file_name().and_then(|name| name.to_str()).ok_or(io::ErrorKind::InvalidFilename)?;
        let parent = path.parent().unwrap_or(Path::new("/"));
        Ok((self.resolve(parent)?, name.to_owned()))
    }

    fn new_node(&mut self, node: Inode, is_of_log: bool) -> InodeId {
        let id = self.next_node;
        self.of_log.extend(is_of_log.then_some(id));
        self.next_node += 1;
        self.nodes.insert(id, node);
        id
    }

    /// Deletes files and directories that no name can reach. Call this only between processes, because an open file may
    /// have no name.
    fn collect_unreachable(&mut self) {
        let mut found = BTreeSet::from([ROOT]);
        let mut to_visit = vec![ROOT];
        while let Some(node) = to_visit.pop() {
            if let Some(Inode::Directory(directory)) = self.nodes.get(&node) {
                to_visit.extend(directory.reachable().filter(|&child| found.insert(child)));
            }
        }
        self.nodes.retain(|id, _| found.contains(id));
    }
}

/// True for the log's folder, and for everything in it.
fn is_of_log(path: &Path) -> bool {
    path.iter().any(|name| name == "wal")
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

fn power_is_gone() -> io::Error {
    io::Error::other("the simulated power failed")
}

#[cfg(test)]
mod tests;
