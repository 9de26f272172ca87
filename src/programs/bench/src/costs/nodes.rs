//! The rows about the size of a Kubernetes cluster: three members get the load of more and more nodes. A
//! bisection finds the most that they sustain.
//!
//! Each member has an API server, which makes a third of the calls and watches all but the events with `prev_kv`.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::{select, try_join, try_join_all};
use prost::Message as _;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{self as pb, WatchResponse};

use crate::driver::figure::Goal::{RatioAtLeast, RatioAtMost};
use crate::driver::figure::{Better, Outcome};
use crate::driver::{Cost, Trial};
use crate::generator::grpc::{Channel, Responses, Rpc};
use crate::generator::nodes::{CALLS_HZ_PER_NODE, WATCHED};
use crate::generator::values::Values;
use crate::generator::workload::{KeySpace, Workload};
use crate::generator::{self, LoadSpec, run_accepted};
use crate::interrupt::InterruptError;
use crate::process::{ThreadMeter, ThreadUse, UsageMeter};
use crate::report::{RunResult, rounded};
use crate::{calls, disk};

/// The first two steps. Their costs are shown, too.
const COSTED_STEPS: [u64; 2] = [5000, 10_000];

/// The search ends when a step that is carried and one that is not differ by at most this factor.
const PRECISION: f64 = 1.2;
/// The search stays within these numbers of nodes.
const NODES_MIN: u64 = 500;
const NODES_MAX: u64 = 160_000;

/// A step is carried if its p99 is below this, no call is refused, and the watchers keep up.
const P99_MS_MAX: f64 = 50.0;
const WATCH_LAG_MAX: Duration = Duration::from_secs(1);

const STEP_SECS: f64 = 20.0;
/// A costed step has as many calls as fill one WAL segment of 64 MB. Quorate fills each segment with zeros ahead of time, and a
/// shorter step would pay for a whole segment or for none.
const COSTED_CALLS: f64 = 37_500.0;
const MEMORY_INTERVAL: Duration = Duration::from_millis(200);
const COMPACTIONS_IN_A_STEP: u32 = 2;
const PATIENCE: Duration = Duration::from_secs(600);

/// The key that is put after a step, below each watched prefix.
const LAST_KEY: &str = "last";

struct Step {
    run: RunResult,
    /// `None` unless the step is one of [`COSTED_STEPS`].
    cost: Option<Cost>,
    watch_lag: Duration,
    threads: Vec<ThreadUse>,
    busiest: MemberUse,
}

/// What one member needs during a step.
#[derive(Clone, Copy)]
struct MemberUse {
    cores: f64,
    memory_bytes: u64,
    files_bytes: u64,
}

impl Step {
    /// Why the step is not carried, apart from its latency.
    fn trouble(&self) -> Option<String> {
        match self.run.refused.values().sum::<u64>() {
            0 if self.run.operations == 0 => Some("no call is served".to_owned()),
            0 if self.watch_lag < WATCH_LAG_MAX => None,
            0 => Some(format!("watchers are {:.1} s late", self.watch_lag.as_secs_f64())),
            refused => Some(format!("{refused} calls are refused")),
        }
    }

    fn is_carried(&self) -> bool {
        self.p99_ms() < P99_MS_MAX && self.trouble().is_none()
    }

    fn p99_ms(&self) -> f64 {
        self.run.latency.p99_us / 1e3
    }
}

/// The number of nodes to try next, between the highest number that was carried and the lowest above it that was not.
fn next_step(carried: Option<u64>, failed: Option<u64>) -> Option<u64> {
    let next = match (carried, failed) {
        (Some(low), Some(high)) if high as f64 <= low as f64 * PRECISION => return None,
        (Some(low), Some(high)) => (low * high).isqrt(),
        (Some(low), None) => 2 * low,
        (None, high) => high? / 2,
    };
    Some(next).filter(|next| (NODES_MIN..=NODES_MAX).contains(next))
}

