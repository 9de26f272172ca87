//! The rule for a disk that fills up: how much must stay free, and who raises the NOSPACE alarm.
//!
//! While any NOSPACE alarm stands, every member refuses requests that would make the store grow. Reads, deletes and
//! compactions go on. Large requests are refused before they reach the log (`refusal`).
//!
//! *How much must stay free.* Functions in this file compute all the figures:
//!
//! 1. The *reserve* ([`reserve_bytes`]) is the log's next segment and all rows that may wait for the database. On a
//!    volume below 1 GB both are made smaller at the start ([`size_bytes_max`], `volume`); otherwise a small volume
//!    would lack the reserve from the first second on.
//! 2. The less room there is, the fewer rows may wait for the database ([`pending_bytes_max`]), because a flush needs
//!    room for all of them.
//! 3. A flush begins only when the disk has room for it ([`DiskRoom::wait_for_job`]). Until then the rows stay in
//!    memory and are read there. A compaction deletes only as many rows at a time as there is room for
//!    ([`shrinking_job_bytes`]), and the space is given back as it goes. A write of the log waits for room, too
//!    (`log_writer`). So a disk that is full before this member has noticed does no harm. If another writer takes the
//!    room in the last moment, the write fails and the member stops.
//! 4. The log takes no more than a part of its volume ([`log_bytes_max`]), whatever the size of its entries. If less
//!    than the reserve is free, the log deletes all entries that the database durably holds.
//! 5. A defragmentation or a backup begins only when the disk has room for the copy ([`DiskRoom::check_copy`]). As long
//!    as writes are accepted, the reserve must stay free in addition to the copy.
//!
//! *Who raises the alarm.* Each member raises it in its own name, for one of two reasons:
//!
//! 1. The database has outgrown its quota (`quota`).
//! 2. Less than the reserve is free, and the other voters with room are no majority (`others`). If they are one, the
//!    member steps aside instead. Either ends when twice the reserve is free (`monitor`).
//!
//! The member takes its alarm back once neither reason holds, so nobody needs to know which one it was.
//!
//! A learner never raises the alarm: it may be a trial in the cluster of somebody else. The others take back the alarm of a
//! member that was removed, is down or lacks room (`stand_in`).

pub(crate) mod monitor;
pub mod others;
pub mod respond;
mod stand_in;
pub mod volume;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_runtime::spawn::{self, Worker, WorkerGone};
use quorate_runtime::{Rt, mark, tunable};
use quorate_store::{StoreReader, View};
use quorate_types::MemberId;

use crate::config::MemberConfig;

/// Time between two looks at the free space.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Time between two looks at the free space while less than four times the reserve is free. A fast client can write the
/// reserve within a second.
const CLOSE_LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The space that a flush needs in addition to its rows: the upper pages of the tables, and the allocator's state.
const FLUSH_OVERHEAD_BYTES: u64 = 256 << 10;

/// With this much free space a compaction goes on.
pub const COMPACTION_BYTES: u64 = 1 << 20;

/// A log segment may take its volume's size divided by this number. The same limit holds for the rows that wait for the
/// database.
const VOLUME_PART: u64 = 16;

/// The log's files may take their volume's size divided by this number.
const LOG_VOLUME_PART: u64 = 4;

/// A log segment, and the rows that wait, are never made smaller than this: two requests of the usual size fit.
const SIZE_BYTES_MIN: u64 = 4 << 20;

/// The least that must stay free: the log's next segment, and all rows that may wait for the database.
fn reserve_bytes(config: &MemberConfig) -> u64 {
    config.wal_segment_bytes + config.pending_bytes_max as u64
}

/// The free space for the log or for the database, whichever is less. Blocking.
fn free_bytes(rt: &Rt, config: &MemberConfig) -> io::Result<u64> {
    Ok(rt.free_space_bytes(&config.wal_path())?.min(rt.free_space_bytes(&config.snap_dir())?))
}

/// The most bytes of rows that may wait for the database while `free_bytes` are free. Half of these rows wait while the
/// other half is flushed. One request of the usual size always fits.
pub fn pending_bytes_max(free_bytes: u64) -> usize {
    usize::try_from(free_bytes / 8).unwrap_or(usize::MAX).max(1 << 20)
}

/// The bytes that a job may take if it can leave the rest of its work to later ones. Half of the free space stays for
/// flushes and for giving space back. While old reads keep its freed pages from being used again, the job could take
/// all space in the end; then the log's next segment stays free, too.
pub fn shrinking_job_bytes(config: &MemberConfig, free_bytes: u64, has_old_reads: bool) -> u64 {
    let kept_bytes = FLUSH_OVERHEAD_BYTES + if has_old_reads { config.wal_segment_bytes } else { 0 };
    free_bytes.saturating_sub(kept_bytes) / 2
}

/// The bytes that the rows of a flush may take, if less than the reserve is free.
pub fn usable_if_short(config: &MemberConfig, free_bytes: u64) -> Option<u64> {
    (free_bytes < reserve_bytes(config)).then(|| free_bytes.saturating_sub(FLUSH_OVERHEAD_BYTES))
}

