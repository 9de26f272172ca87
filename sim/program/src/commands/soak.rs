//! The command `soak`: plays many seeds.

use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_sim::run::shards::{Shard, ShardResult, SoakIdentity};
use quorate_sim::run::soak::{Tally, soak};
use quorate_sim::run::{RunReport, demands, page};

use super::arguments::{amount, first_seed, jobs, number_of, options, with_choices};
use super::output::{self, path_of};
use super::reduce::{page_of, reduce, with_reducing};
use super::results::{self, Case, Results, with_results};
use super::{Ending, exit_code};
use crate::interrupt;

/// The exit code of a shard that was interrupted. It differs from that of a failure, so that the shard is tried again.
const INTERRUPTED: u8 = 130;

/// Only this many failed runs of a shard get a page, because each is played again for it.
const PAGES_MAX: usize = 10;

/// The group of all tests of a soak.
pub const GROUP: &str = "soak";

/// If no progress bar can be drawn, a soak prints a line after this many seeds.
const SEEDS_A_LINE: u64 = 100;

pub fn command() -> Command {
    let command =
        Command::new("soak").about("Simulates many seeds with random faults, and shrinks the first failing run");
    with_results(with_reducing(with_choices(command)))
        .arg(amount("seeds", "Number of seeds [default: 200, or as many as fit into --minutes]"))
        .arg(amount("minutes", "Start no further run after this many minutes"))
        .arg(first_seed("first"))
        .arg(jobs())
        .arg(
            Arg::new("shard")
                .long("shard")
                .value_name("I/N")
                .value_parser(value_parser!(Shard))
                .requires("reports")
                .help("Run only every N-th seed, starting at the I-th (0 to N-1), and save the result for `merge`"),
        )
}

pub fn execute(matches: &ArgMatches) -> Ending {
    results::prepare(matches)?;
    let stop = interrupt::flag().map_err(|error| format!("cannot listen for signals: {error}"))?;
    let tally = play(matches, || stop.load(Ordering::Relaxed));
    let is_interrupted = stop.load(Ordering::Relaxed);
    if is_interrupted && matches.contains_id("shard") {
        eprintln!("The shard is not complete, so it leaves no result. Play it again.");
        return Ok(ExitCode::from(INTERRUPTED));
    }
    conclude(matches, &tally, is_interrupted).map(exit_code)
}

/// The number of seeds of all shards together. `None` if only the time limits it.
fn seed_count(matches: &ArgMatches) -> Option<u64> {
    matches.get_one("seeds").copied().or((!matches.contains_id("minutes")).then_some(200))
}

