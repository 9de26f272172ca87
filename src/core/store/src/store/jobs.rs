//! Decides which job writes to the database next, and takes its result into the state.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, invariant, invariant_in_tests, mark, tunable};
use quorate_types::{LogIndex, Revision};

use super::{Compacted, Defragmented, Finished, Retired, Store};
use crate::database::format::{FORMAT, StateRecord};
use crate::database::job::{
    CommittedJob, CommittedJobKind, Flush, Job, JobOutcome, JobResult, JobWork, ReplacementDatabase, flush_bytes_max,
};
use crate::error::StoreError;
use crate::hash_kv::HashComputation;
use crate::maintenance::carry_over::Carried;
use crate::maintenance::defragment::DatabaseCopy;
use crate::maintenance::upkeep::Upkeep;
use crate::mvcc::compact::RunningCompaction;
use crate::state::RowTotals;
use crate::state::membership::Membership;
use crate::sync::Arc;
use crate::v2::V2Flush;
use crate::view::View;

/// The pause after a flush is this many times the duration of that flush, up to [`PAUSE_MAX`]. The pause is needed
/// because each `fdatasync` of the log waits for a running flush on the same disk.
const PAUSE_FACTOR: u32 = 3;
/// The minimum pause after a flush, for each v2 key that the flush wrote. Such keys are spread over their whole table,
/// so one large flush writes far fewer pages than several small ones.
const PAUSE_PER_V2_KEY: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A flush starts at once when this many bytes of rows wait. A larger one outgrows redb's cache, so its pages are written
/// twice, and the log's syncs wait long for it.
const LARGE_FLUSH_BYTES: u64 = 4 << 20;
/// In a large file it starts later: each commit also writes redb's allocator, which has a part in 8,000 of the file.
const LARGE_FLUSH_FILE_PART: u64 = 512;

/// After a walk through the index, a compaction pauses for this part of its interval.
const WALK_PAUSE_PART: u32 = 5;

/// The pause of a compaction that has found no room.
const ROOM_PAUSE: Duration = Duration::from_millis(250);

/// A member is *quiet* while less than this is pending. A flush writes some ten pages and syncs twice, whatever it holds.
const QUIET_BYTES: usize = 1 << 20;
/// What an entry counts for, besides its rows. Leases are pending too, and a start must apply each entry again.
const QUIET_ENTRY_BYTES: usize = 100;

/// Which jobs are due, and when. A job is *out* from [`Store::take_job`] until [`Store::finish_job`]. At most one is
/// out at a time.
pub(super) struct JobSchedule {
    pub(super) out: Option<JobKind>,
    last: JobKind,
    /// The size of the rows in the flush that is out.
    pub(super) sealed: RowTotals,
    /// The number of v2 keys in that flush.
    sealed_v2_keys: u32,
    flush_began_at: MonoTime,
    flush_at: MonoTime,
    /// The time of the next flush while the member is quiet.
    quiet_flush_at: MonoTime,
    /// The members in the last flush.
    flushed_membership: Arc<Membership>,
    compact_at: MonoTime,
    compaction: Option<RunningCompaction>,
    /// How many times a compaction has walked through a part of the index.
    pub(super) index_walks: u64,
    /// A hash that must be complete before the current compaction deletes its first row.
    hashing: Option<Box<HashComputation>>,
    defragment: DefragmentState,
    upkeep: Upkeep,
}

