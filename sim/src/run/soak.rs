//! Plays many seeds on several threads, and adds up their reports.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_sim_world::disk::DiskCounters;
use quorate_sim_world::lock;

use super::coverage::{self, FaultAndWorkload};
use super::{Options, RunReport, run};
use crate::cluster::{Depth, settings};
use crate::faults;
use crate::workloads::calling::fields;

/// The table names at most so many of the fields that no request has set.
const FIELDS_SHOWN: usize = 5;

/// The sum of many runs.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The number of runs.
    pub runs: u64,
    /// The simulated seconds.
    pub seconds: f64,
    /// For each depth: the simulated seconds, and the real seconds that they took on one thread.
    pub by_depth: BTreeMap<&'static str, (f64, f64)>,
    /// For each kind of run: the runs, their crashes, and the real seconds that they took on one thread.
    pub by_kind: BTreeMap<&'static str, (u64, u64, f64)>,
    /// Served calls.
    pub acked: u64,
    /// Refused calls.
    pub refused: u64,
    /// Calls with an unknown outcome.
    pub unknown: u64,
    /// What happened on the members' disks.
    pub disk: DiskCounters,
    /// Recoveries that cut a torn tail off the log.
    pub cut_tails: u64,
    /// How often each fault struck.
    pub strikes: BTreeMap<&'static str, u64>,
    /// In how many runs each pair of a fault and a workload occurred.
    pub pairs: BTreeMap<FaultAndWorkload, u64>,
    /// Faults that the options exclude.
    pub ruled_out: &'static [&'static str],
    /// The number of kinds of faults in each run, added up.
    pub kinds: u64,
    /// How often each mark (a named point in the code that runs should cover) was reached.
    pub marks: BTreeMap<&'static str, u64>,
    /// How often members logged each message, by level and text.
    pub log_counts: BTreeMap<String, u64>,
    /// The reports of failed runs.
    pub failed: Vec<RunReport>,
    /// The trace hash of each seed.
    pub hashes: BTreeMap<u64, u64>,
}

impl Tally {
    /// Adds the report of a run.
    pub fn add(&mut self, report: RunReport) {
        self.runs += 1;
        self.seconds += report.seconds;
        let (simulated, real) = self.by_depth.entry(report.depth.map_or("?", Depth::name)).or_default();
        *simulated += report.seconds;
        *real += report.took.as_secs_f64();
        if let Some(kind) = report.kind {
            let (runs, crashes, real) = self.by_kind.entry(kind.name()).or_default();
            (*runs, *crashes, *real) = (*runs + 1, *crashes + report.disk.crashes, *real + report.took.as_secs_f64());
        }
        self.acked += report.acked;
        self.refused += report.refused;
        self.unknown += report.unknown;
        self.disk += report.disk;
        self.cut_tails += report.cut_tails();
        self.hashes.insert(report.seed, report.hash);
        for (fault, count) in &report.strikes {
            *self.strikes.entry(fault).or_default() += count;
        }
        self.kinds += faults::strikes().filter(|strike| report.strikes.contains_key(strike)).count() as u64;
        for pair in &report.pairs {
            *self.pairs.entry(*pair).or_default() += 1;
        }
        for (mark, count) in &report.marks {
            *self.marks.entry(mark).or_default() += count;
        }
        for (text, count) in &report.log_counts {
            *self.log_counts.entry(text.clone()).or_default() += count;
        }
        if !report.is_good() {
            self.failed.push(report);
        }
    }

    /// For each depth: the simulated seconds per real second on one thread.
    pub fn speeds(&self) -> impl Iterator<Item = (&'static str, f64)> {
        self.by_depth.iter().map(|(depth, (simulated, real))| (*depth, simulated / real.max(f64::MIN_POSITIVE)))
    }

    /// The percentage of crashes that lost or tore unsynced bytes.
    pub(crate) fn lossy_percent(&self) -> f64 {
        100.0 * self.disk.crashes_with_loss as f64 / self.disk.crashes.max(1) as f64
    }

    /// The mean number of kinds of faults in a run.
    pub(crate) fn kinds_mean(&self) -> f64 {
        self.kinds as f64 / self.runs.max(1) as f64
    }

    /// The possible pairs of a fault and a workload that occurred in no run.
    pub(crate) fn missing_pairs(&self) -> impl Iterator<Item = FaultAndWorkload> {
        coverage::missing(&self.pairs).into_iter().filter(|(fault, _)| !self.ruled_out.contains(fault))
    }

