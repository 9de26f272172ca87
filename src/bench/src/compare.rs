//! The rows of `quorate-bench compare`: throughput, latency and memory of quorate, the reference servers and etcd.
//!
//! A server is filled with keys, and then runs one workload after the other. With `--members` above 1, the clients' connections
//! are spread over the members, and only puts and gets are measured.
//!
//! Servers are filled with plain puts. Transactions of 100 puts halve the speed of later reads on etcd 3.4, and that
//! would be unfair: etcd keeps the last 100,000 entries in memory, however large they are, and each read copies a
//! buffer as long as the largest batch so far.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};

use crate::driver::ServerKind::{Echo, Floor};
use crate::driver::figure::Goal::{self, MoreAtMost, RatioAtLeast, RatioAtMost, TimesAtLeast, TimesAtMost};
use crate::driver::figure::Other::{Own, Server};
use crate::driver::figure::{Better, Outcome};
use crate::driver::{self, DriverOptions, Row, ServerSetup, Trial};
use crate::generator::grpc::{Channel, DialTarget, Login, Rpc};
use crate::generator::values::Values;
use crate::generator::workload::Workload;
use crate::generator::{self, Extent, LoadSpec, run_accepted};
use crate::process::UsageMeter;
use crate::report::mebibytes;
use crate::{calls, interrupt};

/// Clients and connections of the workloads that show whether all clients are served in turn.
const CROWD: (usize, usize) = (1000, 100);

/// Clients and connections of the workload `connect`. Each client opens one connection at a time.
const CONNECTING: (usize, usize) = (10, 10);

/// Keys in one answer of the workload `scan`.
const SCAN_LIMIT: i64 = 100;

/// How long the memory of a restarted server is measured after its first answer.
const AFTER_RESTART: Duration = Duration::from_millis(500);

/// The goals for a single member, by the name of their figure.
const GOALS: &[(&str, Goal)] = &[
    ("put: calls a second", TimesAtLeast(0.75, Server(Floor))),
    ("put: calls a second", RatioAtLeast(1.3)),
    ("put: CPU time, µs", MoreAtMost(13.0, Server(Floor))),
    ("get: calls a second", TimesAtLeast(0.75, Server(Echo))),
    ("get: calls a second", RatioAtLeast(2.5)),
    ("cas: calls a second", RatioAtLeast(4.0)),
    ("scan: calls a second", RatioAtLeast(20.0)),
    ("put-one-client: p50, µs", MoreAtMost(50.0, Server(Floor))),
    ("put-one-client: p50, µs", RatioAtMost(0.85)),
    // Fairness: if clients are served in turn, the slowest wait hardly longer than the average.
    ("put-crowd: p99, µs", TimesAtMost(3.0, Own("put-crowd: mean, µs"))),
    ("get-crowd: p99, µs", TimesAtMost(3.0, Own("get-crowd: mean, µs"))),
    ("put-secure: calls a second", TimesAtLeast(0.6, Own("put: calls a second"))),
    ("put-secure: calls a second", RatioAtLeast(2.0)),
    ("put-secure: CPU time, µs", RatioAtMost(0.5)),
    ("connect-secure: CPU time, µs", RatioAtMost(0.5)),
    ("v2-put: calls a second", RatioAtLeast(2.0)),
    ("v2-get: calls a second", RatioAtLeast(3.0)),
];

/// The goals for a cluster. Its CPU time is that of all members.
const CLUSTER_GOALS: &[(&str, Goal)] = &[
    ("put: calls a second", RatioAtLeast(2.2)),
    ("put: CPU time, µs", RatioAtMost(0.45)),
    ("get: calls a second", RatioAtLeast(2.5)),
];

/// The load of `compare` and `catch-up`.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// The length of each measurement.
    pub extent: Extent,
    pub clients: usize,
    pub connections: usize,
    pub key_count: u64,
    pub values: Values,
}

