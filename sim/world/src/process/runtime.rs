//! The runtime of one simulated process: its machine's clock, disk and network card, and its tasks. It implements the
//! traits through which a member uses its surroundings.
//!
//! A process is one start of a member or of a client. Its tasks live on a madsim node of their own, so a kill ends all
//! of them. A worker is a task that takes jobs in order. It runs a job at once, sleeps as long as the job's disk calls
//! and its work take, and reports the result only then. On a busy processor jobs take longer, and so does a task that yields.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use madsim::runtime::NodeHandle;
use quorate_runtime::BoxFuture;
use quorate_runtime::clock::{Clock, MonoTime, WallTime};
use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};
use quorate_runtime::net::{Address, BoxStream, ListenOptions, Listener, Net, SrvRecord, TlsClient};
use quorate_runtime::random::Random;
use quorate_runtime::spawn::{Completion, Spawn, Worker, yield_once};

use crate::clock::{self, MachineClock, SimTime, Sleep};
use crate::disk::{ProcessDisk, SimDisk};
use crate::lock;
use crate::net::{MachineId, SimNet};
use crate::process::reactors::{self, Reactors};
use crate::process::wakes::{self, WakeOrder};
use crate::process::whose;
use crate::rng::Rng;
use crate::trace::{Trace, TraceEvent};

/// The world as one process sees it.
#[derive(Clone)]
pub struct SimRuntime {
    /// The machine that the process runs on.
    pub machine: MachineId,
    /// The madsim node of its tasks.
    pub node: NodeHandle,
    /// The machine's clock.
    pub clock: Arc<MachineClock>,
    /// The machine's disk.
    pub disk: ProcessDisk,
    /// The network.
    pub net: Arc<SimNet>,
    /// Makes the process's TLS connections, once it is set.
    pub tls: OnceLock<Arc<dyn TlsClient>>,
    /// True for a client in a run with TLS. All its connections then use TLS.
    pub secures_all: bool,
    /// The order in which its tasks are woken.
    pub wakes: Arc<WakeOrder>,
    /// Its source of random numbers.
    pub rng: Arc<Mutex<Rng>>,
    /// The trace, which records every random number that the process draws.
    pub trace: Trace,
    /// The reactors of the process.
    pub reactors: Reactors,
    /// How busy its processor is, in percent.
    pub busy_percent: u64,
    /// True for a look from outside the run, in which no time passes: its workers run each job at once.
    pub is_timeless: bool,
}

impl SimRuntime {
    /// Begins a process on `disk`, with a right clock and one idle processor. `name` chooses its random numbers.
    pub fn new(world: &crate::World, machine: MachineId, name: &str, disk: &Arc<SimDisk>) -> Self {
        Self {
            machine,
            node: world.new_node(name),
            clock: Arc::new(MachineClock::new(Duration::from_secs(1))),
            disk: disk.begin_process(),
            net: Arc::clone(&world.net),
            tls: OnceLock::new(),
            secures_all: false,
            is_timeless: false,
            wakes: Arc::clone(&world.wakes),
            rng: Arc::new(Mutex::new(world.rng(name))),
            trace: world.trace.clone(),
            reactors: Reactors::new(1),
            busy_percent: 0,
        }
    }
}

/// Draws how long other work occupies the processor now.
fn busy_for(wakes: &WakeOrder, rng: &Mutex<Rng>, busy_percent: u64) -> Duration {
    // A processor that is never busy draws nothing, so that runs without this fault keep their random numbers.
    if busy_percent == 0 || wakes.is_idle() {
        return Duration::ZERO;
    }
    let mut rng = lock(rng);
    if !rng.percent(busy_percent) {
        return Duration::ZERO;
    }
    wakes::busy_for(&mut rng)
}

impl Clock for SimRuntime {
    fn mono_now(&self) -> MonoTime {
        // A job runs at once, but must see the time of its disk calls pass: it may limit its own duration.
        self.clock.mono_at(self.disk.machine_disk().time_in_job().max(clock::now()))
    }

    fn wall_now(&self) -> WallTime {
        self.clock.wall_now()
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        Box::pin(Sleep::by_machine(Arc::clone(&self.clock), deadline))
    }
}

impl Spawn for SimRuntime {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.start(Box::pin(self.reactors.place(self.current_reactor(), task)));
    }

    fn reactor_count(&self) -> usize {
        self.reactors.count()
    }

    fn current_reactor(&self) -> usize {
        reactors::current().filter(|_| whose::machine() == Some(self.machine)).unwrap_or(0)
    }

    fn spawn_on(&self, reactor: usize, start: Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>) {
        self.start(Box::pin(self.reactors.place(reactor, Box::pin(async move { start().await }))));
    }

    fn spawn_apart(&self, _name: &str, start: quorate_runtime::spawn::MakeTask) {
        madsim::task::spawn_local(async { start().await });
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        let busy = busy_for(&self.wakes, &self.rng, self.busy_percent);
        Box::pin(async move {
            if busy.is_zero() {
                yield_once().await;
            } else {
                clock::sleep(busy).await;
            }
        })
    }

    fn worker(&self, _name: &str) -> Arc<dyn Worker> {
        if self.is_timeless {
            return Arc::new(TimelessWorker);
        }
        let queue = Arc::new(JobQueue::default());
        let (wakes, rng, busy_percent) = (Arc::clone(&self.wakes), Arc::clone(&self.rng), self.busy_percent);
        let other_work = move || busy_for(&wakes, &rng, busy_percent);
        self.start(Box::pin(work(Arc::clone(&queue), Arc::clone(self.disk.machine_disk()), other_work)));
        Arc::new(SimWorker { queue, disk: Arc::clone(self.disk.machine_disk()) })
    }
}

