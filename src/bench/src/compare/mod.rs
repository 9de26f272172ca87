//! `quorate-bench compare`: quorate, the reference servers and etcd in alternating rounds. `main` calls `run` for this
//! subcommand.
//!
//! Absolute figures differ by a factor of two between machines, and between hours on one machine. Ratios hold if both
//! servers are measured within minutes. So each round measures every server, and the order of the servers rotates from
//! round to round. The output has the medians of all rounds, and quorate's ratios to the other servers.
//!
//! In a round a server starts on an empty directory, is filled with keys, and then runs one workload after the other.
//! Only the load generator runs beside it. All servers use the same disk.
//!
//! In a *memory round* a server that stores keys is filled with many keys, stopped, and started again. The results are
//! its peak memory before or after the restart, and the time from the second start to the first answer to a
//! linearizable get.
//!
//! In each round, a server that stores keys is then measured with TLS and users (`secure`), and with the v2 API (`v2`).
//! The memory for v2 keys is measured in the first memory round only, because it hardly varies.
//!
//! With `--members` above 1, each server that stores keys is a cluster on this machine. The clients' connections are
//! spread over its members, and only puts and gets are measured.
//!
//! Servers are filled with plain puts. Transactions of 100 puts halve the speed of later reads on etcd 3.4, and that
//! would be unfair: etcd keeps the last 100,000 entries in memory, however large they are, and each read copies a
//! buffer as long as the largest batch so far.

pub mod goals;
mod medians;
mod options;
mod runs;
mod secure;
pub mod server;
mod server_kind;
mod v2;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde::Serialize;

use self::goals::Goal;
use self::medians::{Medians, MemorySample, RunSample};
pub use self::options::{CompareOptions, ServerSetup, peer_url};
use self::runs::{RunPlan, fill_spec, run_all};
pub use self::runs::{all_accepted, run_accepted};
pub use self::secure::with_tls;
use self::server::MeasuredServer;
pub use self::server_kind::ServerKind;
use crate::generator;
use crate::generator::workload::Workload;
use crate::interrupt;
use crate::process::UsageMeter;
use crate::report::{self, RunResult};

/// Clients and connections of the workloads that show whether all clients are served in turn.
const CROWD: (usize, usize) = (1000, 100);

/// Keys in one answer of the workload `scan`.
const SCAN_LIMIT: i64 = 100;

/// How long the memory of a restarted server is measured after its first answer.
const AFTER_RESTART: Duration = Duration::from_millis(500);

/// The output of `--json`.
#[derive(Serialize)]
struct ComparisonReport {
    cores: usize,
    goals: Vec<Goal>,
    /// A copy of `goals` for programs that read it by its old name.
    marks: Vec<Goal>,
    medians: Medians,
    samples: Vec<RunSample>,
    memory_samples: Vec<MemorySample>,
}

/// Measures all servers and prints the result. Fails if `--check` was given and quorate missed a goal.
pub fn run(options: &CompareOptions) -> anyhow::Result<()> {
    interrupt::note_signals()?;
    let mut samples = Vec::new();
    let mut memory_samples = Vec::new();
    for round in 0..options.rounds.max(options.memory_rounds) {
        let mut order = options.servers.clone();
        let turn = round % order.len().max(1);
        order.rotate_left(turn);
        for server in order {
            if round < options.rounds {
                note(options, &format!("round {} of {}: {}", round + 1, options.rounds, server.name()));
                let runs = measure(server, options).with_context(|| format!("measuring {}", server.name()))?;
                samples.extend(runs.into_iter().map(|run| RunSample { server, round, run }));
            }
            if round < options.memory_rounds && options.memory_key_count > 0 && server.stores() {
                note(options, &format!("memory round {} of {}: {}", round + 1, options.memory_rounds, server.name()));
                let mut plans = vec![options.clone()];
                if round == 0 && options.measures_v2 {
                    plans.push(v2::options(options));
                }
                for options in plans {
                    let sample = measure_memory(server, round, &options);
                    memory_samples.push(sample.with_context(|| format!("measuring the memory of {}", server.name()))?);
                }
            }
        }
    }
    let medians = Medians::of_samples(&samples, &memory_samples);
    let goals = if options.setup.members > 1 { goals::cluster_goals(&medians) } else { goals::goals(&medians) };
    let missed = goals.iter().filter(|goal| !goal.passed).count();
    if options.json {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let comparison = ComparisonReport { cores, marks: goals.clone(), goals, medians, samples, memory_samples };
        println!("{}", serde_json::to_string_pretty(&comparison)?);
    } else {
        print(&medians, &goals);
    }
    for server in &options.servers {
        options.setup.remove_data(*server)?;
    }
    ensure!(!options.check || missed == 0, "{missed} goals missed");
    Ok(())
}

fn note(options: &CompareOptions, text: &str) {
    if !options.json {
        eprintln!("{text}");
    }
}

