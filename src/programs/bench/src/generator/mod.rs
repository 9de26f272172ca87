//! The load generator: many clients on a few connections and a few threads.
//!
//! 1. [`run`] starts `threads` reactors. A reactor is a thread with an event loop. It has its share of the connections,
//!    and one task for each client. A call runs in its client's task.
//! 2. When all are connected, the clients start together. After the warm-up the measurement begins: the latency of each
//!    operation that *ends* within it is recorded, in one histogram for each reactor. The calling thread is the
//!    monitor: it switches the phases, measures the server process and draws the progress bar.
//! 3. At the end each client finishes its current operation. A call that has no response after [`STOP_GRACE`] is an
//!    error.
//!
//! If the server refuses an operation, the error is counted and the client goes on. A broken connection ends the run
//! with an error, because results with fewer connections would not be comparable.

pub mod grpc;
pub mod http;
pub mod nodes;
mod pace;
pub mod pod;
pub mod values;
pub mod workload;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Barrier, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use hdrhistogram::Histogram;

use self::grpc::{CallError, Channel, DialTarget, Login};
use self::pace::{FineTimer, Pace};
use self::values::Values;
use self::workload::{KeyOrder, KeySpace, LoadClient, Workload};
use crate::interrupt;
use crate::process::{self, UsageMeter};
use crate::progress::RunProgress;
use crate::report::{self, LatencySummary, RunResult, ServerUse};
use crate::tls::SecureClient;

/// How often the monitor reads the counters.
const MONITOR_INTERVAL: Duration = Duration::from_millis(20);

/// Longest time that calls in flight may take once the measurement is over.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// Longer latencies are recorded as this value.
const LATENCY_NANOS_MAX: u64 = 600_000_000_000;

/// Everything that defines a run of the load generator.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    /// The servers; connections are spread over them.
    pub endpoints: Vec<SocketAddr>,
    /// Makes connections with TLS; `None` for plain TCP.
    pub tls: Option<SecureClient>,
    /// The user in whose name all calls are made; `None` for calls without a login.
    pub login: Option<Login>,
    /// What each client does.
    pub workload: Workload,
    /// The keys that the clients use.
    pub keys: KeySpace,
    /// The values in puts.
    pub values: Values,
    /// Number of clients, each with one operation in flight.
    pub clients: usize,
    /// Number of HTTP/2 connections; at most as many as clients.
    pub connections: usize,
    /// Number of reactors; at most as many as connections.
    pub threads: usize,
    /// Operations per second in an open loop; `None` for a closed loop.
    pub rate_hz: Option<f64>,
    /// When the run ends.
    pub extent: Extent,
    /// Seed of all random choices.
    pub seed: u64,
    /// Processes of the servers. Their CPU time and memory are added up and reported.
    pub server_pids: Vec<u32>,
    /// Whether to show a progress bar, if stderr is a terminal.
    pub progress: bool,
}

impl LoadSpec {
    /// A load that puts the keys from number `from` on, each once, with `batch` puts in a request.
    pub fn in_batches(&self, batch: u64, from: u64) -> Self {
        let extent = Extent::Operations((self.keys.count - from).div_ceil(batch));
        Self { workload: Workload::Load { batch, order: KeyOrder::Random, from }, extent, ..self.clone() }
    }
}

/// The length of a run.
#[derive(Clone, Debug)]
pub enum Extent {
    /// Measures for the time `measure`, after the time `warm_up`.
    Time {
        /// Length of the load before the measurement.
        warm_up: Duration,
        /// Length of the measurement.
        measure: Duration,
    },
    /// Measures until `done` is set.
    Until {
        /// Set by the caller, from another thread.
        done: Arc<AtomicBool>,
    },
    /// Measures this many operations, from the first one on.
    Operations(u64),
}

/// The phase of a run. It only moves forward.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
enum Phase {
    WarmUp,
    Measure,
    Stop,
}

/// State that all reactors of a run share.
struct RunState {
    spec: LoadSpec,
    phase: AtomicU8,
    /// The number of operations that each lane has begun. Lane `n` of `N` has the operations `n`, `n + N`, and so on.
    begun: Vec<AtomicU64>,
    /// Set once all reactors are connected; clients wait for it.
    pace: OnceLock<Pace>,
    connected: Barrier,
}

