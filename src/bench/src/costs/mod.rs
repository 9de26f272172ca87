//! `quorate-bench costs`: the disk and the processor that data of Kubernetes' size costs, beside etcd.
//!
//! For each row, each server starts on an empty directory and gets the same load. Only one server runs at a time.
//!
//! If the load generator limits a server, that server gets smaller batches than the others. So the row is then measured
//! again at a fixed rate that all servers can take, and those figures are judged, except for the throughput.

mod heavy;
mod kubernetes;
mod nodes;
mod plot;
mod rows;
mod table;
mod trial;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;
use std::{fs, thread};

use anyhow::{Context as _, ensure};
use serde::Serialize;

pub use self::nodes::STEPS;
use self::rows::{NODES, NODES_TLS, PODS, ROWS, Row};
use self::table::{Column, Line};
use self::trial::{Goal, Outcome, Trial};
use crate::compare::server::MeasuredServer;
use crate::compare::{ServerKind, ServerSetup, with_tls};
use crate::disk::DeviceCounts;
use crate::{interrupt, report};

/// The fixed rate, as a share of the slowest server's throughput.
const FIXED_RATE_SHARE: f64 = 0.7;

/// Options of `quorate-bench costs`.
#[derive(Clone, Debug)]
pub struct CostsOptions {
    pub setup: ServerSetup,
    pub servers: Vec<ServerKind>,
    /// A second quorate to compare with.
    pub before: Option<PathBuf>,
    pub kube_apiserver: Option<PathBuf>,
    /// The names of the rows to measure; empty for all.
    pub rows: Vec<String>,
    /// The steps of the rows about nodes, in rising order.
    pub nodes: Vec<u64>,
    /// Multiplies numbers of keys and times.
    pub scale: f64,
    /// Each figure is the median of this many rounds, in which the servers take turns.
    pub rounds: usize,
    /// Whether a missed goal is an error.
    pub check: bool,
    pub json: bool,
}

/// The output as JSON.
#[derive(Serialize)]
struct CostsReport {
    cores: usize,
    scale: f64,
    /// The version of each server.
    versions: BTreeMap<Column, String>,
    lines: Vec<Line>,
    notes: Vec<String>,
    /// The rows that could not be measured, with the reasons.
    failures: Vec<String>,
}

/// A server of the comparison.
struct Contender {
    column: Column,
    kind: ServerKind,
    setup: ServerSetup,
}

/// The names of all rows.
pub fn row_names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.name)
}

/// Measures the rows and prints the table. A row that fails does not stop the others.
pub fn run(options: &CostsOptions) -> anyhow::Result<()> {
    interrupt::note_signals()?;
    let (started, dir) = (Instant::now(), &options.setup.dir);
    let asks_for_pods = options.rows.iter().any(|name| name == PODS);
    ensure!(!asks_for_pods || options.kube_apiserver.is_some(), "the row {PODS} needs --kube-apiserver PATH");
    let contenders = contenders(options);
    let mut report = CostsReport {
        cores: thread::available_parallelism().map_or(1, usize::from),
        scale: options.scale,
        versions: contenders.iter().map(|one| Ok((one.column, version(one)?))).collect::<anyhow::Result<_>>()?,
        lines: Vec::new(),
        notes: Vec::new(),
        failures: Vec::new(),
    };
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    if DeviceCounts::after_sync(dir)?.is_none() {
        let note = format!("{} has no block device, so writes and flushes are not counted.", dir.display());
        eprintln!("{note}");
        report.notes.push(note);
    }
    if options.scale != 1.0 {
        report.notes.push(format!("Numbers of keys and times are scaled by {}.", options.scale));
    }
    for row in ROWS.iter().filter(|row| options.rows.is_empty() || options.rows.iter().any(|name| name == row.name)) {
        if row.name == PODS && options.kube_apiserver.is_none() {
            report.notes.push(format!("The row `{PODS}` is left out: it needs --kube-apiserver."));
            continue;
        }
        let measured = measure_row(row, &contenders, options);
        interrupt::check()?;
        match measured {
            Ok(lines) => {
                if [NODES, NODES_TLS].contains(&row.name) {
                    let path = dir.join(format!("{}.svg", row.name));
                    let columns: Vec<_> = report.versions.keys().copied().collect();
                    let written = fs::write(&path, plot::svg(&options.nodes, &columns, &lines));
                    written.with_context(|| format!("cannot write {}", path.display()))?;
                    report.notes.push(format!("The plot of `{}` is {}.", row.name, path.display()));
                }
                // A step that no server has reached needs no line.
                report.lines.extend(lines.into_iter().filter(|line| line.goal.is_some() || !line.values.is_empty()));
            }
            Err(error) => {
                eprintln!("{}: {error:#}", row.name);
                report.failures.push(format!("{}: {error:#}", row.name));
            }
        }
    }
    if options.before.is_some() {
        report.notes.push(worse_than_before(&report.lines, options.rounds));
    }
    let json = report::save_json(&dir.join("costs.json"), &report)?;
    let short = report.lines.iter().filter(|line| line.falls_short == Some(true)).count();
    if options.json {
        println!("{json}");
    } else {
        let columns: Vec<_> = report.versions.keys().copied().collect();
        let versions: Vec<_> =
            report.versions.iter().map(|(one, version)| format!("{} {version}", one.name())).collect();
        println!("{}\n", table::markdown(&columns, &report.lines));
        println!("{}; {} cores; {} s.", versions.join(", "), report.cores, started.elapsed().as_secs());
        let judged = report.lines.iter().filter(|line| line.falls_short.is_some()).count();
        println!("Figures that fall short: {short} of {judged}.");
        report.notes.iter().for_each(|note| println!("{note}"));
    }
    ensure!(report.failures.is_empty(), "rows that failed: {}", report.failures.join("; "));
    ensure!(!options.check || short == 0, "{short} goals missed");
    Ok(())
}

