//! The command `outages`: how long clients wait after each trouble, with the fast failover and without it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use clap::{ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_sim::run::{Options, outages, soak};
use quorate_sim::scripted::failover::Outcome;

use super::arguments::{chosen_bug, number_of, seeds_from};
use super::{Ending, exit_code};

pub fn command() -> Command {
    let about = "Measures how long clients wait after one fault, with and without --fast-failover";
    super::service::with_arguments("outages", about, "200")
}

/// The outcomes of each trouble.
type Outcomes = BTreeMap<&'static str, Vec<Outcome>>;

pub fn execute(matches: &ArgMatches) -> Ending {
    let bar = ProgressBar::new(number_of(matches, "seeds").saturating_mul(2));
    let [(before, _), (after, tally)] = [false, true].map(|is_fast| {
        let outcomes: Arc<Mutex<Outcomes>> = Arc::default();
        let kept = Arc::clone(&outcomes);
        let keep = move |outcome: &Outcome| {
            kept.lock().expect("no holder panics").entry(outcome.trouble).or_default().push(outcome.clone());
        };
        let options =
            Options { world: Some(outages::world(is_fast, keep)), bug: chosen_bug(matches), ..Options::new(0) };
        let tally = soak::soak(seeds_from(matches, "from"), number_of(matches, "jobs") as usize, &options, |_| {
            bar.inc(1);
            ControlFlow::Continue(())
        });
        let outcomes = std::mem::take(&mut *outcomes.lock().expect("no holder panics"));
        (outcomes, tally)
    });
    bar.finish_and_clear();
    tally.failed.iter().for_each(|report| println!("{report}"));
    println!("| trouble | seeds | wait in ms: median, worst | elections | without the fast failover | elections |");
    println!("|---|---|---|---|---|---|");
    for (trouble, outcomes) in &after {
        let before = before.get(trouble).map_or_else(|| " | ".to_owned(), |before| cells(before));
        println!("| {trouble} | {} | {} | {before} |", outcomes.len(), cells(outcomes));
    }
    println!("{} of {} seeds failed", tally.failed.len(), tally.runs);
    Ok(exit_code(tally.failed.is_empty()))
}

fn cells(outcomes: &[Outcome]) -> String {
    let mut waits: Vec<_> = outcomes.iter().map(|outcome| outcome.outage.as_millis()).collect();
    waits.sort_unstable();
    let elections: u64 = outcomes.iter().map(|outcome| outcome.elections).sum();
    match waits[waits.len() - 1] {
        0 => format!("no clients | {elections}"),
        worst => format!("{}, {worst} | {elections}", waits[waits.len() / 2]),
    }
}