impl RunState {
    fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::Relaxed);
    }

    fn is_in(&self, phase: Phase) -> bool {
        self.phase.load(Ordering::Relaxed) == phase as u8
    }

    /// Takes the number of the next operation. `None` once the run is over.
    fn take_turn(&self, connection: usize) -> Option<u64> {
        if self.is_in(Phase::Stop) {
            return None;
        }
        let (lanes, lane) = (self.begun.len(), connection % self.begun.len());
        let turn = self.begun[lane].fetch_add(1, Ordering::Relaxed) * lanes as u64 + lane as u64;
        match self.spec.extent {
            Extent::Operations(total) if turn >= total => None,
            _ => Some(turn),
        }
    }
}

/// What the clients of one reactor measured.
struct ClientStats {
    latencies_nanos: Histogram<u64>,
    refused: BTreeMap<String, u64>,
    conflicts: u64,
}

/// The monitor's handle of a reactor.
struct ReactorHandle {
    stats: Arc<Mutex<ClientStats>>,
    /// Number of operations that have ended, in any phase.
    ended: Arc<AtomicU64>,
    /// Returns the time at which the reactor's last client ended.
    thread: thread::JoinHandle<anyhow::Result<Instant>>,
}

fn lock(stats: &Mutex<ClientStats>) -> std::sync::MutexGuard<'_, ClientStats> {
    stats.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Performs the run that `spec` describes, and returns its result.
pub fn run(spec: &LoadSpec) -> anyhow::Result<RunResult> {
    ensure!(!spec.endpoints.is_empty(), "no endpoint to connect to");
    ensure!(
        spec.clients >= 1 && spec.connections >= 1 && spec.threads >= 1,
        "clients, connections, threads: at least 1"
    );
    ensure!(spec.keys.count >= 1, "the key space has no key");
    let connections = spec.connections.min(spec.clients);
    let threads = spec.threads.min(connections);
    // An API server keeps to its member. With one lane, the calls of a stalled member would go to the others, and look fast.
    let lanes = if spec.workload == Workload::Nodes { connections } else { 1 };
    let run = Arc::new(RunState {
        spec: spec.clone(),
        phase: AtomicU8::new(match spec.extent {
            Extent::Time { .. } => Phase::WarmUp as u8,
            Extent::Until { .. } | Extent::Operations(_) => Phase::Measure as u8,
        }),
        begun: (0..lanes).map(|_| AtomicU64::new(0)).collect(),
        pace: OnceLock::new(),
        connected: Barrier::new(threads + 1),
    });
    let mut reactors = Vec::with_capacity(threads);
    for number in 0..threads {
        // Connection c serves the clients c, c + connections, and so on. It lives on reactor c % threads.
        let connections_here: Vec<Vec<usize>> = (number..connections)
            .step_by(threads)
            .map(|connection| (connection..spec.clients).step_by(connections).collect())
            .collect();
        reactors.push(ReactorHandle::start(run.clone(), number, threads, connections_here)?);
    }
    // A reactor that failed to connect passes the barrier, too, and ends with its error.
    run.connected.wait();
    let Measurement { begin, end, server, generator_cpu } = monitor(&run, &reactors)?;
    let mut last_ended = begin;
    let mut latencies = new_histogram();
    let mut refused = BTreeMap::new();
    let mut conflicts = 0;
    for reactor in reactors {
        let ended = reactor.thread.join().map_err(|_| anyhow!("a generator thread panicked"))??;
        last_ended = last_ended.max(ended);
        let stats = lock(&reactor.stats);
        latencies.add(&stats.latencies_nanos).context("merging histograms of one range")?;
        for (error, count) in &stats.refused {
            *refused.entry(error.clone()).or_default() += count;
        }
        conflicts += stats.conflicts;
    }
    let elapsed = match spec.extent {
        Extent::Time { .. } | Extent::Until { .. } => end - begin,
        Extent::Operations(_) => last_ended - begin,
    };
    let operations = match spec.workload {
        Workload::Load { from, .. } => spec.keys.count - from,
        Workload::V2Load => spec.keys.count,
        Workload::Watch { watchers } | Workload::SocketWatch { watchers } => latencies.len() * watchers,
        _ => latencies.len(),
    };
    let per_second = operations as f64 / elapsed.as_secs_f64();
    let per_operation_micros = |cpu: Duration| cpu.as_secs_f64() * 1e6 / (operations.max(1) as f64);
    Ok(RunResult {
        workload: spec.workload.name().to_owned(),
        clients: spec.clients,
        connections,
        rate_hz: spec.rate_hz,
        elapsed_secs: elapsed.as_secs_f64(),
        operations,
        per_second,
        latency: LatencySummary::of(&latencies),
        refused,
        conflicts,
        generator_cpu_us_per_op: per_operation_micros(generator_cpu),
        is_generator_the_limit: report::is_generator_the_limit(
            per_second,
            per_operation_micros(generator_cpu),
            threads,
        ),
        server: server.map(|(cpu, memory)| ServerUse {
            cpu_us_per_op: per_operation_micros(cpu),
            cpu_secs: cpu.as_secs_f64(),
            memory,
        }),
    })
}

