//! `scenario FILE --real PATH -- COMMAND…`: plays scenarios under the user's own program, and reports on that program.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Arg, ArgMatches, value_parser};
use quorate_explain::count;
use quorate_report::{Body, Event, Kind, Lane, Page, Section, Timeline, Verdict};
use quorate_sim::run::{Options, RunReport};
use quorate_sim::scenario::Scenario;
use quorate_sim_oracle::history::shown::cut;
use quorate_sim_world::units::Span;

use super::arguments::number_of;
use super::output::{self, path_of};
use super::results::{self, Case, Results};
use crate::real::Worlds;
use crate::real::guest::journal::{Call, End, Journal};
use crate::real::guest::mistakes::{self, Mistake, PATIENCE};
use crate::real::guest::recovery;
use crate::real::guest::visit::{Invitation, Visit};

const SEEDS_NOTE: &str = "A seed repeats the faults, not the program's threads: another run may end otherwise.";

/// A report shows this many of the program's last lines, and this many of its calls of each kind.
const LOG_LINES: usize = 15;
const CALLS_SHOWN: usize = 2000;

/// The command after `--`, and the option for it.
pub fn arguments() -> [Arg; 2] {
    let time = |text: &str| Span::read(text).map(|span| Duration::from_nanos(span.0)).ok_or("write it as in 90s or 5m");
    [
        Arg::new("command")
            .value_name("COMMAND")
            .num_args(1..)
            .last(true)
            .value_parser(value_parser!(OsString))
            .requires("real")
            .conflicts_with_all(["option", "find-cure", "bug", "bug-seeds"])
            .help("Run your application during each scenario, with the endpoints in ETCD_ENDPOINTS, and check that it recovers"),
        Arg::new("grace")
            .long("grace")
            .value_name("TIME")
            .value_parser(time)
            .default_value("15s")
            .help("Give COMMAND this long to recover after the last fault, then send it SIGTERM"),
    ]
}

/// Plays the scenarios and their seeds one after the other: two copies of a program may need the same port.
pub fn play_all(scenarios: Vec<Scenario>, worlds: &Worlds, matches: &ArgMatches) -> super::Ending {
    results::prepare(matches)?;
    let command = matches.get_many("command").expect("it is given").cloned().collect();
    let invitation = Invitation { command, grace: *matches.get_one("grace").expect("it has a default") };
    let figures = vec![["scenario", "seed", "result"].map(str::to_owned).into()];
    let mut results = Results { title: "A program in incidents".to_owned(), cases: Vec::new(), figures };
    let (mut status, mut pages) = (None, Vec::new());
    for scenario in scenarios {
        // The budget is about the cluster's settings, and would fail whatever the program does.
        let scenario = Arc::new(Scenario { budget: None, ..scenario });
        let first: u64 = matches.get_one("seed").copied().unwrap_or(scenario.seed);
        for seed in first..first.saturating_add(number_of(matches, "seeds")) {
            let (report, visit) = worlds.play_with(&invitation, &Options::of_scenario(Arc::clone(&scenario), seed));
            let Some(visit) = visit else {
                let why = [report.violations[0].what.clone()];
                results.cases.push(Case::of_complaints(&scenario.path, &format!("seed {seed}"), &why));
                results.write(matches)?;
                return Err(format!("{}: {}", scenario.path, why[0]));
            };
            let mistakes = mistakes::find(&visit.journal);
            let (complaints, page) = judge(&scenario, &report, &visit, &mistakes);
            let word = if complaints.is_empty() { "ok  " } else { "FAIL" };
            println!("{word} {}: {}", page.title, page.headline);
            page.summary.lines().for_each(|line| println!("     {line}"));
            if matches.get_flag("story") {
                report.story.iter().for_each(|(at, sentence)| println!("     {at} {sentence}"));
            }
            if let Some(code) = visit.status.filter(|code| *code != 0) {
                last_lines(&visit.log).lines().for_each(|line| println!("     | {line}"));
                status.get_or_insert(code);
            }
            let mut case = Case::of_complaints(&scenario.path, &format!("seed {seed}"), &complaints);
            case.seconds = report.took.as_secs_f64();
            if let Some(directory) = path_of(matches, "reports") {
                let stem = Path::new(&scenario.path).file_stem().unwrap_or_default().to_string_lossy();
                let file = format!("{}-{stem}-seed-{seed}.html", results.cases.len() + 1);
                output::write_page(&directory.join(&file), &page)?;
                case.link(file);
            }
            results.figures.push(vec![scenario.title.clone(), seed.to_string(), page.headline.clone()]);
            results.cases.push(case);
            pages.push(page);
        }
    }
    println!("{SEEDS_NOTE}");
    let shown = pages.iter().find(|page| page.verdict != Verdict::Good).or(pages.first());
    if let Some((file, page)) = path_of(matches, "report").zip(shown) {
        output::write_page(file, page)?;
    }
    results.write(matches)?;
    results.check_not_empty()?;
    Ok(status.map_or_else(|| super::exit_code(results.is_good() && worlds.is_complete), ExitCode::from))
}

