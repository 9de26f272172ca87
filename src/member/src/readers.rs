//! The workers that read the database for clients, so that no reactor does. The API reaches them through `Member`.
//!
//! Short and long reads have separate workers, so that a get does not wait behind lists. A worker's thread is started
//! when all others are busy.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{Report, Worker};
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, tunable};
use quorate_types::Error;

use crate::queue::{Queue, Ticket};

/// Short reads mainly wait for the disk, which serves many at once.
const SHORT_WORKERS: usize = 16;
/// Long reads mainly take the processor. The API lets four very long ones begin at a time, so two workers remain.
const LONG_WORKERS: usize = 6;

/// How much a read may have to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLength {
    /// A few rows, or one step of a watch hub.
    Short,
    /// Any number of rows.
    Long,
}

/// The workers for reads. Cheap to clone.
#[derive(Clone)]
pub struct Readers {
    short: Arc<WorkerPool>,
    long: Arc<WorkerPool>,
}

impl Readers {
    /// Starts no thread yet. The short reads that run are noted in `short_reads`.
    pub fn new(rt: &Rt, short_reads: Arc<RunningJobs>) -> Self {
        Self {
            short: WorkerPool::noting(rt, "read", tunable!("short-readers", SHORT_WORKERS), short_reads),
            long: WorkerPool::new(rt, "long-read", tunable!("long-readers", LONG_WORKERS)),
        }
    }

    /// Runs `read` on a worker; see [`WorkerPool::run`].
    pub async fn run<T: Send + 'static>(
        &self,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.run_for(Ticket::default(), length, read).await
    }

    /// Runs `read` on a worker. If all are busy, it waits as `ticket` says.
    pub async fn run_for<T: Send + 'static>(
        &self,
        ticket: Ticket,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        if length == ReadLength::Short { &self.short } else { &self.long }.run_for(ticket, read).await
    }
}

/// When each running job of a pool began.
#[derive(Debug, Default)]
pub struct RunningJobs(Mutex<Vec<MonoTime>>);

impl RunningJobs {
    /// For how long the oldest has run. Its wait for a worker does not count, so overload does not raise this.
    pub fn oldest_age(&self, now: MonoTime) -> Duration {
        self.with(|began| began.iter().min().map_or(Duration::ZERO, |at| now.max(*at) - *at))
    }

    fn with<T>(&self, work: impl FnOnce(&mut Vec<MonoTime>) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Counts as a running job until it is dropped, also by a panic.
struct RunningJob(Arc<RunningJobs>, MonoTime);

impl RunningJob {
    fn begin(jobs: &Arc<RunningJobs>, now: MonoTime) -> Self {
        jobs.with(|began| began.push(now));
        Self(Arc::clone(jobs), now)
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.0.with(|began| began.iter().position(|at| *at == self.1).map(|place| began.swap_remove(place)));
    }
}

/// Workers that each run one job at a time. Callers wait in a [`Queue`] for a free one.
pub struct WorkerPool {
    rt: Rt,
    name: &'static str,
    places: Queue,
    idle: Mutex<Vec<Arc<dyn Worker>>>,
    running: Arc<RunningJobs>,
}

impl WorkerPool {
    /// A pool of at most `count` threads with this name.
    pub fn new(rt: &Rt, name: &'static str, count: usize) -> Arc<Self> {
        Self::noting(rt, name, count, Arc::default())
    }

    fn noting(rt: &Rt, name: &'static str, count: usize, running: Arc<RunningJobs>) -> Arc<Self> {
        Arc::new(Self { rt: rt.clone(), name, places: Queue::new(rt, count), idle: Mutex::default(), running })
    }

    /// Runs `job`. If the caller stops waiting after the job has begun, the job keeps its worker until it ends.
    ///
    /// # Errors
    /// `Stopped` if the job has panicked, or the process ends.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.run_for(Ticket::default(), job).await
    }

    async fn run_for<T: Send + 'static>(
        self: &Arc<Self>,
        ticket: Ticket,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let place = self.places.enter(ticket, 1).await;
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let worker = idle.unwrap_or_else(|| self.rt.worker(self.name));
        let (pool, own, (reply, answer)) = (Arc::clone(self), Arc::clone(&worker), oneshot::channel());
        let running = RunningJob::begin(&self.running, self.rt.mono_now());
        worker.submit(Box::new(move || -> Report {
            let result = job();
            Box::new(move || {
                drop(running);
                pool.idle.lock().unwrap_or_else(PoisonError::into_inner).push(own);
                place.finish();
                // The caller may have gone away.
                let _ = reply.send(result);
            })
        }));
        answer.await.map_err(|_gone| Error::Stopped)
    }
}