/// Fails if the server refused a request.
pub fn all_accepted(load: &RunResult) -> anyhow::Result<()> {
    ensure!(load.refused.is_empty(), "the server refused requests: {:?}", load.refused);
    Ok(())
}

/// Performs a run, and fails if the server refuses a request.
pub fn run_accepted(spec: &LoadSpec) -> anyhow::Result<RunResult> {
    let run = run(spec)?;
    all_accepted(&run)?;
    Ok(run)
}

/// Runs the load `spec` for as long as `work` takes, and returns the results of both.
pub fn run_during<T>(spec: &LoadSpec, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(RunResult, T)> {
    let done = Arc::new(AtomicBool::new(false));
    let spec = LoadSpec { extent: Extent::Until { done: Arc::clone(&done) }, ..spec.clone() };
    let load = thread::Builder::new().name("monitor".to_owned()).spawn(move || run(&spec))?;
    let worked = work();
    done.store(true, Ordering::Relaxed);
    Ok((load.join().map_err(|_| anyhow!("the load generator panicked"))??, worked?))
}

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("1 to 600e9 with 3 digits is a valid range")
}

impl ReactorHandle {
    fn start(
        run: Arc<RunState>,
        number: usize,
        reactors: usize,
        connections: Vec<Vec<usize>>,
    ) -> anyhow::Result<ReactorHandle> {
        let stats = Arc::new(Mutex::new(ClientStats {
            latencies_nanos: new_histogram(),
            refused: BTreeMap::new(),
            conflicts: 0,
        }));
        let ended = Arc::new(AtomicU64::new(0));
        let reactor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let work = work(run, stats.clone(), ended.clone(), number, reactors, connections);
        let thread = thread::Builder::new().name(format!("clients-{number}")).spawn(move || reactor.block_on(work))?;
        Ok(ReactorHandle { stats, ended, thread })
    }
}

/// The main task of a reactor: connects, starts the clients, and waits for them.
async fn work(
    run: Arc<RunState>,
    stats: Arc<Mutex<ClientStats>>,
    ended: Arc<AtomicU64>,
    number: usize,
    reactors: usize,
    connections: Vec<Vec<usize>>,
) -> anyhow::Result<Instant> {
    let mut clients = Vec::new();
    let connected = async {
        for (index, client_numbers) in connections.into_iter().enumerate() {
            let connection_number = number + index * reactors;
            let place = connection_number % run.spec.endpoints.len();
            let address = run.spec.endpoints[place];
            let tls = run.spec.tls.as_ref().map(|tls| (Arc::clone(&tls.client), tls.hosts[place].clone()));
            let mut channel = Channel::connect(DialTarget { address, tls }).await?;
            if let Some(login) = &run.spec.login {
                channel.log_in(login).await?;
            }
            for client_number in client_numbers {
                let LoadSpec { workload, keys, values, seed, .. } = &run.spec;
                let stream = u64::try_from(client_number)?;
                let client = LoadClient::start(*workload, keys, values, *seed, stream, channel.clone()).await?;
                clients.push((connection_number, client));
            }
        }
        anyhow::Ok(())
    }
    .await;
    run.connected.wait();
    connected?;
    // The monitor sets the pace right after the barrier opens.
    let pace = loop {
        match run.pace.get() {
            Some(pace) => break *pace,
            None => tokio::task::yield_now().await,
        }
    };
    let tasks: Vec<_> = clients
        .into_iter()
        .map(|client| tokio::spawn(live(run.clone(), stats.clone(), ended.clone(), pace, client)))
        .collect();
    for task in tasks {
        if let Err(error) = task.await.context("a client panicked")? {
            run.enter(Phase::Stop);
            return Err(error);
        }
    }
    Ok(Instant::now())
}