/// The reasons why a run fails, and its page.
fn judge(scenario: &Scenario, report: &RunReport, visit: &Visit, mistakes: &[Mistake]) -> (Vec<String>, Page) {
    let journal = &visit.journal;
    let mut complaints: Vec<_> =
        mistakes.iter().map(|it| format!("{}: {}\n  {}", it.kind, it.what, it.advice)).collect();
    complaints
        .extend(visit.status.filter(|code| *code != 0).map(|code| format!("The program ended with status {code}.")));
    complaints
        .extend(report.violations.iter().map(|found| format!("The incident could not be played: {}", found.what)));
    let mut notes = Vec::new();
    let is_v2 = |call: &Call| call.method == "v2 API";
    notes.extend(journal.calls.iter().any(is_v2).then(|| "Its calls of the v2 API were not judged.".to_owned()));
    let unjudged = if let Some(why) = &journal.gap {
        Some(format!("Its calls were not judged, because {why}."))
    } else if journal.calls.is_empty() {
        Some("It made no call. The endpoints are in the variable ETCD_ENDPOINTS.".to_owned())
    } else if journal.calls.iter().all(is_v2) {
        Some("It called only the v2 API, which is not judged.".to_owned())
    } else if visit.left_early {
        Some("It ended before the incident did, so the rest was not played.".to_owned())
    } else if !journal.had_time_after(Duration::ZERO) {
        Some(format!("It ran for less than {PATIENCE:?} after the incident, too short to say what it never does."))
    } else if !visit.notes.is_empty() {
        Some(visit.notes.join("\n"))
    } else {
        // A mistake says more.
        recovery::lacking(journal, visit.began).filter(|_| mistakes.is_empty())
    };
    let (verdict, headline) = match (&complaints[..], mistakes.len(), &unjudged) {
        ([], _, None) => (Verdict::Good, "the program has recovered, and no mistake was seen.".to_owned()),
        ([], _, Some(_)) => (Verdict::Open, "not judged: the run proves nothing.".to_owned()),
        (_, 0, _) => (Verdict::Bad, "the run has failed.".to_owned()),
        (_, number, _) => (Verdict::Bad, format!("the program made {}.", count(number, "mistake"))),
    };
    if complaints.is_empty() { &mut complaints } else { &mut notes }.extend(unjudged);
    let failed = journal.calls.iter().filter(|call| is_failed(call)).count();
    let end = match visit.status {
        Some(code) if visit.was_stopped => format!("ended with status {code} after SIGTERM"),
        Some(code) => format!("ended with status {code}"),
        None => "ran until it was stopped".to_owned(),
    };
    notes.push(format!("It made {}, of which {failed} failed, and {end}.", count(journal.calls.len(), "call")));
    let section = |heading: &str, body| Section { heading: heading.to_owned(), body };
    let page = Page {
        title: format!("{} (seed {})", scenario.title, report.seed),
        verdict,
        headline,
        summary: [&complaints[..], &notes].concat().join("\n"),
        timeline: Timeline { lanes: lanes(report, visit, mistakes), ..Timeline::default() },
        sections: vec![
            section("The program's calls", Body::Table(table(journal))),
            section(&format!("The end of {}", visit.log.display()), Body::Code(last_lines(&visit.log))),
            section(&format!("The scenario {}", scenario.path), Body::Code(scenario.to_string())),
            section("To play this again", Body::Words(SEEDS_NOTE.to_owned())),
            section("The command", Body::Code(report.replay_command.clone())),
        ],
    };
    (complaints, page)
}

