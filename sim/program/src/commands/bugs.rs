//! The command `bugs`: searches for the seeded bugs.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_sim::bugs;
use quorate_sim::scenario::Scenario;

use super::arguments::{bug, jobs, number, switch};
use super::exit_code;
use crate::files;
use crate::real::{self, Worlds};

pub fn command() -> Command {
    Command::new("bugs")
        .about("Searches for the seeded bugs, and tells after how many seeds each was caught")
        .arg(bug("Search only for this bug"))
        .arg(
            Arg::new("scenarios")
                .long("scenarios")
                .value_name("DIR")
                .default_value("scenarios")
                .help("Directory of the scenarios in which some bugs are searched for"),
        )
        .arg(number("seeds", "Give up on a bug after this many seeds").default_value("2000"))
        .arg(switch(
            "random",
            "Search without scenarios: with the runs, presets and scripted tests that seeds draw. Any checker may catch a bug",
        ))
        .arg(jobs())
        .args(real::arguments())
}

/// Searches for the seeded bugs, and prints a row for each when it is caught or the search ends.
pub fn execute(matches: &ArgMatches) -> ExitCode {
    let seeds: u64 = *matches.get_one("seeds").expect("it has a default");
    let jobs: u64 = *matches.get_one("jobs").expect("it has a default");
    let only: Option<&String> = matches.get_one("bug");
    let directory: &String = matches.get_one("scenarios").expect("it has a default");
    let is_random = matches.get_flag("random");
    let read = || files::read_all([directory.as_str()].into_iter()).and_then(|all| Worlds::of(matches, all, true));
    let (scenarios, worlds): (Vec<_>, _) = match (!is_random).then(read).transpose() {
        Ok(Some((scenarios, worlds))) => (scenarios.into_iter().map(Arc::new).collect(), Some(worlds)),
        Ok(None) => (Vec::new(), None),
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let mut good = worlds.as_ref().is_none_or(|worlds| worlds.is_complete);
    println!("| bug | source | what | caught by | seeds | seconds |\n|---|---|---|---|---|---|");
    for bug in bugs::ALL.iter().filter(|bug| only.is_none_or(|only| only == bug.name)) {
        if worlds.as_ref().is_some_and(|worlds| worlds.has_left_out(bug.name)) {
            println!(
                "| `{}` | {} | {} | not searched for: its scenario is left out | | |",
                bug.name, bug.source, bug.what
            );
            good &= only.is_none();
            continue;
        }
        let style = ProgressStyle::with_template("{elapsed_precise} {msg}, seed {pos}");
        // Without a terminal the bar draws nothing.
        let bar = ProgressBar::no_length().with_style(style.expect("the template is right")).with_message(bug.name);
        bar.enable_steady_tick(Duration::from_millis(250));
        let named = |scenario: &Arc<Scenario>| {
            Some((Arc::clone(scenario), scenario.bugs.iter().find(|seeded| seeded.name == bug.name)?.clone()))
        };
        let scenario = scenarios.iter().find_map(named);
        let search = match &scenario {
            Some((scenario, seeded)) => {
                let world = worlds.as_ref().and_then(|worlds| worlds.for_scenario(scenario));
                bugs::search_in(world, scenario, seeded, seeds, jobs as usize, |_| bar.inc(1))
            }
            None if is_random => bugs::search_at_random(bug, seeds, jobs as usize, |_| bar.inc(1)),
            None => bugs::search(bug, seeds, jobs as usize, |_| bar.inc(1)),
        };
        let elapsed = bar.elapsed();
        bar.finish_and_clear();
        let caught_by = match &search.caught {
            Some(report) => match &scenario {
                Some((scenario, seeded)) => format!("{}, in *{}*", seeded.caught_by, scenario.title),
                None if is_random => report.violations[0].checker.to_owned(),
                None => bug.checker.to_owned(),
            },
            None if search.reached == 0 => "**not reached**".to_owned(),
            None => format!("**not caught** by {}", bug.checker),
        };
        println!(
            "| `{}` | {} | {} | {caught_by} | {} | {:.0} |",
            bug.name,
            bug.source,
            bug.what,
            search.seeds,
            elapsed.as_secs_f64()
        );
        good &= search.caught.is_some();
    }
    exit_code(good)
}
