//! `quorate-bench instructions`: the instructions that the server executes in user space for each of the main calls.
//!
//! Times vary with the machine and its load. These counts hardly do, so the gate can check them. Virtual machines often
//! lack hardware counters, so the server runs under valgrind's callgrind. These measures keep the counts steady:
//!
//! - One client makes one call after the other, so no two calls share a batch.
//! - The server is bound to one processor, so it has the same number of reactors on every machine.
//! - It does not write to its database, because the number of those writes depends on the clock.
//! - Timers and tables that grow only ever add instructions. So the lowest of several counts is taken.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Serialize};

use crate::driver::server::MeasuredServer;
use crate::driver::{ServerKind, ServerSetup};
use crate::generator::grpc::Channel;
use crate::generator::values::Values;
use crate::generator::workload::{KeyOrder, KeySpace, LoadClient, Workload};
use crate::{calls, interrupt, process, report};

/// A count may be this much above or below the expected one, in percent. Threads wake each other more often
/// on a busy machine: with a quarter of a processor, a count was up to 7 % higher.
const TOLERANCE_PERCENT: f64 = 15.0;

/// Counts of each call, of which the lowest is taken.
const ROUNDS: usize = 2;

const KEY_COUNT: u64 = 50;
const VALUE_BYTES: usize = 256;

/// Watchers that get an event for each put.
const WATCHERS: u64 = 10;

/// Longest time for all counts.
const PATIENCE: Duration = Duration::from_secs(1800);

const PUT: &str = "put";
const WATCH_EVENT: &str = "watch-event";

const CALLS: [(&str, Workload); 5] = [
    (PUT, Workload::Put),
    ("get", Workload::Get),
    ("compare-and-put", Workload::CompareAndPut),
    ("lease-grant", Workload::LeaseGrant),
    (WATCH_EVENT, Workload::Watch { watchers: WATCHERS }),
];

/// Options of `quorate-bench instructions`.
#[derive(Clone, Debug)]
pub struct InstructionsOptions {
    pub setup: ServerSetup,
    /// Number of calls in one count.
    pub calls: u64,
    /// The file with the expected counts.
    pub expected: Option<PathBuf>,
    /// Whether to write that file instead of comparing with it.
    pub update: bool,
    /// Whether to keep callgrind's profiles.
    pub keep: bool,
    /// Whether the server writes to its database as usual.
    pub with_flushes: bool,
}

/// The counts of one build. This is also the format of the file with the expected counts.
#[derive(Debug, Serialize, Deserialize)]
struct Counts {
    architecture: String,
    compiler: String,
    instructions: BTreeMap<String, u64>,
}

/// Counts, prints, and fails if a count is too far from the expected one.
pub fn run(options: &InstructionsOptions) -> anyhow::Result<()> {
    interrupt::note_signals()?;
    let expected = options.expected.as_deref().filter(|_| !options.update).map(read_expected).transpose()?;
    let mut counts = Counts {
        architecture: std::env::consts::ARCH.to_owned(),
        compiler: compiler(&options.setup.quorate)?,
        instructions: count_all(options)?,
    };
    let comparable = expected
        .as_ref()
        .filter(|expected| (&expected.architecture, &expected.compiler) == (&counts.architecture, &counts.compiler));
    if comparable.is_some_and(|expected| !strays(&counts, expected).is_empty()) {
        eprintln!("A count is not as expected. Counting again, in case the machine has stalled.");
        for (name, count) in count_all(options)? {
            counts.instructions.entry(name).and_modify(|first| *first = count.min(*first));
        }
    }
    println!("{}", table(&counts, comparable));
    if options.keep {
        println!("Profiles, for callgrind_annotate: {}", options.setup.dir.join("callgrind.*").display());
    }
    let Some(path) = &options.expected else { return Ok(()) };
    match (comparable, &expected) {
        (Some(expected), _) => {
            let strays = strays(&counts, expected);
            ensure!(
                strays.is_empty(),
                "{}; the tolerance is {TOLERANCE_PERCENT} %. Add --keep to see where the instructions go. If the \
                 change is intended, add --update and commit {}",
                strays.join(", "),
                path.display()
            );
        }
        (None, Some(other)) => println!(
            "Nothing to compare with: the expected counts are for {} and rustc {}, these for {} and rustc {}.",
            other.architecture, other.compiler, counts.architecture, counts.compiler
        ),
        (None, None) => {
            report::save_json(path, &counts)?;
            println!("Wrote {}.", path.display());
        }
    }
    Ok(())
}

