//! `scenario --option`: plays a scenario as it is written and with other settings, and compares the two.
//! `scenario --find-cure`: searches the settings.

use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Mutex};

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use indicatif::ProgressBar;
use quorate_report::{Body, Lane, Page, Section, Span, Timeline, Verdict};
use quorate_sim::cluster::settings;
use quorate_sim::cluster::settings::Setting;
use quorate_sim::run::soak::each;
use quorate_sim::run::what_if::events_of;
use quorate_sim::run::{Options, OtherWorld, page};
use quorate_sim::scenario::Scenario;
use quorate_sim::scenario::budget::{BUDGET, Harm, Impact};
use quorate_sim::scenario::meter::OUTAGE_MIN;
use quorate_sim_oracle::checkers::EXPECT;
use quorate_sim_world::clock::SimTime;

use super::arguments::{chosen_bug, number_of, switch};
use super::output::{self, path_of};
use crate::files::check_timers;
use crate::import::cure::{self, Trials};
use crate::real::Worlds;

/// The number of seeds, unless it is given. One run says little about elections, because their timers are random.
const SEEDS: u64 = 5;
const REAL_SEEDS: u64 = 2;

/// The number of seeds for a comparison.
pub fn seeds(matches: &ArgMatches) -> u64 {
    match matches.value_source("seeds") {
        Some(ValueSource::DefaultValue) if matches.contains_id("real") => REAL_SEEDS,
        Some(ValueSource::DefaultValue) => SEEDS,
        _ => number_of(matches, "seeds"),
    }
}

fn seeds_of(scenario: &Scenario, matches: &ArgMatches) -> Range<u64> {
    let first = matches.get_one("seed").copied().unwrap_or(scenario.seed).min(u64::MAX - 1);
    first..first.saturating_add(seeds(matches))
}

/// The option `--find-cure`.
pub fn find_cure_option() -> Arg {
    switch("find-cure", "Search for a setting with which the scenario keeps its budget").conflicts_with_all([
        "option",
        "bug",
        "bug-seeds",
        "junit",
        "report",
        "reports",
        "story",
    ])
}

/// Searches a cure for each scenario. True if each keeps its budget, as it is or with a cure.
pub fn find_cures(scenarios: &[Scenario], worlds: &Worlds, matches: &ArgMatches) -> Result<bool, String> {
    let mut good = true;
    for scenario in scenarios {
        let lacks = || format!("{} has no budget: add a line such as `budget: at most 0 elections`", scenario.path);
        let (budget, bar) = (scenario.budget.as_ref().ok_or_else(lacks)?, ProgressBar::new_spinner());
        let (world, seeds) = (worlds.for_scenario(scenario), seeds_of(scenario, matches));
        let trials = Trials { world, seeds, jobs: number_of(matches, "jobs") as usize, played: &|| bar.inc(1) };
        let as_written = trials.play(scenario, Vec::new());
        if let Some(report) = &as_written.failure {
            return Err(format!("{} fails, whatever its budget is:\n{report}", scenario.path));
        }
        let search = (!as_written.breaking(budget).is_empty()).then(|| trials.search(scenario, &as_written));
        bar.finish_and_clear();
        let verdict = cure::verdict(budget, &as_written, search.as_ref());
        println!("{}\n{verdict}\n{}", scenario.title, worlds.whose_figures(scenario));
        good &= search.is_none_or(|search| search.cure.is_some());
    }
    Ok(good)
}

/// The option `--option`.
pub fn option() -> Arg {
    Arg::new("option")
        .long("option")
        .value_name("NAME=VALUE")
        .action(ArgAction::Append)
        .value_parser(setting)
        .conflicts_with_all(["bug-seeds", "junit", "reports", "story"])
        .help("Run the scenario with and without this setting, and compare elections and outages")
}

fn setting(text: &str) -> Result<Setting, String> {
    let (name, value) = text.split_once('=').ok_or("write it as in election-timeout=2500")?;
    Setting::new(name, value).ok_or_else(|| match settings::names().any(|known| known == name) {
        true => format!("{name} does not take this value"),
        false => format!("there is no such setting. These exist: {}", settings::names().collect::<Vec<_>>().join(", ")),
    })
}

