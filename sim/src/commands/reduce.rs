//! Cuts down a failing run for a command, and prints what remains.

use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_sim::run::shrink::{ShrunkRun, shrink};
use quorate_sim::run::{Options, Report};

use super::arguments::number;

/// Adds the options of [`reduce`].
pub fn with_reducing(command: Command) -> Command {
    command
        .arg(
            number("reduce-runs", "Cut a failing run down in at most this many runs. 0 does not cut it down")
                .default_value("400"),
        )
        .arg(Arg::new("save").long("save").value_name("FILE").help("Save the rest of a failing run as a scenario"))
}

/// Shrinks a failing run to a short scenario that still fails, and prints that scenario.
pub fn reduce(options: &Options, report: &Report, matches: &ArgMatches) {
    let runs_max: u64 = *matches.get_one("reduce-runs").expect("it has a default");
    if runs_max == 0 {
        return;
    }
    let style = ProgressStyle::with_template("{elapsed_precise} cutting it down: run {pos} of {len}, {msg} lines");
    let bar = ProgressBar::new(runs_max).with_style(style.expect("the template is right"));
    bar.enable_steady_tick(Duration::from_millis(250));
    let shrunk = shrink(options, report, runs_max, |lines| {
        bar.inc(1);
        bar.set_message(lines.to_string());
    });
    bar.finish_and_clear();
    let Some(ShrunkRun { scenario, report: left, tried }) = shrunk else {
        println!(
            "The run does not fail again when its scenario is played. The failure depends on an exact moment that no line of a scenario can name."
        );
        return;
    };
    println!(
        "-- cut down in {tried} runs, from {} lines to {}\n{scenario}\n-- what happens then\n{left}",
        report.deeds.len(),
        scenario.lines.len()
    );
    match matches.get_one::<String>("save") {
        None => println!("To keep it, add --save scenarios/NAME.scenario, and describe the incident in that file."),
        Some(file) =>
        {
            #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
            match std::fs::write(file, scenario.to_string()) {
                Ok(()) => println!("Saved as {file}. Describe the incident there."),
                Err(error) => eprintln!("cannot write {file}: {error}"),
            }
        }
    }
}
