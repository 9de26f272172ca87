//! `scenario --option`: plays a scenario as it is written and with other settings, and compares the two.

use std::sync::Arc;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use indicatif::ProgressBar;
use quorate_report::{Body, Lane, Page, Section, Span, Timeline, Verdict};
use quorate_sim::run::what_if::{Impact, OUTAGE_MIN, events_of};
use quorate_sim::run::{EXPECT, Options, page, run_observed};
use quorate_sim::scenario::{Scenario, Setting, options};
use quorate_sim::world::clock::SimTime;

use super::arguments::{chosen_bug, number_of};
use super::output::{self, path_of};

/// The number of seeds, unless it is given. One run says little about elections, because their timers are random.
const SEEDS: u64 = 5;

/// The option `--option`.
pub fn option() -> Arg {
    Arg::new("option")
        .long("option")
        .value_name("NAME=VALUE")
        .action(ArgAction::Append)
        .value_parser(setting)
        .conflicts_with_all(["bug-seeds", "junit", "reports", "story"])
        .help("What if? Play the events also with this setting, and compare elections and seconds without service")
}

fn setting(text: &str) -> Result<Setting, String> {
    let (name, value) = text.split_once('=').ok_or("write it as in election-timeout=2500")?;
    Setting::new(name, value).ok_or_else(|| match options::names().any(|known| known == name) {
        true => format!("{name} does not take this value"),
        false => format!("there is no such setting. These exist: {}", options::names().collect::<Vec<_>>().join(", ")),
    })
}

/// The runs with one of the two sets of settings.
#[derive(Default)]
struct Side {
    name: String,
    impacts: Vec<Impact>,
    /// The number of runs in which a checker found a violation.
    failed: u64,
    /// The members and the outages of the first run.
    lanes: Vec<Lane>,
    /// The seed of each run that ended before its timeline did, and the reason.
    cut_short: Vec<(u64, String)>,
}

/// Compares each scenario. True if no checker has found a violation, and every run has played all its events.
pub fn compare(scenarios: &[Scenario], matches: &ArgMatches) -> Result<bool, String> {
    let changes: Vec<Setting> = matches.get_many("option").expect("it is given").cloned().collect();
    let is_given = matches.value_source("seeds") != Some(ValueSource::DefaultValue);
    let seeds = if is_given { number_of(matches, "seeds").max(1) } else { SEEDS };
    if scenarios.len() > 1 && matches.contains_id("report") {
        return Err("a report compares the settings of one scenario: name only one file".to_owned());
    }
    let changed: Vec<_> = changes.iter().map(|change| format!("{}={}", change.name, change.value)).collect();
    let mut good = true;
    for scenario in scenarios {
        let bar = ProgressBar::new(2 * seeds);
        let sides = [("as written".to_owned(), &[][..]), (format!("with {}", changed.join(" ")), &changes[..])];
        let sides =
            sides.map(|(name, changes)| Side { name, ..play(events_of(scenario, changes), seeds, matches, &bar) });
        bar.finish_and_clear();
        let (table, conclusion) = (table(&sides, seeds), conclusion(&sides));
        println!("{}\n", scenario.title);
        let width = |column: usize| table.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        for row in &table {
            println!("{:<3$}   {:>4$}   {:>5$}", row[0], row[1], row[2], width(0), width(1), width(2));
        }
        let mut notes = format!(
            "Without service: clients waited more than {OUTAGE_MIN:?}, and none got an answer. The file's expectations were not checked."
        );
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

fn play(scenario: Scenario, seeds: u64, matches: &ArgMatches, bar: &ProgressBar) -> Side {
    let first = matches.get_one("seed").copied().unwrap_or(scenario.seed);
    let scenario = Arc::new(scenario);
    let mut side = Side::default();
    for seed in (0..seeds).map(|number| first.wrapping_add(number)) {
        let options = Options { bug: chosen_bug(matches), ..Options::of_scenario(Arc::clone(&scenario), seed) };
        let (report, observed) = run_observed(&options);
        let impact = Impact::of(&report, &observed);
        let (unmet, found): (Vec<_>, Vec<_>) = report.violations.iter().partition(|found| found.checker == EXPECT);
        side.cut_short.extend(unmet.first().map(|line| (seed, line.what.clone())));
        if let Some(violation) = found.first() {
            bar.suspend(|| println!("FAIL check={} seed={seed}\n   {}", violation.checker, violation.what));
            side.failed += 1;
        }
        if seed == first && matches.contains_id("report") {
            side.lanes = page::of(&options, &report, &observed).timeline.lanes;
            side.lanes.retain(|lane| !lane.bands.is_empty());
            let micros = |time: SimTime| (time.as_nanos() / 1000) as i64;
            let span = |&(from, to)| Span { from: micros(from), to: micros(to), text: "no service".to_owned() };
            side.lanes.push(Lane {
                name: "clients".to_owned(),
                spans: impact.outages.iter().map(span).collect(),
                ..Lane::default()
            });
        }
        side.impacts.push(impact);
        bar.inc(1);
    }
    side
}

/// A name, and how a run is measured.
type Measure = (&'static str, fn(&Impact) -> f64);

const ELECTIONS: Measure = ("elections", |impact| impact.elections as f64);
const WITHOUT_SERVICE: Measure = ("seconds without service", |impact| impact.seconds().fold(0.0, |sum, one| sum + one));
const LONGEST: Measure = ("longest outage, seconds", |impact| impact.seconds().fold(0.0, f64::max));

impl Side {
    fn mean(&self, (_, measure): Measure) -> f64 {
        self.impacts.iter().map(measure).sum::<f64>() / self.impacts.len() as f64
    }

    fn cell(&self, measure: Measure) -> String {
        let values = self.impacts.iter().map(measure.1);
        let (least, most) = (values.clone().fold(f64::INFINITY, f64::min), values.fold(0.0, f64::max));
        let digits = usize::from(measure.0 != ELECTIONS.0);
        format!("{:.1} ({least:.digits$} to {most:.digits$})", self.mean(measure))
    }
}

fn table([written, other]: &[Side; 2], seeds: u64) -> Vec<Vec<String>> {
    let mut rows = vec![vec![format!("mean of {seeds} seeds"), written.name.clone(), other.name.clone()]];
    rows.extend(
        [ELECTIONS, WITHOUT_SERVICE, LONGEST]
            .map(|measure| vec![measure.0.to_owned(), written.cell(measure), other.cell(measure)]),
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
