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
use serde::Serialize;
use serde_json::{Value, json};

use crate::driver::ServerKind::{Echo, Floor};
use crate::driver::figure::Goal::{self, MoreAtMost, RatioAtLeast, RatioAtMost, TimesAtLeast, TimesAtMost};
use crate::driver::figure::Other::{Own, Server};
use crate::driver::figure::{Better, Outcome, median};
use crate::driver::table::{self, Verdict};
use crate::driver::{self, DriverOptions, Report, Row, ServerSetup, Trial};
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

const MEMORY: &str = "anonymous memory, MiB";
const RESTART: &str = "restart, ms";
const MEMORY_GOAL: Goal = RatioAtMost(0.6);
const V2_MEMORY_GOAL: Goal = RatioAtMost(0.4);
const RESTART_GOAL: Goal = RatioAtMost(0.6);

/// The goals for a single member: the name in JSON, the figure, and its bound.
#[rustfmt::skip]
const GOALS: &[(&str, &str, Goal)] = &[
    ("puts/s ≥ 0.75 × floor", "put: calls a second", TimesAtLeast(0.75, Server(Floor))),
    ("puts/s ≥ 1.3 × etcd", "put: calls a second", RatioAtLeast(1.3)),
    ("server CPU per put ≤ floor + 13 µs", "put: CPU time, µs", MoreAtMost(13.0, Server(Floor))),
    ("linearizable gets/s ≥ 0.75 × echo", "get: calls a second", TimesAtLeast(0.75, Server(Echo))),
    ("linearizable gets/s ≥ 2.5 × etcd", "get: calls a second", RatioAtLeast(2.5)),
    ("compare-and-puts/s ≥ 4 × etcd", "cas: calls a second", RatioAtLeast(4.0)),
    ("limited scans/s ≥ 20 × etcd", "scan: calls a second", RatioAtLeast(20.0)),
    ("one client's put p50 ≤ floor + 50 µs", "put-one-client: p50, µs", MoreAtMost(50.0, Server(Floor))),
    ("one client's put p50 ≤ 0.85 × etcd", "put-one-client: p50, µs", RatioAtMost(0.85)),
    // Fairness: if clients are served in turn, the slowest wait hardly longer than the average.
    ("1,000 clients: p99 of puts ≤ 3 × their mean", "put-crowd: p99, µs", TimesAtMost(3.0, Own("put-crowd: mean, µs"))),
    ("1,000 clients: p99 of gets ≤ 3 × their mean", "get-crowd: p99, µs", TimesAtMost(3.0, Own("get-crowd: mean, µs"))),
    ("TLS and users: puts/s ≥ 0.6 × plain", "put-secure: calls a second", TimesAtLeast(0.6, Own("put: calls a second"))),
    ("TLS and users: puts/s ≥ 2 × etcd", "put-secure: calls a second", RatioAtLeast(2.0)),
    ("TLS and users: server CPU per put ≤ 0.5 × etcd", "put-secure: CPU time, µs", RatioAtMost(0.5)),
    ("server CPU per new TLS connection ≤ 0.5 × etcd", "connect-secure: CPU time, µs", RatioAtMost(0.5)),
    ("peak memory ≤ 0.6 × etcd", MEMORY, MEMORY_GOAL),
    ("restart ≤ 0.6 × etcd", RESTART, RESTART_GOAL),
    ("v2 puts/s ≥ 2 × etcd", "v2-put: calls a second", RatioAtLeast(2.0)),
    ("v2 gets/s ≥ 3 × etcd", "v2-get: calls a second", RatioAtLeast(3.0)),
    ("peak memory with v2 keys ≤ 0.4 × etcd", MEMORY, V2_MEMORY_GOAL),
];

/// The goals for a cluster, in the form of [`GOALS`].
const CLUSTER_GOALS: &[(&str, &str, Goal)] = &[
    ("puts/s ≥ 2.2 × etcd", "put: calls a second", RatioAtLeast(2.2)),
    ("CPU of all members per put ≤ 0.45 × etcd", "put: CPU time, µs", RatioAtMost(0.45)),
    ("linearizable gets/s ≥ 2.5 × etcd", "get: calls a second", RatioAtLeast(2.5)),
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
    driver::measure(driver, &rows)?.publish("compare", driver, |report| to_json(report, goals(&driver.setup)))
}

