//! Starts and stops the processes of a server under measurement.
//!
//! [`MeasuredServer::start`] returns when every member serves a linearizable get. Dropping a [`MeasuredServer`] kills
//! its processes, so that none is left after an error.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::{Pid, Signal, kill_process};

use super::server_kind::ServerKind;
use super::setup::{ServerSetup, member_name, peer_url};
use crate::generator::grpc::{CallError, Channel, DialTarget, Rpc};
use crate::generator::http::HttpClient;
use crate::interrupt;

/// Longest time that a server may take to start or to stop.
const PATIENCE: Duration = Duration::from_secs(300);

impl ServerKind {
    /// The path of the server's program.
    pub fn program(self, setup: &ServerSetup) -> &Path {
        match self {
            Self::Quorate => &setup.quorate,
            Self::Before => &setup.before,
            Self::Etcd => &setup.etcd,
        }
    }

    /// Asks the program for its version. Quorate prints its own after that of the etcd which it follows.
    pub fn version(self, setup: &ServerSetup) -> anyhow::Result<String> {
        let (label, wanted) = match self {
            Self::Quorate | Self::Before => ("Quorate Version: ", "quorate"),
            Self::Etcd => ("etcd Version: ", "etcd"),
        };
        let program = self.program(setup);
        let output = Command::new(program).arg("--version").output();
        let output = output.with_context(|| format!("cannot run {}", program.display()))?;
        let said = String::from_utf8_lossy(&output.stdout);
        let version = said.lines().find_map(|line| line.strip_prefix(label));
        Ok(version.with_context(|| format!("{} is not {wanted}", program.display()))?.to_owned())
    }

    /// The command that starts member number `member`.
    fn command(self, setup: &ServerSetup, member: usize) -> Command {
        let addresses = setup.addresses();
        let client = addresses[member];
        let mut words = setup.wrapper.iter().map(Path::new).chain([self.program(setup)]);
        let mut command = Command::new(words.next().expect("the program is among the words"));
        command.args(words);
        let is_embedded = setup.is_embedded && self == Self::Quorate;
        if is_embedded {
            command = Command::new("/proc/self/exe");
            command.arg("embedded");
        }
        let scheme = if setup.security.is_some() { "https" } else { "http" };
        let peer_url = |client| peer_url(client).replacen("http", scheme, 1);
        let (client, peer) = (format!("{scheme}://{client}"), peer_url(client));
        let listed = |(member, client): (usize, &SocketAddr)| format!("{}={}", member_name(member), peer_url(*client));
        let initial: Vec<_> = addresses.iter().enumerate().map(listed).collect();
        command.arg("--data-dir").arg(setup.member_dir(self, member)).args(["--name", &member_name(member)]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &initial.join(",")]);
        command.args((!is_embedded).then_some("--log-level=error"));
        command.arg(format!("--quota-backend-bytes={}", setup.quota_bytes)).args(&setup.flags);
        if let Some(security) = &setup.security {
            command.arg("--cert-file").arg(&security.cert_file).arg("--key-file").arg(&security.key_file);
            command.arg("--peer-auto-tls");
        }
        if setup.has_v2 {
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
        command
    }

    /// Starts member number `member`.
    fn spawn(self, setup: &ServerSetup, member: usize, output: &Path) -> anyhow::Result<Child> {
        // Otherwise the load would go to whichever server has the port.
        let address = setup.addresses()[member];
        TcpListener::bind(address).with_context(|| format!("cannot use {address}; choose another --base-port"))?;
        let mut command = self.command(setup, member);
        // All members append, or one that starts later would be overwritten by the others.
        let log = File::options().append(true).open(output)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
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
}

impl MeasuredServer {
    /// Starts `kind` on its data directory.
    pub fn start(kind: ServerKind, setup: &ServerSetup) -> anyhow::Result<MeasuredServer> {
        fs::create_dir_all(&setup.dir).with_context(|| format!("cannot create {}", setup.dir.display()))?;
        let output = setup.dir.join(format!("{}.log", kind.name()));
        File::create(&output).with_context(|| format!("cannot write {}", output.display()))?;
        let addresses = setup.addresses();
        let endpoints = addresses.iter().map(|address| setup.endpoint(*address)).collect();
        let mut server =
            MeasuredServer { kind, children: Vec::new(), addresses, endpoints, has_v2: setup.has_v2, output };
        server.start_members(setup, None)?;
        Ok(server)
    }

    /// Starts the members of a stopped server, and returns the time until their first responses. If `key` is given, every
    /// member must have it.
    pub fn start_members(&mut self, setup: &ServerSetup, key: Option<&str>) -> anyhow::Result<Duration> {
        assert!(self.children.is_empty());
        let started = Instant::now();
        for member in 0..self.addresses.len() {
            self.children.push(self.kind.spawn(setup, member, &self.output)?);
        }
        self.wait_until_ready(started, key)?;
        Ok(started.elapsed())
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
    pub fn restart_elsewhere(&mut self, member: usize, setup: &ServerSetup) -> anyhow::Result<()> {
        let nicely = ServerSetup { wrapper: ["nice", "-n", "19"].map(String::from).into(), ..setup.clone() };
        self.children[member] = self.kind.spawn(&nicely, member, &self.output)?;
        Ok(())
    }

    /// Starts the last member of `setup`, which the cluster has just added. Returns without waiting for it.
    pub fn start_added_member(&mut self, setup: &ServerSetup) -> anyhow::Result<()> {
        assert_eq!(setup.members, self.children.len() + 1);
        let mut joining = setup.clone();
        joining.flags.push("--initial-cluster-state=existing".to_owned());
        self.children.push(self.kind.spawn(&joining, self.children.len(), &self.output)?);
        Ok(())
    }

    /// Kills the member that [`MeasuredServer::start_added_member`] has started.
    pub fn kill_added_member(&mut self) -> anyhow::Result<()> {
        assert_eq!(self.children.len(), self.addresses.len() + 1);
        self.kill_member(self.addresses.len())?;
        self.children.pop();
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
            let response =
                reactor.block_on(async { tokio::time::timeout(Duration::from_secs(5), self.first_get(key)).await });
            match response {
                Ok(Ok(Some(()))) => return Ok(()),
                Ok(Ok(None)) => bail!("{} does not have the key {key:?} that it had acknowledged", self.kind.name()),
                _ if started.elapsed() > PATIENCE => {
                    bail!("{} does not respond; its output is in {}", self.kind.name(), self.output.display());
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
                match HttpClient::connect(endpoint.address).await?.v2_get(key, true).await {
                    Err(CallError::Refused { code: 404, .. }) => found = false,
                    result => result?,
                }
                continue;
            }
            let mut channel = Channel::connect(endpoint.clone()).await?;
            let request = RangeRequest { key: key.unwrap_or("ready?").to_owned().into(), ..Default::default() };
            let response = RangeResponse::decode(channel.call(Rpc::Range, &request).await?)?;
            found &= key.is_none() || !response.kvs.is_empty();
        }
        Ok(found.then_some(()))
    }

    /// Sends SIGTERM to all members, and waits until they have ended.
    pub fn stop(&mut self) -> anyhow::Result<()> {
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
        self.children.clear();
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
