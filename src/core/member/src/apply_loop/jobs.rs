//! Runs the store's jobs, such as a flush or a batch of compaction, on the flush worker. The store gives out one at a
//! time. A job begins only when the disk has room for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{BoxFuture, Rt, invariant, invariant_in_tests, select, spawn};
use quorate_store::{Compacted, Defragmented, Finished, Job, JobOutcome, StoreError};
use quorate_types::{GoDuration, HumanBytes, Revision};

use super::{ApplyContext, ApplyLoop, sim_report};
use crate::services::maintenance::disk_room::{self, DiskRoom};
use crate::shared::messages::ApplyToRaft;

pub(super) type RunningJob = BoxFuture<'static, Result<FinishedJob, spawn::WorkerGone>>;

/// A job of the store that has ended.
pub(super) struct FinishedJob {
    outcome: JobOutcome,
    took: Duration,
    /// True if the job wrote rows to the database.
    writes: bool,
    /// True if the job was a batch of a compaction.
    compacts: bool,
    /// The free space for the database before the job, if it was measured.
    free_bytes: Option<u64>,
    /// What spools took of the disk at that time.
    spooled_bytes: u64,
}

impl FinishedJob {
    /// Runs `job`. Blocking.
    fn of(job: Job, rt: &Rt) -> Self {
        let (writes, compacts) = (job.writes_row_bytes().is_some(), job.compacts());
        let start = rt.mono_now();
        let outcome = job.run(&**rt);
        Self { outcome, took: rt.mono_now() - start, writes, compacts, free_bytes: None, spooled_bytes: 0 }
    }
}

impl ApplyLoop {
    /// Before a clean stop, writes everything applied to the database, so that the next start need not replay the log.
    pub(super) async fn flush_last(&mut self) -> Result<(), StoreError> {
        sim_report::of_state(self.context.own, self.store.applied().0, || self.store.replicated());
        while self.store.needs_flush() {
            self.store.flush_soon();
            let Some(due_at) = self.store.next_job_at() else { return Ok(()) };
            // On a full disk the flush waits for the trim, which has pauses.
            if due_at > self.context.rt.mono_now() {
                self.context.rt.sleep_until(due_at).await;
            }
            // A compaction that finds nothing to delete yields no job, but the flush may still be due.
            let Some(job) = self.take_job(self.context.rt.mono_now()) else { continue };
            let rt = Arc::clone(&self.context.rt);
            let Ok(done) = spawn::run_on(&*self.context.flush_worker, move || FinishedJob::of(job, &rt)).await else {
                return Ok(());
            };
            self.finish_job(done)?;
        }
        Ok(())
    }

    /// The next job. A flush takes the lineage with it.
    fn take_job(&mut self, now: MonoTime) -> Option<Job> {
        self.store.note_lineage(self.context.lineage.lock().outline());
        self.store.take_job(now)
    }

    pub(super) fn start_job(&mut self) -> Option<RunningJob> {
        let now = self.context.rt.mono_now();
        self.store.next_job_at().filter(|at| *at <= now || self.store.pending_full())?;
        let walks = self.store.index_walks();
        let job = self.take_job(now);
        if self.store.index_walks() > walks {
            self.context.metrics.keys.index_compacted(self.context.rt.mono_now() - now);
        }
        let (mut job, has_old_reads) = (job?, self.store.has_old_reads());
        if self.store.is_defragmenting() {
            job.spare(disk_room::spared_by_a_copy(&self.context.config, &self.store.reader().view()));
        }
        if job.writes_row_bytes().is_some() {
            // Reports the state to the simulator, because the next start may read it back from the database.
            sim_report::of_state(self.context.own, self.store.applied().0, || self.store.replicated());
        }
        let ApplyContext { rt, config, flush_worker, stopping, to_raft, status, .. } = &self.context;
        let (rt, worker, stopping) = (rt.clone(), Arc::clone(flush_worker), Arc::clone(stopping));
        let (to_raft, status) = (to_raft.clone(), Arc::clone(status));
        let room = DiskRoom { rt: rt.clone(), config: Arc::clone(config), worker: Arc::clone(flush_worker) };
        Some(Box::pin(async move {
            status.job_edges.fetch_add(1, Ordering::Relaxed);
            let mut free_bytes = None;
            if let Some(rows_bytes) = job.disk_bytes_max() {
                let make_room = || {
                    status.disk_is_short.notify_one();
                    // The raft loop ends only when the member stops.
                    drop(to_raft.send(ApplyToRaft::DiskIsFull));
                };
                // A stop ends the wait for disk space. The flush is then tried anyway and may fail, but it cannot keep
                // the member from stopping.
                let needed_bytes = Some(rows_bytes).filter(|_| !job.can_shrink());
                select! {
                    biased;
                    () = stopping.asked() => {}
                    free = room.wait_for_job(needed_bytes, &status.flush_lacks_bytes, make_room) => free_bytes = free,
                }
                if let Some(free_bytes) = free_bytes.filter(|_| job.can_shrink()) {
                    let compacts = job.compacts();
                    job.fit_into(disk_room::shrinking_job_bytes(&room.config, free_bytes, has_old_reads));
                    if compacts && !job.compacts() {
                        let lacking_bytes = disk_room::COMPACTION_BYTES.saturating_sub(free_bytes);
                        status.flush_lacks_bytes.store(lacking_bytes, Ordering::Relaxed);
                    }
                }
            }
            let spooled_bytes = status.disk_use.spooled_bytes.load(Ordering::Relaxed);
            let done = spawn::run_on(&*worker, move || FinishedJob::of(job, &rt)).await?;
            status.job_edges.fetch_add(1, Ordering::Relaxed);
            Ok(FinishedJob { free_bytes, spooled_bytes, ..done })
        }))
    }

