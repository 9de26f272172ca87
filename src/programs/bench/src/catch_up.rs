//! The row of `quorate-bench catch-up`: how long a follower needs to catch up, and what that costs the clients of the leader.
//!
//! 1. Three members start on this machine and are filled with keys.
//! 2. The leader's highest rate of puts is measured, and then its latency at half that rate. This is the quiet case.
//! 3. A follower is killed. The other two members take so many entries that their logs no longer reach back to the
//!    follower's last entry. So it will need a snapshot.
//! 4. The follower starts again. Until it has caught up, the leader's latency and memory are measured at the same rate
//!    as in step 2.
//!
//! In production the follower has a machine of its own. So its process runs here at the lowest priority, and leaves the
//! processor to the leader and the load generator. They share the disk too, unless `--follower-dir` names another one.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::json;

use crate::calls;
use crate::driver::figure::Goal::{MoreAtMost, TimesAtMost};
use crate::driver::figure::Other::Own;
use crate::driver::figure::{Better, Outcome};
use crate::driver::table::Verdict;
use crate::driver::{self, DriverOptions, ServerSetup, Trial};
use crate::generator::values::Values;
use crate::generator::workload::{KeySpace, Workload};
use crate::generator::{self, Extent, LoadSpec, run_accepted};
use crate::report::RunResult;

/// Puts in one request while the members are filled.
const FILL_BATCH: u64 = 100;
const VALUE_BYTES: usize = 1024;

/// Number of keys, and length of the values, in the entries that the follower misses. Small values keep these entries
/// cheap.
const MISSED_KEYS: u64 = 1000;
const MISSED_VALUE_BYTES: usize = 16;

/// The follower has caught up when it lacks at most this many entries. Under load it always lacks some.
const CAUGHT_UP_ENTRIES: u64 = 1000;

/// The time that a disk gets to discard the blocks of removed files, which it does after their sync.
const DISCARD_TIME: Duration = Duration::from_secs(3);

/// Longest time that the follower may take.
const PATIENCE: Duration = Duration::from_secs(600);

/// Options of `quorate-bench catch-up`.
#[derive(Clone, Debug)]
pub struct CatchUpOptions {
    pub driver: DriverOptions,
    /// The length of each measurement.
    pub extent: Extent,
    pub key_count: u64,
    /// Number of log entries that the follower misses.
    pub behind: u64,
    /// Where the follower's data moves before it catches up.
    pub follower_dir: Option<PathBuf>,
}

/// Measures each server and prints the result.
pub fn run(options: &CatchUpOptions) -> anyhow::Result<()> {
    let row =
        options.driver.row("catch-up", "puts at half the highest rate, beside a member that catches up", |trial| {
            let dir = options.follower_dir.as_ref().unwrap_or(&trial.setup.dir).clone();
            let elsewhere = ServerSetup { dir, ..trial.setup.clone() };
            let outcome = measure(trial, options, &elsewhere);
            // The driver does not know the follower's directory.
            (0..trial.setup.members).try_for_each(|member| trial.server.kill_member(member))?;
            elsewhere.remove_data(trial.kind)?;
            outcome
        });
    driver::measure(&options.driver, &[row])?.publish("catch-up", &options.driver, |report| {
        // Each server has an object of its own, with no array around them.
        Ok(report.records.iter().map(|record| format!("{record:#}")).collect::<Vec<_>>().join("\n"))
    })
}

