//! The command `scenario`: plays scenario files.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_sim::bugs;
use quorate_sim::run::Options;
use quorate_sim::run::soak::soak;

use super::arguments::{bug, chosen_bug, jobs, number, switch};
use super::exit_code;
use crate::files;
use crate::real::{self, Worlds};

pub fn command() -> Command {
    Command::new("scenario")
        .about("Plays scenario files on many seeds, and then with the bugs that they name")
        .arg(
            Arg::new("files")
                .value_name("FILE")
                .required(true)
                .action(ArgAction::Append)
                .help("Files, or directories of *.scenario"),
        )
        .arg(number("seed", "The first seed [default: as the file says, or 0]"))
        .arg(number("seeds", "Number of seeds").default_value("1"))
        .arg(jobs())
        .args(real::arguments())
        .arg(bug("Switch on this bug, without demanding that it is caught").conflicts_with("bug-seeds"))
        .arg(number("bug-seeds", "Then hunt each of its bugs on at most this many seeds").default_value("0"))
        .arg(switch("story", "Print the story also if nothing fails"))
}

/// Plays the files one after the other, and prints a row for each.
pub fn execute(matches: &ArgMatches) -> ExitCode {
    let number = |name: &str| *matches.get_one::<u64>(name).expect("it has a default");
    let (seeds, jobs) = (number("seeds"), number("jobs") as usize);
    let files = matches.get_many::<String>("files").expect("it is required").map(String::as_str);
    let needs_bugs = matches.contains_id("bug") || number("bug-seeds") > 0;
    let (scenarios, worlds) = match files::read_all(files).and_then(|all| Worlds::of(matches, all, needs_bugs)) {
        Ok(both) => both,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let mut good = worlds.is_complete;
    println!("| scenario | source | whole | seeds | passed | simulated s | bug | caught by | at seed |");
    println!("|---|---|---|---|---|---|---|---|---|");
    for scenario in scenarios.into_iter().map(Arc::new) {
        let first = matches.get_one("seed").copied().unwrap_or(scenario.seed);
        let world = worlds.for_scenario(&scenario);
        let options = Options { bug: chosen_bug(matches), world, ..Options::of_scenario(Arc::clone(&scenario), first) };
        let bar = ProgressBar::new(seeds).with_message(scenario.path.clone());
        let tally = soak(first..first + seeds, jobs, &options, |report| {
            if !report.is_good() || matches.get_flag("story") {
                bar.suspend(|| print!("{report}"));
            }
            if report.is_good() && matches.get_flag("story") {
                report.story.iter().for_each(|(at, sentence)| println!("   {at} {sentence}"));
            }
            bar.inc(1);
            ControlFlow::Continue(())
        });
        bar.finish_and_clear();
        good &= tally.failed.is_empty();
        let hunted = if number("bug-seeds") > 0 { &scenario.bugs[..] } else { &[] };
        let mut hunts = hunted.iter().map(|bug| {
            let hunt = bugs::hunt_in_world(options.world.clone(), &scenario, bug, number("bug-seeds"), jobs, |_| {});
            good &= hunt.caught.is_some();
            match hunt.caught {
                Some(report) => format!("{} | {} | {}", bug.name, bug.caught_by, report.seed),
                None => format!("{} | **not caught** by {} | ", bug.name, bug.caught_by),
            }
        });
        println!(
            "| {} | {} | {} | {seeds} | {} | {:.0} | {} |",
            scenario.title,
            scenario.source.lines().next().unwrap_or_default(),
            if scenario.is_partial() { "partial" } else { "yes" },
            seeds - tally.failed.len() as u64,
            tally.seconds,
            hunts.next().unwrap_or_else(|| "| | ".to_owned()),
        );
        // Each further bug of the scenario has a row of its own.
        hunts.for_each(|hunt| println!("| | | | | | | {hunt} |"));
    }
    exit_code(good)
}
