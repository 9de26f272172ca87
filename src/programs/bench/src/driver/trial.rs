//! One server while one row is measured, and what rows do with it.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use super::server::MeasuredServer;
use super::{DriverOptions, ServerKind, ServerSetup};
use crate::disk::{self, DeviceCounts};
use crate::generator::values::Values;
use crate::generator::workload::{KeyOrder, KeySpace, Workload};
use crate::generator::{Extent, LoadSpec, run_accepted};
use crate::interrupt;
use crate::process::{self, UsageMeter};
use crate::report::rounded;

/// What a server does in this time after a load is a cost of that load. A quiet member writes its database every 5 s.
const AFTERMATH: Duration = Duration::from_secs(6);

/// Room that stays free, for the logs and for the reserve that a member keeps.
const SPARE_BYTES: f64 = 2e9;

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
    pub server: MeasuredServer,
    pub options: &'a DriverOptions,
}

impl Trial<'_> {
    /// The client address of the first member.
    pub fn address(&self) -> SocketAddr {
        self.server.addresses[0]
    }

    /// The command-line client that belongs to the server, with the first member as its endpoint.
    pub fn ctl(&self) -> Command {
        let mut command = self.tool("ctl");
        command.args([&format!("--endpoints={}", self.address()), "--command-timeout=300s"]);
        command
    }

    /// The tool for files that belongs to the server.
    pub fn utl(&self) -> Command {
        self.tool("utl")
    }

    /// Quorate's tools are a part of its program. Those of etcd must be in the same directory as etcd.
    fn tool(&self, suffix: &str) -> Command {
        let program = self.kind.program(self.setup);
        if !self.kind.is_quorate() {
            return Command::new(program.with_file_name(format!("etcd{suffix}")));
        }
        let mut command = Command::new(program);
        command.arg(format!("quorate{suffix}"));
        command
    }

    /// Scales a number of keys.
    pub fn count(&self, full: u64) -> u64 {
        ((full as f64 * self.options.scale) as u64).max(2)
    }

    /// Scales a time.
    pub fn secs(&self, full: f64) -> Duration {
        Duration::from_secs_f64((full * self.options.scale).max(0.2))
    }

    /// A load that puts `count` keys, each once and in random order, with 100 clients on 10 connections.
    pub fn load(&self, count: u64, values: &Values) -> LoadSpec {
        LoadSpec {
            endpoints: self.server.addresses.clone(),
            tls: self.setup.security.as_ref().map(|security| security.clients.clone()),
            login: None,
            workload: Workload::Load { batch: 1, order: KeyOrder::Random, from: 0 },
            keys: KeySpace { prefix: "bench/".to_owned(), count },
            values: values.clone(),
            clients: 100,
            connections: 10,
            threads: 1,
            rate_hz: None,
            extent: Extent::Operations(count),
            seed: 1,
            server_pids: self.server.pids(),
            progress: !self.options.json,
        }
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

    /// Says what is missing if the disk has no room for `more_bytes`.
    pub fn lack_of_room(&self, more_bytes: f64) -> anyhow::Result<Option<String>> {
        let (needed, free) = ((more_bytes + SPARE_BYTES) / 1e9, disk::free_bytes(&self.setup.dir)? as f64 / 1e9);
        Ok((free < needed)
            .then(|| format!("it needs about {} GB, and the disk has {} GB free", rounded(needed), rounded(free))))
    }

    /// The bytes of the first member's database files.
    pub fn files_bytes(&self) -> anyhow::Result<f64> {
        Ok(disk::database_bytes(&self.setup.member_dir(self.kind, 0))? as f64)
    }
}
