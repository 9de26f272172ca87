//! Fuzz targets, run without coverage guidance. `make fuzz-smoke`, a part of `make test`, runs each of them briefly
//! with a fixed seed.
//!
//! ```text
//! quorate-fuzz smoke                                       every target, a few thousand iterations, a fixed seed
//! quorate-fuzz run wal --seed 7 --iterations 1000000       one target, any number of iterations
//! quorate-fuzz run wal --seed 7 --first 4711 --iterations 1    repeats one failing iteration
//! ```
//!
//! A target is a function that takes bytes. It makes its decisions from them (sizes, choices, contents), and panics if
//! the tested code misbehaves. The seed and the number of an iteration determine its bytes.

mod allocation;
mod auth;
mod auth_snapshot;
mod bolt;
mod certificates;
mod dns;
mod input;
mod jwt;
mod peer;
mod wal;

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use anyhow::{Context as _, anyhow};
use clap::{Arg, ArgMatches, Command, value_parser};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

/// A fuzz target.
struct FuzzTarget {
    name: &'static str,
    about: &'static str,
    run: fn(&[u8]),
    /// Maximum length of an input.
    input_bytes_max: usize,
    /// Number of iterations in a smoke run.
    smoke_iterations: u64,
}

/// All targets.
const TARGETS: &[FuzzTarget] = &[
    FuzzTarget {
        name: "bolt",
        about: "Damaged bbolt files: reading ends with sorted pairs or an error, and its memory is proportional to the file",
        run: bolt::run,
        input_bytes_max: 4096,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "wal",
        about: "Damaged write-ahead logs: opening never panics, and its memory is proportional to the files",
        run: wal::run,
        input_bytes_max: 4096,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "peer",
        about: "Damaged streams between members: decoding never panics, and its memory is proportional to the input",
        run: peer::run,
        input_bytes_max: 2048,
        smoke_iterations: 20_000,
    },
    FuzzTarget {
        name: "certificates",
        about: "Changed certificates and lists of revoked ones: a changed certificate is refused, and memory is bounded",
        run: certificates::run,
        input_bytes_max: 64,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "jwt",
        about: "Changed, forged and strange signed tokens: only those with the right signature count, while they are valid",
        run: jwt::run,
        input_bytes_max: 256,
        smoke_iterations: 20_000,
    },
    FuzzTarget {
        name: "auth",
        about: "Entries about users, roles and keys: the store refuses what a slow model refuses, and a restart changes nothing",
        run: auth::run,
        input_bytes_max: 2048,
        smoke_iterations: 200,
    },
    FuzzTarget {
        name: "auth-snapshot",
        about: "Changed snapshots with users: they are refused, or imported exactly as they are",
        run: auth_snapshot::run,
        input_bytes_max: 64,
        smoke_iterations: 200,
    },
    FuzzTarget {
        name: "dns",
        about: "Forged answers of DNS servers: reading never panics, and finds only possible host names",
        run: dns::run,
        input_bytes_max: 512,
        smoke_iterations: 20_000,
    },
];

const SMOKE_SEED: u64 = 1;

fn main() -> anyhow::Result<()> {
    match cli().get_matches().subcommand() {
        Some(("run", args)) => run_one(args),
        Some(("list", _)) => list(),
        _ => smoke(),
    }
}

fn cli() -> Command {
    let number = |name| Arg::new(name).long(name).value_parser(value_parser!(u64));
    Command::new("quorate-fuzz")
        .about("Runs code that reads files and streams on damaged input")
        .subcommand_required(true)
        .subcommand(Command::new("smoke").about("Runs every target a few thousand times with a fixed seed"))
        .subcommand(Command::new("list").about("Lists the targets"))
        .subcommand(
            Command::new("run")
                .about("Runs one target")
                .arg(Arg::new("name").required(true).value_parser(TARGETS.iter().map(|t| t.name).collect::<Vec<_>>()))
                .arg(number("seed").default_value("1").help("Seed of the inputs"))
                .arg(number("first").default_value("0").help("Number of the first iteration"))
                .arg(number("iterations").default_value("100000").help("Number of iterations")),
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

fn run_one(args: &ArgMatches) -> anyhow::Result<()> {
    let name: &String = args.get_one("name").context("which target?")?;
    let target = TARGETS.iter().find(|target| target.name == name).ok_or_else(|| anyhow!("no target {name}"))?;
    let number = |name| args.get_one::<u64>(name).copied().with_context(|| format!("--{name} is missing"));
    iterate(target, number("seed")?, number("first")?, number("iterations")?)
}

fn iterate(target: &FuzzTarget, seed: u64, first: u64, iterations: u64) -> anyhow::Result<()> {
    let mut input = Vec::new();
    for iteration in first..first.saturating_add(iterations) {
        fill_input(&mut input, target, seed, iteration);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (target.run)(&input))) {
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

/// Generates the input of one iteration. All lengths are equally likely.
fn fill_input(input: &mut Vec<u8>, target: &FuzzTarget, seed: u64, iteration: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed ^ iteration.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let len_bytes = rng.next_u64() as usize % (target.input_bytes_max + 1);
    input.resize(len_bytes, 0);
    rng.fill_bytes(input);
}
