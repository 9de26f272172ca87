//! When the jobs run that nobody waits for: carrying old rows over (`carry_over`), and giving free space back (`trim`).

use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, tunable};

use crate::database::format::StateRecord;
use crate::database::job::JobWork;
use crate::maintenance::carry_over::Carried;
use crate::maintenance::trim::Trim;

/// Without a compaction, a trim is due when this much was freed, and also a sixteenth of `dbSize`. Its cost grows with the file.
const TRIM_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 4 << 20 };
const TRIM_PART: u64 = 16;

/// A trim is also due when the file has grown by this many `TRIM_BYTES`, beyond one and a half `dbSize`. Pages that a long
/// read has kept become free, although no other size changes.
const SWOLLEN_TRIMS: u64 = 16;
/// Flushes alone take this much again after a trim.
const SWOLLEN_BYTES_MIN: u64 = 1 << 20;

/// A trim waits this long. Space that new rows take meanwhile need not be given back.
const TRIM_DELAY: Duration = Duration::from_secs(5);

/// The shortest pause after a job. It is as long as the job if that is longer, so the log has the disk half of the time.
const PAUSE: Duration = Duration::from_millis(5);

/// While there is no room, these jobs are tried this seldom.
const ROOM_PAUSE: Duration = Duration::from_secs(2);

/// The schedule of these jobs.
pub(crate) struct Upkeep {
    carried: Carried,
    /// The trim that has begun, unless its job is out.
    trim: Option<Box<Trim>>,
    /// The most bytes that were in use since the last trim.
    in_use_high_bytes: u64,
    /// The fewest bytes that the file took since trims last failed to shrink it.
    file_low_bytes: u64,
    /// True if a trim has begun, and the file is still swollen.
    stays_swollen: bool,
    /// When the next trim begins, if enough was freed.
    trim_at: Option<MonoTime>,
    /// True if the next trim waits for no read and no compaction.
    is_urgent: bool,
    began_at: MonoTime,
    next_at: MonoTime,
    /// No rows are carried over before this time.
    carry_at: MonoTime,
    /// The bytes that jobs may take, if the disk is nearly full.
    pub(crate) short_bytes: Option<u64>,
}

impl Upkeep {
    /// The schedule for a file that takes `file_bytes` of the disk. What an earlier process has freed counts as in use
    /// until now.
    pub(crate) fn new(carried: Carried, file_bytes: u64) -> Self {
        let start = MonoTime::from_nanos(0);
        Self {
            carried,
            trim: None,
            in_use_high_bytes: file_bytes / 5 * 4,
            file_low_bytes: file_bytes,
            stays_swollen: false,
            trim_at: None,
            is_urgent: false,
            began_at: start,
            next_at: start,
            carry_at: start,
            short_bytes: None,
        }
    }

    /// Notes the sizes after a job of any kind.
    pub(crate) fn look(&mut self, in_use_bytes: u64, db_size_bytes: u64, file_bytes: u64, now: MonoTime) {
        self.in_use_high_bytes = self.in_use_high_bytes.max(in_use_bytes);
        self.file_low_bytes = self.file_low_bytes.min(file_bytes);
        let trim_bytes = tunable!("trim-bytes", TRIM_BYTES, 0..=16 << 10);
        let enough_bytes = trim_bytes.max(db_size_bytes / TRIM_PART);
        let grown_bytes = file_bytes.saturating_sub(self.file_low_bytes.max(db_size_bytes / 2 * 3));
        let is_swollen = grown_bytes >= enough_bytes.max(trim_bytes * SWOLLEN_TRIMS).max(SWOLLEN_BYTES_MIN);
        self.stays_swollen &= is_swollen;
        let is_worth =
            self.in_use_high_bytes - in_use_bytes >= enough_bytes || is_swollen && !bug!("pages-of-an-old-read-stay");
        self.trim_at =
            is_worth.then(|| self.trim_at.unwrap_or(now + tunable!("trim-delay", TRIM_DELAY, ms = 0..=5_000)));
    }

    /// When the next job is due in a database with this state record. `has_old_reads` is true if a reader still holds
    /// pages of an earlier transaction.
    pub(crate) fn due_at(&self, record: &StateRecord, has_old_reads: bool) -> Option<MonoTime> {
        if self.trims(has_old_reads) {
            return Some(self.next_at);
        }
        if self.carried.is_due(record) {
            return Some(self.next_at.max(self.carry_at));
        }
        // More will be free when the compaction and these reads have ended.
        self.trim_at.filter(|_| self.is_urgent || record.compact_finished == record.compact_scheduled && !has_old_reads)
    }

    /// True if a trim is under way, or must begin at once because the disk is nearly full.
    pub(crate) fn trims(&self, has_old_reads: bool) -> bool {
        self.trim.is_some() || self.short_bytes.is_some() && self.trim_at.is_some() && !has_old_reads
    }

    /// Records that a job was put off for lack of room. `is_own` is true if it was to carry rows over.
    pub(crate) fn lacked_room(&mut self, now: MonoTime, is_own: bool) {
        let pause = tunable!("upkeep-room-pause", ROOM_PAUSE, ms = 200..=2_000);
        if is_own {
            self.carry_at = now + pause;
        } else if now >= self.began_at + pause {
            // Pages that a compaction has written anew are free, although no size has changed.
            self.in_use_high_bytes = u64::MAX;
        }
    }

    /// The work that is due.
    pub(crate) fn take(&mut self, record: StateRecord, now: MonoTime) -> JobWork {
        self.began_at = now;
        if let Some(trim) = self.trim.take() {
            JobWork::Trim(trim)
        } else if self.carried.is_due(&record) && !self.trims(false) {
            JobWork::CarryOver { from: self.carried, before: record }
        } else {
            (self.trim_at, self.in_use_high_bytes, self.is_urgent) = (None, 0, false);
            // Only a second trim finds redb's lists of the kept pages free. What stays after it is in use.
            if std::mem::replace(&mut self.stays_swollen, true) {
                self.file_low_bytes = u64::MAX;
            }
            JobWork::BeginTrim { record }
        }
    }

    /// Records the end of a job of a trim. `trim` is what remains to be done.
    pub(crate) fn trimmed(&mut self, trim: Option<Box<Trim>>, now: MonoTime) {
        self.trim = trim;
        self.pause(now);
    }

    /// Records that a compaction has deleted rows. Their values stay in free pages until a trim, so one is due however
    /// few they are.
    pub(crate) fn compacted(&mut self) {
        self.in_use_high_bytes = u64::MAX;
    }

    /// Makes a trim due at once.
    pub(crate) fn trim_now(&mut self) {
        (self.trim_at, self.in_use_high_bytes, self.is_urgent) = (Some(self.next_at), u64::MAX, true);
    }

    /// Records the end of a job that has carried rows over. `record` is the state record after it.
    pub(crate) fn carried(&mut self, carried: Carried, record: &StateRecord, now: MonoTime) {
        self.carried = carried;
        if carried == Carried::ALL && record.has_packed {
            // The old rows have left free pages, although no size has changed.
            self.in_use_high_bytes = u64::MAX;
        }
        self.pause(now);
    }

    fn pause(&mut self, now: MonoTime) {
        self.next_at = now + (now - self.began_at).max(tunable!("upkeep-pause", PAUSE, ms = 1..=50));
    }
}