/// Options of `quorate-bench compare`.
#[derive(Clone, Debug)]
pub struct CompareOptions {
    pub driver: DriverOptions,
    pub load: LoadOptions,
    /// The etcd with which the v2 API is measured; `None` leaves that API out.
    pub etcd_v2: Option<PathBuf>,
    /// Number of keys in the rows about memory; 0 leaves them out.
    pub memory_key_count: u64,
    pub memory_rounds: usize,
}

/// The name of a measurement, what the clients do, and the numbers of clients and connections if they are not the usual ones.
type Plan = (&'static str, Workload, Option<(usize, usize)>);

/// Measures all servers and prints the result.
pub fn run(options: &CompareOptions) -> anyhow::Result<()> {
    let CompareOptions { driver, load, .. } = options;
    let v2_setup = options.etcd_v2.clone().map(|etcd| ServerSetup { has_v2: true, etcd, ..driver.setup.clone() });
    let mut rows = Vec::new();
    if driver.setup.members > 1 {
        rows.push(driver.row("cluster", "several members", |trial| plain(trial, load)));
    } else {
        rows.push(Row { is_for: |_| true, ..driver.row("plain", "one member", |trial| plain(trial, load)) });
        rows.push(Row { has_tls: true, ..driver.row("secure", "TLS and users", |trial| secure(trial, load)) });
        let v2 = driver.row("v2", "the v2 API", |trial| v2(trial, load));
        rows.extend(v2_setup.clone().map(|setup| Row { setup, ..v2 }));
        if options.memory_key_count > 0 {
            let (row, rounds) =
                (|name, title| driver.row(name, title, |trial| memory(trial, options)), options.memory_rounds);
            rows.push(Row { rounds, ..row("memory", "many keys, and a restart") });
            // The memory for v2 keys hardly varies.
            rows.extend(v2_setup.map(|setup| Row { setup, rounds: rounds.min(1), ..row("memory-v2", "many v2 keys") }));
        }
    }
    driver::measure(driver, &rows)?.publish("compare", driver)
}

impl LoadOptions {
    /// A load that puts `count` keys, each once. They are v2 keys if the setup says so.
    pub fn fill(&self, trial: &Trial<'_>, count: u64) -> LoadSpec {
        let load = trial.load(count, &self.values);
        let workload = if trial.setup.has_v2 { Workload::V2Load } else { load.workload };
        LoadSpec { workload, clients: self.clients, connections: self.connections, ..load }
    }
}

fn plain(trial: &Trial<'_>, load: &LoadOptions) -> anyhow::Result<Outcome> {
    let mut plans = vec![("put", Workload::Put, None), ("get", Workload::Get, None)];
    if trial.setup.members == 1 {
        plans.push(("serializable-get", Workload::SerializableGet, None));
        if trial.kind.stores() {
            plans.extend([
                ("scan", Workload::Scan { limit: SCAN_LIMIT }, None),
                ("cas", Workload::CompareAndPut, None),
                ("txn", Workload::Txn, None),
                ("put-crowd", Workload::Put, Some(CROWD)),
                ("get-crowd", Workload::Get, Some(CROWD)),
            ]);
        }
        plans.push(("put-one-client", Workload::Put, Some((1, 1))));
    }
    fill_and_run(trial, load, None, &plans)
}

/// Clients have no certificate, and do not verify the server's: verifying is work for the client, and the measurement is about
/// the server. Sessions are never resumed, as in Go's clients.
fn secure(trial: &Trial<'_>, load: &LoadOptions) -> anyhow::Result<Outcome> {
    let login = Login { name: "root".to_owned(), password: "root".to_owned() };
    let enabling = enable_authentication(trial.setup.endpoint(trial.address()), login.clone());
    calls::block_on(calls::SHORT, enabling).context("cannot enable authentication")?;
    let plans = [
        ("put-secure", Workload::Put, None),
        ("get-secure", Workload::Get, None),
        ("connect-secure", Workload::Connect, Some(CONNECTING)),
    ];
    fill_and_run(trial, load, Some(login), &plans)
}

async fn enable_authentication(endpoint: DialTarget, Login { name, password }: Login) -> anyhow::Result<()> {
    let mut channel = Channel::connect(endpoint).await?;
    channel.call(Rpc::UserAdd, &AuthUserAddRequest { name: name.clone(), password, ..Default::default() }).await?;
    channel.call(Rpc::UserGrantRole, &AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    channel.call(Rpc::AuthEnable, &AuthEnableRequest::default()).await?;
    Ok(())
}

/// etcd serves this API up to version 3.5. Gets read the member's own state, as clients of this API usually do.
fn v2(trial: &Trial<'_>, load: &LoadOptions) -> anyhow::Result<Outcome> {
    fill_and_run(trial, load, None, &[("v2-put", Workload::V2Put, None), ("v2-get", Workload::V2Get, None)])
}

fn fill_and_run(
    trial: &Trial<'_>,
    load: &LoadOptions,
    login: Option<Login>,
    plans: &[Plan],
) -> anyhow::Result<Outcome> {
    let fill = LoadSpec { login, ..load.fill(trial, load.key_count) };
    run_accepted(&fill)?;
    let goals = if trial.setup.members > 1 { CLUSTER_GOALS } else { GOALS };
    let mut outcome = Outcome::default();
    for &(name, workload, crowd) in plans {
        let (clients, connections) = crowd.unwrap_or((load.clients, load.connections));
        let run =
            generator::run(&LoadSpec { workload, extent: load.extent.clone(), clients, connections, ..fill.clone() })?;
        outcome = outcome.with_run(name, &run);
        for (figure, value, better) in [
            ("calls a second", Some(run.per_second), Better::Higher),
            ("mean, µs", (crowd == Some(CROWD)).then_some(run.latency.mean_us), Better::Lower),
            ("p50, µs", Some(run.latency.p50_us), Better::Lower),
            ("p99, µs", Some(run.latency.p99_us), Better::Lower),
            ("CPU time, µs", run.server_cpu_us_per_op(), Better::Lower),
        ] {
            let figure = format!("{name}: {figure}");
            let goals = goals.iter().filter(|(of, _)| *of == figure).map(|(_, goal)| *goal);
            outcome = outcome.with_figure(&figure, value, better, goals);
        }
    }
    Ok(outcome)
}

/// Fills a server with many keys, stops it and starts it again. The memory is the peak before or after the restart. The restart
/// ends with the first answer to a linearizable get.
fn memory(trial: &mut Trial<'_>, options: &CompareOptions) -> anyhow::Result<Outcome> {
    let fill = options.load.fill(trial, options.memory_key_count);
    let load = run_accepted(&fill)?;
    trial.server.stop()?;
    let restart = trial.server.start_members(trial.setup, Some(&fill.keys.name(options.memory_key_count - 1)))?;
    let (mut meter, ready) = (UsageMeter::start(&trial.server.pids())?, Instant::now());
    while ready.elapsed() < AFTER_RESTART {
        interrupt::sleep(Duration::from_millis(20))?;
        meter.sample()?;
    }
    let peak = meter.finish()?.1.max(load.server.as_ref().context("the load had a server to watch")?.memory);
    let (memory_goal, restart_goal) =
        if trial.setup.has_v2 { (RatioAtMost(0.4), None) } else { (RatioAtMost(0.6), Some(RatioAtMost(0.6))) };
    Ok(Outcome::of(&load)
        .with("anonymous memory, MiB", mebibytes(peak.anonymous_peak_bytes), memory_goal)
        .with("resident memory, MiB", mebibytes(peak.resident_peak_bytes), None)
        .with_figure("keys loaded a second", load.per_second, Better::Higher, [])
        .with("restart, ms", restart.as_secs_f64() * 1e3, restart_goal))
}