/// The state of a defragmentation.
enum DefragmentState {
    /// No defragmentation was requested.
    Idle,
    Copying(Box<DatabaseCopy>),
    /// A job that copies the next slice is out.
    SliceOut,
    /// The defragmentation has ended, and [`Store::defragmented`] has not yet returned the result.
    Ended(Result<Defragmented, StoreError>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobKind {
    Flush,
    Compact,
    Copy,
    Upkeep,
}

impl JobSchedule {
    pub(super) fn new(flushed_membership: Arc<Membership>, upkeep: Upkeep) -> Self {
        let start = MonoTime::from_nanos(0);
        Self {
            out: None,
            last: JobKind::Compact,
            sealed: RowTotals::default(),
            sealed_v2_keys: 0,
            flush_began_at: start,
            flush_at: start,
            quiet_flush_at: start,
            flushed_membership,
            compact_at: start,
            compaction: None,
            index_walks: 0,
            hashing: None,
            defragment: DefragmentState::Idle,
            upkeep,
        }
    }
}

impl Store {
    /// The time at which [`Store::take_job`] should be called next. `None` if there is nothing to do, while a job that
    /// was taken has not finished, while an entry is applied in part, and after an error.
    pub fn next_job_at(&self) -> Option<MonoTime> {
        [self.flush_due_at(), self.compaction_due_at(), self.copy_due_at(), self.upkeep_due_at()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Makes the next flush due at once.
    pub fn flush_soon(&mut self) {
        (self.jobs.flush_at, self.jobs.quiet_flush_at) = (MonoTime::from_nanos(0), MonoTime::from_nanos(0));
    }

    /// Has the free pages cleared at once. Otherwise reads or compactions that overlap could put that off for ever.
    pub fn trim_soon(&mut self) {
        self.jobs.upkeep.trim_now();
    }

    fn may_begin_job(&self) -> bool {
        self.jobs.out.is_none() && self.under_way.is_none() && !self.poisoned
    }

    fn flush_due_at(&self) -> Option<MonoTime> {
        // Otherwise this seeded bug would flush without end.
        let lag = u64::from(bug!("applied-index-behind-the-rows"));
        let has_comparison = self.notes.comparison != self.written_notes.comparison;
        if !self.may_begin_job() || (self.applied.0.0 == self.durable.applied_index.0 + lag && !has_comparison) {
            return None;
        }
        // A flush that waits for room would keep the trim from making it.
        if let Some(free_bytes) = self.jobs.upkeep.short_bytes
            && self.jobs.upkeep.trims(self.has_old_reads())
            && self.upkeep_due_at().is_some()
            && free_bytes < flush_bytes_max(self.published.lock().pending)
        {
            return None;
        }
        // A flush starts early when the buffer is half full, because the other half fills while the flush runs.
        let pending_bytes = self.pending_bytes();
        let large_bytes = tunable!("large-flush-bytes", LARGE_FLUSH_BYTES, 16 << 10..=4 << 20)
            .max(self.file_bytes / LARGE_FLUSH_FILE_PART);
        // A flush of v2 keys gets cheaper the more it holds, so only rows count here.
        if pending_bytes >= self.pending_bytes_max / 2 || self.published.lock().pending.row_bytes >= large_bytes {
            return Some(MonoTime::from_nanos(0));
        }
        // The interval can be long, and a full member refuses writes until its defragmentation is over.
        if matches!(&self.jobs.defragment, DefragmentState::Copying(copy) if copy.needs_flush(&self.durable)) {
            return Some(MonoTime::from_nanos(0));
        }
        let entries =
            usize::try_from(self.applied.0.0.saturating_sub(self.durable.applied_index.0)).unwrap_or(usize::MAX);
        let is_quiet = pending_bytes.saturating_add(entries.saturating_mul(QUIET_ENTRY_BYTES))
            < tunable!("quiet-bytes", QUIET_BYTES, 100..=1 << 20);
        Some(if is_quiet && !self.is_flush_awaited() { self.jobs.quiet_flush_at } else { self.jobs.flush_at })
    }

    /// True if a compaction cannot begin before the next flush, or if the tools for a stopped member would find old
    /// members or users in the file.
    fn is_flush_awaited(&self) -> bool {
        let state = self.published.lock();
        state.compacted > self.durable.compact_scheduled
            || state.is_auth_dirty
            || !Arc::ptr_eq(&state.membership, &self.jobs.flushed_membership)
    }

    /// True if a reader holds pages of an earlier transaction. They cannot be used again meanwhile.
    pub fn has_old_reads(&self) -> bool {
        // The writer's own transaction counts once for rows, and once for v2 keys.
        self.open_reads() > 1 + usize::from(self.durable.has_v2)
    }

    /// Tells how many bytes jobs may take while the disk is nearly full; `None` if it is not. Meanwhile free space is
    /// given back without delay.
    pub fn note_short_disk(&mut self, usable_bytes: Option<u64>) {
        self.jobs.upkeep.short_bytes = usable_bytes;
    }

    fn upkeep_due_at(&self) -> Option<MonoTime> {
        // A defragmentation does the same work.
        (self.may_begin_job() && !self.is_defragmenting())
            .then(|| self.jobs.upkeep.due_at(&self.durable, self.has_old_reads()))?
    }

    fn compaction_due_at(&self) -> Option<MonoTime> {
        // The flush that made `compact_scheduled` durable also wrote every row up to that revision. Before that, no row
        // may be deleted.
        let unfinished = self.durable.compact_finished < self.durable.compact_scheduled;
        // While a copy is under way, no row may be deleted: the copy may already contain it.
        let may_delete = !self.is_copying();
        (self.may_begin_job() && unfinished && may_delete).then_some(self.jobs.compact_at)
    }

    fn copy_due_at(&self) -> Option<MonoTime> {
        (self.may_begin_job() && self.is_copying()).then_some(MonoTime::from_nanos(0))
    }

    fn is_copying(&self) -> bool {
        matches!(&self.jobs.defragment, DefragmentState::Copying(copy) if copy.may_run(&self.durable))
    }

    /// Starts a defragmentation. The next jobs copy the database, one slice each. [`Store::defragmented`] returns the
    /// result.
    ///
    /// # Panics
    /// If a defragmentation is under way, or if the result of the last one was not taken.
    pub fn defragment(&mut self) {
        assert!(matches!(self.jobs.defragment, DefragmentState::Idle), "one defragmentation at a time");
        self.jobs.defragment = DefragmentState::Copying(Box::new(DatabaseCopy::new(
            self.options.backend(),
            self.options.defragment_slice_bytes,
            self.published.lock().compacted,
        )));
    }

    /// True from the call of [`Store::defragment`] until [`Store::defragmented`] has returned the result.
    pub fn is_defragmenting(&self) -> bool {
        !matches!(self.jobs.defragment, DefragmentState::Idle)
    }

    /// Takes the result of the defragmentation; `None` if none has ended. After an error the database is as it was, and
    /// the error says why the copy was given up.
    pub fn defragmented(&mut self) -> Option<Result<Defragmented, StoreError>> {
        match std::mem::replace(&mut self.jobs.defragment, DefragmentState::Idle) {
            DefragmentState::Ended(ended) => Some(ended),
            going_on => {
                self.jobs.defragment = going_on;
                None
            }
        }
    }

    /// Cancels a defragmentation. Its unfinished file stays until the store is opened again.
    ///
    /// # Panics
    /// If a job was taken and has not finished.
    pub fn give_up_defragmentation(&mut self) {
        assert!(self.jobs.out.is_none(), "a job is out");
        self.jobs.defragment = DefragmentState::Idle;
    }

    /// Returns the next job that is due, if any. Run it on a thread that may block, and pass its outcome to
    /// [`Store::finish_job`].
    pub fn take_job(&mut self, now: MonoTime) -> Option<Job> {
        let is_due = |at: Option<MonoTime>| at.is_some_and(|at| at <= now);
        let other = if is_due(self.copy_due_at()) {
            Some(JobKind::Copy)
        } else if is_due(self.compaction_due_at()) {
            Some(JobKind::Compact)
        } else {
            is_due(self.upkeep_due_at()).then_some(JobKind::Upkeep)
        };
        let kind = match (is_due(self.flush_due_at()), other) {
            (false, None) => return None,
            (true, None) => JobKind::Flush,
            (false, Some(other)) => other,
            // Flushes take turns with other jobs, so that neither starves.
            (true, Some(other)) if self.jobs.last == JobKind::Flush => other,
            (true, Some(_)) => JobKind::Flush,
        };
        invariant_in_tests!(self.may_begin_job(), "one job is out at a time, and none begins within an entry");
        let work = match kind {
            JobKind::Flush => {
                self.jobs.flush_began_at = now;
                self.flush()
            }
            JobKind::Compact => self.compaction_slice(now)?,
            JobKind::Copy => self.copy_slice(),
            JobKind::Upkeep => self.jobs.upkeep.take(self.durable, now),
        };
        self.jobs.out = Some(kind);
        self.jobs.last = kind;
        let (database, cache, file) = (self.database.clone(), self.cache.clone(), self.file.clone());
        Some(Job { database, cache, file, work, rows_left: Vec::new() })
    }

    fn flush(&mut self) -> JobWork {
        let mut state = self.published.lock();
        invariant_in_tests!(self.jobs.sealed == RowTotals::default(), "the last flush has ended");
        invariant_in_tests!(
            (state.applied_index, state.applied_term) == self.applied,
            "a flush has the state after one entry"
        );
        let sealed = std::mem::take(&mut state.pending);
        let ahead = u64::from(bug!("applied-index-ahead-of-the-rows"));
        let keeps_index = bug!("defragmentation-flushes-without-the-index") && self.is_defragmenting();
        let applied_index = if keeps_index { self.durable.applied_index } else { state.applied_index };
        let v2_bytes = state.v2.pending_bytes() as u64;
        let v2 = state.v2.seal();
        let has_v2 = v2.is_some();
        let has_auth = self.durable.has_auth || state.is_auth_dirty || has_v2;
        let record = StateRecord {
            applied_index: LogIndex(ahead + applied_index.0 - u64::from(bug!("applied-index-behind-the-rows"))),
            applied_term: state.applied_term,
            revision: state.revision,
            compact_scheduled: state.compacted,
            compact_finished: self.durable.compact_finished,
            row_count: self.durable.row_count + sealed.rows,
            row_bytes: self.durable.row_bytes + sealed.row_bytes,
            row_bytes_high: state.row_bytes_high,
            has_auth,
            has_v2,
            has_packed: self.durable.has_packed,
        };
        let notes = (self.notes != self.written_notes).then(|| self.notes.clone());
        invariant!(state.applied_index > self.durable.applied_index || notes.is_some(), "each flush holds news");
        self.written_notes.clone_from(&self.notes);
        invariant!(record.revision >= self.durable.revision, "the revision never falls");
        invariant!(record.compact_scheduled >= self.durable.compact_scheduled, "a compaction is never taken back");
        invariant_in_tests!(record.applied_term >= self.durable.applied_term, "the database's term never falls");
        invariant_in_tests!(
            (sealed.rows > 0) == (record.revision > self.durable.revision),
            "each new revision has rows, and no other has new ones"
        );
        assert_eq!(record.row_bytes, state.row_bytes, "all rows are durable or in this flush");
        self.jobs.sealed = sealed;
        self.jobs.compaction.iter_mut().for_each(|compaction| compaction.on_written(sealed.rows));
        self.jobs.flushed_membership = Arc::clone(&state.membership);
        self.jobs.sealed_v2_keys = v2.as_ref().map_or(0, V2Flush::node_count).try_into().unwrap_or(u32::MAX);
        JobWork::Flush(Box::new(Flush {
            rows: state.rows.seal(),
            totals: RowTotals { row_bytes: sealed.row_bytes + v2_bytes, ..sealed },
            record,
            last_request: self.last_request,
            notes,
            conf_state: state.conf_state.clone(),
            membership: state.membership.clone(),
            alarms: state.alarms.clone(),
            auth: (std::mem::take(&mut state.is_auth_dirty) || has_auth && !self.durable.has_auth)
                .then(|| state.auth.clone()),
            leases: state.leases.take_dirty(),
            v2,
        }))
    }

    fn copy_slice(&mut self) -> JobWork {
        let DefragmentState::Copying(copying) = std::mem::replace(&mut self.jobs.defragment, DefragmentState::SliceOut)
        else {
            unreachable!("a copy is due only after it has begun")
        };
        JobWork::Copy { copying, record: self.durable }
    }

    fn compaction_slice(&mut self, now: MonoTime) -> Option<JobWork> {
        let compaction =
            self.jobs.compaction.get_or_insert_with(|| RunningCompaction::new(self.durable.compact_scheduled, now));
        invariant_in_tests!(
            (self.durable.compact_finished + 1..=self.durable.compact_scheduled).contains(&compaction.at),
            "the running compaction is durable and unfinished"
        );
        if !compaction.has_begun() {
            let at = compaction.at;
            if let Some(hashing) = self.jobs.hashing.take().or_else(|| self.next_hashing(at)) {
                return Some(JobWork::Hash(hashing));
            }
        }
        invariant_in_tests!(!self.is_copying(), "no row is deleted that a copy may have");
        let compaction = self.jobs.compaction.as_mut().expect("created above");
        let batch_rows = self.options.compaction_batch_rows;
        invariant_in_tests!(
            self.published.lock().compaction_hashes.next_due(compaction.at).is_none(),
            "rows are hashed before they are deleted"
        );
        self.jobs.index_walks += u64::from(compaction.walks_next());
        match compaction.next_slice(&mut self.published.lock().index, batch_rows) {
            Some(slice) => Some(JobWork::Compact { slice, before: self.durable }),
            None => {
                // The walk reached its limit of keys before the round was complete. It has not used the disk, so the pause
                // is short.
                mark!("compaction_found_nothing_yet");
                self.jobs.compact_at = now + self.options.compaction_interval / WALK_PAUSE_PART;
                None
            }
        }
    }

    /// The next hash that must be computed before a compaction at revision `at` deletes anything.
    fn next_hashing(&self, at: i64) -> Option<Box<HashComputation>> {
        let state = self.published.lock();
        let due = state.compaction_hashes.next_due(at)?;
        Some(Box::new(HashComputation::of_compaction(&state.index, &state.rows.durable_only(), due)))
    }

    /// Records the result of a job, and returns what the job made durable. Rows that it wrote are read from the
    /// database from now on. After an error the member must stop.
    pub fn finish_job(&mut self, outcome: JobOutcome, now: MonoTime) -> Result<Vec<Finished>, StoreError> {
        self.check_poison()?;
        let out = self.jobs.out.take().expect("a job is out");
        self.file_bytes = outcome.file_bytes.unwrap_or(self.file_bytes);
        if let Some(compaction) = &mut self.jobs.compaction {
            compaction.put_back(outcome.rows_left);
        }
        let done = match outcome.result {
            Ok(done) => done,
            Err(error) => {
                self.poisoned = true;
                return Err(error);
            }
        };
        let finished = match done {
            JobResult::Committed(committed) => self.finish_commit(*committed, out, now),
            JobResult::Hashed { hashing, hash } => {
                assert_eq!(out, JobKind::Compact, "the outcome belongs to the job that was taken");
                self.jobs.compact_at = now + self.options.compaction_interval;
                match hash {
                    Some(hash) => Arc::make_mut(&mut self.published.lock().compaction_hashes).made(hash),
                    None => self.jobs.hashing = Some(hashing),
                }
                Vec::new()
            }
            JobResult::Copied(copying) => {
                invariant_in_tests!(out == JobKind::Copy, "the outcome belongs to the job that was taken");
                self.jobs.defragment = DefragmentState::Copying(copying);
                Vec::new()
            }
            JobResult::NotCopied(error) => {
                self.jobs.defragment = DefragmentState::Ended(Err(error));
                Vec::new()
            }
            JobResult::Replaced(replacement) => {
                invariant_in_tests!(out == JobKind::Copy, "the outcome belongs to the job that was taken");
                self.finish_copy(*replacement);
                Vec::new()
            }
            JobResult::PutOff => {
                self.jobs.compact_at = now + tunable!("job-room-pause", ROOM_PAUSE, ms = 50..=1_000);
                self.jobs.upkeep.lacked_room(now, out == JobKind::Upkeep);
                Vec::new()
            }
            JobResult::Trimmed(trim) => {
                invariant_in_tests!(out == JobKind::Upkeep, "the outcome belongs to the job that was taken");
                self.jobs.upkeep.trimmed(trim, now);
                Vec::new()
            }
        };
        invariant_in_tests!(
            !matches!(self.jobs.defragment, DefragmentState::SliceOut),
            "a defragmentation goes on or ends after each slice"
        );
        let state = self.published.lock();
        self.check_sizes(&state);
        self.jobs.upkeep.look(state.db_size_in_use_bytes(), state.db_size_bytes(), self.file_bytes, now);
        self.in_use_bytes.store(state.db_size_in_use_bytes(), Ordering::Relaxed);
        if let Some(view) = self.published.shown() {
            self.published.replace(if self.under_way.is_none() && view.applied() == self.applied {
                // A new view shows the space that a compaction has freed, and releases the old index.
                View::of(&state)
            } else {
                // Some entries are applied and not published yet. Readers keep the old view, but it now reads its rows
                // from the new read transaction.
                view.on_rows(state.rows.clone(), state.compaction_hashes.clone())
            });
        }
        drop(state);
        Ok(finished)
    }

    fn finish_commit(&mut self, committed: CommittedJob, out: JobKind, now: MonoTime) -> Vec<Finished> {
        let CommittedJob { record, durable, kind } = committed;
        invariant!(record.applied_index >= self.durable.applied_index, "the database never goes back");
        invariant_in_tests!(record.applied_index <= self.applied.0, "the database has only applied entries");
        invariant_in_tests!(
            (self.durable.compact_finished..=record.compact_scheduled).contains(&record.compact_finished),
            "compactions finish in order, and after they are durable"
        );
        invariant_in_tests!(
            out == JobKind::Flush
                || (record.applied_index, record.revision) == (self.durable.applied_index, self.durable.revision),
            "only a flush adds entries"
        );
        invariant_in_tests!(
            out != JobKind::Upkeep || record.row_count == self.durable.row_count,
            "upkeep adds and deletes no row"
        );
        let durable = Arc::new(durable);
        let mut finished = Vec::new();
        match kind {
            CommittedJobKind::Flushed { conf_state } => {
                assert_eq!(out, JobKind::Flush, "the outcome belongs to the job that was taken");
                self.jobs.sealed = RowTotals::default();
                let took = now - self.jobs.flush_began_at;
                let pause = (took * PAUSE_FACTOR).max(PAUSE_PER_V2_KEY * self.jobs.sealed_v2_keys).min(tunable!(
                    "job-pause-limit",
                    PAUSE_MAX,
                    ms = 10..=1_000
                ));
                self.jobs.flush_at = now + pause.max(self.options.flush_interval);
                self.jobs.quiet_flush_at = self.jobs.flush_at.max(now + self.options.quiet_flush_interval);
                // Thousands of v2 keys can have changed. They are added to the recent nodes outside the lock, so that
                // readers do not wait.
                let (recent, written) = self.published.lock().v2.take_recent();
                let recent = recent.with(&written, self.options.cache_bytes.min(self.options.v2_cache_bytes_max));
                let mut state = self.published.lock();
                state.v2.flushed(durable.v2(), recent);
                state.rows.flushed(durable);
                drop(state);
                let conf_state = Arc::unwrap_or_clone(conf_state);
                finished.push(Finished::Flushed { index: record.applied_index, conf_state });
            }
            CommittedJobKind::Compacted { finished: through } => {
                assert_eq!(out, JobKind::Compact, "the outcome belongs to the job that was taken");
                let mut state = self.published.lock();
                let deleted_bytes = self.durable.row_bytes - record.row_bytes;
                state.row_bytes -= deleted_bytes;
                state.read_from(durable);
                let compaction = self.jobs.compaction.as_mut().expect("a slice of this compaction was out");
                let cost_rows = compaction.on_deleted(self.durable.row_count - record.row_count, deleted_bytes);
                // The interval is that of a whole batch of scattered rows.
                let share = cost_rows as f64 / self.options.compaction_batch_rows.max(1) as f64;
                self.jobs.compact_at = now + self.options.compaction_interval.mul_f64(share);
                if let Some(revision) = through {
                    invariant_in_tests!(
                        revision == compaction.at && revision == record.compact_finished,
                        "the finished compaction is the running one"
                    );
                    let revision = Revision(revision);
                    let hash = state.compaction_hashes.left().iter().find(|stored| stored.hash_revision == revision);
                    let (rows, took) = (compaction.rows, now - compaction.begun_at);
                    let hash = hash.map(|stored| stored.hash);
                    self.jobs.compaction = None;
                    if rows > 0 {
                        self.jobs.upkeep.compacted();
                    }
                    finished.push(Finished::Compacted(Compacted { revision, rows, took, hash }));
                }
            }
            CommittedJobKind::CarriedOver(carried) => {
                self.jobs.upkeep.carried(carried, &record, now);
                self.published.lock().read_from(durable);
            }
            CommittedJobKind::TrimBegun(trim) => {
                self.jobs.upkeep.trimmed(trim, now);
                self.published.lock().read_from(durable);
            }
        }
        if record.has_packed && !self.durable.has_packed {
            tracing::info!(format = FORMAT, "the database has a new format: 0.1.0 cannot open it any more");
        }
        self.durable = record;
        finished
    }

    /// Switches to the copied database. Pending rows are in neither file yet, so they need no attention here.
    fn finish_copy(&mut self, replacement: ReplacementDatabase) {
        let ReplacementDatabase { database, record, durable, old_file } = replacement;
        invariant!(record.applied_index == self.durable.applied_index, "a copy has the entries of its original");
        invariant_in_tests!(
            (record.revision, record.row_count, record.row_bytes)
                == (self.durable.revision, self.durable.row_count, self.durable.row_bytes),
            "a copy has the rows of its original"
        );
        let old = std::mem::replace(&mut self.database, Arc::new(database));
        self.durable = record;
        self.jobs.upkeep = Upkeep::new(Carried::of_a_new_file(), 0);
        let mut state = self.published.lock();
        state.read_from(Arc::new(durable));
        state.row_bytes_high = state.row_bytes;
        drop(state);
        self.jobs.defragment =
            DefragmentState::Ended(Ok(Defragmented { retired: Retired { database: old }, old_file }));
    }
}