/// Measures the costed steps, and then searches for the highest number of nodes that is carried.
pub fn carried(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let (mut steps, mut outcome) = (BTreeMap::<u64, Option<Step>>::new(), Outcome::default());
    let (mut costed, mut filled) = (COSTED_STEPS.into_iter(), 0);
    let highest = |steps: &BTreeMap<u64, Option<Step>>| {
        steps.iter().rfind(|(_, step)| step.as_ref().is_some_and(Step::is_carried)).map(|(nodes, _)| *nodes)
    };
    let next = |steps: &BTreeMap<u64, Option<Step>>| {
        next_step(highest(steps), steps.keys().copied().find(|nodes| Some(*nodes) > highest(steps)))
    };
    while let Some(full) = costed.next().or_else(|| next(&steps)) {
        let nodes = trial.count(full);
        fill(trial, filled, nodes)?;
        filled = filled.max(nodes);
        let step = match measure(trial, nodes, full) {
            Ok(step) => {
                let trouble = step.trouble().map(|trouble| format!("; {trouble}")).unwrap_or_default();
                trial.options.say(&format!("{nodes} nodes: p99 {} ms{trouble}", rounded(step.p99_ms())));
                let is_limited = step.run.is_generator_the_limit;
                outcome.notes.extend(is_limited.then(|| format!("at {nodes} nodes the generator is the limit")));
                Some(step)
            }
            // An overloaded server may cancel a watch, or not respond at all.
            Err(error) if !steps.is_empty() && !error.is::<InterruptError>() => {
                outcome.notes.push(format!("at {nodes} nodes: {error:#}"));
                None
            }
            Err(error) => return Err(error),
        };
        steps.insert(full, step);
    }
    let (highest, step_of) = (highest(&steps), |nodes| steps.get(&nodes)?.as_ref());
    outcome = outcome.with("nodes carried", highest.map_or(0, |full| trial.count(full)) as f64, RatioAtLeast(5.0));
    for nodes in std::iter::successors(Some(COSTED_STEPS[0]), |nodes| next_step(Some(*nodes), None)) {
        let (step, at) = (step_of(nodes), format!("at {} nodes", rounded(nodes as f64)));
        outcome = outcome.with(format!("p99 {at}, ms"), step.map(Step::p99_ms), None);
        if COSTED_STEPS.contains(&nodes) {
            outcome = with_sizes(with_costs(outcome, step, &at), step, &at, Better::Lower);
        }
    }
    // A server that carries more needs more there, and is not worse for it.
    Ok(with_sizes(outcome, highest.and_then(step_of), "at the highest step carried", Better::Neither))
}

fn with_costs(outcome: Outcome, step: Option<&Step>, at: &str) -> Outcome {
    let per_call = |total: &dyn Fn(&Step, &Cost) -> Option<f64>| {
        let step = step.filter(|step| step.run.operations > 0)?;
        Some(total(step, step.cost.as_ref()?)? / step.run.operations as f64)
    };
    let cpu_us = per_call(&|_, cost| Some(cost.cpu.as_secs_f64() * 1e6));
    let thread_us = per_call(&|step, _| Some(step.threads.iter().map(|used| used.cpu).max()?.as_secs_f64() * 1e6));
    let wake_ups = per_call(&|step, _| Some(step.threads.iter().map(|used| used.wake_ups as f64).sum()));
    outcome
        .with(format!("p50 {at}, ms"), step.map(|step| step.run.latency.p50_us / 1e3), RatioAtMost(1.0))
        .with(format!("CPU time per call {at}, µs"), cpu_us, RatioAtMost(0.4))
        .with(format!("CPU time of the busiest thread per call {at}, µs"), thread_us, None)
        .with(format!("wake-ups per call {at}"), wake_ups, None)
        .with(format!("written per call {at}, kB"), per_call(&|_, cost| cost.written_per(1e3)), RatioAtMost(0.6))
        .with(format!("disk flushes per call {at}"), per_call(&|_, cost| cost.flushes_per(1.0)), None)
}

fn with_sizes(outcome: Outcome, step: Option<&Step>, at: &str, better: Better) -> Outcome {
    let (member, name) = (step.map(|step| step.busiest), |what| format!("busiest member {at}: {what}"));
    outcome
        .with_figure(name("cores"), member.map(|used| used.cores), better, [])
        .with_figure(name("anonymous memory, MB"), member.map(|used| used.memory_bytes as f64 / 1e6), better, [])
        .with_figure(name("database files, MB"), member.map(|used| used.files_bytes as f64 / 1e6), better, [])
}

/// Puts the objects of the nodes `from..nodes`.
fn fill(trial: &Trial<'_>, from: u64, nodes: u64) -> anyhow::Result<()> {
    const BATCH: u64 = 20;
    for kind in WATCHED.iter().filter(|_| nodes > from) {
        let keys = KeySpace { prefix: kind.prefix.to_owned(), count: nodes };
        let load = LoadSpec { keys, clients: 6, ..trial.load(nodes, &Values::pods(kind.bytes)) };
        run_accepted(&load.in_batches(BATCH, from))?;
    }
    trial.until_still()
}

/// Measures the step of `full` nodes, which the scale has made `nodes`.
fn measure(trial: &Trial<'_>, nodes: u64, full: u64) -> anyhow::Result<Step> {
    let rate_hz = nodes as f64 * CALLS_HZ_PER_NODE;
    let load = LoadSpec {
        workload: Workload::Nodes,
        rate_hz: Some(rate_hz),
        // Each client waits for a turn of its own, so more of them would wait far beyond the end of the step.
        clients: (rate_hz as usize / 2).clamp(3, 600),
        connections: trial.server.addresses.len(),
        ..trial.load(nodes, &Values::random(0))
    };
    if !COSTED_STEPS.contains(&full) {
        return run_step(trial, &load, trial.secs(STEP_SECS));
    }
    let length = trial.secs(COSTED_CALLS / (full as f64 * CALLS_HZ_PER_NODE));
    let (step, cost) = trial.cost_of(|| run_step(trial, &load, length))?;
    Ok(Step { cost: Some(cost), ..step })
}