/// Plays the seeds, and prints the failures and the sum.
fn play(matches: &ArgMatches, is_stopped: impl Fn() -> bool + Sync) -> Tally {
    let minutes: Option<u64> = matches.get_one("minutes").copied();
    let (first, count) = (number_of(matches, "first"), seed_count(matches));
    let shard = matches.get_one("shard").copied().unwrap_or(Shard::WHOLE);
    let seeds = shard.seeds(first..first.saturating_add(count.unwrap_or(u64::MAX)));
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:40} {pos}/{len} seeds, {per_sec}, {msg}");
    // Without a terminal the bar draws nothing.
    let bar = count.map_or_else(ProgressBar::no_length, |_| ProgressBar::new(seeds.size_hint().0 as u64));
    let bar = bar.with_style(style.expect("the template is right"));
    bar.enable_steady_tick(Duration::from_millis(250));
    let tally = soak(seeds, number_of(matches, "jobs") as usize, &options(matches, first), |report| {
        if !report.is_good() {
            bar.suspend(|| println!("{report}"));
        }
        bar.inc(1);
        if bar.is_hidden() && bar.position().is_multiple_of(SEEDS_A_LINE) {
            eprintln!("{} seeds in {:.0} s", bar.position(), bar.elapsed().as_secs_f64());
        }
        let time_is_up = minutes.is_some_and(|minutes| bar.elapsed() >= Duration::from_secs(60 * minutes));
        match time_is_up || is_stopped() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    let elapsed = bar.elapsed();
    bar.finish_and_clear();
    if is_stopped() {
        println!("Interrupted. These are the results so far, and they are no pass.");
    }
    print_sum(&tally);
    println!("seeds a second  {:.2}", tally.runs as f64 / elapsed.as_secs_f64());
    tally
}

/// Prints the table of a soak, and its speeds.
pub fn print_sum(tally: &Tally) {
    print!("{}", tally.table());
    for (depth, speed) in tally.speeds() {
        println!("simulated seconds a second of one core, depth {depth}  {speed:.0}");
    }
    for (kind, (runs, crashes, real)) in &tally.by_kind {
        println!(
            "{kind} runs: {:.2} s each, {:.1} crashes a second of one core",
            real / *runs as f64,
            *crashes as f64 / real
        );
    }
}

/// Judges the soak, shrinks its first failure, and writes its files. True if it has passed.
fn conclude(matches: &ArgMatches, tally: &Tally, is_interrupted: bool) -> Result<bool, String> {
    let shard: Option<Shard> = matches.get_one("shard").copied();
    // Only a complete soak with all faults can be expected to meet the demands.
    let is_whole = has_all_faults(matches) && !is_interrupted && shard.is_none();
    let paged = &tally.failed[..tally.failed.len().min(PAGES_MAX)];
    let directory = path_of(matches, "reports");
    let mut results =
        results_of(tally, is_whole, |seed| directory.is_some() && paged.iter().any(|run| run.seed == seed));
    if is_interrupted {
        results.cases.push(Case::of_complaints(GROUP, "it ran to its end", &["it was interrupted".to_owned()]));
    }
    for (number, failed) in paged.iter().enumerate() {
        let options = options(matches, failed.seed);
        let shrunk = if number == 0 && !is_interrupted { reduce(&options, failed, matches)? } else { None };
        if let Some(directory) = directory {
            let page = shrunk.map_or_else(|| page::play(&options), |shrunk| page_of(&shrunk, &options, matches));
            output::write_page(&directory.join(page_name(failed.seed)), &page)?;
        }
    }
    match shard.zip(directory) {
        // Shards may share their directory, so only `merge` writes its summary.
        Some((shard, directory)) => {
            results.write_junit(matches)?;
            write_shard(&directory.join(shard.file_name()), &ShardResult::new(identity(matches)?, shard, tally))?;
        }
        None => results.write(matches)?,
    }
    Ok(results.is_good())
}

fn has_all_faults(matches: &ArgMatches) -> bool {
    !matches.contains_id("fault") && !matches.get_flag("lost-data")
}

/// The name of the page of a failed run.
pub fn page_name(seed: u64) -> String {
    format!("seed-{seed}.html")
}

/// The tests of a soak: its seeds, and its demands if it `is_whole`. Prints the demands that are not met.
pub fn results_of(tally: &Tally, is_whole: bool, has_page: impl Fn(u64) -> bool) -> Results {
    let case = |&seed: &u64| {
        let failed = tally.failed.iter().find(|report| report.seed == seed);
        let mut case = Case::of_run(GROUP, failed.unwrap_or(&RunReport { seed, ..RunReport::default() }));
        if has_page(seed) {
            case.link(page_name(seed));
        }
        case
    };
    let mut cases: Vec<_> = tally.hashes.keys().map(case).collect();
    if is_whole {
        let unmet = demands::unmet(tally);
        unmet.iter().for_each(|what| println!("NOT SHOWN: {what}"));
        cases.push(Case::of_complaints(GROUP, "enough has happened", &unmet));
    }
    let rows = [("what".to_owned(), "how many".to_owned())].into_iter().chain(tally.rows());
    Results {
        title: format!("Soak of {} seeds", tally.runs),
        cases,
        figures: rows.map(|(name, value)| vec![name, value]).collect(),
    }
}

fn identity(matches: &ArgMatches) -> Result<SoakIdentity, String> {
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    let program = std::env::current_exe().and_then(std::fs::read);
    let program = program.map_err(|error| format!("cannot read this program for its checksum: {error}"))?;
    let command = options(matches, 0).replay_command();
    let choices = command.split_once(" run --seed 0").map_or("", |(_, choices)| choices);
    let limits = [
        ("first", matches.get_one("first").copied()),
        ("seeds", seed_count(matches)),
        ("minutes", matches.get_one("minutes").copied()),
    ];
    let limits: String = limits.iter().filter_map(|(name, value)| Some(format!(" --{name} {}", (*value)?))).collect();
    Ok(SoakIdentity {
        build: format!("{:08x}", crc32c::crc32c(&program)),
        options: format!("soak{limits}{choices}"),
        has_all_faults: has_all_faults(matches),
    })
}

/// The file appears whole, because `merge` may be waiting for it.
fn write_shard(file: &Path, result: &ShardResult) -> Result<(), String> {
    let part = file.with_extension("part");
    output::write(&part, serde_json::to_string(result).expect("it has only texts and numbers"))?;
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    std::fs::rename(&part, file).map_err(|error| format!("cannot write {}: {error}", file.display()))
}
