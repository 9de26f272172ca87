//! The rows of `costs`: for each its load, its figures and their goals.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;

use super::kubernetes::ApiServer;
use super::trial::Goal::{AtMost, RatioAtLeast, RatioAtMost};
use super::trial::{Outcome, Trial};
use super::{heavy, nodes};
use crate::compare::{ServerKind, all_accepted, run_accepted};
use crate::generator::grpc::Rpc;
use crate::generator::values::Values;
use crate::generator::workload::{DELETES_IN_A_TXN, KeySpace, Workload};
use crate::generator::{self, Extent, LoadSpec};
use crate::report::RunResult;
use crate::{calls, interrupt, tls};

const POD_BYTES: usize = 16_000;
const RANDOM_BYTES: usize = 17_000;
const SMALL_BYTES: usize = 256;

/// With this many large values, a cache of 64 MiB holds a fifth of them.
const LARGE_KEYS: u64 = 20_000;

/// The goal for the files after half of the data is gone, in bytes for a living byte.
const LIVING_BYTE_MAX: f64 = 1.3;

/// How often the size of the files is read.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The name of the row that needs a kube-apiserver.
pub const PODS: &str = "pods";

/// The rows that are also drawn. The second one uses TLS, for clients and between members.
pub const NODES: &str = "nodes";
pub const NODES_TLS: &str = "nodes-tls";

/// So many small keys do not fit the caches of a freshly loaded member.
const MANY_KEYS: u64 = 100_000;

