//! The runtime on a real machine: tokio's event loops, kernel sockets, real files and threads.
//!
//! [`TokioRuntime::run`] covers the whole life of a process:
//!
//! 1. It starts the *reactors*. Each one is a thread with its own event loop. Tasks never move between them, so a
//!    connection and everything that wakes it stay on one core.
//! 2. It runs the main future on reactor 0, which is the calling thread.
//! 3. When that future is done, the other reactors drop their tasks, and then reactor 0 does.
//! 4. Each [worker](quorate_runtime::spawn::Worker) finishes its queued jobs, and its thread ends. So after `run` has
//!    returned, no thread can touch a file any more.
//!
//! Each trait of `quorate_runtime` has a file here: `clock`, `disk`, `net`, `random`, and `spawn` with the workers.
//! `dns` looks up service records and the names of addresses for `net`.

mod clock;
mod disk;
mod dns;
mod joined_writes;
mod net;
mod pins;
mod random;
mod spawn;

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Instant;

use quorate_runtime::Rt;
use quorate_runtime::net::TlsClient;
use quorate_runtime::sync::oneshot;
use rand_chacha::ChaCha8Rng;
use tokio::runtime::{Builder, Handle, Runtime};

use spawn::Workers;

/// Highest number of threads that tokio starts for name resolution. A resolver that hangs must not block hundreds of
/// threads.
const LOOKUP_THREADS_MAX: usize = 16;

/// The runtime on top of the operating system.
pub struct TokioRuntime {
    /// The start of the monotonic clock ([`quorate_runtime::clock::MonoTime`]).
    started: Instant,
    random: Mutex<ChaCha8Rng>,
    reactors: Vec<Handle>,
    workers: Workers,
    pins: pins::Pins,
    source: Option<IpAddr>,
    tls_client: OnceLock<Arc<dyn TlsClient>>,
}

/// Options of a runtime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuntimeOptions {
    /// Number of reactors; 0 for one per core that this process may use.
    pub reactors: usize,
    /// The local address of outgoing TCP connections; `None` lets the kernel choose.
    pub source: Option<IpAddr>,
}

impl TokioRuntime {
    /// Starts a runtime with `reactors` reactors (0: one per core that this process may use), and runs `main` on it.
    /// Returns its result after all tasks were dropped and all threads have ended.
    ///
    /// # Panics
    /// If the operating system refuses a thread, an event loop or random bytes; see [`TokioRuntime::try_run`].
    pub fn run<T, F: Future<Output = T>>(reactors: usize, main: impl FnOnce(Rt) -> F) -> T {
        let options = RuntimeOptions { reactors, ..RuntimeOptions::default() };
        Self::try_run(options, main).unwrap_or_else(|error| panic!("cannot start the runtime: {error}"))
    }

    /// Runs `main` like [`TokioRuntime::run`], but returns an error if the operating system refuses something at the
    /// start.
    pub fn try_run<T, F: Future<Output = T>>(options: RuntimeOptions, main: impl FnOnce(Rt) -> F) -> io::Result<T> {
        let mut result = None;
        let slot = &mut result;
        Self::run_boxed(options, Box::new(|rt| Box::pin(async move { *slot = Some(main(rt).await) })))?;
        Ok(result.expect("`main` has ended"))
    }

    /// The work of [`TokioRuntime::try_run`]. It has no type parameters, so it is compiled once and not for each
    /// caller.
    fn run_boxed(options: RuntimeOptions, main: BoxedMain<'_>) -> io::Result<()> {
        let count = match options.reactors {
            0 => thread::available_parallelism().map_or(1, usize::from),
            count => count,
        };
        let loops = (0..count).map(|_| event_loop()).collect::<io::Result<Vec<_>>>()?;
        let world = Arc::new(TokioRuntime {
            started: Instant::now(),
            random: Mutex::new(random::seeded()?),
            reactors: loops.iter().map(|one| one.handle().clone()).collect(),
            workers: Workers::default(),
            pins: pins::Pins::default(),
            source: options.source,
            tls_client: OnceLock::new(),
        });

        let mut loops = loops.into_iter();
        let first = loops.next().expect("there is at least one reactor");
        let mut others = OtherReactors::default();
        for (number, event_loop) in (1..).zip(loops) {
            others.start(number, event_loop)?;
        }
        first.block_on(main(world.clone()));
        others.stop();
        drop(first);
        world.workers.stop();
        Ok(())
    }
}

/// Makes the future that runs on the first reactor.
type BoxedMain<'a> = Box<dyn FnOnce(Rt) -> Pin<Box<dyn Future<Output = ()> + 'a>> + 'a>;

fn event_loop() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().max_blocking_threads(LOOKUP_THREADS_MAX).build()
}

/// The reactors besides the first one: threads that run an event loop until they are stopped.
#[derive(Default)]
struct OtherReactors {
    threads: Vec<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

impl OtherReactors {
    fn start(&mut self, number: usize, event_loop: Runtime) -> io::Result<()> {
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = thread::Builder::new().name(format!("reactor-{number}")).spawn(move || {
            // Ends when the sender is dropped. Then the event loop is dropped, with all its tasks.
            let _ = event_loop.block_on(stopped);
        })?;
        self.threads.push((stop, thread));
        Ok(())
    }

    fn stop(&mut self) {
        let threads: Vec<_> = self.threads.drain(..).map(|(stop, thread)| (drop(stop), thread).1).collect();
        for thread in threads {
            // The thread may have panicked while it dropped a task. The panic hook has reported that, and the other
            // threads must still end.
            let _ = thread.join();
        }
    }
}

impl Drop for OtherReactors {
    fn drop(&mut self) {
        self.stop();
    }
}
