//! The program behind `make coverage` and `make mutants`, which show what the simulator does not see.
//!
//! Both use one build of a copy of the source, in which each statement and each condition has a probe.

mod copy;
mod hunt;
mod page;
mod plant;
#[expect(dead_code, reason = "only the copy calls it")]
mod probe;
mod runs;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context as _, Result, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use sha2::{Digest as _, Sha256};

use crate::copy::Probed;
use crate::hunt::Fate;
use crate::plant::{Kind, Probe};
use crate::runs::Patience;

/// If no progress bar can be drawn, a line is printed after this many seeds, and after each of the slow first ones.
const SEEDS_A_LINE: u64 = 20;

fn command() -> Command {
    let number = |name: &'static str, least: u64, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("N")
            .value_parser(value_parser!(u64).range(least..))
            .default_value(default)
            .help(help)
    };
    let common = [
        Arg::new("dir")
            .long("dir")
            .value_parser(value_parser!(PathBuf))
            .default_value("target/mutants")
            .help("Where to build"),
        number("seeds", 1, "200", "Number of seeds"),
        number("first", 0, "0", "The first seed"),
        number("jobs", 1, "2", "Number of runs at the same time"),
        Arg::new("cargo")
            .last(true)
            .num_args(1..)
            .default_values(["--package=quorate-sim", "--features=sim"])
            .help("Options for cargo"),
    ];
    let mutants = [
        number("sample", 0, "0", "Decides which mutants are drawn"),
        number("count", 1, "100", "Number of mutants"),
        Arg::new("only").long("only").value_name("TEXT").help("Draw only mutants whose FILE:LINE: contains this"),
    ];
    Command::new("quorate-mutants")
        .about("Shows what the simulator does not see. Run it in the repository's root")
        .subcommand_required(true)
        .subcommand(
            Command::new("coverage").about("Writes a page of the lines and branches that no seed runs").args(&common),
        )
        .subcommand(
            Command::new("hunt")
                .about("Plays a sample of mutants, and lists the survivors")
                .args(&common)
                .args(mutants),
        )
}

fn main() -> Result<()> {
    let matches = command().get_matches();
    let (name, options) = matches.subcommand().expect("clap demands one");
    let dir = std::path::absolute(options.get_one::<PathBuf>("dir").expect("it has a default"))?;
    let probed = copy::build(&dir, &options.get_many("cargo").expect("it has a default").collect::<Vec<_>>())?;
    let seeds = number(options, "first")..number(options, "first").saturating_add(number(options, "seeds"));
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:40} {pos}/{len} seeds {msg}")?;
    let bar = ProgressBar::new(number(options, "seeds")).with_style(style);
    match name {
        "coverage" => coverage(&probed, seeds, number(options, "jobs"), &bar, &dir.join("coverage.html")),
        _ => mutants(&probed, seeds, options, &bar),
    }
}

fn number(options: &ArgMatches, name: &str) -> u64 {
    *options.get_one(name).expect("it has a default")
}

fn advance(bar: &ProgressBar) {
    bar.inc(1);
    if bar.is_hidden() && (bar.position() < SEEDS_A_LINE || bar.position().is_multiple_of(SEEDS_A_LINE)) {
        eprintln!("{} seeds in {:.0} s {}", bar.position(), bar.elapsed().as_secs_f64(), bar.message());
    }
}

fn coverage(probed: &Probed, seeds: Range<u64>, jobs: u64, bar: &ProgressBar, file: &Path) -> Result<()> {
    let all = Mutex::new((BTreeSet::new(), Vec::new()));
    runs::in_parallel(seeds, jobs, |seed| {
        let run = runs::play(&probed.program, seed, &[], Patience::Long)?;
        let (reached, failed_seeds) = &mut *all.lock().expect("no thread panics");
        reached.extend(run.reached);
        failed_seeds.extend(run.failure.map(|_| seed));
        advance(bar);
        Ok(())
    })?;
    bar.finish_and_clear();
    let (reached, failed_seeds) = all.into_inner().expect("no thread panics");
    let coverage = page::Coverage::of(&probed.probes, &reached);
    let page = coverage.page(|path| std::fs::read_to_string(path))?;
    std::fs::write(file, page).with_context(|| format!("cannot write {}", file.display()))?;
    println!("{}The missed lines are in {}", coverage.table(), file.display());
    demand_none(&failed_seeds)
}

fn mutants(probed: &Probed, seeds: Range<u64>, options: &ArgMatches, bar: &ProgressBar) -> Result<()> {
    let probes = &probed.probes;
    let only = options.get_one::<String>("only").map_or("", String::as_str);
    let is_wanted = |probe: &Probe| probe.is_planted && probe.kind != Kind::Statement && place(probe).contains(only);
    let mut sample: Vec<_> = (0..probes.len()).filter(|&number| is_wanted(&probes[number])).collect();
    let all = sample.len();
    ensure!(all > 0, "no mutant's place contains {only:?}; a place looks like src/store/src/lib.rs:12:");
    // A mutant's lot does not depend on its line. So a sample stays nearly the same while the code changes.
    sample.sort_by_cached_key(|&mutant| {
        let Probe { file, kind, code, .. } = &probes[mutant];
        <[u8; 32]>::from(Sha256::digest(format!("{} {file} {kind:?} {code}", number(options, "sample"))))
    });
    sample.truncate(number(options, "count") as usize);
    let play = |seed, mutants: &[usize], patience| runs::play(&probed.program, seed, mutants, patience);
    let bag = hunt::hunt(&sample, seeds, number(options, "jobs"), &play, |survivors| {
        bar.set_message(format!("{survivors} survive"));
        advance(bar);
    })?;
    bar.finish_and_clear();
    let mut fates: Vec<_> = bag.fates.iter().collect();
    let survived = |fate: &Fate| matches!(fate, Fate::Survived { .. });
    fates.sort_by_key(|(mutant, fate)| (survived(fate), &probes[**mutant].file, probes[**mutant].line));
    for &(&mutant, fate) in &fates {
        let fate = match fate {
            Fate::Caught { seed, by } => format!("caught by {by} in `{}`", runs::arguments(*seed)),
            Fate::Survived { changed_seeds: 0 } => "SURVIVED: no run got there".to_owned(),
            Fate::Survived { changed_seeds } => format!("SURVIVED: it changed {changed_seeds} runs"),
        };
        let probe = &probes[mutant];
        println!("{} {}: {:.100}\n    mutant {mutant} {fate}", place(probe), probe.kind.words(), probe.code);
    }
    let caught = fates.iter().filter(|(_, fate)| !survived(fate)).count();
    println!("The simulator caught {caught} of {} mutants, which were drawn from {all}.", sample.len());
    println!("To play one: {}=MUTANT {} run --seed 0", probe::MUTANTS, probed.program.display());
    demand_none(&bag.failed_seeds)
}

fn place(probe: &Probe) -> String {
    format!("{}:{}:", probe.file, probe.line)
}

fn demand_none(failed_seeds: &[u64]) -> Result<()> {
    let commands: Vec<_> = failed_seeds.iter().map(|&seed| format!("quorate-sim {}", runs::arguments(seed))).collect();
    ensure!(commands.is_empty(), "these runs fail without a mutant:\n{}", commands.join("\n"));
    Ok(())
}
