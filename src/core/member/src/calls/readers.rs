//! The workers that read the database for clients, so that no reactor does.
//!
//! Short and long reads have separate workers, so that a get does not wait behind lists. A worker's thread is started
//! when all others are busy.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_runtime::spawn::{Completion, Worker};
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, tunable};
use quorate_types::Error;

use crate::admission::queue::{Queue, Ticket};

/// Short reads mainly wait for the disk, which serves many at once.
const SHORT_WORKERS: usize = 16;
/// Long reads mainly take the processor. The API lets four very long ones begin at a time, so two workers remain.
const LONG_WORKERS: usize = 6;

/// The least and the most that a read costs in the queue. A read for nothing could starve others, and a list's first piece
/// only measures its rows.
const COST_BYTES_MIN: usize = 1 << 10;
const COST_BYTES_MAX: usize = 1 << 20;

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
    /// Starts no thread yet.
    pub fn new(rt: &Rt) -> Self {
        Self {
            short: WorkerPool::new(rt, "read", tunable!("short-readers", SHORT_WORKERS, 1..=16)),
            long: WorkerPool::new(rt, "long-read", tunable!("long-readers", LONG_WORKERS, 1..=4)),
        }
    }

    /// Runs `read` on a worker; see [`WorkerPool::run`].
    pub async fn run<T: Send + 'static>(
        &self,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let size_bytes = if length == ReadLength::Short { COST_BYTES_MIN } else { COST_BYTES_MAX };
        self.run_for(Ticket { size_bytes, caller: None }, length, read).await
    }

    /// Runs `read` on a worker. If all are busy, it waits as `ticket` says.
    pub async fn run_for<T: Send + 'static>(
        &self,
        ticket: Ticket,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let ticket = Ticket { size_bytes: ticket.size_bytes.clamp(COST_BYTES_MIN, COST_BYTES_MAX), ..ticket };
        if length == ReadLength::Short { &self.short } else { &self.long }.run_for(ticket, read).await
    }

    /// The workers that are taken.
    pub(crate) fn in_use(&self) -> usize {
        self.short.permits.in_use() + self.long.permits.in_use()
    }
}

/// Workers that each run one job at a time. Callers wait in a [`Queue`] for a free one.
pub struct WorkerPool {
    rt: Rt,
    name: &'static str,
    permits: Queue,
    idle: Mutex<Vec<Arc<dyn Worker>>>,
}

impl WorkerPool {
    /// A pool of at most `count` threads with this name.
    pub fn new(rt: &Rt, name: &'static str, count: usize) -> Arc<Self> {
        Arc::new(Self { rt: rt.clone(), name, permits: Queue::new(count), idle: Mutex::default() })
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
        let permit = self.permits.enter(ticket, 1).await;
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let worker = idle.unwrap_or_else(|| self.rt.worker(self.name));
        let (pool, own, (reply, response)) = (Arc::clone(self), Arc::clone(&worker), oneshot::channel());
        worker.submit(Box::new(move || -> Completion {
            let result = job();
            Box::new(move || {
                pool.idle.lock().unwrap_or_else(PoisonError::into_inner).push(own);
                if reply.is_closed() {
                    return permit.give_up();
                }
                drop(permit);
                let _ = reply.send(result);
            })
        }));
        response.await.map_err(|_gone| Error::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_raft::wal::test_disk::TestDisk;

    use super::*;

    #[test]
    fn a_cancelled_call_keeps_its_permit_until_its_job_has_ended() {
        let machine = TestDisk::default();
        let pool = WorkerPool::new(&machine.rt(), "test", 1);
        machine.hold_reports(true);
        assert_eq!(pool.run(|| 1).now_or_never(), None);
        assert_eq!(pool.run(|| panic!("there is one permit")).now_or_never(), None::<Result<(), _>>);

        machine.hold_reports(false);
        machine.deliver_reports();
        assert_eq!(pool.idle.lock().unwrap().len(), 1);
        assert_eq!(pool.run(|| 2).now_or_never(), Some(Ok(2)));
    }

    #[test]
    fn after_a_job_whose_caller_has_gone_the_newest_one_runs() {
        let machine = TestDisk::default();
        let pool = WorkerPool::new(&machine.rt(), "test", 1);
        machine.hold_reports(true);
        assert_eq!(pool.run(|| 0).now_or_never(), None);
        let [mut oldest, mut newest] = [1, 2].map(|number| Box::pin(pool.run(move || number)));
        assert_eq!(((&mut oldest).now_or_never(), (&mut newest).now_or_never()), (None, None));

        machine.hold_reports(false);
        machine.deliver_reports();
        assert_eq!(newest.now_or_never(), Some(Ok(2)));
    }
}
