//! Plays the probed simulator, each run in a process of its own: a mutant may loop for ever, or take all memory.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context as _, Result};

use crate::probe::{MUTANTS, REACHED_FILE};

/// Runs a command with `$0` seconds of processor time, 8 GiB of addresses, and ten minutes.
const WITHIN_LIMITS: &str = r#"ulimit -c 0; ulimit -t "$0"; ulimit -v 8388608; exec timeout --foreground 600 "$@""#;

/// The failure of a run whose process did not end by itself.
const CUT_OFF: &str = "a hang or a crash";

/// How long a run may compute. A usual one takes two seconds, and a service run three times as long.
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

/// The arguments of `quorate-sim` for each seed. As in `make soak`, half of the runs change members. Some seeds play only
/// their service run or their recovery run, so that no process takes long.
pub fn of_seeds(seeds: Range<u64>) -> Vec<String> {
    let of_seed = |seed| match seed % 20 {
        3 | 9 | 13 | 19 => format!("service --from {seed} --seeds 1"),
        4 | 14 => format!("recovery --from {seed} --seeds 1"),
        _ => format!("run --seed {seed}{} --reduce-runs 0", if seed % 2 == 1 { " --membership" } else { "" }),
    };
    seeds.map(of_seed).collect()
}

/// The arguments for one run of each scenario.
pub fn of_scenarios() -> Result<Vec<String>> {
    let mut runs = Vec::new();
    for entry in std::fs::read_dir("scenarios").context("cannot read the folder scenarios")? {
        let file = entry?.path();
        runs.extend(
            file.extension().is_some_and(|end| end == "scenario").then(|| format!("scenario {}", file.display())),
        );
    }
    runs.sort();
    Ok(runs)
}

/// Runs the simulator with these arguments and mutants.
pub fn play(program: &Path, arguments: &str, mutants: &[usize], patience: Patience) -> Result<Run> {
    let file = program.with_file_name(format!("reached-{}-{:?}", std::process::id(), std::thread::current().id()));
    let numbers: Vec<_> = mutants.iter().map(usize::to_string).collect();
    let mut shell = Command::new("sh");
    let limit_secs = patience as u8 * if arguments.starts_with("service") { 3 } else { 1 };
    shell.args(["-c", WITHIN_LIMITS, &limit_secs.to_string()]).arg(program).args(arguments.split(' '));
    let output = shell.env(MUTANTS, numbers.join(" ")).env(REACHED_FILE, &file).output().context("cannot run sh")?;
    let reached = std::fs::read_to_string(&file).unwrap_or_default().lines().flat_map(str::parse).collect();
    let _ = std::fs::remove_file(&file);
    let printed = String::from_utf8_lossy(&output.stdout);
    let checker = printed.lines().find_map(|line| line.strip_prefix("FAIL check=")?.split(' ').next());
    let is_left_out = String::from_utf8_lossy(&output.stderr).contains("it needs real processes");
    let failure = (!output.status.success() && !is_left_out).then(|| checker.unwrap_or(CUT_OFF).to_owned());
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
