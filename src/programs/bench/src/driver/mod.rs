//! The driver of `costs`, `growth` and `catch-up`. Each of these commands is a list of [`Row`]s.
//!
//! 1. For each row and each round, every server starts on an empty directory and gets the row's load. Only one server runs at a
//!    time, and its data is removed afterwards.
//! 2. Absolute figures differ by a factor of two between machines, and between hours on one machine. Ratios hold if the servers
//!    are measured within minutes. So the servers take turns, in an order that rotates from round to round.
//! 3. The [`BenchReport`] has the median of each figure, the verdict on each goal, and the figures that are worse than
//!    `--before`.

pub mod figure;
mod report;
pub mod server;
mod server_kind;
mod setup;
pub mod table;
mod trial;

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use anyhow::{Context as _, bail};
use serde_json::json;

use self::figure::Outcome;
pub use self::report::BenchReport;
use self::report::Sample;
use self::server::MeasuredServer;
pub use self::server_kind::ServerKind;
pub use self::setup::{ServerSetup, peer_url};
pub use self::trial::{Cost, Trial};
use crate::disk::DeviceCounts;
use crate::interrupt;

/// The options that all commands of the driver have.
#[derive(Clone, Debug)]
pub struct DriverOptions {
    pub setup: ServerSetup,
    pub servers: Vec<ServerKind>,
    /// Each figure is the median of this many rounds.
    pub rounds: usize,
    /// Multiplies numbers of keys and times.
    pub scale: f64,
    /// Whether a missed goal is an error.
    pub check: bool,
    pub json: bool,
}

type Measure<'a> = dyn Fn(&mut Trial<'_>) -> anyhow::Result<Outcome> + Sync + 'a;

/// One load, measured on each server.
pub struct Row<'a> {
    pub name: &'static str,
    pub title: &'static str,
    pub setup: ServerSetup,
    /// Whether the members use TLS, for clients and between each other.
    pub has_tls: bool,
    /// Whether a server takes part.
    pub is_for: fn(ServerKind) -> bool,
    pub rounds: usize,
    pub measure: Box<Measure<'a>>,
}

impl DriverOptions {
    /// Prints progress, but not with `--json`: a program may read both output streams as one.
    pub fn say(&self, progress: &str) {
        if !self.json {
            eprintln!("{progress}");
        }
    }

    /// A row for all servers, with the setup and the rounds of these options.
    pub fn row<'a>(
        &self,
        name: &'static str,
        title: &'static str,
        measure: impl Fn(&mut Trial<'_>) -> anyhow::Result<Outcome> + Sync + 'a,
    ) -> Row<'a> {
        Row {
            name,
            title,
            setup: self.setup.clone(),
            has_tls: false,
            is_for: |_| true,
            rounds: self.rounds,
            measure: Box::new(measure),
        }
    }
}

/// Measures the rows. A row that fails keeps the figures that it has, and does not stop the others. A signal does.
pub fn measure(options: &DriverOptions, rows: &[Row<'_>]) -> anyhow::Result<BenchReport> {
    interrupt::note_signals()?;
    let dir = &options.setup.dir;
    let servers = options.servers.iter().filter(|kind| rows.iter().any(|row| (row.is_for)(**kind)));
    let versions = servers.map(|kind| Ok((*kind, kind.version(&options.setup)?))).collect::<anyhow::Result<_>>()?;
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let mut report = BenchReport::new(versions, options.scale);
    for row in rows.iter().take_while(|_| interrupt::check().is_ok()) {
        if let Err(error) = measure_row(row, options, &mut report) {
            eprintln!("{}: {error:#}", row.name);
            report.failures.push(format!("{}: {error:#}", row.name));
        }
    }
    Ok(report)
}

/// Runs the rounds of `row` until one fails. The report gets the lines of what was measured, also after an error.
fn measure_row(row: &Row<'_>, options: &DriverOptions, report: &mut BenchReport) -> anyhow::Result<()> {
    let servers: Vec<_> = options.servers.iter().copied().filter(|kind| (row.is_for)(*kind)).collect();
    let mut turns = (0..row.rounds)
        .flat_map(|round| servers.iter().cycle().skip(round).take(servers.len()).map(move |kind| (round, *kind)));
    let mut outcomes = BTreeMap::<_, Outcome>::new();
    let result = turns.try_for_each(|(round, server)| {
        let started = Instant::now();
        let measure = |setup: &ServerSetup| measure_server(row, server, setup, options);
        let outcome = if row.has_tls { row.setup.with_tls(measure) } else { measure(&row.setup) };
        let mut outcome = outcome.context(server.name())?;
        report.samples.extend(outcome.runs.drain(..).map(|run| Sample { row: row.name, server, round, run }));
        for mut record in outcome.records.drain(..) {
            (record["server"], record["round"]) = (json!(server), json!(round));
            report.records.push(record);
        }
        let failure = outcome.failure.take();
        outcomes.entry(server).or_default().add_round(outcome);
        if let Some(failure) = failure {
            bail!("{}: {failure}", server.name());
        }
        let (name, secs) = (server.name(), started.elapsed().as_secs());
        options.say(&format!("{}, round {} of {}: {name} measured in {secs} s", row.name, round + 1, row.rounds));
        Ok(())
    });
    report.lines.extend(table::lines(row.name, row.title, &outcomes));
    result
}

fn measure_server(
    row: &Row<'_>,
    kind: ServerKind,
    setup: &ServerSetup,
    options: &DriverOptions,
) -> anyhow::Result<Outcome> {
    setup.remove_data(kind)?;
    let outcome = MeasuredServer::start(kind, setup)
        .and_then(|server| (row.measure)(&mut Trial { kind, setup, server, options }));
    setup.remove_data(kind)?;
    // Otherwise the file system would free these blocks while the next server is measured.
    DeviceCounts::after_sync(&setup.dir)?;
    outcome
}