fn read_expected(path: &Path) -> anyhow::Result<Counts> {
    let read = || anyhow::Ok(serde_json::from_slice(&fs::read(path)?)?);
    read().with_context(|| format!("cannot read the expected counts in {} (--update writes them)", path.display()))
}

/// The version of the compiler that built `program`. rustc notes it in the section `.comment`, near the file's end.
fn compiler(program: &Path) -> anyhow::Result<String> {
    const NOTE: &[u8] = b"rustc version ";
    let bytes = fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
    let version = memchr::memmem::rfind(&bytes, NOTE)
        .and_then(|start| bytes[start + NOTE.len()..].split(|byte| !byte.is_ascii_graphic()).next());
    Ok(version.map_or_else(|| "unknown".to_owned(), |version| String::from_utf8_lossy(version).into_owned()))
}

fn change_percent(count: u64, expected: u64) -> f64 {
    (count as f64 / expected as f64 - 1.0) * 100.0
}

/// Describes each count that is too far from the expected one.
fn strays(counts: &Counts, expected: &Counts) -> Vec<String> {
    let stray = |(name, count): (&String, &u64)| {
        let Some(expected) = expected.instructions.get(name) else {
            return Some(format!("no count is expected for a {name}"));
        };
        let change = change_percent(*count, *expected);
        let direction = if change > 0.0 { "more" } else { "fewer" };
        (change.abs() > TOLERANCE_PERCENT)
            .then(|| format!("a {name} takes {:.0} % {direction} instructions than expected", change.abs()))
    };
    counts.instructions.iter().filter_map(stray).collect()
}

fn table(counts: &Counts, expected: Option<&Counts>) -> comfy_table::Table {
    let mut table = report::new_table();
    table.set_header(&["call", "instructions", "expected", "change"][..if expected.is_some() { 4 } else { 2 }]);
    for (name, _) in CALLS {
        let count = counts.instructions[name];
        let mut row = vec![name.to_owned(), report::rounded(count as f64)];
        if let Some(&expected) = expected.and_then(|expected| expected.instructions.get(name)) {
            row.extend([report::rounded(expected as f64), format!("{:+.1} %", change_percent(count, expected))]);
        }
        table.add_row(row);
    }
    report::numbers_to_the_right(&mut table);
    table
}

fn count_all(options: &InstructionsOptions) -> anyhow::Result<BTreeMap<String, u64>> {
    Command::new("valgrind").arg("--version").output().context("cannot run valgrind (apt-get install valgrind)")?;
    let kind = ServerKind::Quorate;
    let mut setup = options.setup.clone();
    // callgrind's files are removed together with the server's data.
    setup.remove_data(kind)?;
    let dir = std::path::absolute(setup.data_dir(kind))?;
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let processor = process::own_processor()?.to_string();
    let wrapper =
        ["taskset", "-c", &processor, "valgrind", "--tool=callgrind", "--instr-atstart=no", "--vgdb-poll=200"];
    setup.wrapper = wrapper.map(String::from).into();
    setup.wrapper.extend([pipes_flag(&dir), format!("--callgrind-out-file={}/dump", dir.display())]);
    // A sync executes next to nothing in user space, but a slow one would let more ticks into the count.
    setup.flags.push("--unsafe-no-fsync".to_owned());
    // Most of what an idle member executes is Raft's tick. A single member needs none.
    setup.flags.extend(["--heartbeat-interval=5000", "--election-timeout=50000"].map(String::from));
    if !options.with_flushes {
        setup.flags.push("--backend-batch-interval=1h".to_owned());
    }
    let server = MeasuredServer::start(kind, &setup)?;
    let mut callgrind = Callgrind { dir, pid: server.pids()[0], dumps: 0 };
    let mut counts = calls::block_on(PATIENCE, async {
        let channel = Channel::connect(setup.endpoint(server.addresses[0])).await?;
        count_calls(&channel, &mut callgrind, options).await
    })?;
    drop(server);
    setup.remove_data(kind)?;
    counts.insert(WATCH_EVENT.to_owned(), counts[WATCH_EVENT].saturating_sub(counts[PUT]) / WATCHERS);
    Ok(counts)
}