/// The runs with one of the two sets of settings.
#[derive(Default)]
struct Side {
    name: String,
    impacts: Vec<Impact>,
    /// The number of runs in which a checker found a violation.
    failed: u64,
    /// The number of runs that have kept the budget.
    kept: usize,
    /// The members and the outages of the first run.
    lanes: Vec<Lane>,
    /// The seed of each run that ended before its timeline did, and the reason.
    cut_short: Vec<(u64, String)>,
}

/// Compares each scenario. True if no checker has found a violation, every run has played all its events, and the
/// other settings keep the budget.
pub fn compare(scenarios: &[Scenario], worlds: &Worlds, matches: &ArgMatches) -> Result<bool, String> {
    let changes: Vec<Setting> = matches.get_many("option").expect("it is given").cloned().collect();
    let seeds = seeds(matches);
    for scenario in scenarios {
        worlds.check_flags(scenario, &changes)?;
        check_timers(scenario.settings.iter().chain(&changes)).map_err(|why| format!("{}: {why}", scenario.path))?;
    }
    if scenarios.len() > 1 && matches.contains_id("report") {
        return Err("a report compares the settings of one scenario: name only one file".to_owned());
    }
    let changed: Vec<_> = changes.iter().map(|change| format!("{}={}", change.name, change.value)).collect();
    let mut good = true;
    for scenario in scenarios {
        let bar = ProgressBar::new(2 * seeds);
        let sides = [("as written".to_owned(), &[][..]), (format!("with {}", changed.join(" ")), &changes[..])];
        let side = |changes| play(events_of(scenario, changes), worlds.for_scenario(scenario), matches, &bar);
        let sides = sides.map(|(name, changes)| Side { name, ..side(changes) });
        bar.finish_and_clear();
        let (table, conclusion) = (table(&sides, seeds, scenario.budget.as_deref()), conclusion(&sides));
        println!("{}\n", scenario.title);
        let width = |column: usize| table.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        for row in &table {
            println!("{:<3$}   {:>4$}   {:>5$}", row[0], row[1], row[2], width(0), width(1), width(2));
        }
        let mut notes = format!(
            "Without service: no member acknowledged a write for more than {OUTAGE_MIN:?}.{}\n{}",
            if scenario.budget.is_none() { " The file's expectations were not checked." } else { "" },
            worlds.whose_figures(scenario)
        );
        good &= sides[1].kept == sides[1].impacts.len();
        for side in &sides {
            if let Some((seed, why)) = side.cut_short.first() {
                let count = side.cut_short.len();
                notes +=
                    &format!("\nNOT COMPARABLE: {count} of the runs {} ended early. Seed {seed}: {why}", side.name);
            }
            good &= side.failed == 0 && side.cut_short.is_empty();
        }
        println!("\n{conclusion}\n{notes}");
        if let Some(file) = path_of(matches, "report") {
            let [written, other] = sides.map(|side| side.lanes);
            let label = |detail: &'static str| move |lane| Lane { detail: detail.to_owned(), ..lane };
            let lanes = written.into_iter().map(label("as written")).chain(other.into_iter().map(label("what if")));
            let page = Page {
                title: format!("What if? {}", scenario.title),
                verdict: if good { Verdict::Open } else { Verdict::Bad },
                headline: conclusion,
                summary: format!(
                    "{notes}\nThe timeline shows the first seed: above as written, below with the other settings."
                ),
                timeline: Timeline { lanes: lanes.collect(), ..Timeline::default() },
                sections: vec![Section { heading: "The comparison".to_owned(), body: Body::Table(table) }],
            };
            output::write_page(file, &page)?;
        }
    }
    Ok(good)
}