    /// The fields of requests that no recorded call has set.
    pub(super) fn missing_fields(&self) -> impl Iterator<Item = &'static String> {
        fields::ALL.iter().filter(|field| !self.marks.contains_key(field.as_str()))
    }

    /// The fields of the members' configuration that had their default in every run. Members that never sync lose writes, so only
    /// an option sets that field.
    pub(super) fn unvaried_settings(&self) -> impl Iterator<Item = &'static str> {
        let unmarked = settings::FIELDS.iter().filter(|(mark, _)| !self.marks.contains_key(mark.as_str()));
        unmarked.map(|(mark, _)| &mark[1..]).filter(|field| *field != "unsafe_no_fsync")
    }

    /// For each condition that has an exception: the cases that were judged, and all cases.
    pub(super) fn shares(&self) -> BTreeMap<&'static str, (u64, u64)> {
        let mut shares: BTreeMap<_, (u64, u64)> = BTreeMap::new();
        for (mark, count) in &self.marks {
            if let Some(what) = mark.strip_prefix(['+', '-']) {
                let (judged, all) = shares.entry(what).or_default();
                (*judged, *all) = (*judged + count * u64::from(mark.starts_with('+')), *all + count);
            }
        }
        shares
    }

    /// One number over the trace hashes of all runs. Two soaks over the same seeds must have the same hash.
    pub fn hash(&self) -> u64 {
        let bytes = |(seed, hash): (&u64, &u64)| [seed.to_le_bytes(), hash.to_le_bytes()].concat();
        let bytes: Vec<u8> = self.hashes.iter().flat_map(bytes).collect();
        u64::from(crc32c::crc32c(&bytes)) << 32 | u64::from(crc32c::crc32c_append(1, &bytes))
    }

    /// The table at the end of a soak.
    pub fn table(&self) -> String {
        let rows = self.rows();
        let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0).min(72);
        rows.iter().map(|(name, value)| format!("{name:<width$}  {value}\n")).collect()
    }

    /// The names and values in [`Self::table`].
    pub fn rows(&self) -> Vec<(String, String)> {
        let mut rows = vec![
            ("runs".to_owned(), self.runs.to_string()),
            ("simulated seconds".to_owned(), format!("{:.0}", self.seconds)),
            ("operations served".to_owned(), self.acked.to_string()),
            ("operations refused".to_owned(), self.refused.to_string()),
            ("operations of unknown outcome".to_owned(), self.unknown.to_string()),
            ("crashes".to_owned(), self.disk.crashes.to_string()),
            (
                "crashes that lost or tore unsynced bytes".to_owned(),
                format!("{} ({:.0} %)", self.disk.crashes_with_loss, self.lossy_percent()),
            ),
            ("crashes that tore a sector".to_owned(), self.disk.crashes_with_torn_sectors.to_string()),
            ("crashes that lost a name".to_owned(), self.disk.crashes_with_lost_names.to_string()),
            ("recoveries that cut a tail".to_owned(), self.cut_tails.to_string()),
        ];
        rows.extend(self.by_kind.iter().map(|(kind, (runs, ..))| (format!("{kind} runs"), runs.to_string())));
        rows.push(("kinds of faults in a run, mean".to_owned(), format!("{:.1}", self.kinds_mean())));
        rows.extend(self.strikes.iter().map(|(fault, count)| (format!("fault {fault}"), count.to_string())));
        rows.push(("pairs of a fault and a workload".to_owned(), self.pairs.len().to_string()));
        let pairs_all = self.pairs.len() + self.missing_pairs().count();
        rows.push(("pairs that could be".to_owned(), pairs_all.to_string()));
        let marks = self
            .marks
            .iter()
            .filter(|(mark, _)| !mark.starts_with(['+', '-', settings::VARIED]) && !fields::ALL.contains(**mark));
        rows.extend(marks.map(|(mark, count)| (format!("{} {mark}", kind_of(mark)), count.to_string())));
        let set = fields::ALL.len() - self.missing_fields().count();
        rows.push(("fields of requests that were set".to_owned(), format!("{set} of {}", fields::ALL.len())));
        rows.extend(self.missing_fields().take(FIELDS_SHOWN).map(|field| (format!("field {field}"), "0".to_owned())));
        rows.push(("settings that never varied".to_owned(), self.unvaried_settings().count().to_string()));
        rows.extend(
            self.unvaried_settings().take(FIELDS_SHOWN).map(|field| (format!("setting {field}"), "0".to_owned())),
        );
        for (what, (judged, all)) in self.shares() {
            rows.push((format!("judged by {what}"), format!("{} % of {all}", 100 * judged / all)));
        }
        let loud = self.log_counts.iter().filter(|(text, _)| text.starts_with("ERROR") || text.starts_with("WARN"));
        rows.extend(loud.map(|(text, count)| (format!("log {text}"), count.to_string())));
        rows.push(("hash over the trace hashes".to_owned(), format!("{:016x}", self.hash())));
        rows.push(("failed".to_owned(), self.failed.len().to_string()));
        rows
    }
}

/// The kind of a mark in the table. A mark that begins with `/` is the path of a served call, and one that begins
/// with a capital letter is the kind of an applied entry.
fn kind_of(mark: &str) -> &'static str {
    match mark.chars().next() {
        Some('/') => "call",
        Some('A'..='Z') => "entry",
        _ => "mark",
    }
}

/// Plays `options` with each of `seeds` on `jobs` threads, and passes each report to `take`. Seeds are begun in order.
/// When `take` returns `Break`, no further seed is begun, but the runs under way are finished and passed on.
pub fn each(
    seeds: impl Iterator<Item = u64> + Send,
    jobs: usize,
    options: &Options,
    take: impl Fn(RunReport) -> ControlFlow<()> + Sync,
) {
    let (seeds, is_over) = (Mutex::new(seeds), AtomicBool::new(false));
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let Some(seed) = lock(&seeds).next() else { return };
                    if take(run(&Options { seed, ..options.clone() })).is_break() {
                        is_over.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}

/// Plays `options` with each of `seeds` on `jobs` threads until `on_report` returns `Break`. `on_report` gets each
/// report as soon as a run ends, in any order.
pub fn soak(
    seeds: impl Iterator<Item = u64> + Send,
    jobs: usize,
    options: &Options,
    on_report: impl Fn(&RunReport) -> ControlFlow<()> + Sync,
) -> Tally {
    let tally = Mutex::new(Tally::default());
    each(seeds, jobs, options, |report| {
        let goes_on = on_report(&report);
        lock(&tally).add(report);
        goes_on
    });
    let mut tally = tally.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    tally.failed.sort_by_key(|report| report.seed);
    tally
}