/// Returns the instructions for one operation of each workload.
async fn count_calls(
    channel: &Channel,
    callgrind: &mut Callgrind,
    options: &InstructionsOptions,
) -> anyhow::Result<BTreeMap<String, u64>> {
    let (keys, values) = (KeySpace { prefix: "bench/".to_owned(), count: KEY_COUNT }, Values::random(VALUE_BYTES));
    let client = |workload| LoadClient::start(workload, &keys, &values, 1, 0, channel.clone());
    operate(&mut client(Workload::Load { batch: 1, order: KeyOrder::Random, from: 0 }).await?, KEY_COUNT).await?;
    callgrind.command(&["instrumentation", "on"])?;
    let mut counts = BTreeMap::new();
    for (name, workload) in CALLS {
        let mut client = client(workload).await?;
        // The first calls of a kind create its metrics.
        operate(&mut client, 10).await?;
        callgrind.command(&["zero"])?;
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            operate(&mut client, options.calls).await?;
            rounds.push(callgrind.dump()?);
        }
        let (instructions, profile) = rounds.into_iter().min().expect("there is a round");
        if options.keep {
            let kept = options.setup.dir.join(format!("callgrind.{name}"));
            fs::rename(profile, &kept).with_context(|| format!("cannot write {}", kept.display()))?;
        }
        counts.insert(name.to_owned(), instructions / options.calls);
    }
    Ok(counts)
}

async fn operate(client: &mut LoadClient, count: u64) -> anyhow::Result<()> {
    for turn in 0..count {
        client.operate(turn).await?;
    }
    Ok(())
}

/// Tells valgrind and vgdb where the pipes between them are.
fn pipes_flag(dir: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", dir.display())
}

/// The callgrind in which the server runs.
struct Callgrind {
    dir: PathBuf,
    pid: u32,
    dumps: usize,
}

impl Callgrind {
    /// Sends a command, and waits until it is done. valgrind looks for it when a timer next wakes the server. vgdb
    /// could wake it earlier, but only with ptrace, which containers often forbid.
    fn command(&self, words: &[&str]) -> anyhow::Result<()> {
        let mut vgdb = Command::new("vgdb");
        vgdb.args([&pipes_flag(&self.dir), &format!("--pid={}", self.pid), "--max-invoke-ms=0"]);
        let output = vgdb.args(words).stdin(Stdio::null()).output().context("cannot run vgdb, a part of valgrind")?;
        ensure!(output.status.success(), "vgdb {words:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }

    /// Returns the instructions since the last `dump` or `zero`, and the file with their profile.
    fn dump(&mut self) -> anyhow::Result<(u64, PathBuf)> {
        self.command(&["dump"])?;
        self.dumps += 1;
        let path = self.dir.join(format!("dump.{}", self.dumps));
        let profile = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let total = profile.lines().rev().find_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok());
        Ok((total.ok_or_else(|| anyhow!("{} has no totals", path.display()))?, path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(name: &str, count: u64) -> Counts {
        Counts { architecture: String::new(), compiler: String::new(), instructions: [(name.to_owned(), count)].into() }
    }

    #[test]
    fn a_count_may_stray_only_within_the_tolerance() {
        let said = |count| strays(&counts("put", count), &counts("put", 1000));
        assert!(said(1050).is_empty() && said(950).is_empty());
        assert_eq!(said(1200), ["a put takes 20 % more instructions than expected"]);
        assert_eq!(said(700), ["a put takes 30 % fewer instructions than expected"]);
        assert_eq!(strays(&counts("get", 1), &counts("put", 1)), ["no count is expected for a get"]);
    }
}