/// The task of one client: performs operations until the run is over.
async fn live(
    run: Arc<RunState>,
    stats: Arc<Mutex<ClientStats>>,
    ended: Arc<AtomicU64>,
    pace: Pace,
    (connection, mut client): (usize, LoadClient),
) -> anyhow::Result<()> {
    let mut timer = FineTimer::new()?;
    while let Some(turn) = run.take_turn(connection) {
        let start = match pace.due(turn) {
            Some(due) => {
                timer.sleep_until(due).await?;
                due
            }
            None => Instant::now(),
        };
        let result = client.operate(turn).await;
        let latency = start.elapsed();
        ended.fetch_add(1, Ordering::Relaxed);
        match result {
            Ok(()) if run.is_in(Phase::Measure) => {
                lock(&stats).latencies_nanos.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
            }
            Ok(()) => {}
            Err(error @ CallError::Refused { .. }) => {
                *lock(&stats).refused.entry(error.to_string()).or_default() += 1;
            }
            Err(error @ CallError::Broken(_)) => return Err(error.into()),
        }
    }
    lock(&stats).conflicts += client.conflicts;
    Ok(())
}

/// What the monitor measured between `begin` and `end`.
struct Measurement {
    begin: Instant,
    end: Instant,
    /// CPU time and highest memory of the servers.
    server: Option<(Duration, process::Memory)>,
    /// CPU time of this process.
    generator_cpu: Duration,
}

/// Starts the clients, switches the phases, and measures until the run is over.
fn monitor(run: &RunState, reactors: &[ReactorHandle]) -> anyhow::Result<Measurement> {
    let spec = &run.spec;
    let progress = RunProgress::new(spec.progress, spec.workload.name(), spec.extent.clone());
    let started = Instant::now();
    let look = || -> anyhow::Result<()> {
        thread::sleep(MONITOR_INTERVAL);
        interrupt::check()?;
        progress.show(started.elapsed(), reactors.iter().map(|reactor| reactor.ended.load(Ordering::Relaxed)).sum());
        Ok(())
    };
    let all_ended = || reactors.iter().all(|reactor| reactor.thread.is_finished());
    let watched = Some(spec.server_pids.as_slice()).filter(|pids| !pids.is_empty());
    let watch_server = || watched.map(UsageMeter::start).transpose();

    let (mut server, generator, begin);
    match spec.extent {
        Extent::Time { warm_up, .. } => {
            run.pace.get_or_init(|| Pace::new(Instant::now(), spec.rate_hz));
            while started.elapsed() < warm_up && !all_ended() {
                look()?;
            }
            server = watch_server()?;
            generator = UsageMeter::start(&[std::process::id()])?;
            begin = Instant::now();
            run.enter(Phase::Measure);
        }
        Extent::Until { .. } | Extent::Operations(_) => {
            server = watch_server()?;
            generator = UsageMeter::start(&[std::process::id()])?;
            begin = Instant::now();
            run.pace.get_or_init(|| Pace::new(begin, spec.rate_hz));
        }
    }
    let measuring = || match &spec.extent {
        Extent::Time { measure, .. } => begin.elapsed() < *measure,
        Extent::Until { done } => !done.load(Ordering::Relaxed),
        Extent::Operations(_) => true,
    };
    while measuring() && !all_ended() {
        look()?;
        if let Some(server) = &mut server {
            server.sample()?;
        }
    }
    let end = Instant::now();
    run.enter(Phase::Stop);
    let server = server.map(UsageMeter::finish).transpose()?;
    let generator_cpu = generator.finish()?.0;
    progress.finish();
    while !all_ended() {
        interrupt::check()?;
        if end.elapsed() > STOP_GRACE {
            bail!("some calls had no response {} s after the end of the measurement", STOP_GRACE.as_secs());
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(Measurement { begin, end, server, generator_cpu })
}
