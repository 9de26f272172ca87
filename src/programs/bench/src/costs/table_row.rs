//! The two figures that each feature gets: its CPU time, and how long its caller waits.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use crate::driver::Trial;
use crate::driver::figure::Goal::{self, RatioAtMost};
use crate::driver::figure::Outcome;
use crate::generator::{Extent, LoadSpec, run_accepted};
use crate::process::{self, UsageMeter};

/// The goal for both figures.
pub const HALF: Goal = RatioAtMost(0.5);

/// The features that one server has been measured with so far.
#[derive(Default)]
pub struct TableRows {
    pub outcome: Outcome,
}

impl TableRows {
    /// Adds the figures of one piece of work.
    pub fn add(&mut self, name: &str, cpu: Duration, waited: Duration) {
        self.add_in(name, "ms", Some(cpu.as_secs_f64() * 1e3), waited.as_secs_f64() * 1e3);
    }

    fn add_in(&mut self, name: &str, unit: &str, cpu: Option<f64>, waited: f64) {
        let outcome = std::mem::take(&mut self.outcome).with(format!("{name}: CPU, {unit}"), cpu, HALF);
        self.outcome = outcome.with(format!("{name}: wait, {unit}"), waited, HALF);
    }

    /// Measures `work`, with the CPU time of the server.
    pub fn of_server(
        &mut self,
        trial: &Trial<'_>,
        name: &str,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (meter, started) = (UsageMeter::start(&trial.server.pids())?, Instant::now());
        work().with_context(|| name.to_owned())?;
        let waited = started.elapsed();
        self.add(name, meter.finish()?.0, waited);
        Ok(())
    }

    /// Measures the mean of `runs` of a tool. The CPU time of `servers` counts, too.
    pub fn of_tool(&mut self, name: &str, runs: u32, servers: &[u32], tool: &mut Command) -> anyhow::Result<()> {
        let (meter, before, started) = (UsageMeter::start(servers)?, process::children_cpu_time()?, Instant::now());
        for _ in 0..runs {
            let output = tool.stdin(Stdio::null()).stdout(Stdio::null()).output();
            let output = output.with_context(|| format!("cannot run {}", tool.get_program().display()))?;
            ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        }
        let waited = started.elapsed();
        self.add(name, (meter.finish()?.0 + process::children_cpu_time()? - before) / runs, waited / runs);
        Ok(())
    }

    /// Repeats the calls of `load` for a while, and adds the means for one call.
    pub fn of_load(&mut self, trial: &Trial<'_>, name: &str, load: LoadSpec) -> anyhow::Result<()> {
        let extent = Extent::Time { warm_up: trial.secs(0.2), measure: trial.secs(1.0) };
        let run = run_accepted(&LoadSpec { extent, ..load }).with_context(|| name.to_owned())?;
        self.outcome = std::mem::take(&mut self.outcome).with_run(name, &run);
        self.add_in(name, "µs", run.server_cpu_us_per_op(), run.latency.mean_us);
        Ok(())
    }
}