/// One load, measured on each server.
pub struct Row {
    /// The name for `--rows`.
    pub name: &'static str,
    pub title: &'static str,
    pub members: usize,
    pub measure: fn(&Trial<'_>) -> anyhow::Result<Outcome>,
}

/// All rows, in the order of the table.
pub const ROWS: [Row; 21] = [
    Row { name: NODES, title: "three members under Kubernetes nodes", members: 3, measure: nodes::carried },
    Row { name: NODES_TLS, title: "the same with TLS", members: 3, measure: nodes::carried },
    Row { name: PODS, title: "2,500 pods from kube-apiserver, each changed twice", members: 1, measure: pods },
    Row { name: "random", title: "20,000 random values of 17 kB", members: 1, measure: random },
    Row {
        name: "compactions",
        title: "2,500 puts of 8 kB a second, with compactions",
        members: 1,
        measure: compactions,
    },
    Row { name: "quiet", title: "three members, 20 puts of 2 kB a second", members: 3, measure: quiet },
    Row { name: "deleted", title: "half of the data deleted and compacted", members: 1, measure: deleted },
    Row { name: "put", title: "put, 256 B", members: 1, measure: |trial| small(trial, Workload::Put, 0.32) },
    Row { name: "get", title: "get, 256 B", members: 1, measure: |trial| small(trial, Workload::Get, 0.32) },
    Row {
        name: "cas",
        title: "compare-and-put, 256 B",
        members: 1,
        measure: |trial| small(trial, Workload::CompareAndPut, 0.32),
    },
    Row { name: "lease", title: "lease grant", members: 1, measure: |trial| small(trial, Workload::LeaseGrant, 0.35) },
    Row {
        name: "watch",
        title: "watch event, 256 B",
        members: 1,
        measure: |trial| small(trial, Workload::Watch { watchers: 100 }, 0.3),
    },
    Row {
        name: "get-three",
        title: "linearizable get, 256 B, three members",
        members: 3,
        measure: |trial| small(trial, Workload::Get, 0.35),
    },
    Row {
        name: "get-many",
        title: "get of 100,000 keys",
        members: 1,
        measure: |trial| small_of(trial, MANY_KEYS, Workload::Get, 0.25),
    },
    Row {
        name: "cas-many",
        title: "compare-and-put of 100,000 keys",
        members: 1,
        measure: |trial| small_of(trial, MANY_KEYS, Workload::CompareAndPut, 0.3),
    },
    Row {
        name: "get-many-three",
        title: "get of 100,000 keys, three members",
        members: 3,
        measure: |trial| small_of(trial, MANY_KEYS, Workload::Get, 0.4),
    },
    Row {
        name: "cold-pod",
        title: "get of a pod of 16 kB that is not in the cache",
        members: 1,
        measure: |trial| cold_get(trial, &Values::pods(POD_BYTES)),
    },
    Row {
        name: "cold-random",
        title: "get of 17 random kB that are not in the cache",
        members: 1,
        measure: |trial| cold_get(trial, &Values::random(RANDOM_BYTES)),
    },
    Row {
        name: "list-pods",
        title: "list of 20,000 pods of 16 kB",
        members: 1,
        measure: |trial| heavy::list(trial, &Values::pods(heavy::VALUE_BYTES)),
    },
    Row {
        name: "list-random",
        title: "list of 20,000 random values of 16 kB",
        members: 1,
        measure: |trial| heavy::list(trial, &Values::random(heavy::VALUE_BYTES)),
    },
    Row {
        name: "waits",
        title: "worst wait of small calls beside a call on 320 MB",
        members: 1,
        measure: heavy::waits,
    },
];

fn cpu_us_per_op(run: &RunResult) -> Option<f64> {
    run.server.as_ref().filter(|_| run.operations > 0).map(|server| server.cpu_us_per_op)
}

fn pods(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let program = trial.kube_apiserver.context("this row needs --kube-apiserver")?;
    let cost = tls::with_trusting_client(|client| {
        let (dir, output) = (trial.setup.data_dir(trial.kind), trial.setup.dir.join("kube-apiserver.log"));
        let api = ApiServer::start(program, trial.address(), &dir, output, client)?;
        trial.until_still()?;
        Ok(trial.cost_of(|| api.make_pods(0..trial.count(2500)))?.1)
    })?;
    let files_bytes = trial.files_bytes()?;
    let (key, range_end) = ("/registry/pods/".into(), "/registry/pods0".into());
    let request = RangeRequest { key, range_end, limit: 100, ..Default::default() };
    let some: RangeResponse = calls::call(trial.address(), Rpc::Range, &request, calls::SHORT)?;
    let lengths = some.kvs.iter().map(|row| Ok(KeyValue::decode(row.clone())?.value.len()));
    let pod_bytes = lengths.sum::<anyhow::Result<usize>>()? as f64 / some.kvs.len() as f64;
    Ok(Outcome::default()
        .with("database files, MB", files_bytes / 1e6, RatioAtMost(0.25))
        .with("written, MB", cost.written_per(1e6), RatioAtMost(0.55))
        .with("processor, s", cost.cpu.as_secs_f64(), RatioAtMost(0.45))
        .with("a pod, kB", pod_bytes / 1e3, None))
}

fn random(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let count = trial.count(LARGE_KEYS);
    let load = LoadSpec { rate_hz: trial.rate_hz, ..trial.load(count, &Values::random(RANDOM_BYTES)) };
    trial.warm_up()?;
    let (run, cost) = trial.cost_of(|| run_accepted(&load))?;
    Ok(Outcome::of(&run)
        .with("database files, MB", trial.files_bytes()? / 1e6, RatioAtMost(1.0))
        .with("bytes written for a byte", cost.written_per(count as f64 * RANDOM_BYTES as f64), RatioAtMost(1.05))
        .with("puts a second", run.per_second, RatioAtLeast(2.0))
        .with("processor for a put, µs", cost.cpu.as_secs_f64() * 1e6 / count as f64, RatioAtMost(0.45))
        .with("p99, ms", run.latency.p99_us / 1e3, RatioAtMost(0.5)))
}

/// Puts pods at a fixed rate. As kube-apiserver does, each compaction goes up to the revision at the one before.
fn compactions(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    const RATE_HZ: f64 = 2500.0;
    let (count, interval) = (trial.count(30_000), trial.secs(2.0));
    let fill = trial.load(trial.count(2500), &Values::pods(8000));
    run_accepted(&fill)?;
    trial.until_still()?;
    let puts = LoadSpec { workload: Workload::Put, rate_hz: Some(RATE_HZ), extent: Extent::Operations(count), ..fill };
    let mut files_bytes: f64 = 0.0;
    let (run, cost) = trial.cost_of(|| {
        let mut last = (Instant::now(), calls::revision(trial.address())?);
        std::thread::scope(|scope| {
            let load = scope.spawn(|| run_accepted(&puts));
            while !load.is_finished() {
                interrupt::sleep(LOOK_INTERVAL)?;
                files_bytes = files_bytes.max(trial.files_bytes()?);
                if last.0.elapsed() >= interval {
                    let revision = calls::revision(trial.address())?;
                    if revision > last.1 {
                        calls::compact(trial.address(), last.1, false)?;
                    }
                    last = (Instant::now(), revision);
                }
            }
            load.join().ok().context("the load generator panicked")?
        })
    })?;
    Ok(Outcome::of(&run).with("written, MB", cost.written_per(1e6), RatioAtMost(0.7)).with(
        "database files at their largest, MB",
        files_bytes.max(trial.files_bytes()?) / 1e6,
        RatioAtMost(0.8),
    ))
}

fn quiet(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let count = trial.count(300);
    let puts = LoadSpec {
        workload: Workload::Put,
        rate_hz: Some(20.0),
        clients: 3,
        extent: Extent::Operations(count),
        ..trial.load(100, &Values::pods(2000))
    };
    trial.warm_up()?;
    let (run, cost) = trial.cost_of(|| run_accepted(&puts))?;
    let count = count as f64;
    Ok(Outcome::of(&run)
        .with("written for a put, kB", cost.written_per(count * 1e3), RatioAtMost(0.4))
        .with("disk flushes for a put", cost.flushes_per(count), RatioAtMost(0.65))
        .with("processor for a put, ms", cost.cpu.as_secs_f64() * 1e3 / count, RatioAtMost(0.45)))
}

fn deleted(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let count = trial.count(LARGE_KEYS);
    let fill = trial.load(count, &Values::random(RANDOM_BYTES));
    run_accepted(&fill)?;
    trial.until_still()?;
    // Its values are tiny, because their history also takes room.
    let light = LoadSpec {
        workload: Workload::Put,
        keys: KeySpace { prefix: "light/".to_owned(), count: 100 },
        values: Values::random(32),
        rate_hz: Some(200.0),
        clients: 10,
        extent: Extent::Time { warm_up: Duration::ZERO, measure: trial.secs(4.0) },
        ..fill.clone()
    };
    let before = run_accepted(&light)?;
    let extent = Extent::Operations(count.div_ceil(2 * DELETES_IN_A_TXN));
    run_accepted(&LoadSpec { workload: Workload::DeleteHalf, extent, clients: 1, ..fill })?;
    let living_bytes = (count / 2) as f64 * RANDOM_BYTES as f64;
    let (meanwhile, (ratio, reached)) = generator::run_during(&light, || {
        calls::compact(trial.address(), calls::revision(trial.address())?, false)?;
        watch_files(trial, living_bytes)
    })?;
    all_accepted(&meanwhile)?;
    let mut outcome = Outcome::default()
        .with("bytes of files for a living byte", ratio, AtMost(LIVING_BYTE_MAX))
        .with("time until then, s", reached.map_or(f64::INFINITY, |time| time.as_secs_f64()), AtMost(60.0))
        .with("p99 of 200 puts a second before, ms", before.latency.p99_us / 1e3, None)
        .with("p99 meanwhile, ms", meanwhile.latency.p99_us / 1e3, None);
    outcome.notes.push(format!("the files were watched for {:.0} s", meanwhile.elapsed_secs));
    Ok(outcome)
}

/// Watches the files until they have stopped shrinking below the goal, or for a minute. Returns their bytes for a
/// living byte, and since when they have been below the goal.
fn watch_files(trial: &Trial<'_>, living_bytes: f64) -> anyhow::Result<(f64, Option<Duration>)> {
    // etcd's file only ever shrinks in a defragmentation.
    let patience = trial.secs(if trial.kind == ServerKind::Etcd { 5.0 } else { 60.0 });
    let started = Instant::now();
    let (mut last, mut shrunk, mut reached) = (f64::INFINITY, started, None);
    loop {
        let ratio = trial.files_bytes()? / living_bytes;
        if ratio < last {
            shrunk = Instant::now();
        }
        last = ratio;
        reached = (ratio <= LIVING_BYTE_MAX).then(|| reached.unwrap_or_else(|| started.elapsed()));
        if started.elapsed() >= patience || reached.is_some() && shrunk.elapsed() >= trial.secs(3.0) {
            return Ok((ratio, reached));
        }
        interrupt::sleep(LOOK_INTERVAL)?;
    }
}

/// The processor time for a call with small values, from 100 clients. Watchers get their events from 10 clients.
fn small(trial: &Trial<'_>, workload: Workload, ratio_max: f64) -> anyhow::Result<Outcome> {
    small_of(trial, 10_000, workload, ratio_max)
}

fn small_of(trial: &Trial<'_>, keys: u64, workload: Workload, ratio_max: f64) -> anyhow::Result<Outcome> {
    let fill = trial.load(trial.count(keys).max(100), &Values::random(SMALL_BYTES));
    run_accepted(&fill)?;
    let (clients, rate_hz) = match workload {
        Workload::Watch { watchers } => (10, trial.rate_hz.map(|events_hz| events_hz / watchers as f64)),
        _ => (fill.clients, trial.rate_hz),
    };
    let extent = Extent::Time { warm_up: trial.secs(0.5), measure: trial.secs(2.5) };
    let run = run_accepted(&LoadSpec { workload, clients, rate_hz, extent, ..fill })?;
    Ok(Outcome::of(&run).with("processor, µs", cpu_us_per_op(&run), RatioAtMost(ratio_max)))
}

/// Gets of random keys at a fixed rate. The server's own cache has few of them; the kernel's has all.
fn cold_get(trial: &Trial<'_>, values: &Values) -> anyhow::Result<Outcome> {
    let fill = trial.load(trial.count(LARGE_KEYS), values);
    run_accepted(&fill)?;
    trial.until_still()?;
    let extent = Extent::Time { warm_up: trial.secs(1.0), measure: trial.secs(3.0) };
    let run = run_accepted(&LoadSpec { workload: Workload::Get, rate_hz: Some(2000.0), extent, ..fill })?;
    Ok(Outcome::of(&run).with("p50, µs", run.latency.p50_us, None).with("processor, µs", cpu_us_per_op(&run), None))
}
