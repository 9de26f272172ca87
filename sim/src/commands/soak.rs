//! The command `soak`: plays many seeds.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{ArgMatches, Command};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_sim::run::demands;
use quorate_sim::run::soak::soak;

use super::arguments::{jobs, number, options, with_choices};
use super::exit_code;
use super::reduce::{reduce, with_reducing};
use crate::interrupt;

/// If no progress bar can be drawn, a soak prints a line after this many seeds.
const SEEDS_A_LINE: u64 = 100;

pub fn command() -> Command {
    with_reducing(with_choices(Command::new("soak").about("Plays many seeds, and cuts down the first failing run")))
        .arg(number("seeds", "Number of seeds [default: 200, or as many as fit into --minutes]"))
        .arg(number("minutes", "Begin no run after this many minutes"))
        .arg(number("first", "The first seed").default_value("0"))
        .arg(jobs())
}

pub fn execute(matches: &ArgMatches) -> ExitCode {
    let minutes: Option<u64> = matches.get_one("minutes").copied();
    let count: Option<u64> = matches.get_one("seeds").copied().or(minutes.is_none().then_some(200));
    let first: u64 = *matches.get_one("first").expect("it has a default");
    let jobs: u64 = *matches.get_one("jobs").expect("it has a default");
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:40} {pos}/{len} seeds, {per_sec}, {msg}");
    // Without a terminal the bar draws nothing.
    let bar = count.map_or_else(ProgressBar::no_length, ProgressBar::new);
    let bar = bar.with_style(style.expect("the template is right"));
    bar.enable_steady_tick(Duration::from_millis(250));
    let stop = match interrupt::flag() {
        Ok(stop) => stop,
        Err(error) => {
            eprintln!("cannot listen for signals: {error}");
            return ExitCode::FAILURE;
        }
    };
    let seeds = first..count.map_or(u64::MAX, |count| first + count);
    let tally = soak(seeds, jobs as usize, &options(matches, first), |report| {
        if !report.is_good() {
            bar.suspend(|| println!("{report}"));
        }
        bar.inc(1);
        if bar.is_hidden() && bar.position().is_multiple_of(SEEDS_A_LINE) {
            eprintln!("{} seeds in {:.0} s", bar.position(), bar.elapsed().as_secs_f64());
        }
        let time_is_up = minutes.is_some_and(|minutes| bar.elapsed() >= Duration::from_secs(60 * minutes));
        match time_is_up || stop.load(Ordering::Relaxed) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    let elapsed = bar.elapsed();
    bar.finish_and_clear();
    if stop.load(Ordering::Relaxed) {
        println!("Interrupted. These are the results so far.");
    }
    print!("{}", tally.table());
    for (depth, speed) in tally.speeds() {
        println!("simulated seconds a second of one core, depth {depth}  {speed:.0}");
    }
    println!("seeds a second  {:.2}", tally.runs as f64 / elapsed.as_secs_f64());
    // Only a complete soak with all faults can be expected to meet the demands.
    let is_whole = !matches.contains_id("fault") && !stop.load(Ordering::Relaxed);
    let unmet = if is_whole { demands::unmet(&tally) } else { Vec::new() };
    unmet.iter().for_each(|what| println!("NOT SHOWN: {what}"));
    if let Some(failed) = tally.failed.first().filter(|_| !stop.load(Ordering::Relaxed)) {
        reduce(&options(matches, failed.seed), failed, matches);
    }
    exit_code(tally.failed.is_empty() && unmet.is_empty())
}
