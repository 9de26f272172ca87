//! The report of a run: one line, and for a failed run also its story and the command that replays it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::{bug, mark};
use quorate_sim_oracle::checkers::Violation;
use quorate_sim_world::World;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::disk::DiskCounters;
use quorate_sim_world::net::NetCounters;

use super::Kind;
use crate::cluster::Depth;
use crate::scenario::Scenario;
use crate::scenario::budget::Impact;
use crate::timeline::Deed;

/// The names of a fault and of a workload.
pub type FaultAndWorkload = (&'static str, &'static str);

/// The outcome of a run.
#[derive(Clone, Debug, Default)]
pub struct RunReport {
    /// The seed.
    pub seed: u64,
    /// What the seed has played. `None` for a scenario.
    pub kind: Option<Kind>,
    /// The cluster and the clients of the run, as a scenario without lines.
    pub plan: Option<Arc<Scenario>>,
    /// The depth of the run: how much of the members' surroundings was as in production. `None` after a panic.
    pub depth: Option<Depth>,
    /// The simulated seconds with clients and faults.
    pub seconds: f64,
    /// The real time that the run took. It is not printed.
    pub took: Duration,
    /// The number of calls that were served while clients and faults were at work.
    pub acked: u64,
    /// The calls with an unknown outcome.
    pub unknown: u64,
    /// The refused calls.
    pub refused: u64,
    /// What happened on the members' disks.
    pub disk: DiskCounters,
    /// What happened on the network.
    pub net: NetCounters,
    /// How often each fault struck.
    pub strikes: BTreeMap<&'static str, u64>,
    /// Everything that was done to the world and its members, with its time.
    pub deeds: Vec<(SimTime, Deed)>,
    /// The pairs of a fault and a workload that met: see [`coverage`](super::coverage).
    pub pairs: BTreeSet<FaultAndWorkload>,
    /// The trace hash.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// How often each mark of the product was reached.
    pub marks: BTreeMap<&'static str, u64>,
    /// How often the product reached the `bug!` of this run's seeded bug.
    pub bug_reached: u64,
    /// The violations that were found. A good run has none.
    pub violations: Vec<Violation>,
    /// What the run has cost the cluster's users, if its scenario has a budget.
    pub impact: Option<Impact>,
    /// What happened, in sentences.
    pub story: Vec<(SimTime, String)>,
    /// The last lines that members logged. Only a failed run has them.
    pub log_lines: Vec<String>,
    /// The members' log output, if it is wanted.
    pub logs: crate::Logs,
    /// How often members logged each message, by level and text.
    pub log_counts: BTreeMap<String, u64>,
    /// A line for each event of the trace, if they are wanted.
    pub trace_lines: Vec<String>,
    /// The panics that members caught, in order.
    pub panics: Vec<String>,
    /// The command that plays this run again.
    pub replay_command: String,
}

/// The mark that is reached when a recovery cuts a torn tail off the log.
const CUT_TAIL: &str = "wal_torn_tail_cut";

/// The command that starts the simulator: as this process was started, or by cargo if this process is a test.
pub(super) fn program() -> String {
    let started_as = std::env::args_os().next().map(std::path::PathBuf::from).unwrap_or_default();
    match started_as.ends_with("quorate-sim") {
        true => shell_words::quote(&started_as.to_string_lossy()).into_owned(),
        false => "cargo run --release -p quorate-sim --features sim --".to_owned(),
    }
}

impl RunReport {
    /// Shuts the world down, and reports what every kind of run has.
    pub(super) async fn of(world: &World, violations: Vec<Violation>) -> Self {
        world.shut_down().await;
        let (hash, events, story) = (world.trace.hash(), world.trace.events(), world.story());
        Self { hash, events, story, marks: mark::take(), bug_reached: bug::reached(), violations, ..Self::default() }
    }

    /// The number of recoveries that cut a torn tail off the log.
    pub(crate) fn cut_tails(&self) -> u64 {
        self.marks.get(CUT_TAIL).copied().unwrap_or(0)
    }

    /// True if there is no violation.
    pub fn is_good(&self) -> bool {
        self.violations.is_empty()
    }

    /// The line that is printed for every run.
    pub fn summary(&self) -> String {
        let strikes: Vec<_> = self.strikes.iter().map(|(fault, count)| format!("{fault}:{count}")).collect();
        format!(
            "seed={}{} depth={} sim_s={:.1} acked={} unknown={} refused={} crashes={} lossy={} torn={} cut_tails={} faults=[{}] hash={:016x} {}",
            self.seed,
            self.kind.map_or_else(String::new, |kind| format!(" kind={}", kind.name())),
            self.depth.map_or("?", Depth::name),
            self.seconds,
            self.acked,
            self.unknown,
            self.refused,
            self.disk.crashes,
            self.disk.crashes_with_loss,
            self.disk.crashes_with_torn_sectors,
            self.cut_tails(),
            strikes.join(" "),
            self.hash,
            if self.is_good() { "ok" } else { "FAILED" },
        )
    }
}

impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary())?;
        if self.is_good() {
            return Ok(());
        }
        const STORY_LINES: usize = 60;
        let skipped = self.story.len().saturating_sub(STORY_LINES);
        writeln!(f, "-- what happened{}", if skipped > 0 { " (the end of it)" } else { "" })?;
        for (at, sentence) in &self.story[skipped..] {
            writeln!(f, "   {at} {sentence}")?;
        }
        writeln!(f, "-- what members logged last")?;
        for line in self.log_lines.iter().rev().take(40).rev() {
            writeln!(f, "   {line}")?;
        }
        for panic in self.panics.iter().take(5) {
            writeln!(f, "-- a panic: {panic}")?;
        }
        for violation in &self.violations {
            writeln!(f, "FAIL check={} seed={}\n   {}", violation.checker, self.seed, violation.what)?;
        }
        writeln!(f, "replay: {}", self.replay_command)
    }
}
