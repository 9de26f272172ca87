//! The row about a large database: a compaction and a put should cost what they cost in a small one.
//!
//! One member grows through [`SIZES`], and gets the same change at each size. The load is slow, so the rounds repeat the
//! measurements on the same data.

use std::time::{Duration, Instant};

use super::POD_BYTES;
use crate::calls;
use crate::driver::Trial;
use crate::driver::figure::Goal::TimesAtMost;
use crate::driver::figure::Other::Own;
use crate::driver::figure::Outcome;
use crate::generator::values::Values;
use crate::generator::workload::Workload;
use crate::generator::{Extent, LoadSpec, run_accepted};

const MOST_PODS: u64 = 937_500;
const SIZES: [(&str, u64); 3] = [("16 MB", 1000), ("1.5 GB", MOST_PODS / 10), ("15 GB", MOST_PODS)];
const CHANGED_PODS: u64 = MOST_PODS / 100;

/// The quota counts `dbSize`, which does not shrink with compression.
pub const QUOTA_BYTES: u64 = 4 * MOST_PODS * POD_BYTES as u64;

/// Bytes of files for a byte of pods, with a margin: they compress to a third.
const FILES_FACTOR: f64 = 0.5;

/// About a tenth of the highest rate. In this time the puts fill more than one WAL segment.
const RATE_HZ: f64 = 500.0;
const PACED_SECS: f64 = 10.0;

pub fn measure(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let (mut outcome, mut loaded, values) = (Outcome::default(), 0, Values::pods(POD_BYTES));
    if let Some(lack) = trial.lack_of_room(trial.count(MOST_PODS) as f64 * POD_BYTES as f64 * FILES_FACTOR)? {
        anyhow::bail!("{lack}; choose a smaller --scale or another --dir");
    }
    let rounds = 1..=trial.options.rounds as u64;
    for (size, full) in SIZES {
        let goal = |small| (full == MOST_PODS).then_some(TimesAtMost(3.0, Own(small)));
        let load = trial.load(trial.count(full), &values);
        eprintln!("{size}: loading");
        run_accepted(&LoadSpec { clients: 20, ..load.in_batches(4, loaded) })?;
        loaded = load.keys.count;
        trial.until_still()?;

        // Each seed chooses other pods, at random from the whole key space.
        let puts = |seed, extent| LoadSpec { workload: Workload::Put, seed, extent, ..load.clone() };
        for round in rounds.clone() {
            let extent = Extent::Time { warm_up: Duration::ZERO, measure: trial.secs(PACED_SECS) };
            let run = run_accepted(&LoadSpec { rate_hz: Some(RATE_HZ), ..puts(2 * round, extent) })?;
            outcome.add_round(Outcome::default().with_run(&format!("paced puts at {size}"), &run).with(
                format!("p99 of {RATE_HZ} puts a second at {size}, ms"),
                run.latency.p99_us / 1e3,
                goal("p99 of 500 puts a second at 16 MB, ms"),
            ));
        }

        eprintln!("{size}: compacting");
        // This clears the history, so that each timed compaction removes only the change.
        compact(trial)?;
        for round in rounds.clone() {
            let change = run_accepted(&puts(2 * round + 1, Extent::Operations(trial.count(CHANGED_PODS))))?;
            trial.until_still()?;
            let p99_ms = change.latency.p99_us / 1e3;
            outcome.add_round(
                Outcome::default()
                    .with_run(&format!("puts at {size}"), &change)
                    .with(
                        format!("p99 of 100 clients' puts at {size}, ms"),
                        p99_ms,
                        goal("p99 of 100 clients' puts at 16 MB, ms"),
                    )
                    .with(
                        format!("compaction at {size}, s"),
                        compact(trial)?.as_secs_f64(),
                        goal("compaction at 1.5 GB, s"),
                    ),
            );
        }
    }
    Ok(outcome)
}

/// Compacts all history, and returns the time until the member has removed it.
fn compact(trial: &Trial<'_>) -> anyhow::Result<Duration> {
    let (revision, started) = (calls::revision(trial.address())?, Instant::now());
    calls::compact(trial.address(), revision, true)?;
    Ok(started.elapsed())
}
