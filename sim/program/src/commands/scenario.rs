//! The command `scenario`: plays scenario files.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use clap::{Arg, ArgAction, ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_sim::bugs;
use quorate_sim::run::soak::{Tally, soak};
use quorate_sim::run::{Options, page};
use quorate_sim::scenario::Scenario;
use quorate_sim::scenario::budget::BUDGET;

use super::arguments::{bug, chosen_bug, jobs, number, number_of, switch};
use super::output::{self, path, path_of};
use super::results::{self, Case, Results, with_results};
use super::{Ending, exit_code, program, what_if};
use crate::files;
use crate::real::{self, Worlds};

const COLUMNS: [&str; 9] =
    ["scenario", "source", "whole", "seeds", "passed", "simulated s", "bug", "caught by", "at seed"];

pub fn command() -> Command {
    let files = Arg::new("files").value_name("FILE").required(true).action(ArgAction::Append);
    with_results(Command::new("scenario"))
        .about("Runs scenario files in the simulator or on real processes, with or without your application")
        .args([
            files.help("Scenario files, or directories of *.scenario"),
            number("seed", "The first seed [default: the one in the file, or 0]"),
            number("seeds", "Number of seeds; --option and --find-cure use 5, or 2 with --real").default_value("1"),
            jobs(),
            bug("Enable this seeded bug").conflicts_with("bug-seeds"),
            number("bug-seeds", "Also check that each seeded bug of a file is found within N seeds").default_value("0"),
            switch("story", "Print the events of a run even if it passes"),
            path("report", "FILE", "Write an HTML report of the first failing run, or else of the first run"),
            what_if::option(),
            what_if::find_cure_option(),
        ])
        .args(real::arguments())
        .args(program::arguments())
}

/// Plays the files one after the other, and prints a row for each.
pub fn execute(matches: &ArgMatches) -> Ending {
    let has = |id| matches.contains_id(id);
    if has("real") && (has("report") || has("reports")) && !has("option") && !has("command") {
        eprintln!("error: with --real, a report needs --option or a command: such a run cannot be played again");
        return Ok(ExitCode::from(2));
    }
    if number_of(matches, "seeds") == 0 && number_of(matches, "bug-seeds") == 0 {
        eprintln!("error: --seeds 0 would run nothing: give at least 1, or add --bug-seeds");
        return Ok(ExitCode::from(2));
    }
    let files = matches.get_many::<String>("files").expect("it is required").map(String::as_str);
    let needs_bugs = matches.contains_id("bug") || number_of(matches, "bug-seeds") > 0;
    let (scenarios, worlds) = Worlds::of(matches, files::read_all(files)?, needs_bugs)?;
    let is_good = if has("command") {
        return program::play_all(scenarios, &worlds, matches);
    } else if has("option") {
        what_if::compare(&scenarios, &worlds, matches)?
    } else if matches.get_flag("find-cure") {
        what_if::find_cures(&scenarios, &worlds, matches)?
    } else {
        play_all(scenarios, &worlds, matches)?
    };
    Ok(exit_code(is_good && worlds.is_complete))
}