type WorkerJob = Box<dyn FnOnce() -> Completion + Send>;

#[derive(Default)]
struct JobQueue {
    state: Mutex<JobQueueState>,
}

#[derive(Default)]
struct JobQueueState {
    /// Each job with the time at which it was submitted. Inside another job, that is later than the true time.
    jobs: VecDeque<(SimTime, WorkerJob)>,
    waiter: Option<Waker>,
    closed: bool,
}

struct TimelessWorker;

impl Worker for TimelessWorker {
    fn submit(&self, job: WorkerJob) {
        job()();
    }
}

struct SimWorker {
    queue: Arc<JobQueue>,
    disk: Arc<SimDisk>,
}

impl Worker for SimWorker {
    fn submit(&self, job: WorkerJob) {
        let (at, mut state) = (self.disk.time_in_job(), lock(&self.queue.state));
        state.jobs.push_back((at, job));
        if let Some(waiter) = state.waiter.take() {
            waiter.wake();
        }
    }
}

impl Drop for SimWorker {
    fn drop(&mut self) {
        let mut state = lock(&self.queue.state);
        state.closed = true;
        if let Some(waiter) = state.waiter.take() {
            waiter.wake();
        }
    }
}

/// Drops the waiting jobs, and the channels that they hold, when a killed process's worker is dropped.
struct DropJobs(Arc<JobQueue>);

impl Drop for DropJobs {
    fn drop(&mut self) {
        let jobs = std::mem::take(&mut lock(&self.0.state).jobs);
        drop(jobs);
    }
}

/// How often a long job checks whether the speed of the disk has changed.
const SPEED_CHECK: Duration = Duration::from_millis(500);

/// Sleeps for the duration of a job, which is `left` at the present speed of `disk`. If the speed changes, so does the
/// time for the rest of the job.
async fn sleep_at_the_speed_of(disk: &SimDisk, mut left: Duration) {
    let mut slowness_percent = disk.slowness_percent();
    while left > SPEED_CHECK {
        clock::sleep(SPEED_CHECK).await;
        let now_percent = disk.slowness_percent();
        left = (left - SPEED_CHECK) * now_percent as u32 / slowness_percent as u32;
        slowness_percent = now_percent;
    }
    clock::sleep(left).await;
}

async fn work(queue: Arc<JobQueue>, disk: Arc<SimDisk>, other_work: impl Fn() -> Duration) {
    let queue = DropJobs(queue);
    loop {
        let next = poll_fn(|context| {
            let mut state = lock(&queue.0.state);
            match state.jobs.pop_front() {
                Some(job) => Poll::Ready(Some(job)),
                None if state.closed => Poll::Ready(None),
                None => {
                    state.waiter = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        });
        let Some((submitted_at, job)) = next.await else { return };
        clock::sleep_until(submitted_at).await;
        disk.begin_job();
        quorate_runtime::work::take();
        let report = job();
        let takes = disk.end_job() + quorate_runtime::work::take() + other_work();
        sleep_at_the_speed_of(&disk, takes).await;
        report();
    }
}

impl Disk for SimRuntime {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.disk.open_with(path, mode, self.net.descriptor(self.machine)?)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.disk.metadata(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.disk.exchange(one, other)
    }

    fn leads_elsewhere(&self, path: &Path) -> io::Result<bool> {
        self.disk.leads_elsewhere(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space_bytes(path)
    }

    fn volume_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.volume_bytes(path)
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.disk.lock_exclusive(path)
    }
}

impl SimRuntime {
    fn start(&self, task: BoxFuture<'static, ()>) {
        self.node.spawn(self.wakes.wrap(self.machine, whose::of(self.machine, task)));
    }

    async fn secure(&self, stream: BoxStream, server_name: String) -> io::Result<BoxStream> {
        let client = self.tls.get().ok_or_else(|| io::Error::other("this process has no settings for TLS"))?;
        client.secure(stream, server_name).await
    }
}

/// The host for which the certificate of the server at `address` must be valid.
fn host_of(address: &Address) -> String {
    match address {
        Address::Tcp(address) => address.ip().to_string(),
        Address::Unix(path) => path.display().to_string(),
    }
}

impl Net for SimRuntime {
    fn listen(&self, address: Address, options: ListenOptions) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { self.net.listen(self.machine, address, options) })
    }

    fn connect(&self, address: Address) -> BoxFuture<'_, io::Result<BoxStream>> {
        let connecting = Arc::clone(&self.net).connect(self.machine, address.clone());
        if !self.secures_all {
            return Box::pin(connecting);
        }
        Box::pin(async move { self.secure(connecting.await?, host_of(&address)).await })
    }

    fn connect_secure(&self, address: Address, server_name: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        let connecting = Arc::clone(&self.net).connect(self.machine, address);
        Box::pin(async move { self.secure(connecting.await?, server_name).await })
    }

    fn set_tls_client(&self, client: Arc<dyn TlsClient>) {
        // Only the first call counts.
        let _ = self.tls.set(client);
    }

    fn lookup_host(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            let addresses = self.net.lookup(&host)?;
            Ok(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect())
        })
    }

    fn lookup_srv(&self, name: String) -> BoxFuture<'_, io::Result<Vec<SrvRecord>>> {
        Box::pin(async move {
            Err(io::Error::new(io::ErrorKind::NotFound, format!("no service records for {name:?} in this simulation")))
        })
    }
}

impl Random for SimRuntime {
    fn fill_random(&self, buffer: &mut [u8]) {
        lock(&self.rng).fill(buffer);
        self.trace.note(TraceEvent::Random, &[self.machine], buffer);
    }
}
