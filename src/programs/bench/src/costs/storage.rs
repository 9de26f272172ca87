//! The rows about storage: the size of the files, and the bytes that are written.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;

use super::kubernetes::ApiServer;
use super::{CostsOptions, LARGE_KEYS, RANDOM_BYTES};
use crate::driver::figure::Goal::{AtMost, RatioAtLeast, RatioAtMost};
use crate::driver::figure::{Better, Outcome};
use crate::driver::{ServerKind, Trial};
use crate::generator::grpc::Rpc;
use crate::generator::values::Values;
use crate::generator::workload::{DELETES_IN_A_TXN, KeySpace, Workload};
use crate::generator::{self, Extent, LoadSpec, all_accepted, run_accepted};
use crate::{calls, interrupt, tls};

/// The goal for the files after half of the data is gone, in bytes for a living byte.
const LIVING_BYTE_MAX: f64 = 1.3;

/// How often the size of the files is read.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub fn pods(trial: &Trial<'_>, options: &CostsOptions) -> anyhow::Result<Outcome> {
    let program = options.kube_apiserver.as_deref().context("this row needs --kube-apiserver")?;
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
        .with_figure("a pod, kB", pod_bytes / 1e3, Better::Neither, []))
}

pub fn random(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let count = trial.count(LARGE_KEYS);
    let load = trial.load(count, &Values::random(RANDOM_BYTES));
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
pub fn compactions(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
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

pub fn quiet(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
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

pub fn deleted(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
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