    pub(super) fn set_timer(&self, timer: &mut Option<(MonoTime, BoxFuture<'static, ()>)>, job_is_out: bool) {
        let wanted = if job_is_out { None } else { self.store.next_job_at() };
        let set = timer.as_ref().map(|(at, _)| *at);
        match wanted {
            // A timer that is set too early does no harm: the loop only checks again.
            Some(at) if set.is_none_or(|set| set > at) => *timer = Some((at, self.context.rt.sleep_until(at))),
            _ => {}
        }
    }

    pub(super) fn finish_job(&mut self, done: FinishedJob) -> Result<(), StoreError> {
        let FinishedJob { outcome, took, writes, compacts, free_bytes, spooled_bytes } = done;
        if let Some(free_bytes) = free_bytes {
            self.store.limit_pending(disk_room::pending_bytes_max(free_bytes));
            self.store.note_short_disk(disk_room::usable_if_short(&self.context.config, free_bytes));
        }
        let file_bytes = self.store.file_bytes();
        let finished = self.store.finish_job(outcome, self.context.rt.mono_now())?;
        let grown_bytes = self.store.file_bytes().saturating_sub(file_bytes);
        self.context.status.disk_use.latest.send_modify(|used| {
            used.grown_bytes += grown_bytes;
            if let Some(free_bytes) = free_bytes {
                let spare_bytes = disk_room::spare_bytes(&self.context.config, free_bytes);
                used.room_bytes = spare_bytes.saturating_add(spooled_bytes).saturating_sub(grown_bytes);
            }
        });
        if writes {
            self.context.metrics.database.committed(took);
        }
        if compacts {
            self.context.metrics.keys.compaction_batch(took);
        }
        for event in finished {
            match event {
                Finished::Flushed { index, conf_state } => {
                    invariant!(index <= self.store.applied().0, "only applied entries are flushed");
                    invariant_in_tests!(
                        index == self.store.durable_index(),
                        "the log is released only for what the database has"
                    );
                    if !self.context.lineage.lock().is_in_database {
                        self.context.lineage.change(|lineage| lineage.is_in_database = true);
                    }
                    // The raft loop ends only when the member stops.
                    let _ = self.context.to_raft.send(ApplyToRaft::Durable { index, conf_state });
                }
                Finished::Compacted(compacted) => {
                    invariant_in_tests!(compacted.revision <= self.store.revision(), "no future revision is compacted");
                    sim_report::of_compaction(self.context.own, &compacted);
                    self.tell_compacted(&compacted);
                    self.publish_compacted(compacted.revision);
                }
            }
        }
        if let Some(ended) = self.store.defragmented() {
            if ended.is_ok() {
                self.note_replaced(file_bytes);
            }
            self.end_defragmentation(ended);
        }
        Ok(())
    }

    /// Notes that only old reads still keep a database of `file_bytes`.
    pub(super) fn note_replaced(&self, file_bytes: u64) {
        self.context.status.disk_use.latest.send_modify(|used| used.grown_bytes += file_bytes);
    }

    /// Wakes the callers that wait until the rows below `revision` are deleted.
    pub(super) fn publish_compacted(&self, revision: Revision) {
        self.context.status.disk_use.latest.send_modify(|used| used.compacted = revision);
        self.context.compacted.send_if_modified(|last| {
            let is_later = revision > *last;
            *last = revision.max(*last);
            is_later
        });
    }

    fn tell_compacted(&self, compacted: &Compacted) {
        let view = self.store.reader().view();
        tracing::info!(
            compact_revision = compacted.revision.0,
            took = %GoDuration::from(compacted.took),
            number_of_keys_compacted = compacted.rows,
            hash = compacted.hash,
            current_db_size_bytes = view.db_size_bytes(),
            current_db_size = %HumanBytes(view.db_size_bytes()),
            current_db_size_in_use_bytes = view.db_size_in_use_bytes(),
            current_db_size_in_use = %HumanBytes(view.db_size_in_use_bytes()),
            "finished scheduled compaction"
        );
        self.context.metrics.keys.compacted(compacted, self.context.rt.wall_now().unix_secs());
    }

    /// Begins the next defragmentation, if there are requests for one and no replaced database still holds disk space.
    /// Tried again at each tick.
    pub(super) fn begin_defragmentation(&mut self) {
        if !self.replaced.hold_room() {
            self.defragment_queue.begin(&mut self.store, self.context.rt.mono_now());
        }
    }

    fn end_defragmentation(&mut self, ended: Result<Defragmented, StoreError>) {
        if let Err(damage @ StoreError::Damaged { .. }) = &ended {
            self.context.stopping.fail_in("a defragmentation", damage);
        }
        let ended = self.defragment_queue.end(ended, &self.store, self.context.rt.mono_now());
        if let Some((Defragmented { retired, old_file }, took)) = ended {
            self.replaced.push(retired, Some(old_file));
            self.context.metrics.database.defragmented(took);
        }
    }
}
