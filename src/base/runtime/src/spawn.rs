//! Tasks, and threads for blocking calls. A member starts all of them through `Spawn`. `quorate-runtime-tokio` and the
//! simulator implement it.
//!
//! *Tasks* run on reactors. A reactor is a thread with an event loop. A
//! task stays on its reactor, so tasks of the same reactor wake each other without a system call.
//!
//! *Workers* run jobs that block. In production each worker is a thread that runs its jobs in order. In a simulation a
//! job runs at once, and the disk model adds up how long its calls would take. The caller gets the result only after
//! that simulated time. So a crash can happen between any write and its report.

use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::BoxFuture;

/// The second part of a job, which delivers its result. It runs after the simulated duration of the job.
pub type Completion = Box<dyn FnOnce() + Send>;

/// Makes a task on the thread that runs it.
pub type MakeTask = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Starts tasks and workers.
pub trait Spawn {
    /// Runs `task` on the calling reactor, until the task completes or the process ends.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Number of reactors; at least 1.
    fn reactor_count(&self) -> usize {
        1
    }

    /// The number of the calling reactor; 0 if the caller is not on one.
    fn current_reactor(&self) -> usize {
        0
    }

    /// Starts a task on reactor `reactor`, counted from 0. `start` runs there and returns the task. So a stream or
    /// timer that `start` creates belongs to that reactor.
    fn spawn_on(&self, reactor: usize, start: Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>);

    /// Runs a task that may block, on a reactor of its own whose thread is `name`. The task is dropped if there can be none.
    fn spawn_apart(&self, _name: &str, _start: MakeTask) {}

    /// Lets other tasks of this reactor run first. Long work calls it between two steps. In a simulation, time may pass
    /// meanwhile.
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(yield_once())
    }

    /// Starts a worker. `name` is the name of its thread.
    fn worker(&self, name: &str) -> Arc<dyn Worker>;

    /// Starts a worker for long work that no request waits for. It has a lower priority if the system supports that.
    fn background_worker(&self, name: &str) -> Arc<dyn Worker> {
        self.worker(name)
    }
}

/// A thread that runs blocking jobs in order.
pub trait Worker: Send + Sync {
    /// Queues `job`. The report that it returns is called when the job's simulated duration is over.
    fn submit(&self, job: Box<dyn FnOnce() -> Completion + Send>);

    /// Runs a job that takes less time than passing it to another thread. The job may run on the calling thread, and
    /// block it. So the caller must ensure that no other job is queued or running on this worker.
    fn submit_short(&self, job: Box<dyn FnOnce() -> Completion + Send>) {
        self.submit(job);
    }
}

/// The error of a job whose worker ended first, because the process (or the simulated member) is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerGone;

/// Runs `job` on `worker` and waits for its result.
pub async fn run_on<T: Send + 'static>(
    worker: &dyn Worker,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WorkerGone> {
    let (job, receiver) = reporting(job);
    worker.submit(job);
    receiver.await.map_err(|_| WorkerGone)
}

/// Runs a short job on `worker` and waits for its result. [`Worker::submit_short`] has the conditions.
pub async fn run_short_on<T: Send + 'static>(
    worker: &dyn Worker,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WorkerGone> {
    let (job, receiver) = reporting(job);
    worker.submit_short(job);
    receiver.await.map_err(|_| WorkerGone)
}

type ReportingJob = Box<dyn FnOnce() -> Completion + Send>;

fn reporting<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> (ReportingJob, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    let job = Box::new(move || -> Completion {
        let result = job();
        Box::new(move || {
            // Fails if the caller no longer waits for the result.
            let _ = sender.send(result);
        })
    });
    (job, receiver)
}

/// Starts `task` on this reactor. The receiver gets its result, or an error if the task was dropped or panicked.
pub fn spawn_with_result<T: Send + 'static>(
    spawn: &(impl Spawn + ?Sized),
    task: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    spawn.spawn(Box::pin(async move {
        // Fails if the caller no longer waits for the result.
        let _ = sender.send(task.await);
    }));
    receiver
}

/// Returns control once, so that other ready tasks run first.
pub async fn yield_once() {
    let mut yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}