/// `elsewhere` says how the follower is started again.
fn measure(trial: &mut Trial<'_>, options: &CatchUpOptions, elsewhere: &ServerSetup) -> anyhow::Result<Outcome> {
    let (kind, addresses) = (trial.kind, trial.server.addresses.clone());
    let leader = leader(&addresses)?;
    let puts = LoadSpec {
        endpoints: vec![addresses[leader]],
        workload: Workload::Put,
        extent: options.extent.clone(),
        server_pids: vec![trial.server.pids()[leader]],
        ..trial.load(options.key_count, &Values::random(VALUE_BYTES))
    };
    options.driver.say(&format!("putting {} keys with values of {VALUE_BYTES} bytes", options.key_count));
    run_accepted(&puts.in_batches(FILL_BATCH, 0))?;
    options.driver.say("measuring the highest rate, then the latency at half of it");
    let highest = generator::run(&puts)?;
    let half = LoadSpec { rate_hz: Some(highest.per_second / 2.0), seed: 2, ..puts.clone() };
    let quiet = generator::run(&half)?;

    let follower = (leader + 1) % addresses.len();
    trial.server.kill_member(follower)?;
    options.driver.say(&format!("killed a follower; putting {} entries without it", options.behind));
    let keys = KeySpace { prefix: "missed/".to_owned(), count: MISSED_KEYS };
    let (values, extent) = (Values::random(MISSED_VALUE_BYTES), Extent::Operations(options.behind));
    run_accepted(&LoadSpec { keys, values, extent, ..puts })?;

    if elsewhere.dir != trial.setup.dir {
        elsewhere.remove_data(kind)?;
        let (from, to) = (trial.setup.member_dir(kind, follower), elsewhere.data_dir(kind));
        std::fs::create_dir_all(&to).with_context(|| format!("cannot create {}", to.display()))?;
        ensure!(Command::new("mv").arg("--").args([&from, &to]).status()?.success(), "cannot move {}", from.display());
        // The first disk now frees these files, and each sync of the other members would wait for that.
        ensure!(Command::new("sync").status()?.success(), "cannot sync the disks");
        std::thread::sleep(DISCARD_TIME);
    }
    options.driver.say("starting the follower again");
    trial.server.restart_elsewhere(follower, elsewhere)?;
    let (meanwhile, took) = generator::run_during(&LoadSpec { seed: 3, ..half }, || {
        calls::until_caught_up((addresses[leader], addresses[follower]), CAUGHT_UP_ENTRIES, PATIENCE, || Ok(()))
    })?;

    let mut outcome = Outcome::default()
        .with_run("highest", &highest)
        .with_figure("highest rate, puts a second", highest.per_second, Better::Higher, [])
        .with("the follower catches up, s", took.as_secs_f64(), None);
    let (quiet_p99, quiet_memory) = (Own("p99 quiet, ms"), Own("the leader's memory quiet, MB"));
    let goals = (TimesAtMost(3.0, quiet_p99), MoreAtMost(100.0, quiet_memory));
    for (case, run, goals) in [("quiet", &quiet, None), ("meanwhile", &meanwhile, Some(goals))] {
        let (p99_goal, memory_goal) = goals.unzip();
        outcome = outcome
            .with_run(case, run)
            .with(format!("p50 {case}, ms"), run.latency.p50_us / 1e3, None)
            .with(format!("p90 {case}, ms"), run.latency.p90_us / 1e3, None)
            .with(format!("p99 {case}, ms"), run.latency.p99_us / 1e3, p99_goal)
            .with(format!("the leader's memory {case}, MB"), run.server_memory_bytes() as f64 / 1e6, memory_goal);
    }

    let p99 = |name, goal| Verdict::new(name, goal, meanwhile.latency.p99_us, Some(quiet.latency.p99_us));
    let [bytes, quiet_bytes] = [&meanwhile, &quiet].map(|run| run.server_memory_bytes() as f64);
    let verdicts = [
        // Programs read this former goal by its name. The table and `--check` judge only the other two.
        p99("p99 of the leader's puts ≤ 2 × quiet", TimesAtMost(2.0, quiet_p99)),
        Verdict::new("the leader's memory ≤ quiet + 100 MB", MoreAtMost(100e6, quiet_memory), bytes, Some(quiet_bytes)),
        p99("p99 of the leader's puts ≤ 3 × quiet", goals.0),
    ];
    let named = |name: &str, run| RunResult { workload: name.to_owned(), ..run };
    outcome.records.push(json!({
        "highest": named("put, highest rate", highest),
        "quiet": named("put at half the rate, quiet", quiet),
        "catching_up": named("put at half the rate, catching up", meanwhile),
        "caught_up_secs": took.as_secs_f64(),
        "missed_entries": options.behind,
        "goals": verdicts,
    }));
    Ok(outcome)
}

/// Finds the leader: the index in `addresses` of the member that reports itself as the leader.
fn leader(addresses: &[SocketAddr]) -> anyhow::Result<usize> {
    for (member, address) in addresses.iter().enumerate() {
        let status = calls::status(*address)?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(member);
        }
    }
    bail!("the cluster has no leader")
}
