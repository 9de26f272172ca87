//! The commands that need no libFuzzer.
//!
//! ```text
//! quorate-fuzz smoke                                       every target, a few thousand iterations, a fixed seed
//! quorate-fuzz run wal --seed 7 --iterations 1000000       one target, any number of iterations
//! quorate-fuzz run wal --seed 7 --first 4711 --iterations 1    repeats one failing iteration
//! quorate-fuzz replay wal FILE                             repeats an input that `make fuzz` has saved
//! ```
//!
//! The seed and the number of an iteration determine its bytes. Only `replay` checks the time.

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use anyhow::Context as _;
use clap::{Arg, ArgMatches, Command, value_parser};

use crate::cost::Measured;
use crate::target::FuzzTarget;
use crate::targets::{TARGETS, find};

const SMOKE_SEED: u64 = 1;

/// Runs the command in the arguments of this process.
pub fn run_command_line() -> anyhow::Result<()> {
    match cli().get_matches().subcommand() {
        Some(("run", args)) => run_one(args),
        Some(("replay", args)) => replay(args),
        Some(("list", _)) => list(),
        _ => smoke(),
    }
}

fn cli() -> Command {
    let number = |name| Arg::new(name).long(name).value_parser(value_parser!(u64));
    let name = Arg::new("name").required(true).value_parser(TARGETS.iter().map(|t| t.name).collect::<Vec<_>>());
    Command::new("quorate-fuzz")
        .about("Runs code that reads files and streams on damaged input")
        .subcommand_required(true)
        .subcommand(Command::new("smoke").about("Runs every target a few thousand times with a fixed seed"))
        .subcommand(Command::new("list").about("Lists the targets"))
        .subcommand(
            Command::new("run")
                .about("Runs one target")
                .arg(name.clone())
                .arg(number("seed").default_value("1").help("Seed of the inputs"))
                .arg(number("first").default_value("0").help("Number of the first iteration"))
                .arg(number("iterations").default_value("100000").help("Number of iterations")),
        )
        .subcommand(
            Command::new("replay")
                .about("Runs one target on a saved input")
                .arg(name)
                .arg(Arg::new("file").required(true)),
        )
}

fn list() -> anyhow::Result<()> {
    for target in TARGETS {
        writeln!(std::io::stdout(), "{:14} {}", target.name, target.about)?;
    }
    Ok(())
}

fn smoke() -> anyhow::Result<()> {
    TARGETS.iter().try_for_each(|target| iterate(target, SMOKE_SEED, 0, target.smoke_iterations))
}

fn named(args: &ArgMatches) -> anyhow::Result<&'static FuzzTarget> {
    find(args.get_one::<String>("name").context("which target?")?)
}

#[expect(clippy::disallowed_methods, reason = "libFuzzer has saved a real file")]
fn replay(args: &ArgMatches) -> anyhow::Result<()> {
    let (target, file) = (named(args)?, args.get_one::<String>("file").context("which file?")?);
    target.run(&std::fs::read(file).with_context(|| format!("cannot read {file}"))?, Measured::MemoryAndTime);
    writeln!(std::io::stdout(), "ok target={} file={file}", target.name)?;
    Ok(())
}

fn run_one(args: &ArgMatches) -> anyhow::Result<()> {
    let target = named(args)?;
    let number = |name| args.get_one::<u64>(name).copied().with_context(|| format!("--{name} is missing"));
    iterate(target, number("seed")?, number("first")?, number("iterations")?)
}

fn iterate(target: &FuzzTarget, seed: u64, first: u64, iterations: u64) -> anyhow::Result<()> {
    let examples = target.examples();
    for iteration in first..first.saturating_add(iterations) {
        let input = target.input(&examples, seed, iteration);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| target.run(&input, Measured::Memory))) {
            let mut stderr = std::io::stderr();
            writeln!(stderr, "FAIL target={} seed={seed} iteration={iteration}", target.name)?;
            writeln!(
                stderr,
                "replay: quorate-fuzz run {} --seed {seed} --first {iteration} --iterations 1",
                target.name
            )?;
            resume_unwind(panic);
        }
    }
    writeln!(std::io::stdout(), "ok target={} seed={seed} iterations={iterations}", target.name)?;
    Ok(())
}