fn run_step(trial: &Trial<'_>, load: &LoadSpec, length: Duration) -> anyhow::Result<Step> {
    let pids = trial.server.pids();
    let mut meters = pids.iter().map(|pid| UsageMeter::start(&[*pid])).collect::<anyhow::Result<Vec<_>>>()?;
    let threads = ThreadMeter::start(&pids)?;
    let work = async {
        select(pin!(watch_and_compact(trial, length)), pin!(sample_memory(&mut meters))).await.factor_first().0
    };
    let (run, watch_lag) = generator::run_during(load, || calls::block_on(length + PATIENCE, work))?;
    let mut members = Vec::new();
    for (member, meter) in meters.into_iter().enumerate() {
        let (cpu, memory) = meter.finish()?;
        members.push(MemberUse {
            cores: cpu.as_secs_f64() / run.elapsed_secs,
            memory_bytes: memory.anonymous_peak_bytes,
            files_bytes: disk::database_bytes(&trial.setup.member_dir(trial.kind, member))?,
        });
    }
    let busiest = members.into_iter().max_by(|a, b| a.cores.total_cmp(&b.cores)).context("no member")?;
    Ok(Step { run, cost: None, watch_lag, threads: threads.finish()?, busiest })
}

/// Returns only after an error.
async fn sample_memory<T>(meters: &mut [UsageMeter]) -> anyhow::Result<T> {
    loop {
        tokio::time::sleep(MEMORY_INTERVAL).await;
        meters.iter_mut().try_for_each(UsageMeter::sample)?;
    }
}

/// Does the rest of the API servers' work for one step. Returns how late their watchers are at its end.
async fn watch_and_compact(trial: &Trial<'_>, length: Duration) -> anyhow::Result<Duration> {
    let mut watches = Vec::new();
    for address in &trial.server.addresses {
        let mut channel = Channel::connect(trial.setup.endpoint(*address)).await?;
        for kind in &WATCHED {
            let (key, range_end) = (kind.prefix.into(), format!("{}0", kind.prefix.trim_end_matches('/')).into());
            let create = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
            let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            watches.push(until_last_key(channel.open(Rpc::Watch, &request).await?, kind.prefix));
        }
    }
    let (_, ended) = try_join(try_join_all(watches), compact(trial, length)).await?;
    Ok(ended.elapsed())
}

async fn until_last_key(mut responses: Responses, prefix: &str) -> anyhow::Result<()> {
    let last_key = format!("{prefix}{LAST_KEY}");
    let finder = memchr::memmem::Finder::new(&last_key);
    loop {
        // Decoding the events would take the CPU from the servers.
        let response = responses.next().await?;
        if finder.find(&response).is_some() {
            return Ok(());
        }
        if response.len() < 200 {
            let WatchResponse { canceled, compact_revision, .. } = WatchResponse::decode(response)?;
            ensure!(!canceled, "a watch of {prefix} was cancelled; compacted revision: {compact_revision}");
        }
    }
}

/// As kube-apiserver does, each compaction goes up to the revision at the one before. Then puts the last keys, and returns when
/// that was acknowledged.
async fn compact(trial: &Trial<'_>, length: Duration) -> anyhow::Result<Instant> {
    let mut channel = Channel::connect(trial.setup.endpoint(trial.address())).await?;
    let pause = length / (COMPACTIONS_IN_A_STEP + 1);
    let mut before = None;
    for _ in 0..=COMPACTIONS_IN_A_STEP {
        // The put makes sure that each compaction has a revision of its own.
        let now = put(&mut channel, "compact_rev_key".to_owned()).await?;
        if let Some(revision) = before.replace(now) {
            channel.call(Rpc::Compact, &pb::CompactionRequest { revision, physical: false }).await?;
        }
        tokio::time::sleep(pause).await;
    }
    for kind in &WATCHED {
        put(&mut channel, format!("{}{LAST_KEY}", kind.prefix)).await?;
    }
    Ok(Instant::now())
}

/// Returns the revision of the put.
async fn put(channel: &mut Channel, key: String) -> anyhow::Result<i64> {
    let response = channel.call(Rpc::Put, &pb::PutRequest { key: key.into(), ..Default::default() }).await?;
    Ok(pb::PutResponse::decode(response)?.header.context("a response without a header")?.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_within_a_fifth_below_the_capacity() {
        for capacity in [700, 4999, 5000, 12_345, 77_000] {
            let (mut carried, mut failed, mut next) = (None, None, Some(COSTED_STEPS[0]));
            while let Some(nodes) = next {
                *(if nodes <= capacity { &mut carried } else { &mut failed }) = Some(nodes);
                next = next_step(carried, failed);
            }
            let found = carried.unwrap();
            assert!(found <= capacity && found as f64 * PRECISION > capacity as f64, "{found} for {capacity}");
        }
    }
}
