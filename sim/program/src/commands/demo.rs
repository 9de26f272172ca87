//! The command `demo`: finds a seeded bug, cuts the failing run down, and writes its report.

use clap::{ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_report::Page;
use quorate_sim::bugs::{self, Bug};
use quorate_sim::cluster::Depth;
use quorate_sim::faults;
use quorate_sim::run::{Options, RunReport, page, run, run_observed};

use super::output::{self, path, path_of};
use super::reduce::{options_of, shrink_with_progress, title};
use super::{Ending, exit_code};

const BUG: &str = "ack-before-fsync";

/// The demo gives up after this many seeds. It needs about three.
const SEEDS_MAX: u64 = 500;

const REDUCE_RUNS: u64 = 400;

pub fn command() -> Command {
    Command::new("demo")
        .about("Enables a seeded bug, finds it, shrinks the failing run to a few lines, and writes a report")
        .arg(path("report", "FILE", "The HTML report. The scenario is saved beside it").default_value("demo.html"))
}

pub fn execute(matches: &ArgMatches) -> Ending {
    let bug = bugs::named(BUG).expect("it is in the list");
    let file = path_of(matches, "report").expect("it has a default");
    println!("1. A bug is switched on: {}.", bug.what);
    println!("2. A member serves clients in a simulated world. A seed decides when it is killed or loses its power.");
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
        println!("3. Seed {seed} fails after {} calls: {}", report.acked, page::headline(bug.checker));
        println!("4. {} more runs cut it down to this scenario:\n", shrunk.tried);
        let text = shrunk.scenario.to_string();
        let timeline = text
            .lines()
            .filter(|line| ["cluster:", "load:", "at ", "after ", "then "].iter().any(|word| line.starts_with(word)));
        timeline.for_each(|line| println!("   {line}"));

        let saved = file.with_extension("scenario");
        output::write(&saved, text)?;
        let options = options_of(&shrunk, &options, Some(&saved));
        let (left, observed) = run_observed(&options);
        let left = by_its_checker(left, bug);
        output::write(
            file,
            quorate_report::html(&Page { title: title(seed), ..page::of(&options, &left, &observed) }),
        )?;
        println!("\nPlay it again:    {}\nOpen its report:  {}", left.replay_command, file.display());
        return Ok(exit_code(true));
    }
    Err(format!("{SEEDS_MAX} short runs do not show this bug: search for it with `bugs --bug {}`", bug.name))
}

/// Short and small runs take a tenth of a second, so hundreds of them fit into a demo.
fn short_run(seed: u64, bug: &Bug) -> Options {
    let (members, clients, depth) = (Some(1), Some(3), Some(Depth::Core));
    let options = Options { seconds: Some(30), operations: Some(0), members, clients, depth, ..Options::new(seed) };
    Options { bug: Some(bug.name), fault: faults::named("kill"), ..options }
}

/// Puts the violation first that the bug is known for. The first one is kept while a run is cut down, and heads its page.
fn by_its_checker(mut report: RunReport, bug: &Bug) -> RunReport {
    report.violations.sort_by_key(|found| found.checker != bug.checker);
    report
}