/// Starts a server on an empty directory, fills it, and runs all workloads on it.
fn measure(kind: ServerKind, options: &CompareOptions) -> anyhow::Result<Vec<RunResult>> {
    let server = MeasuredServer::start_empty(kind, &options.setup)?;
    let load = fill_spec(&server, options, options.key_count);
    all_accepted(&generator::run(&load)?)?;
    let usual = (options.clients, options.connections.min(options.clients));
    let mut plans: Vec<RunPlan> = vec![("put", Workload::Put, usual), ("get", Workload::Get, usual)];
    if options.setup.members == 1 {
        plans.push(("serializable-get", Workload::SerializableGet, usual));
        if kind.stores() {
            plans.extend([
                ("scan", Workload::Scan { limit: SCAN_LIMIT }, usual),
                ("cas", Workload::CompareAndPut, usual),
                ("txn", Workload::Txn, usual),
                ("put-crowd", Workload::Put, CROWD),
                ("get-crowd", Workload::Get, CROWD),
            ]);
        }
        plans.push(("put-one-client", Workload::Put, (1, 1)));
    }
    let mut runs = run_all(&load, options, &plans)?;
    server.stop()?;
    if options.setup.members == 1 && kind.stores() {
        runs.extend(secure::measure(kind, options).context("with TLS and users")?);
        if options.measures_v2 {
            runs.extend(v2::measure(kind, &v2::options(options)).context("with the v2 API")?);
        }
    }
    Ok(runs)
}

/// Fills a server with many keys, stops it and starts it again. Returns its peak memory and the time of the restart.
fn measure_memory(kind: ServerKind, round: usize, options: &CompareOptions) -> anyhow::Result<MemorySample> {
    let key_count = options.memory_key_count;
    let server = MeasuredServer::start_empty(kind, &options.setup)?;
    let spec = fill_spec(&server, options, key_count);
    let load = generator::run(&spec)?;
    all_accepted(&load)?;
    server.stop()?;

    let last = spec.keys.name(key_count - 1);
    let server = MeasuredServer::start(kind, &options.setup, Some(&last))?;
    let mut meter = UsageMeter::start(&server.pids())?;
    let ready = Instant::now();
    while ready.elapsed() < AFTER_RESTART {
        interrupt::check()?;
        thread::sleep(Duration::from_millis(20));
        meter.sample()?;
    }
    let (_, after_restart) = meter.finish()?;
    let restart_secs = server.ready_after.as_secs_f64();
    server.stop()?;
    let while_loading = load.server.context("the load had a server to watch")?.memory;
    Ok(MemorySample {
        server: kind,
        has_v2_keys: options.setup.has_v2,
        round,
        key_count,
        memory: while_loading.max(after_restart),
        load_per_second: load.per_second,
        restart_secs,
    })
}

fn print(medians: &Medians, goals: &[Goal]) {
    let mut table = report::new_table();
    table.set_header([
        "medians",
        "ops/s",
        "mean µs",
        "p50 µs",
        "p99 µs",
        "p99.9 µs",
        "server CPU µs/op",
        "generator CPU µs/op",
        "refused",
    ]);
    let mut runs: Vec<_> = medians.runs.iter().collect();
    // Sorts by workload, so that the servers' results for one workload are in adjacent rows.
    let position = |workload: &str| medians.runs.iter().position(|run| run.workload == workload);
    runs.sort_by_key(|run| (position(&run.workload), run.server));
    for run in runs {
        table.add_row([
            format!("{} {}", run.workload, run.server.name()),
            format!("{:.0}", run.per_second),
            format!("{:.0}", run.mean_us),
            format!("{:.0}", run.p50_us),
            format!("{:.0}", run.p99_us),
            format!("{:.0}", run.p999_us),
            run.server_cpu_us_per_op.map(|cpu| format!("{cpu:.1}")).unwrap_or_default(),
            format!("{:.1}", run.generator_cpu_us_per_op),
            run.refused.to_string(),
        ]);
    }
    report::numbers_to_the_right(&mut table);
    println!("{table}");
    for run in
        medians.runs.iter().filter(|run| report::is_generator_the_limit(run.per_second, run.generator_cpu_us_per_op, 1))
    {
        println!("{} {}: {}", run.workload, run.server.name(), report::GENERATOR_IS_THE_LIMIT);
    }

    if !medians.memory.is_empty() {
        let mut table = report::new_table();
        table.set_header(["memory", "anonymous peak MiB", "resident peak MiB", "load keys/s", "restart ms"]);
        for memory in &medians.memory {
            table.add_row([
                format!("{}{}", memory.server.name(), if memory.has_v2_keys { ", v2 keys" } else { "" }),
                format!("{:.0}", memory.anonymous_peak_bytes / f64::from(1 << 20)),
                format!("{:.0}", memory.resident_peak_bytes / f64::from(1 << 20)),
                format!("{:.0}", memory.load_per_second),
                format!("{:.0}", memory.restart_secs * 1e3),
            ]);
        }
        report::numbers_to_the_right(&mut table);
        println!("{table}");
    }

    if !goals.is_empty() {
        println!("{}", goals::table(goals, "other"));
    }
}
