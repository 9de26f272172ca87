//! The commands `service` and `volumes`, which play only these runs of each seed.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use clap::{ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_sim::run::{Options, OtherWorld, service, soak, volumes};

use super::arguments::{amount, bug, chosen_bug, first_seed, jobs, number_of, seeds_from};
use super::{Ending, exit_code};
use crate::interrupt;

pub fn command() -> Command {
    with_arguments("service", "Checks that heavy clients and a faulty minority do not delay the other clients", "100")
}

pub fn volumes_command() -> Command {
    with_arguments("volumes", "Checks that late, swapped, cloned and rolled-back volumes cause no data loss", "100")
}

/// A command that plays one kind of run, by default on this many `seeds`.
pub fn with_arguments(name: &'static str, about: &'static str, seeds: &'static str) -> Command {
    let seeds = amount("seeds", "Number of seeds").default_value(seeds);
    Command::new(name).about(about).args([seeds, first_seed("from"), bug("Enable this seeded bug"), jobs()])
}

pub fn execute(matches: &ArgMatches) -> Ending {
    play(matches, service::world())
}

pub fn execute_volumes(matches: &ArgMatches) -> Ending {
    play(matches, volumes::world())
}

fn play(matches: &ArgMatches, world: OtherWorld) -> Ending {
    let (seeds, count) = (seeds_from(matches, "from"), number_of(matches, "seeds"));
    let stop = interrupt::flag().map_err(|error| format!("cannot listen for signals: {error}"))?;
    let bar = ProgressBar::new(count);
    let options = Options { world: Some(world), bug: chosen_bug(matches), ..Options::new(0) };
    let tally = soak::soak(seeds, number_of(matches, "jobs") as usize, &options, |_| {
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
    Ok(exit_code(is_whole && tally.failed.is_empty()))
}