fn goals(setup: &ServerSetup) -> &'static [(&'static str, &'static str, Goal)] {
    if setup.members > 1 { CLUSTER_GOALS } else { GOALS }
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
            let goals = goals(trial.setup).iter().filter(|(_, of, _)| *of == figure).map(|(.., goal)| *goal);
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
        if trial.setup.has_v2 { (V2_MEMORY_GOAL, None) } else { (MEMORY_GOAL, Some(RESTART_GOAL)) };
    let record = json!({
        "has_v2_keys": trial.setup.has_v2,
        "key_count": options.memory_key_count,
        "anonymous_peak_bytes": peak.anonymous_peak_bytes,
        "resident_peak_bytes": peak.resident_peak_bytes,
        "load_per_second": load.per_second,
        "restart_secs": restart.as_secs_f64(),
    });
    // The load is left out of the runs, because `samples` has only the workloads.
    Ok(Outcome { records: vec![record], runs: Vec::new(), ..Outcome::of(&load) }
        .with(MEMORY, mebibytes(peak.anonymous_peak_bytes), memory_goal)
        .with("resident memory, MiB", mebibytes(peak.resident_peak_bytes), None)
        .with_figure("keys loaded a second", load.per_second, Better::Higher, [])
        .with(RESTART, restart.as_secs_f64() * 1e3, restart_goal))
}

/// The output of `--json`.
#[derive(Serialize)]
struct Comparison<'a> {
    #[serde(flatten)]
    report: &'a Report,
    medians: Value,
    memory_samples: &'a [Value],
}

fn to_json(report: &mut Report, goals: &[(&str, &str, Goal)]) -> serde_json::Result<String> {
    let named = |&(name, figure, goal): &(&str, &str, Goal)| {
        let line = report.lines.iter().find(|line| line.figure == figure && line.goal == Some(goal))?;
        let Verdict { quorate, other, .. } = table::verdict(line, &report.lines)?;
        // JSON has bytes and seconds.
        let unit = match figure {
            MEMORY => f64::from(1 << 20),
            RESTART => 1e-3,
            _ => 1.0,
        };
        Some(Verdict::new(name, goal, quorate * unit, other.map(|other| other * unit)))
    };
    report.goals = goals.iter().filter_map(named).collect();
    let runs = report.samples.iter().map(|sample| {
        let run = &sample.run;
        json!({
            "server": sample.server,
            "workload": run.workload,
            "per_second": run.per_second,
            "mean_us": run.latency.mean_us,
            "p50_us": run.latency.p50_us,
            "p99_us": run.latency.p99_us,
            "p999_us": run.latency.p999_us,
            "server_cpu_us_per_op": run.server.as_ref().map(|server| server.cpu_us_per_op),
            "generator_cpu_us_per_op": run.generator_cpu_us_per_op,
            "refused": run.refused.values().sum::<u64>(),
        })
    });
    let (runs, memory) = (medians(&Vec::from_iter(runs), "workload"), medians(&report.records, "has_v2_keys"));
    let medians = json!({ "runs": runs, "memory": memory });
    serde_json::to_string_pretty(&Comparison { report, medians, memory_samples: &report.records })
}

/// Merges the samples that have the same server and the same value of `key`. Each number becomes the median of its rounds, but
/// `refused` becomes their sum.
fn medians(samples: &[Value], key: &str) -> Vec<Value> {
    let mut merged = Vec::new();
    for first in samples {
        let is_same = |other: &Value| other["server"] == first["server"] && other[key] == first[key];
        if merged.iter().any(is_same) {
            continue;
        }
        let rounds = || samples.iter().filter(|other| is_same(other));
        let mut item = json!({ "rounds": rounds().count() });
        for (name, value) in first.as_object().into_iter().flatten() {
            item[name] = match name.as_str() {
                "round" | "key_count" => continue,
                "refused" => json!(rounds().filter_map(|round| round[name].as_u64()).sum::<u64>()),
                _ if value.is_number() => json!(median(rounds().filter_map(|round| round[name].as_f64()).collect())),
                _ => value.clone(),
            };
        }
        merged.push(item);
    }
    merged
}
