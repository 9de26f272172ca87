//! `quorate-bench catch-up`: how long a follower needs to catch up, and what that costs the clients of the leader.
//! `main` calls `run` for this subcommand.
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
use serde::Serialize;

use crate::calls;
use crate::compare::ServerSetup;
use crate::compare::goals::{self, Goal};
use crate::compare::server::MeasuredServer;
use crate::compare::{self, ServerKind};
use crate::generator::values::Values;
use crate::generator::workload::{KeyOrder, KeySpace, Workload};
use crate::generator::{self, Extent, LoadSpec};
use crate::interrupt;
use crate::report::{self, RunResult};

/// Puts in one request while the members are filled.
const FILL_BATCH: u64 = 100;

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
    /// The servers, their keys, the load, and the length of a measurement. `rounds` and the options for memory are not
    /// used.
    pub servers: compare::CompareOptions,
    /// Number of log entries that the follower misses.
    pub behind: u64,
    /// Where the follower's data moves before it catches up.
    pub follower_dir: Option<PathBuf>,
}

impl CatchUpOptions {
    /// How the follower is started again.
    fn follower_setup(&self) -> ServerSetup {
        let setup = &self.servers.setup;
        ServerSetup { dir: self.follower_dir.as_ref().unwrap_or(&setup.dir).clone(), ..setup.clone() }
    }
}

/// The results of one kind of server.
#[derive(Debug, Serialize)]
struct CatchUpResult {
    server: ServerKind,
    highest: RunResult,
    quiet: RunResult,
    catching_up: RunResult,
    caught_up_secs: f64,
    missed_entries: u64,
    goals: Vec<Goal>,
    /// A copy of `goals` for programs that read it by its old name.
    marks: Vec<Goal>,
}

/// Measures each server and prints the result. Fails if `--check` was given and quorate missed a goal.
pub fn run(options: &CatchUpOptions) -> anyhow::Result<()> {
    interrupt::note_signals()?;
    let mut missed = 0;
    for kind in &options.servers.servers {
        let result = measure(*kind, options).with_context(|| format!("measuring {}", kind.name()))?;
        if *kind == ServerKind::Quorate {
            missed += result.goals.iter().filter(|goal| !goal.passed).count();
        }
        if options.servers.json {
            println!("{}", serde_json::to_string_pretty(&result)?);
        } else {
            print(&result);
        }
        options.servers.setup.remove_data(*kind)?;
        options.follower_setup().remove_data(*kind)?;
    }
    ensure!(!options.servers.check || missed == 0, "{missed} goals missed");
    Ok(())
}

fn measure(kind: ServerKind, options: &CatchUpOptions) -> anyhow::Result<CatchUpResult> {
    let note = |text: String| {
        if !options.servers.json {
            eprintln!("{}: {text}", kind.name());
        }
    };
    let setting = &options.servers;
    let mut server = MeasuredServer::start_empty(kind, &setting.setup)?;
    let leader = leader(&server.addresses)?;
    let spec = LoadSpec {
        endpoints: vec![server.addresses[leader]],
        workload: Workload::Put,
        clients: setting.clients,
        connections: setting.connections,
        extent: Extent::Time { warm_up: setting.warm_up, measure: setting.measure },
        server_pids: vec![server.pids()[leader]],
        ..server.load(setting.key_count, &setting.values, !setting.json)
    };

    note(format!("putting {} keys with values of {} bytes", setting.key_count, setting.values.bytes()));
    let fill = LoadSpec {
        workload: Workload::Load { batch: FILL_BATCH, order: KeyOrder::Random, from: 0 },
        extent: Extent::Operations(setting.key_count.div_ceil(FILL_BATCH)),
        ..spec.clone()
    };
    compare::all_accepted(&generator::run(&fill)?)?;
    note("measuring the highest rate, then the latency at half of it".to_owned());
    let mut highest = generator::run(&spec)?;
    highest.workload = "put, highest rate".to_owned();
    let half = LoadSpec { rate_hz: Some(highest.per_second / 2.0), seed: 2, ..spec.clone() };
    let mut quiet = generator::run(&half)?;
    quiet.workload = "put at half the rate, quiet".to_owned();

    let follower = (leader + 1) % server.addresses.len();
    server.kill_member(follower)?;
    note(format!("killed a follower; putting {} entries without it", options.behind));
    let missed = LoadSpec {
        keys: KeySpace { prefix: "missed/".to_owned(), count: MISSED_KEYS },
        values: Values::random(MISSED_VALUE_BYTES),
        extent: Extent::Operations(options.behind),
        ..spec.clone()
    };
    compare::all_accepted(&generator::run(&missed)?)?;

    let elsewhere = options.follower_setup();
    if elsewhere.dir != setting.setup.dir {
        elsewhere.remove_data(kind)?;
        let (from, to) = (setting.setup.member_dir(kind, follower), elsewhere.data_dir(kind));
        std::fs::create_dir_all(&to).with_context(|| format!("cannot create {}", to.display()))?;
        ensure!(Command::new("mv").arg("--").args([&from, &to]).status()?.success(), "cannot move {}", from.display());
        // The first disk now frees these files, and each sync of the other members would wait for that.
        ensure!(Command::new("sync").status()?.success(), "cannot sync the disks");
        std::thread::sleep(DISCARD_TIME);
    }
    note("started the follower again".to_owned());
    let addresses = (server.addresses[leader], server.addresses[follower]);
    server.restart_elsewhere(follower, &elsewhere)?;
    let (mut catching_up, caught_up) = generator::run_during(&LoadSpec { seed: 3, ..half }, || {
        calls::until_caught_up(addresses, CAUGHT_UP_ENTRIES, PATIENCE, || Ok(()))
    })?;
    catching_up.workload = "put at half the rate, catching up".to_owned();
    server.stop()?;

    let memory = |run: &RunResult| run.server.as_ref().map_or(0.0, |server| server.memory.anonymous_peak_bytes as f64);
    let goals = goals::catch_up_goals(
        (quiet.latency.p99_us, catching_up.latency.p99_us),
        (memory(&quiet), memory(&catching_up)),
    );
    Ok(CatchUpResult {
        server: kind,
        highest,
        quiet,
        catching_up,
        caught_up_secs: caught_up.as_secs_f64(),
        missed_entries: options.behind,
        marks: goals.clone(),
        goals,
    })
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

fn print(result: &CatchUpResult) {
    let name = result.server.name();
    println!("{}", report::table([&result.highest, &result.quiet, &result.catching_up].map(|run| (name, run))));
    println!("{name}: {} entries behind, caught up after {:.1} s", result.missed_entries, result.caught_up_secs);
    if result.server == ServerKind::Quorate {
        println!("{}", goals::table(&result.goals, "quiet"));
    }
}
