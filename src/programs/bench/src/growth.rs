//! The rows of `quorate-bench growth`: one member of quorate at a hundredth, a tenth and all of a large size.
//!
//! Each step adds to the data of the step before. Then it measures:
//!
//! 1. puts of existing keys, as many as the first step has keys, and gets of random keys; or events for watchers;
//! 2. the compaction of that history. It is equally long at each step, so the compaction should be, too;
//! 3. a restart, up to the first response;
//! 4. a new learner, up to the last entry. Afterwards it is removed.
//!
//! The watchers have ended before the compaction.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use quorate_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse, RangeRequest, RangeResponse,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::driver::figure::{Better, Outcome};
use crate::driver::server::MeasuredServer;
use crate::driver::{self, DriverOptions, Row, ServerSetup, Trial, peer_url};
use crate::generator::grpc::Rpc;
use crate::generator::values::Values;
use crate::generator::workload::Workload;
use crate::generator::{Extent, LoadSpec, run_accepted};
use crate::process::UsageMeter;
use crate::report::{GENERATOR_IS_THE_LIMIT, RunResult, rounded};
use crate::{calls, interrupt};

/// The names of the parts.
pub const PARTS: [&str; 3] = ["pods", "keys", "watchers"];

const POD_BYTES: usize = 16_000;
const SMALL_BYTES: usize = 256;

/// Pods in the store while the watchers grow.
const WATCHED_PODS: u64 = 1000;

/// About what a row has beside its value.
const ROW_BYTES: f64 = 60.0;

/// Bytes of a snapshot for a byte of rows. etcd's format rounds large rows up to pages, and does not fill the others.
const SNAPSHOT_FACTOR: f64 = 1.3;

const CATCH_UP_MAX: Duration = Duration::from_secs(7200);

/// The keys of a step in JSON that are `null` unless the step has measured them.
const MEASURED: [&str; 8] =
    ["load", "puts", "gets", "events", "compaction_secs", "files_bytes", "restart_secs", "catch_up"];

/// Options of `quorate-bench growth`.
#[derive(Clone, Debug)]
pub struct GrowthOptions {
    pub driver: DriverOptions,
    /// The names of the parts to measure; empty for all.
    pub parts: Vec<String>,
    /// The size of all pods at the last step.
    pub pod_gigabytes: f64,
    /// The number of small keys at the last step.
    pub key_count: u64,
    /// The number of watchers at the last step.
    pub watchers: u64,
    /// Length of each measurement of gets or events.
    pub measure: Duration,
}

/// What grows.
struct Part {
    name: &'static str,
    values: Values,
    /// Puts in one request while the member is filled.
    batch: u64,
    /// For each step the number of keys and the number of watchers.
    steps: [(u64, u64); 3],
}

impl Part {
    fn named(name: &'static str, options: &GrowthOptions) -> Self {
        let tenfold = |last: u64| [last / 100, last / 10, last].map(|count| count.max(1));
        let (values, batch, steps) = match name {
            "pods" => {
                let count = (options.pod_gigabytes * 1e9 / POD_BYTES as f64) as u64;
                (Values::pods(POD_BYTES), 4, tenfold(count).map(|keys| (keys, 0)))
            }
            "keys" => (Values::random(SMALL_BYTES), 100, tenfold(options.key_count).map(|keys| (keys, 0))),
            _ => (Values::pods(POD_BYTES), 4, tenfold(options.watchers).map(|watchers| (WATCHED_PODS, watchers))),
        };
        Self { name, values, batch, steps }
    }

    fn rows_bytes(&self, key_count: u64) -> f64 {
        key_count as f64 * (self.values.bytes() as f64 + ROW_BYTES)
    }
}

/// Measures the parts and prints the table.
pub fn run(options: &GrowthOptions) -> anyhow::Result<()> {
    let row = |name| {
        let part = Part::named(name, options);
        // The quota counts `dbSize`, which does not shrink with compression.
        let quota_bytes = options.driver.setup.quota_bytes + 4 * part.rows_bytes(part.steps[2].0) as u64;
        let row = options.driver.row(name, "one member at tenfold steps", move |trial| {
            let mut outcome = Outcome::default();
            // The figures so far may have taken an hour, so an error does not discard them.
            outcome.failure = grow(trial, &part, options.measure, &mut outcome).err().map(|error| format!("{error:#}"));
            Ok(outcome)
        });
        Row { setup: ServerSetup { quota_bytes, ..row.setup }, ..row }
    };
    let is_wanted = |name: &&str| options.parts.is_empty() || options.parts.iter().any(|one| one == name);
    let rows: Vec<_> = PARTS.into_iter().filter(is_wanted).map(row).collect();
    driver::measure(&options.driver, &rows)?
        .publish("growth", &options.driver, |report| serde_json::to_string_pretty(&report.records))
}

