//! Cuts down a failing run for a command, and prints what remains.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgMatches, Command};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_report::Page;
use quorate_sim::run::shrink::{ShrunkRun, shrink};
use quorate_sim::run::{Options, RunReport, page, run};
use quorate_sim::scenario::Scenario;

use super::arguments::{number, number_of};
use super::output::{self, path, path_of};

/// Adds the options of [`reduce`].
pub fn with_reducing(command: Command) -> Command {
    let runs = number("reduce-runs", "Shrink a failing run in at most this many runs. 0 disables shrinking");
    command.arg(runs.default_value("400")).arg(path("save", "FILE", "Save the shrunk run as a scenario"))
}

/// Shrinks a failing run to a short scenario that still fails, prints that scenario, and saves it if that is asked for.
pub fn reduce(options: &Options, report: &RunReport, matches: &ArgMatches) -> Result<Option<ShrunkRun>, String> {
    let runs_max = number_of(matches, "reduce-runs");
    if runs_max == 0 {
        return Ok(None);
    }
    let Some(shrunk) = shrink_with_progress(options, report, runs_max) else {
        println!(
            "The run does not fail again when its scenario is played. The failure depends on an exact moment that no line of a scenario can name."
        );
        return Ok(None);
    };
    let ShrunkRun { scenario, report: left, tried } = &shrunk;
    // The replay line must not name a file that nobody has written.
    let left = match path_of(matches, "save") {
        Some(file) => run(&options_of(&shrunk, options, Some(file))),
        None => RunReport { replay_command: report.replay_command.clone(), ..left.clone() },
    };
    println!(
        "-- cut down in {tried} runs, from {} lines to {}\n{scenario}\n-- what happens then\n{left}",
        report.deeds.len(),
        scenario.lines.len()
    );
    match path_of(matches, "save") {
        None => println!("To keep it, add --save scenarios/NAME.scenario, and describe the incident in that file."),
        Some(file) => {
            output::write(file, scenario.to_string())?;
            println!("Saved as {}. Describe the incident there.", file.display());
        }
    }
    Ok(Some(shrunk))
}

/// Shrinks a failing run, and shows the progress on a terminal.
pub fn shrink_with_progress(options: &Options, report: &RunReport, runs_max: u64) -> Option<ShrunkRun> {
    let style = ProgressStyle::with_template("{elapsed_precise} cutting it down: run {pos} of {len}, {msg} lines");
    let bar = ProgressBar::new(runs_max).with_style(style.expect("the template is right"));
    bar.enable_steady_tick(Duration::from_millis(250));
    let shrunk = shrink(options, report, runs_max, |lines| {
        bar.inc(1);
        bar.set_message(lines.to_string());
    });
    bar.finish_and_clear();
    shrunk
}

/// The options that play what remains of a run with `options`. `file` is where its scenario was saved.
pub fn options_of(shrunk: &ShrunkRun, options: &Options, file: Option<&Path>) -> Options {
    let path = file.map_or_else(|| shrunk.scenario.path.clone(), |file| file.display().to_string());
    let scenario = Arc::new(Scenario { path, ..Scenario::clone(&shrunk.scenario) });
    Options { bug: options.bug, ..Options::of_scenario(scenario, shrunk.scenario.seed) }
}

/// The page of what remains of a run with `options`.
pub fn page_of(shrunk: &ShrunkRun, options: &Options, matches: &ArgMatches) -> Page {
    Page { title: title(options.seed), ..page::play(&options_of(shrunk, options, path_of(matches, "save"))) }
}

/// The title of the page of what remains of the run with `seed`.
pub fn title(seed: u64) -> String {
    format!("Simulated run, seed {seed}, cut down to what its failure needs")
}