fn play(scenario: Scenario, world: Option<OtherWorld>, matches: &ArgMatches, bar: &ProgressBar) -> Side {
    let seeds = seeds_of(&scenario, matches);
    let options = Options { bug: chosen_bug(matches), world, ..Options::of_scenario(Arc::new(scenario), seeds.start) };
    let reports = Mutex::new(Vec::new());
    each(seeds, number_of(matches, "jobs") as usize, &options, |report| {
        reports.lock().expect("nothing panics here").push(report);
        bar.inc(1);
        ControlFlow::Continue(())
    });
    let mut reports = reports.into_inner().expect("nothing panics here");
    reports.sort_by_key(|report| report.seed);
    let mut side = Side::default();
    for report in reports {
        let found = |is: fn(&str) -> bool| report.violations.iter().find(|found| is(found.checker));
        side.cut_short.extend(found(|checker| checker == EXPECT).map(|line| (report.seed, line.what.clone())));
        if let Some(violation) = found(|checker| checker != EXPECT && checker != BUDGET) {
            bar.suspend(|| println!("FAIL check={} seed={}\n   {}", violation.checker, report.seed, violation.what));
            side.failed += 1;
        }
        side.kept += usize::from(report.impact.is_some() && found(|checker| checker == BUDGET).is_none());
        side.impacts.push(report.impact.unwrap_or_default());
    }
    if matches.contains_id("report") {
        // The lanes of members need the same run again, which real processes cannot give.
        if options.world.is_none() {
            side.lanes = page::play(&options).timeline.lanes;
            side.lanes.retain(|lane| !lane.bands.is_empty());
        }
        let micros = |time: SimTime| (time.as_nanos() / 1000) as i64;
        let span = |&(from, to)| Span { from: micros(from), to: micros(to), text: "no service".to_owned() };
        let spans = side.impacts.iter().take(1).flat_map(|impact| &impact.outages).map(span).collect();
        side.lanes.push(Lane { name: "clients".to_owned(), spans, ..Lane::default() });
    }
    side
}

/// A name, and how a run is measured.
type Measure = (&'static str, fn(&Impact) -> f64);

const ELECTIONS: Measure = ("elections", |impact| impact.elections as f64);
const WITHOUT_SERVICE: Measure = ("seconds without service", |impact| impact.seconds().fold(0.0, |sum, one| sum + one));
const FAILED_CALLS: Measure = ("failed calls", |impact| impact.failed_calls as f64);
const LEASES_LOST: Measure = ("leases lost", |impact| impact.leases_lost as f64);
const LONGEST: Measure = ("longest outage, seconds", |impact| impact.seconds().fold(0.0, f64::max));

impl Side {
    fn mean(&self, (_, measure): Measure) -> f64 {
        self.impacts.iter().map(measure).sum::<f64>() / self.impacts.len() as f64
    }

    fn cell(&self, measure: Measure) -> String {
        let values = self.impacts.iter().map(measure.1);
        let (least, most) = (values.clone().fold(f64::INFINITY, f64::min), values.fold(0.0, f64::max));
        let digits = usize::from(measure.0.contains("seconds"));
        format!("{:.1} ({least:.digits$} to {most:.digits$})", self.mean(measure))
    }
}

fn table([written, other]: &[Side; 2], seeds: u64, budget: Option<&[Harm]>) -> Vec<Vec<String>> {
    let mut rows = vec![vec![format!("mean of {seeds} seeds"), written.name.clone(), other.name.clone()]];
    let has_lease = budget.unwrap_or_default().iter().any(|limit| matches!(limit, Harm::LeasesLost(..)));
    let measures =
        [ELECTIONS, WITHOUT_SERVICE, LONGEST, FAILED_CALLS].into_iter().chain(has_lease.then_some(LEASES_LOST));
    rows.extend(measures.map(|measure| vec![measure.0.to_owned(), written.cell(measure), other.cell(measure)]));
    rows.extend(
        budget.map(|_| vec!["runs within the budget".to_owned(), written.kept.to_string(), other.kept.to_string()]),
    );
    rows.push(vec!["runs with a violation".to_owned(), written.failed.to_string(), other.failed.to_string()]);
    rows
}

fn conclusion([written, other]: &[Side; 2]) -> String {
    format!(
        "W{}: {:.1} elections instead of {:.1}, and {:.1} seconds without service instead of {:.1}.",
        &other.name[1..],
        other.mean(ELECTIONS),
        written.mean(ELECTIONS),
        other.mean(WITHOUT_SERVICE),
        written.mean(WITHOUT_SERVICE)
    )
}