/// One step. It adds its figures to the outcome of the row, as soon as they are measured. The JSON is an array of steps.
#[derive(Serialize)]
struct Step<'a> {
    part: &'static str,
    /// The size in words.
    size: String,
    key_count: u64,
    watchers: u64,
    /// The member's highest anonymous memory during the loads, the compaction, and right after the restart.
    memory_bytes: u64,
    /// An object with the keys of [`MEASURED`].
    #[serde(flatten)]
    measured: Value,
    notes: Vec<String>,
    #[serde(skip)]
    started: Instant,
    #[serde(skip)]
    outcome: &'a mut Outcome,
}

impl Step<'_> {
    fn say(&self, doing: &str) {
        eprintln!("{}, after {} s: {doing}", self.size, self.started.elapsed().as_secs());
    }

    fn add(&mut self, name: &str, value: impl Into<Option<f64>>, better: Better) {
        self.outcome.add_round(Outcome::default().with_figure(format!("{}: {name}", self.size), value, better, []));
    }

    /// Runs a load, and adds its rate. `key` names the load in JSON, and `what` names its operations.
    fn run(&mut self, key: &str, what: &str, spec: &LoadSpec) -> anyhow::Result<RunResult> {
        self.say(spec.workload.name());
        let run = run_accepted(spec)?;
        self.memory_bytes = self.memory_bytes.max(run.server_memory_bytes());
        self.measured[key] = json!(run);
        self.notes.extend(run.is_generator_the_limit.then(|| format!("{}: {GENERATOR_IS_THE_LIMIT}", run.workload)));
        self.outcome.add_round(Outcome::default().with_run(&format!("{}: {}", self.size, run.workload), &run));
        self.add(&format!("{what} a second"), run.per_second, Better::Higher);
        Ok(run)
    }
}

fn grow(trial: &mut Trial<'_>, part: &Part, measure: Duration, outcome: &mut Outcome) -> anyhow::Result<()> {
    // The bytes of files for a byte of rows are known once a step is measured.
    let (mut loaded, mut files_factor) = (0, 1.0);
    for (key_count, watchers) in part.steps {
        let size = match (part.name, watchers) {
            ("pods", _) => format!("{} GB of pods", (key_count as f64 * POD_BYTES as f64 / 1e6).round() / 1e3),
            (_, 0) => format!("{} keys", whole(key_count)),
            _ => format!("{} watchers", whole(watchers)),
        };
        if let Some(lack) = trial.lack_of_room(part.rows_bytes(key_count - loaded + part.steps[0].0) * files_factor)? {
            anyhow::bail!("{size}: {lack}; choose a smaller size or another --dir");
        }
        let (measured, notes, started) =
            (MEASURED.map(|key| (key, Value::Null)).into_iter().collect(), Vec::new(), Instant::now());
        let mut step =
            Step { part: part.name, size, key_count, watchers, memory_bytes: 0, measured, notes, started, outcome };
        let result = measure_step(trial, part, loaded, measure, &mut step);
        let record = json!(step);
        step.outcome.records.push(record);
        let files_bytes = result.context(step.size)?;
        loaded = key_count;
        // Small databases consist mostly of what every database has.
        if part.rows_bytes(key_count) > 1e8 {
            files_factor = files_bytes / part.rows_bytes(key_count);
        }
    }
    Ok(())
}

fn whole(count: u64) -> String {
    if count < 100 { count.to_string() } else { rounded(count as f64) }
}

/// Measures `step` on a server that has `loaded` keys. Returns the bytes of its database files.
fn measure_step(
    trial: &mut Trial<'_>,
    part: &Part,
    loaded: u64,
    measure: Duration,
    step: &mut Step<'_>,
) -> anyhow::Result<f64> {
    let spec = LoadSpec { seed: step.watchers, ..trial.load(step.key_count, &part.values) };
    let timed = Extent::Time { warm_up: measure / 5, measure };
    if step.key_count > loaded {
        step.run("load", "keys loaded", &LoadSpec { clients: 20, ..spec.in_batches(part.batch, loaded) })?;
    }
    if step.watchers == 0 {
        let extent = Extent::Operations(part.steps[0].0);
        let puts = step.run("puts", "puts", &LoadSpec { workload: Workload::Put, extent, ..spec.clone() })?;
        step.add("p99 of a put, ms", puts.latency.p99_us / 1e3, Better::Lower);
        let gets = step.run("gets", "gets", &LoadSpec { workload: Workload::Get, extent: timed, ..spec.clone() })?;
        step.add("p99 of a get, ms", gets.latency.p99_us / 1e3, Better::Lower);
    } else {
        let workload = Workload::Watch { watchers: step.watchers };
        let events = step.run("events", "events", &LoadSpec { workload, extent: timed, clients: 1, ..spec.clone() })?;
        ensure!(events.operations > 0, "no put reached all watchers in the time; choose a longer --duration");
        step.add("CPU time for an event, µs", events.server_cpu_us_per_op(), Better::Lower);
        step.add("p99 from a put to its last event, ms", events.latency.p99_us / 1e3, Better::Lower);
    }

    step.say("compacting");
    let (took, compacting_bytes) = compact(&trial.server)?;
    step.add("compaction, s", took.as_secs_f64(), Better::Lower);
    step.measured["compaction_secs"] = json!(took.as_secs_f64());
    step.memory_bytes = step.memory_bytes.max(compacting_bytes);

    step.say("restarting");
    trial.server.stop()?;
    let (files_bytes, last_key) = (trial.files_bytes()?, spec.keys.name(step.key_count - 1));
    step.add("database files, MB", files_bytes / 1e6, Better::Lower);
    step.measured["files_bytes"] = json!(files_bytes as u64);
    let restart_secs = trial.server.start_members(trial.setup, Some(&last_key))?.as_secs_f64();
    step.add("restart, s", restart_secs, Better::Lower);
    step.measured["restart_secs"] = json!(restart_secs);
    step.memory_bytes = step.memory_bytes.max(peak_bytes(UsageMeter::start(&trial.server.pids())?)?);
    step.add("anonymous memory, MB", step.memory_bytes as f64 / 1e6, Better::Lower);

    // The snapshot is a file on both members, and the learner builds its database from it.
    if let Some(lack) = trial.lack_of_room(2.0 * SNAPSHOT_FACTOR * part.rows_bytes(step.key_count) + files_bytes)? {
        let skipped = format!("no new member: {lack}");
        step.say(&skipped);
        step.outcome.notes.push(format!("{}: {skipped}", step.size));
        step.notes.push(skipped);
    } else {
        step.say("adding a learner");
        catch_up(trial, &last_key, step)?;
    }
    Ok(files_bytes)
}