fn play_all(scenarios: Vec<Scenario>, worlds: &Worlds, matches: &ArgMatches) -> Result<bool, String> {
    results::prepare(matches)?;
    let mut results = Results { title: "Scenarios".to_owned(), cases: Vec::new(), figures: Vec::new() };
    add_row(&mut results, COLUMNS.map(str::to_owned).into());
    println!("{}|", "|---".repeat(COLUMNS.len()));
    let (mut first_run, mut first_failure) = (None, None);
    let mut coverage = files::catalogue_in(matches.get_many::<String>("files").expect("it is required"))?;
    for (number, scenario) in scenarios.into_iter().map(Arc::new).enumerate() {
        let first = matches.get_one("seed").copied().unwrap_or(scenario.seed);
        let world = worlds.for_scenario(&scenario);
        let options = Options { bug: chosen_bug(matches), world, ..Options::of_scenario(Arc::clone(&scenario), first) };
        let (tally, mut cases) = play(&scenario, &options, matches);
        // A page needs the same run again, which real processes cannot give.
        if let Some(failed) = tally.failed.first().filter(|_| options.world.is_none()) {
            let options = Options { seed: failed.seed, ..options.clone() };
            if let Some(directory) = path_of(matches, "reports") {
                // Files of different directories may have the same name.
                let stem = Path::new(&scenario.path).file_stem().unwrap_or_default().to_string_lossy();
                let file = format!("{}-{stem}-seed-{}.html", number + 1, failed.seed);
                output::write_page(&directory.join(&file), &page::play(&options))?;
                cases.entry(failed.seed).and_modify(|case| case.link(file));
            }
            first_failure.get_or_insert(options);
        }
        first_run = first_run.or(options.world.is_none().then_some(options));
        let first_case = results.cases.len();
        results.cases.extend(cases.into_values());
        let mut row = vec![
            scenario.title.clone(),
            scenario.source.lines().next().unwrap_or_default().to_owned(),
            (if scenario.is_partial() { "partial" } else { "yes" }).to_owned(),
            tally.runs.to_string(),
            (tally.runs - tally.failed.len() as u64).to_string(),
            format!("{:.0}", tally.seconds),
        ];
        let mut searches = search(&scenario, worlds, matches, &mut results.cases).into_iter();
        let is_good = results.cases[first_case..].iter().all(|case| case.failure.is_none());
        coverage.iter_mut().for_each(|coverage| coverage.note(&scenario, is_good));
        row.extend(searches.next().unwrap_or_default());
        add_row(&mut results, row);
        // Each further bug of the scenario has a row of its own.
        for search in searches {
            add_row(&mut results, [vec![String::new(); COLUMNS.len() - search.len()], search.into()].concat());
        }
    }
    if let Some((file, options)) = path_of(matches, "report").zip(first_failure.or(first_run)) {
        output::write_page(file, &page::play(&options))?;
    }
    results.write(matches)?;
    results.check_not_empty()?;
    // A failure counts as covered only if its bug was caught, too.
    if let Some(coverage) = coverage.filter(|_| number_of(matches, "bug-seeds") > 0) {
        println!("{coverage}");
    }
    Ok(results.is_good())
}

fn add_row(results: &mut Results, row: Vec<String>) {
    let cells: String =
        row.iter().map(|cell| if cell.is_empty() { " |".to_owned() } else { format!(" {cell} |") }).collect();
    println!("|{cells}");
    results.figures.push(row);
}

/// Plays a scenario on its seeds. Returns the sum, and the test of each seed.
fn play(scenario: &Scenario, options: &Options, matches: &ArgMatches) -> (Tally, BTreeMap<u64, Case>) {
    let (seeds, jobs) = (number_of(matches, "seeds"), number_of(matches, "jobs") as usize);
    let bar = ProgressBar::new(seeds).with_message(scenario.path.clone());
    let cases = Mutex::new(BTreeMap::new());
    let tally = soak(options.seed..options.seed.saturating_add(seeds), jobs, options, |report| {
        // A broken budget is no defect of a member, so the logs would only distract.
        if let ([only], false) = (&report.violations[..], matches.get_flag("story"))
            && only.checker == BUDGET
        {
            let (seed, replay) = (report.seed, &report.replay_command);
            bar.suspend(|| println!("FAIL check={BUDGET} seed={seed}\n   {}\nreplay: {replay}", only.what));
        } else if !report.is_good() || matches.get_flag("story") {
            bar.suspend(|| print!("{report}"));
        }
        if report.is_good() && matches.get_flag("story") {
            report.story.iter().for_each(|(at, sentence)| println!("   {at} {sentence}"));
        }
        cases.lock().expect("nothing panics here").insert(report.seed, Case::of_run(&scenario.path, report));
        bar.inc(1);
        ControlFlow::Continue(())
    });
    bar.finish_and_clear();
    (tally, cases.into_inner().expect("nothing panics here"))
}

/// Searches for a scenario's bugs, if asked. Adds a test for each, and returns the last cells of its row.
fn search(scenario: &Arc<Scenario>, worlds: &Worlds, matches: &ArgMatches, cases: &mut Vec<Case>) -> Vec<[String; 3]> {
    let (seeds, jobs) = (number_of(matches, "bug-seeds"), number_of(matches, "jobs") as usize);
    let rows = scenario.bugs.iter().filter(|_| seeds > 0).map(|bug| {
        let caught = bugs::search_in(worlds.for_scenario(scenario), scenario, bug, seeds, jobs, |_| {}).caught;
        let complaint = caught.is_none().then(|| format!("not caught by {} on {seeds} seeds", bug.caught_by));
        cases.push(Case::of_complaints(&scenario.path, &format!("catches {}", bug.name), complaint.as_slice()));
        match caught {
            Some(report) => [bug.name.to_owned(), bug.caught_by.clone(), report.seed.to_string()],
            None => [bug.name.to_owned(), format!("**not caught** by {}", bug.caught_by), String::new()],
        }
    });
    rows.collect()
}
