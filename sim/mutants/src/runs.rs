//! Plays seeds with the probed simulator, each in a process of its own: a mutant may loop for ever, or take all memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context as _, Result};

use crate::probe::{MUTANTS, REACHED_FILE};

/// Runs a command with `$0` seconds of processor time, 8 GiB of addresses, and ten minutes.
const WITHIN_LIMITS: &str = r#"ulimit -c 0; ulimit -t "$0"; ulimit -v 8388608; exec timeout --foreground 600 "$@""#;

/// The failure of a run whose process did not end by itself.
const CUT_OFF: &str = "a hang or a crash";

/// How long a run may compute. A usual one takes two seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// Enough for nearly every run. That a run is cut off proves nothing.
    Short = 7,
    /// No right run comes near this.
    Long = 25,
}

/// The result of a run.
#[derive(Default)]
pub struct Run {
    /// The checker that has failed the run, or how its process has ended.
    pub failure: Option<String>,
    /// The probes that were reached.
    pub reached: BTreeSet<usize>,
}

/// The arguments of `quorate-sim` for a seed. As in `make soak`, half of the runs change members.
pub fn arguments(seed: u64) -> String {
    format!("run --seed {seed}{}", if seed % 2 == 1 { " --membership" } else { "" })
}

/// Plays a seed with these mutants switched on.
pub fn play(program: &Path, seed: u64, mutants: &[usize], patience: Patience) -> Result<Run> {
    let file = program.with_file_name(format!("reached-{}-{:?}", std::process::id(), std::thread::current().id()));
    let numbers: Vec<_> = mutants.iter().map(usize::to_string).collect();
    let mut shell = Command::new("sh");
    shell
        .args(["-c", WITHIN_LIMITS, &(patience as u8).to_string()])
        .arg(program)
        .args(arguments(seed).split(' '))
        .arg("--reduce-runs=0");
    let output = shell.env(MUTANTS, numbers.join(" ")).env(REACHED_FILE, &file).output().context("cannot run sh")?;
    let reached = std::fs::read_to_string(&file).unwrap_or_default().lines().flat_map(str::parse).collect();
    let _ = std::fs::remove_file(&file);
    let printed = String::from_utf8_lossy(&output.stdout);
    let checker = printed.lines().find_map(|line| line.strip_prefix("FAIL check=")?.split(' ').next());
    let failure = (!output.status.success()).then(|| checker.unwrap_or(CUT_OFF).to_owned());
    Ok(Run { failure, reached })
}

/// Does `work` for each item, on `jobs` threads.
pub fn in_parallel<T>(
    items: impl Iterator<Item = T> + Send,
    jobs: u64,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items);
    let next = || items.lock().expect("no thread panics").next();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(|| std::iter::from_fn(next).try_for_each(&work))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("no thread panics"))
    })
}