/// The part of `free_bytes` that reads may use up without causing an alarm. If the reserve is broken into already, they get
/// a little of it, because the operator may want a snapshot just then.
pub fn spare_bytes(config: &MemberConfig, free_bytes: u64) -> u64 {
    free_bytes.checked_sub(reserve_bytes(config)).unwrap_or(free_bytes / 8)
}

/// The bytes that must stay free beside a copy of the database, as long as writes are accepted.
pub fn spared_by_a_copy(config: &MemberConfig, view: &View) -> Option<u64> {
    view.alarms().iter().all(|raised| raised.alarm() != AlarmType::Nospace).then(|| reserve_bytes(config))
}

/// The bytes that a copy of the database is expected to take at most. Its rows take `in_use_bytes`, and everything else
/// together takes less than that, unless the keys are very long.
fn copy_bytes(in_use_bytes: u64) -> u64 {
    2 * in_use_bytes
}

/// The limit, on a volume of this size, for a log segment and also for the bytes of rows that wait for the database.
fn size_bytes_max(volume_bytes: u64) -> u64 {
    (volume_bytes / VOLUME_PART).max(SIZE_BYTES_MIN)
}

/// About the most that the log's files may take on a volume of this size.
fn log_bytes_max(volume_bytes: u64) -> u64 {
    volume_bytes / LOG_VOLUME_PART
}

/// True if the NOSPACE alarm of `member` stands.
pub(super) fn is_raised_by(reader: &StoreReader, member: MemberId) -> bool {
    reader.view().alarms().iter().any(|raised| raised.member_id == member.0 && raised.alarm() == AlarmType::Nospace)
}

/// Measures the free space where the member keeps its log and its database. Cheap to clone.
#[derive(Clone)]
pub struct DiskRoom {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    /// Runs the calls that may block on the disk.
    pub worker: Arc<dyn Worker>,
}

impl DiskRoom {
    /// Runs `call` on the worker.
    pub async fn on_worker<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Rt, &MemberConfig) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (rt, config) = (self.rt.clone(), Arc::clone(&self.config));
        match spawn::run_on(&*self.worker, move || call(&rt, &config)).await {
            Ok(result) => result,
            // The worker ends only with the process.
            Err(WorkerGone) => std::future::pending().await,
        }
    }

    async fn free_bytes(&self) -> io::Result<u64> {
        self.on_worker(free_bytes).await
    }

    /// True if the log can begin a segment ahead of time, and leave the reserve free.
    pub async fn can_spare_a_segment(&self) -> bool {
        let free = self.on_worker(|rt, config| rt.free_space_bytes(&config.wal_path())).await;
        free.ok().is_none_or(|free_bytes| free_bytes >= reserve_bytes(&self.config) + self.config.wal_segment_bytes)
    }

    /// Checks whether the disk has room for a copy of the database that `reader` reads. The error says how much is
    /// missing. Succeeds if the free space cannot be measured: then a lack of room makes the copy itself fail.
    pub async fn check_copy(&self, reader: &StoreReader) -> Result<(), String> {
        let Ok(free_bytes) = self.free_bytes().await else { return Ok(()) };
        let view = reader.view();
        let copy_bytes = copy_bytes(view.db_size_in_use_bytes());
        let needed_bytes = copy_bytes + spared_by_a_copy(&self.config, &view).unwrap_or(FLUSH_OVERHEAD_BYTES);
        if free_bytes >= needed_bytes {
            return Ok(());
        }
        Err(format!(
            "no room on the disk for a copy of the database: {free_bytes} bytes are free, {needed_bytes} are needed, of which the \
             copy may take {copy_bytes}. Make room and try again; the database is as it was"
        ))
    }

    /// Waits until the database's file system has room for a job whose rows take `rows_bytes` on disk, if that is given,
    /// and returns the free bytes. Calls `make_room` if less than the reserve is free. Meanwhile `lacking` has
    /// the missing bytes. Returns at once if the free space cannot be measured: then a lack of room makes the flush fail.
    pub async fn wait_for_job(
        &self,
        rows_bytes: Option<u64>,
        lacking: &AtomicU64,
        make_room: impl Fn(),
    ) -> Option<u64> {
        let needed_bytes = rows_bytes.map_or(0, |rows_bytes| rows_bytes + FLUSH_OVERHEAD_BYTES);
        let mut has_told = false;
        loop {
            let free = self.on_worker(|rt, config| rt.free_space_bytes(&config.snap_dir())).await;
            match free {
                Ok(free_bytes) if free_bytes < needed_bytes => {
                    // Whoever makes room wants to compact next.
                    lacking.store(needed_bytes + COMPACTION_BYTES - free_bytes, Ordering::Relaxed);
                    if !has_told {
                        has_told = true;
                        mark!("flush_waited_for_room");
                        tracing::warn!(
                            free_bytes,
                            needed_bytes,
                            "no room on the disk: the database will be written when there is room"
                        );
                    }
                    make_room();
                    self.rt.sleep(tunable!("room-close-look-interval", CLOSE_LOOK_INTERVAL, ms = 20..=100)).await;
                }
                free => {
                    lacking.store(0, Ordering::Relaxed);
                    let free_bytes = free.ok();
                    if free_bytes.is_some_and(|free_bytes| free_bytes < reserve_bytes(&self.config)) {
                        make_room();
                    }
                    return free_bytes;
                }
            }
        }
    }
}
