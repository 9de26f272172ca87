//! The command `plans`: counts which features meet which faults, without playing a run.

use clap::{ArgMatches, Command};
use quorate_sim::faults;
use quorate_sim::run::coverage;

use super::arguments::{amount, first_seed, seeds_from};
use super::{Ending, exit_code};

pub fn command() -> Command {
    Command::new("plans")
        .about("Counts the seeds that combine each feature with each fault, and fails if a pair is missing")
        .args([amount("seeds", "Number of seeds").default_value("2000"), first_seed("first")])
}

pub fn execute(matches: &ArgMatches) -> Ending {
    let rows = coverage::of_plans(seeds_from(matches, "first"));
    let names = Vec::from_iter(faults::ALL.iter().map(|(name, _)| *name));
    println!("{:20} {}", "", names.join(" "));
    for (feature, counts) in &rows {
        let cells = counts.iter().zip(&names).map(|(count, name)| format!("{count:>0$}", name.len()));
        println!("{feature:20} {}", Vec::from_iter(cells).join(" "));
    }
    Ok(exit_code(rows.values().flatten().all(|count| *count > 0)))
}
