//! Starts and stops the processes of a server under measurement, for `compare` and `catch-up`.
//!
//! [`MeasuredServer::start`] returns when every member answers a linearizable get. Dropping a [`MeasuredServer`] kills
//! its processes, so that none is left after an error.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::{Pid, Signal, kill_process};

use super::options::CompareOptions;
use super::server_kind::ServerKind;
use crate::generator::grpc::{CallError, Channel, DialTarget, Rpc};
use crate::generator::v2::V2Client;
use crate::interrupt;

/// Longest time that a server may take to start or to stop.
const PATIENCE: Duration = Duration::from_secs(120);

/// A quota with room for everything that one round writes.
const QUOTA_BYTES: &str = "--quota-backend-bytes=8589934592";

impl ServerKind {
    /// The command that starts member number `member`.
    fn command(self, options: &CompareOptions, data_dir: &Path, member: usize) -> anyhow::Result<Command> {
        let addresses = options.addresses(self);
        let client = addresses[member];
        let mut command = match self {
            Self::Quorate => Command::new(&options.quorate),
            Self::Etcd => Command::new(&options.etcd),
            Self::Echo | Self::Floor => {
                let mut command = Command::new(std::env::current_exe()?);
                command.args(["server", self.name(), "--listen", &client.to_string(), "--data-dir"]).arg(data_dir);
                return Ok(command);
            }
        };
        let scheme = if options.security.is_some() { "https" } else { "http" };
        let client = format!("{scheme}://{client}");
        let peer = |client: &SocketAddr| format!("http://{}:{}", client.ip(), client.port() + 1);
        let name = |member: usize| format!("bench{member}");
        let founders: Vec<_> =
            addresses.iter().enumerate().map(|(member, client)| format!("{}={}", name(member), peer(client))).collect();
        let peer = peer(&addresses[member]);
        command.args(["--name", &name(member), "--data-dir"]).arg(data_dir.join(name(member)));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &founders.join(","), QUOTA_BYTES, "--log-level=error"]);
        if let Some(security) = &options.security {
            command.arg("--cert-file").arg(&security.cert_file).arg("--key-file").arg(&security.key_file);
        }
        if options.has_v2 {
            command.arg("--enable-v2");
        }
        if self == Self::Etcd {
            // etcd 3.4 accepts `--log-level` only with this logger.
            command.arg("--logger=zap");
        }
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        Ok(command)
    }

    /// Starts member number `member`.
    fn spawn(self, options: &CompareOptions, member: usize, log: &File) -> anyhow::Result<Child> {
        self.start(self.command(options, &options.data_dir(self), member)?, log)
    }

    /// Starts member number `member` at the lowest priority, so that it leaves the processor to all others.
    fn spawn_nicely(self, options: &CompareOptions, member: usize, log: &File) -> anyhow::Result<Child> {
        let command = self.command(options, &options.data_dir(self), member)?;
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => nice.env(name, value),
                None => nice.env_remove(name),
            };
        }
        self.start(nice, log)
    }

    fn start(self, mut command: Command, log: &File) -> anyhow::Result<Child> {
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
        command
            .spawn()
            .with_context(|| format!("cannot start {} ({})", self.name(), command.get_program().to_string_lossy()))
    }
}

/// A running server: one process for each member. Dropping it kills them.
pub struct MeasuredServer {
    kind: ServerKind,
    children: Vec<Child>,
    /// The client addresses of the members, in order.
    pub addresses: Vec<SocketAddr>,
    endpoints: Vec<DialTarget>,
    /// Whether the keys are those of the v2 API.
    has_v2: bool,
    output: PathBuf,
    /// Time from the start of the processes to the first answers.
    pub ready_after: Duration,
}

impl MeasuredServer {
    /// Empties the data directory of `kind`, and starts the server.
    pub fn start_empty(kind: ServerKind, options: &CompareOptions) -> anyhow::Result<MeasuredServer> {
        options.remove_data(kind)?;
        Self::start(kind, options, None)
    }