fn is_failed(call: &Call) -> bool {
    matches!(call.end, End::Failed(_) | End::ResponseLost)
}

fn result(call: &Call) -> String {
    match &call.end {
        End::Open => "open at the end".to_owned(),
        End::Served if call.method == "LeaseKeepAlive" && call.lease != 0 && call.ttl <= 0 => {
            "no such lease".to_owned()
        }
        End::Served => "served".to_owned(),
        End::ResponseLost => "took effect, and the response was lost".to_owned(),
        End::Failed(error) => cut(error, 120),
        End::Abandoned => "cancelled by the program".to_owned(),
    }
}

fn table(journal: &Journal) -> Vec<Vec<String>> {
    let mut counts = BTreeMap::<_, u64>::new();
    journal.calls.iter().for_each(|call| *counts.entry((&call.method, result(call))).or_default() += 1);
    let rows = counts.into_iter().map(|((method, result), times)| vec![method.clone(), result, times.to_string()]);
    [["call", "result", "times"].map(str::to_owned).into()].into_iter().chain(rows).collect()
}

fn lanes(report: &RunReport, visit: &Visit, mistakes: &[Mistake]) -> Vec<Lane> {
    let micros = |time: Duration| time.as_micros() as i64;
    let lane = |name: &str, events| Lane { name: name.to_owned(), events, ..Lane::default() };
    let told = report.story.iter().filter(|(at, _)| at.as_nanos() > 0);
    let told =
        told.map(|(at, what)| Event::at(micros(visit.began + Duration::from_nanos(at.as_nanos())), Kind::Action, what));
    let found = mistakes.iter().map(|mistake| Event::at(micros(mistake.at), Kind::Proof, &mistake.what));
    let mut methods = BTreeMap::<_, Vec<_>>::new();
    visit.journal.calls.iter().for_each(|call| methods.entry(&call.method).or_default().push(call));
    let event = |call: &&Call| {
        let keys = call.watched.iter().chain(&call.effect.reads).chain(call.effect.puts.iter().map(|put| &put.key));
        let keys: String = keys.take(3).map(|keys| format!(" {keys}")).collect();
        Event {
            from: micros(call.at),
            to: micros(if call.end == End::Open { visit.journal.ended_at } else { call.ended_at }),
            kind: if is_failed(call) { Kind::Refused } else { Kind::Answered },
            text: format!("{}{keys} at m{}: {}", call.method, call.member, result(call)),
        }
    };
    let calls = methods.iter().map(|(method, calls)| {
        lane(method, calls.iter().step_by(calls.len().div_ceil(CALLS_SHOWN)).map(event).collect())
    });
    [lane("incident", told.collect()), lane("mistakes", found.collect())].into_iter().chain(calls).collect()
}

/// The end of the program's output, without characters that could steer a terminal.
#[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "outside the simulated world")]
fn last_lines(log: &Path) -> String {
    use std::io::{Read as _, Seek as _, SeekFrom};
    let mut bytes = Vec::new();
    if let Ok(mut file) = std::fs::File::open(log) {
        // A shorter file is read from its beginning.
        drop(file.seek(SeekFrom::End(-(64 << 10))));
        drop(file.read_to_end(&mut bytes));
    }
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.lines().skip(text.lines().count().saturating_sub(LOG_LINES));
    lines.map(|line| cut(line, 300).replace(char::is_control, " ") + "\n").collect()
}
