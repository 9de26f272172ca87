//! One server while one row is measured, and the figures that come of it.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::compare::server::MeasuredServer;
use crate::compare::{ServerKind, ServerSetup, run_accepted};
use crate::disk::{self, DeviceCounts};
use crate::generator::values::Values;
use crate::generator::workload::{KeySpace, Workload};
use crate::generator::{Extent, LoadSpec};
use crate::interrupt;
use crate::process::{self, UsageMeter};
use crate::report::RunResult;

/// What a server does in this time after a load is a cost of that load. A quiet member writes its database every 5 s.
const AFTERMATH: Duration = Duration::from_secs(6);

/// Figures that differ by less than this factor count as equal.
const NOISE: f64 = 1.1;

/// What a figure should be.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// At most this many times etcd's figure.
    RatioAtMost(f64),
    /// At least this many times etcd's figure.
    RatioAtLeast(f64),
    /// At most this, in the figure's unit.
    AtMost(f64),
}

/// One figure of one server.
#[derive(Clone, Debug)]
pub struct Figure {
    /// What was measured, with the unit.
    pub name: String,
    /// The value of each round in which it could be measured, in rising order.
    pub values: Vec<f64>,
    pub goal: Option<Goal>,
}

impl Figure {
    pub fn median(&self) -> Option<f64> {
        let middle = |count: usize| self.values.get(count / 2);
        Some(f64::midpoint(*middle(self.values.len().checked_sub(1)?)?, *middle(self.values.len())?))
    }

    /// True if each round is worse than each round of `before`, and the median by more than [`NOISE`].
    pub fn is_worse_than(&self, before: &Self) -> bool {
        let (low, high) =
            if matches!(self.goal, Some(Goal::RatioAtLeast(_))) { (self, before) } else { (before, self) };
        let has_rounds = low.values.len() > 1 && high.values.len() > 1;
        has_rounds && low.values.last() < high.values.first() && low.median().map(|low| low * NOISE) < high.median()
    }
}

/// What one server showed in one row.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub figures: Vec<Figure>,
    /// The load whose rate the figures depend on.
    pub run: Option<RunResult>,
    /// What a reader of the figures has to know.
    pub notes: Vec<String>,
}

impl Outcome {
    /// An outcome without figures of the load `run`.
    pub fn of(run: &RunResult) -> Self {
        Self { run: Some(run.clone()), ..Self::default() }
    }

    /// Adds a figure.
    pub fn with(
        mut self,
        name: impl Into<String>,
        value: impl Into<Option<f64>>,
        goal: impl Into<Option<Goal>>,
    ) -> Self {
        self.figures.push(Figure { name: name.into(), values: value.into().into_iter().collect(), goal: goal.into() });
        self
    }

    /// Adds the values and the notes of another round.
    pub fn add_round(&mut self, round: Self) {
        for (figure, more) in self.figures.iter_mut().zip(round.figures) {
            figure.values.extend(more.values);
            figure.values.sort_by(f64::total_cmp);
        }
        let new_notes: Vec<_> = round.notes.into_iter().filter(|note| !self.notes.contains(note)).collect();
        self.notes.extend(new_notes);
    }
}

/// What a piece of work and its aftermath have cost.
pub struct Cost {
    /// Processor time of all members.
    pub cpu: Duration,
    /// `None` if the directory has no block device.
    device: Option<DeviceCounts>,
}

impl Cost {
    /// The bytes that the device has written, divided by `divisor`.
    pub fn written_per(&self, divisor: f64) -> Option<f64> {
        self.device.map(|device| device.written_bytes as f64 / divisor)
    }

    /// The flushes of the device, divided by `divisor`. `None` also if the device counts none.
    pub fn flushes_per(&self, divisor: f64) -> Option<f64> {
        self.device.filter(|device| device.flushes > 0).map(|device| device.flushes as f64 / divisor)
    }
}

/// A server that has started on an empty directory, and the settings of the row.
pub struct Trial<'a> {
    pub kind: ServerKind,
    pub setup: &'a ServerSetup,
    pub server: &'a MeasuredServer,
    pub kube_apiserver: Option<&'a Path>,
    /// The steps of the rows about nodes, in rising order.
    pub nodes: &'a [u64],
    /// Multiplies numbers of keys and times.
    pub scale: f64,
    /// The rate for a load that otherwise runs as fast as it can.
    pub rate_hz: Option<f64>,
}

impl Trial<'_> {
    /// The client address of the first member.
    pub fn address(&self) -> SocketAddr {
        self.server.addresses[0]
    }

    /// Scales a number of keys.
    pub fn count(&self, full: u64) -> u64 {
        ((full as f64 * self.scale) as u64).max(2)
    }

    /// Scales a time.
    pub fn secs(&self, full: f64) -> Duration {
        Duration::from_secs_f64((full * self.scale).max(0.2))
    }

    /// A load that puts `count` keys, each once.
    pub fn load(&self, count: u64, values: &Values) -> LoadSpec {
        let tls = self.setup.security.as_ref().map(|security| security.clients.clone());
        LoadSpec { tls, ..self.server.load(count, values, true) }
    }

    /// Makes a few puts, and waits until the server has done what it does after a start, such as preparing its log.
    pub fn warm_up(&self) -> anyhow::Result<()> {
        let keys = KeySpace { prefix: "warm/".to_owned(), count: 10 };
        let puts = LoadSpec { keys, workload: Workload::Put, clients: 1, ..self.load(1, &Values::random(256)) };
        run_accepted(&LoadSpec { extent: Extent::Operations(20), ..puts })?;
        self.until_still()
    }

    /// Waits until the server has not written for half a second, but no longer than 10 s.
    pub fn until_still(&self) -> anyhow::Result<()> {
        let (started, pids) = (Instant::now(), self.server.pids());
        let (mut written, mut changed) = (process::written_bytes(&pids)?, started);
        while changed.elapsed() < self.secs(0.5) && started.elapsed() < Duration::from_secs(10) {
            interrupt::sleep(Duration::from_millis(25))?;
            let now = process::written_bytes(&pids)?;
            if now != written {
                (written, changed) = (now, Instant::now());
            }
        }
        Ok(())
    }

    /// Does `work`, waits for its aftermath, and returns what both have cost.
    pub fn cost_of<T>(&self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, Cost)> {
        let before = DeviceCounts::after_sync(&self.setup.dir)?;
        let meter = UsageMeter::start(&self.server.pids())?;
        let result = work()?;
        interrupt::sleep(self.secs(AFTERMATH.as_secs_f64()))?;
        let (cpu, _) = meter.finish()?;
        let device = DeviceCounts::after_sync(&self.setup.dir)?.zip(before).map(|(after, before)| after.since(before));
        Ok((result, Cost { cpu, device }))
    }

    /// The bytes of the first member's database files.
    pub fn files_bytes(&self) -> anyhow::Result<f64> {
        Ok(disk::database_bytes(&self.setup.member_dir(self.kind, 0))? as f64)
    }
}
