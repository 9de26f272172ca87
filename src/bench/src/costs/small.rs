//! The rows about the CPU time of single calls.

use super::LARGE_KEYS;
use crate::driver::Trial;
use crate::driver::figure::Goal::RatioAtMost;
use crate::driver::figure::Outcome;
use crate::generator::values::Values;
use crate::generator::workload::Workload;
use crate::generator::{Extent, LoadSpec, run_accepted};

const SMALL_BYTES: usize = 256;

pub const FEW_KEYS: u64 = 10_000;

/// So many small keys do not fit the caches of a freshly loaded member.
pub const MANY_KEYS: u64 = 100_000;

/// The processor time for a call with small values, from 100 clients. Watchers get their events from 10 clients.
pub fn cpu_time(trial: &Trial<'_>, keys: u64, workload: Workload, ratio_max: f64) -> anyhow::Result<Outcome> {
    let fill = trial.load(trial.count(keys).max(100), &Values::random(SMALL_BYTES));
    run_accepted(&fill)?;
    let (clients, rate_hz) = match workload {
        Workload::Watch { watchers } => (10, trial.rate_hz.map(|events_hz| events_hz / watchers as f64)),
        _ => (fill.clients, trial.rate_hz),
    };
    let extent = Extent::Time { warm_up: trial.secs(0.5), measure: trial.secs(2.5) };
    let run = run_accepted(&LoadSpec { workload, clients, rate_hz, extent, ..fill })?;
    Ok(Outcome::of(&run).with("processor, µs", run.server_cpu_us_per_op(), RatioAtMost(ratio_max)))
}

/// Gets of random keys at a fixed rate. The server's own cache has few of them; the kernel's has all.
pub fn cold_get(trial: &Trial<'_>, values: &Values) -> anyhow::Result<Outcome> {
    let fill = trial.load(trial.count(LARGE_KEYS), values);
    run_accepted(&fill)?;
    trial.until_still()?;
    let extent = Extent::Time { warm_up: trial.secs(1.0), measure: trial.secs(3.0) };
    let run = run_accepted(&LoadSpec { workload: Workload::Get, rate_hz: Some(2000.0), extent, ..fill })?;
    Ok(Outcome::of(&run).with("p50, µs", run.latency.p50_us, None).with(
        "processor, µs",
        run.server_cpu_us_per_op(),
        None,
    ))
}