    /// Starts `kind` on its existing data directory. If `key` is given, every member must have it.
    pub fn start(kind: ServerKind, options: &CompareOptions, key: Option<&str>) -> anyhow::Result<MeasuredServer> {
        fs::create_dir_all(&options.dir)?;
        let output = options.dir.join(format!("{}.log", kind.name()));
        let log = File::create(&output).with_context(|| format!("cannot write {}", output.display()))?;
        let addresses = options.addresses(kind);
        let started = Instant::now();
        let endpoints = addresses.iter().map(|address| options.endpoint(*address)).collect();
        let (children, ready_after) = (Vec::new(), Duration::ZERO);
        let has_v2 = options.has_v2;
        let mut server = MeasuredServer { kind, children, addresses, endpoints, has_v2, output, ready_after };
        for member in 0..server.addresses.len() {
            server.children.push(kind.spawn(options, member, &log)?);
        }
        server.wait_until_ready(started, key)?;
        server.ready_after = started.elapsed();
        Ok(server)
    }

    /// The process ids of the members, in order.
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Kills a member with SIGKILL, and waits until its process has ended.
    pub fn kill_member(&mut self, member: usize) -> anyhow::Result<()> {
        self.children[member].kill().context("cannot kill a member")?;
        self.children[member].wait()?;
        Ok(())
    }

    /// Starts a killed member at the lowest priority, as if it had a machine of its own. Returns without waiting for
    /// it.
    pub fn restart_elsewhere(&mut self, member: usize, options: &CompareOptions) -> anyhow::Result<()> {
        let log = File::options().append(true).open(&self.output)?;
        self.children[member] = self.kind.spawn_nicely(options, member, &log)?;
        Ok(())
    }

    fn wait_until_ready(&mut self, started: Instant, key: Option<&str>) -> anyhow::Result<()> {
        let reactor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        loop {
            interrupt::check()?;
            for child in &mut self.children {
                if let Some(status) = child.try_wait()? {
                    let (name, output) = (self.kind.name(), self.output.display());
                    bail!("{name} ended while it started ({status}); its output is in {output}");
                }
            }
            let answer =
                reactor.block_on(async { tokio::time::timeout(Duration::from_secs(5), self.first_get(key)).await });
            match answer {
                Ok(Ok(Some(()))) => return Ok(()),
                Ok(Ok(None)) => bail!("{} does not have the key {key:?} that it had acknowledged", self.kind.name()),
                _ if started.elapsed() > PATIENCE => {
                    bail!("{} does not answer; its output is in {}", self.kind.name(), self.output.display());
                }
                _ => thread::sleep(Duration::from_millis(1)),
            }
        }
    }

    /// Sends a linearizable get to each member. Returns `None` if `key` was given and a member does not have it.
    async fn first_get(&self, key: Option<&str>) -> anyhow::Result<Option<()>> {
        let mut found = true;
        for endpoint in &self.endpoints {
            if let Some(key) = key.filter(|_| self.has_v2) {
                match V2Client::connect(endpoint.address, &[]).await?.get(key, true).await {
                    Err(CallError::Refused { code: 404, .. }) => found = false,
                    result => result?,
                }
                continue;
            }
            let mut channel = Channel::connect(endpoint.clone()).await?;
            let request = RangeRequest { key: key.unwrap_or("ready?").to_owned().into(), ..Default::default() };
            let answer = RangeResponse::decode(channel.call(Rpc::Range, &request).await?)?;
            found &= key.is_none() || !answer.kvs.is_empty();
        }
        Ok(found.then_some(()))
    }

    /// Sends SIGTERM to all members, and waits until they have ended.
    pub fn stop(mut self) -> anyhow::Result<()> {
        for child in &self.children {
            kill_process(Pid::from_child(child), Signal::TERM)
                .with_context(|| format!("cannot stop {}", self.kind.name()))?;
        }
        let asked = Instant::now();
        for child in &mut self.children {
            while child.try_wait()?.is_none() {
                interrupt::check()?;
                if asked.elapsed() > PATIENCE {
                    bail!("{} does not stop; its output is in {}", self.kind.name(), self.output.display());
                }
                thread::sleep(Duration::from_millis(5));
            }
        }
        Ok(())
    }
}

impl Drop for MeasuredServer {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Both calls fail only if the process has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
