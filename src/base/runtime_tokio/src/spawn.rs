//! Implements `Spawn` of `quorate_runtime`: tasks run on reactors, and each worker is a thread for blocking jobs.
//!
//! A worker's queue is ordered and unlimited, so its callers must limit their jobs. A worker's thread ends in one of
//! three ways:
//!
//! - The last handle is dropped. Queued jobs still run.
//! - The runtime ends. Queued jobs still run.
//! - A job panics. Queued jobs are dropped, so their callers get an error instead of waiting forever.

use std::future::Future;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use quorate_runtime::BoxFuture;
use quorate_runtime::spawn::{Completion, MakeTask, Spawn, Worker};
use tokio::runtime::Handle;

use crate::TokioRuntime;

type Job = Box<dyn FnOnce() -> Completion + Send>;

impl Spawn for TokioRuntime {
    /// A caller that is not on a reactor, such as a worker's job, uses reactor 0.
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        match Handle::try_current() {
            Ok(here) => here.spawn(task),
            Err(_) => self.reactors[0].spawn(task),
        };
    }

    fn reactor_count(&self) -> usize {
        self.reactors.len()
    }

    fn current_reactor(&self) -> usize {
        let Ok(here) = Handle::try_current() else { return 0 };
        self.reactors.iter().position(|reactor| reactor.id() == here.id()).unwrap_or(0)
    }

    fn spawn_on(&self, reactor: usize, start: Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>) {
        self.reactors[reactor].spawn(LazyTask::NotYet(Some(start)));
    }

    fn spawn_apart(&self, name: &str, start: MakeTask) {
        self.worker(name).submit(Box::new(|| {
            let _ = crate::event_loop().map(|reactor| reactor.block_on(async { start().await }));
            Box::new(|| ())
        }));
    }

    fn worker(&self, name: &str) -> Arc<dyn Worker> {
        Arc::new(self.workers.start(name, NICE_NORMAL))
    }

    fn background_worker(&self, name: &str) -> Arc<dyn Worker> {
        Arc::new(self.workers.start(name, NICE_BACKGROUND))
    }
}

/// Nice values of threads. A thread with a high value yields to others.
const NICE_NORMAL: i32 = 0;
const NICE_BACKGROUND: i32 = 15;

/// Raises the nice value of the calling thread. Only Linux has one per thread; elsewhere nothing changes.
fn be_nice(nice: i32) {
    #[cfg(target_os = "linux")]
    if nice > NICE_NORMAL {
        // Raising the value is always allowed. If it fails anyway, the work runs at normal priority.
        let _ = rustix::process::setpriority_process(None, nice);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = nice;
}

/// A task that is created by its first poll, on the reactor that polls it.
enum LazyTask {
    NotYet(Option<Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>>),
    Running(BoxFuture<'static, ()>),
}

impl Future for LazyTask {
    type Output = ();

    fn poll(mut self: std::pin::Pin<&mut Self>, context: &mut std::task::Context<'_>) -> std::task::Poll<()> {
        if let LazyTask::NotYet(start) = &mut *self {
            let start = start.take().expect("a task that panicked while it was made is not polled again");
            *self = LazyTask::Running(start());
        }
        match &mut *self {
            LazyTask::Running(task) => task.as_mut().poll(context),
            LazyTask::NotYet(_) => unreachable!("made above"),
        }
    }
}

enum WorkerMessage {
    Run(Job),
    /// Ends the thread.
    End,
}

/// The threads of all workers, so that the runtime can stop them.
#[derive(Default)]
pub(crate) struct Workers {
    started: Mutex<Vec<(Sender<WorkerMessage>, JoinHandle<()>)>>,
}

impl Workers {
    fn start(&self, name: &str, nice: i32) -> WorkerHandle {
        let (sender, receiver) = mpsc::channel();
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                be_nice(nice);
                work(receiver);
            })
            .unwrap_or_else(|error| panic!("cannot start the worker thread {name}: {error}"));
        let mut started = self.started.lock().unwrap_or_else(PoisonError::into_inner);
        started.retain(|(_, thread)| !thread.is_finished());
        started.push((sender.clone(), thread));
        WorkerHandle { sender }
    }

    /// Lets every worker finish the jobs that are queued now, and waits for the threads to end.
    pub(crate) fn stop(&self) {
        let started = std::mem::take(&mut *self.started.lock().unwrap_or_else(PoisonError::into_inner));
        for (sender, _) in &started {
            // Fails if the thread has ended already.
            let _ = sender.send(WorkerMessage::End);
        }
        for (_, thread) in started {
            // A job may have panicked. The panic hook has reported that, and the job's caller got an error.
            let _ = thread.join();
        }
    }
}

fn work(queue: Receiver<WorkerMessage>) {
    while let Ok(WorkerMessage::Run(job)) = queue.recv() {
        let report = job();
        report();
    }
}

/// A handle of a worker. Dropping it ends the thread.
struct WorkerHandle {
    sender: Sender<WorkerMessage>,
}

impl Worker for WorkerHandle {
    fn submit(&self, job: Job) {
        // If the thread has ended, the job is dropped here, and its caller gets an error.
        let _ = self.sender.send(WorkerMessage::Run(job));
    }

    fn submit_short(&self, job: Job) {
        job()();
    }
}

impl Drop for WorkerHandle {
    fn drop(&mut self) {
        let _ = self.sender.send(WorkerMessage::End);
    }
}
