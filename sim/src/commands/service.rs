//! The commands `service`, `recovery` and `volumes`, which play only these runs of each seed.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use clap::{ArgMatches, Command, value_parser};
use indicatif::ProgressBar;
use quorate_sim::run::{Options, OtherWorld, recovery, service, soak, volumes};

use super::arguments::{bug, chosen_bug, jobs, number, number_of};
use super::{exit_code, finish};
use crate::interrupt;

pub fn command() -> Command {
    with_arguments(
        "service",
        "Lets heavy clients work and a minority suffer, and bounds the waits of all other clients",
    )
}

pub fn recovery_command() -> Command {
    with_arguments("recovery", "Restores an archive by time, and writes deleted keys back under faults")
}

pub fn volumes_command() -> Command {
    with_arguments("volumes", "Mounts volumes late, swaps, clones and rolls them back, and searches for lost data")
}

fn with_arguments(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .arg(number("seeds", "Number of seeds").value_parser(value_parser!(u64).range(1..)).default_value("100"))
        .arg(number("from", "The first seed").default_value("0"))
        .arg(bug("Switch on this seeded bug"))
        .arg(jobs())
}

pub fn execute(matches: &ArgMatches) -> ExitCode {
    play(matches, service::world())
}

pub fn execute_recovery(matches: &ArgMatches) -> ExitCode {
    play(matches, recovery::world())
}

pub fn execute_volumes(matches: &ArgMatches) -> ExitCode {
    play(matches, volumes::world())
}

fn play(matches: &ArgMatches, world: OtherWorld) -> ExitCode {
    let (from, count) = (number_of(matches, "from"), number_of(matches, "seeds"));
    let stop = match interrupt::flag() {
        Ok(stop) => stop,
        Err(error) => return finish(Err(format!("cannot listen for signals: {error}"))),
    };
    let bar = ProgressBar::new(count);
    let options = Options { world: Some(world), bug: chosen_bug(matches), ..Options::new(0) };
    let tally = soak::soak(from..from.saturating_add(count), number_of(matches, "jobs") as usize, &options, |_| {
        bar.inc(1);
        if stop.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    bar.finish_and_clear();
    tally.failed.first().inspect(|report| println!("{report}"));
    for report in &tally.failed {
        report.violations.iter().for_each(|found| println!("seed {}: {}: {}", report.seed, found.checker, found.what));
    }
    println!("{} of {} seeds failed", tally.failed.len(), tally.runs);
    let is_whole = tally.runs == count;
    if !is_whole {
        eprintln!("Only {} of {count} seeds were played, so this is no pass.", tally.runs);
    }
    exit_code(is_whole && tally.failed.is_empty())
}
