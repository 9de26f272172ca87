//! The result of a command: printed as a table, and saved as JSON.

use std::collections::BTreeMap;
use std::time::Instant;
use std::{fs, thread};

use anyhow::{Context as _, ensure};
use serde::Serialize;
use serde_json::Value;

use super::table::{self, Line, Verdict};
use super::{DriverOptions, ServerKind};
use crate::interrupt;
use crate::report::RunResult;

/// One load on one server in one round.
#[derive(Serialize)]
pub struct Sample {
    pub row: &'static str,
    pub server: ServerKind,
    pub round: usize,
    #[serde(flatten)]
    pub run: RunResult,
}

/// All that a command has measured. This is also the JSON of `costs`.
#[derive(Serialize)]
pub struct BenchReport {
    #[serde(skip)]
    started: Instant,
    cores: usize,
    scale: f64,
    /// The version of each server.
    versions: BTreeMap<ServerKind, String>,
    pub lines: Vec<Line>,
    pub goals: Vec<Verdict>,
    pub samples: Vec<Sample>,
    /// The records of all outcomes, in the order of their measurement.
    #[serde(skip)]
    pub records: Vec<Value>,
    pub notes: Vec<String>,
    /// The rows that could not be measured, with the reasons.
    pub(super) failures: Vec<String>,
}

impl BenchReport {
    pub(super) fn new(versions: BTreeMap<ServerKind, String>, scale: f64) -> Self {
        Self {
            started: Instant::now(),
            cores: thread::available_parallelism().map_or(1, usize::from),
            scale,
            versions,
            lines: Vec::new(),
            goals: Vec::new(),
            samples: Vec::new(),
            records: Vec::new(),
            notes: Vec::from_iter((scale != 1.0).then(|| format!("Numbers of keys and times are scaled by {scale}."))),
            failures: Vec::new(),
        }
    }

    /// The servers that took part, in the order of the table.
    pub fn servers(&self) -> Vec<ServerKind> {
        self.versions.keys().copied().collect()
    }

    /// Judges the goals, prints the report, and saves it as `<command>.json`. Fails if a row has failed, or with `--check` if a
    /// goal is missed.
    ///
    /// `to_json` writes the command's own form. Programs read it, so each released key keeps its name, type and unit.
    pub fn publish(
        mut self,
        command: &str,
        options: &DriverOptions,
        to_json: impl FnOnce(&mut Self) -> serde_json::Result<String>,
    ) -> anyhow::Result<()> {
        self.goals = table::judge(&mut self.lines);
        if self.versions.contains_key(&ServerKind::Before) {
            self.notes.push(self.worse_than_before(options.rounds));
        }
        let (missed, judged) = (self.goals.iter().filter(|goal| !goal.passed).count(), self.goals.len());
        let (json, path) = (to_json(&mut self)?, options.setup.dir.join(format!("{command}.json")));
        fs::write(&path, format!("{json}\n")).with_context(|| format!("cannot write {}", path.display()))?;
        if options.json {
            println!("{json}");
        } else {
            let versions: Vec<_> =
                self.versions.iter().map(|(kind, version)| format!("{} {version}", kind.title())).collect();
            println!("{}\n", table::markdown(&self.servers(), &self.lines));
            println!("{}; {} cores; {} s.", versions.join(", "), self.cores, self.started.elapsed().as_secs());
            if judged > 0 {
                println!("Figures that fall short: {missed} of {judged}.");
            }
            self.notes.iter().for_each(|note| println!("{note}"));
        }
        interrupt::check()?;
        ensure!(self.failures.is_empty(), "rows that failed: {}", self.failures.join("; "));
        ensure!(!options.check || judged > 0, "no goal could be judged: most are ratios, so add etcd to --servers");
        ensure!(!options.check || missed == 0, "{missed} goals missed");
        Ok(())
    }

    fn worse_than_before(&self, rounds: usize) -> String {
        let worse = self.lines.iter().filter(|line| line.is_worse);
        let mut worse: Vec<_> = worse.map(|line| format!("`{}`: {}", line.row, line.figure)).collect();
        // A figure has a line for each of its goals.
        worse.dedup();
        match (rounds, worse.is_empty()) {
            (_, false) => format!("Worse than before: {}.", worse.join("; ")),
            (..2, true) => "One round cannot tell a worse figure from noise: use --rounds 3.".to_owned(),
            (_, true) => "No figure is worse than before, beyond the noise.".to_owned(),
        }
    }
}