fn worse_than_before(lines: &[Line], rounds: usize) -> String {
    let worse: Vec<_> =
        lines.iter().filter(|line| line.is_worse).map(|line| format!("`{}`: {}", line.row, line.figure)).collect();
    match (rounds, worse.is_empty()) {
        (..2, _) => "One round cannot tell a worse figure from noise: use --rounds 3.".to_owned(),
        (_, true) => "No figure is worse than before, beyond the noise.".to_owned(),
        (_, false) => format!("Worse than before: {}.", worse.join("; ")),
    }
}

fn contenders(options: &CostsOptions) -> Vec<Contender> {
    let contender = |kind: &ServerKind| Contender {
        column: if *kind == ServerKind::Etcd { Column::Etcd } else { Column::Quorate },
        kind: *kind,
        setup: options.setup.clone(),
    };
    let before = options.before.clone().map(|quorate| Contender {
        column: Column::Before,
        kind: ServerKind::Quorate,
        setup: ServerSetup { quorate, ..options.setup.clone() },
    });
    options.servers.iter().map(contender).chain(before).collect()
}

/// Asks the program for its version. Quorate prints its own after that of the etcd which it follows.
fn version(contender: &Contender) -> anyhow::Result<String> {
    let (program, label) = match contender.kind {
        ServerKind::Etcd => (&contender.setup.etcd, "etcd Version: "),
        _ => (&contender.setup.quorate, "Quorate Version: "),
    };
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    let said = String::from_utf8_lossy(&output.stdout);
    let version = said.lines().find_map(|line| line.strip_prefix(label));
    Ok(version.with_context(|| format!("{} is not {}", program.display(), contender.kind.name()))?.to_owned())
}

fn measure_row(row: &Row, contenders: &[Contender], options: &CostsOptions) -> anyhow::Result<Vec<Line>> {
    let measure_all = |rate_hz| -> anyhow::Result<BTreeMap<Column, Outcome>> {
        let mut outcomes = BTreeMap::new();
        for one in (0..options.rounds).flat_map(|_| contenders) {
            let setup = ServerSetup { members: row.members, ..one.setup.clone() };
            let measure = |setup: &ServerSetup| measure(row, one, setup, rate_hz, options);
            let outcome = if row.name == NODES_TLS { with_tls(&setup, measure) } else { measure(&setup) };
            let outcome = outcome.with_context(|| one.column.name())?;
            match outcomes.entry(one.column) {
                Entry::Vacant(first) => _ = first.insert(outcome),
                Entry::Occupied(mut earlier) => earlier.get_mut().add_round(outcome),
            }
        }
        Ok(outcomes)
    };
    let outcomes = measure_all(None)?;
    let mut lines = table::lines(row.name, row.title, &outcomes);
    let unpaced = || outcomes.values().filter_map(|outcome| outcome.run.as_ref()).filter(|run| run.rate_hz.is_none());
    if unpaced().any(|run| run.is_generator_the_limit) {
        let slowest = unpaced().map(|run| run.per_second).fold(f64::INFINITY, f64::min);
        let rate_hz = (slowest * FIXED_RATE_SHARE).max(1.0).round();
        let is_throughput = |line: &Line| matches!(line.goal, Some(Goal::RatioAtLeast(_)));
        lines.iter_mut().filter(|line| !is_throughput(line)).for_each(Line::drop_goal);
        let paced = table::lines(row.name, row.title, &measure_all(Some(rate_hz))?);
        lines.extend(
            paced.into_iter().filter(|line| !is_throughput(line)).map(|line| Line {
                figure: format!("{}, at {} a second", line.figure, report::rounded(rate_hz)),
                ..line
            }),
        );
    }
    Ok(lines)
}

fn measure(
    row: &Row,
    contender: &Contender,
    setup: &ServerSetup,
    rate_hz: Option<f64>,
    options: &CostsOptions,
) -> anyhow::Result<Outcome> {
    let (started, kind) = (Instant::now(), contender.kind);
    let server = MeasuredServer::start_empty(kind, setup)?;
    let (kube_apiserver, scale) = (options.kube_apiserver.as_deref(), options.scale);
    let outcome =
        (row.measure)(&Trial { kind, setup, server: &server, kube_apiserver, nodes: &options.nodes, scale, rate_hz });
    drop(server);
    setup.remove_data(kind)?;
    // Otherwise the file system would free these blocks while the next server is measured.
    DeviceCounts::after_sync(&setup.dir)?;
    if outcome.is_ok() {
        eprintln!("{}, {}: measured in {} s", row.name, contender.column.name(), started.elapsed().as_secs());
    }
    outcome
}
