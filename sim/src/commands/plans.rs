//! The command `plans`: counts which features meet which faults, without playing a run.

use std::process::ExitCode;

use clap::{ArgMatches, Command};
use quorate_sim::faults;
use quorate_sim::run::coverage;

use super::arguments::{number, number_of};
use super::exit_code;

pub fn command() -> Command {
    Command::new("plans")
        .about("Counts the plans in which each feature meets each fault, and fails if two never meet")
        .arg(number("seeds", "Number of seeds").value_parser(clap::value_parser!(u64).range(1..)).default_value("2000"))
        .arg(number("first", "The first seed").default_value("0"))
}

pub fn execute(matches: &ArgMatches) -> ExitCode {
    let first = number_of(matches, "first");
    let rows = coverage::of_plans(first..first.saturating_add(number_of(matches, "seeds")));
    let names = Vec::from_iter(faults::ALL.iter().map(|(name, _)| *name));
    println!("{:20} {}", "", names.join(" "));
    for (feature, counts) in &rows {
        let cells = counts.iter().zip(&names).map(|(count, name)| format!("{count:>0$}", name.len()));
        println!("{feature:20} {}", Vec::from_iter(cells).join(" "));
    }
    exit_code(rows.values().flatten().all(|count| *count > 0))
}