fn peak_bytes(meter: UsageMeter) -> anyhow::Result<u64> {
    Ok(meter.finish()?.1.anonymous_peak_bytes)
}

/// Compacts all history. Returns the time until it is removed, and the member's highest memory meanwhile.
fn compact(server: &MeasuredServer) -> anyhow::Result<(Duration, u64)> {
    let address = server.addresses[0];
    let (revision, mut meter) = (calls::revision(address)?, UsageMeter::start(&server.pids())?);
    let started = Instant::now();
    let compacting = std::thread::spawn(move || calls::compact(address, revision, true).map(|()| started.elapsed()));
    while !compacting.is_finished() {
        interrupt::sleep(Duration::from_millis(20))?;
        meter.sample()?;
    }
    Ok((compacting.join().ok().context("the compaction's thread panicked")??, peak_bytes(meter)?))
}

/// Adds a learner, waits until it has every entry and serves `key`, and removes it.
fn catch_up(trial: &mut Trial<'_>, key: &str, step: &mut Step<'_>) -> anyhow::Result<()> {
    let (kind, setup, server) = (trial.kind, trial.setup, &mut trial.server);
    let both = ServerSetup { members: 2, ..setup.clone() };
    let (leader, learner) = (server.addresses[0], both.addresses()[1]);
    let request = MemberAddRequest { peer_ur_ls: vec![peer_url(learner)], is_learner: true };
    let add = || calls::call(leader, Rpc::MemberAdd, &request, calls::SHORT);
    // An id comes from the URL and the present second, so it may be that of the learner which was just removed.
    let added: MemberAddResponse = add().or_else(|_| {
        std::thread::sleep(Duration::from_secs(1));
        add()
    })?;
    let id = added.member.context("the response lacks the new member")?.id;
    server.start_added_member(&both)?;
    let pids = server.pids();
    let (mut of_leader, mut of_learner) = (UsageMeter::start(&pids[..1])?, UsageMeter::start(&pids[1..])?);
    let started = Instant::now();
    calls::until_caught_up((leader, learner), 0, CATCH_UP_MAX, || {
        of_leader.sample()?;
        of_learner
            .sample()
            .with_context(|| format!("the learner has ended; see {}.log in {}", kind.name(), setup.dir.display()))
    })?;
    let get = RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() };
    let found: RangeResponse = calls::call(learner, Rpc::Range, &get, CATCH_UP_MAX)?;
    ensure!(!found.kvs.is_empty(), "the learner has applied every entry, but lacks the key {key}");
    let (secs, leader_bytes, learner_bytes) =
        (started.elapsed().as_secs_f64(), peak_bytes(of_leader)?, peak_bytes(of_learner)?);
    step.add("a new member catches up, s", secs, Better::Lower);
    step.add("the leader's memory meanwhile, MB", leader_bytes as f64 / 1e6, Better::Lower);
    step.add("the new member's memory, MB", learner_bytes as f64 / 1e6, Better::Lower);
    step.measured["catch_up"] =
        json!({ "secs": secs, "leader_memory_bytes": leader_bytes, "learner_memory_bytes": learner_bytes });
    server.kill_added_member()?;
    calls::call::<MemberRemoveResponse>(leader, Rpc::MemberRemove, &MemberRemoveRequest { id }, calls::SHORT)?;
    let dir = both.member_dir(kind, 1);
    fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))
}
