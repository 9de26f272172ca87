//! The command `demo`: finds a seeded bug, cuts the failing run down, and writes its report.

use std::process::ExitCode;

use clap::{ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_report::Page;
use quorate_sim::bugs::{self, Bug};
use quorate_sim::run::{Options, Report, page, run, run_observed};
use quorate_sim::world::cluster::Depth;

use super::arguments::{bug, chosen_bug};
use super::finish;
use super::output::{self, path, path_of};
use super::reduce::{options_of, shrink_with_progress};

/// The demo gives up after this many seeds. Its default bug needs about ten.
const SEEDS_MAX: u64 = 500;

const REDUCE_RUNS: u64 = 400;

pub fn command() -> Command {
    Command::new("demo")
        .about("Switches a bug on, finds it, cuts the failing run down to a few lines, and writes its report")
        .arg(bug("The seeded bug").default_value("ack-before-fsync"))
        .arg(path("report", "FILE", "The page. The scenario is saved beside it").default_value("demo.html"))
}

pub fn execute(matches: &ArgMatches) -> ExitCode {
    finish(show(matches))
}

fn show(matches: &ArgMatches) -> Result<bool, String> {
    let bug = chosen_bug(matches).and_then(bugs::named).expect("it has a default");
    let file = path_of(matches, "report").expect("it has a default");
    println!("1. A bug is switched on: {}.", bug.what);
    println!("2. Three members run in a simulated world, with other faults for each seed.");
    let bar = ProgressBar::new(SEEDS_MAX);
    for seed in bar.wrap_iter(0..SEEDS_MAX) {
        let options = short_run(seed, bug);
        let report = by_its_checker(run(&options), bug);
        if report.violations.first().is_none_or(|found| found.checker != bug.checker) {
            continue;
        }
        // A failure that needs an exact moment cannot be cut down. A later seed has another one.
        let Some(shrunk) = bar.suspend(|| shrink_with_progress(&options, &report, REDUCE_RUNS)) else { continue };
        bar.finish_and_clear();
        println!("3. Seed {seed} fails after {} events: {}", report.deeds.len(), page::headline(bug.checker));
        println!("4. {} more runs cut it down to this scenario:\n", shrunk.tried);
        let text = shrunk.scenario.to_string();
        let timeline = text
            .lines()
            .filter(|line| ["cluster:", "at ", "after ", "then "].iter().any(|word| line.starts_with(word)));
        timeline.for_each(|line| println!("   {line}"));

        let saved = file.with_extension("scenario");
        output::write(&saved, text)?;
        let options = options_of(&shrunk, &options, Some(&saved));
        let (left, observed) = run_observed(&options);
        let left = by_its_checker(left, bug);
        let title = format!("Simulated run, seed {seed}, cut down to what its failure needs");
        output::write(file, quorate_report::html(&Page { title, ..page::of(&options, &left, &observed) }))?;
        println!("\nPlay it again:    {}\nOpen its report:  {}", left.replay_command, file.display());
        return Ok(true);
    }
    Err(format!("{SEEDS_MAX} short runs do not show this bug: hunt it with `bugs --bug {}`", bug.name))
}

/// Short and small runs take a tenth of a second, so hundreds of them fit into a demo.
fn short_run(seed: u64, bug: &Bug) -> Options {
    let (members, clients, depth) = (Some(3), Some(2), Some(Depth::Core));
    let options = Options { seconds: 15, operations: 0, members, clients, depth, ..Options::new(seed) };
    Options { bug: Some(bug.name), ..options }
}

/// Puts the violation first that the bug is known for. The first one is kept while a run is cut down, and heads its page.
fn by_its_checker(mut report: Report, bug: &Bug) -> Report {
    report.violations.sort_by_key(|found| found.checker != bug.checker);
    report
}
