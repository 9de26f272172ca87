//! The rows about single calls, through each interface that clients use.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;

use super::LARGE_KEYS;
use super::heavy::PATIENCE;
use super::table_row::TableRows;
use crate::calls;
use crate::driver::figure::Outcome;
use crate::driver::{Trial, peer_url};
use crate::generator::grpc::{Channel, Login, Rpc};
use crate::generator::values::Values;
use crate::generator::workload::KeySpace;
use crate::generator::workload::Workload::{self, CompareAndPut, Get, Put, V2Get, V2Put, Watch};
use crate::generator::{LoadSpec, run_accepted};
use crate::process::UsageMeter;

const SMALL_BYTES: usize = 256;
const SMALL_KEYS: u64 = 20_000;
const LARGE_BYTES: usize = 100_000;

/// Ten clients, each with a key that a hundred streams watch.
const WATCH: Workload = Watch { watchers: 100 };

/// Puts the keys of `load`, each once.
fn filled(load: LoadSpec) -> anyhow::Result<LoadSpec> {
    run_accepted(&load)?;
    Ok(load)
}

fn small(trial: &Trial<'_>) -> LoadSpec {
    let load = trial.load(trial.count(SMALL_KEYS).max(100), &Values::random(SMALL_BYTES));
    LoadSpec { workload: if trial.setup.has_v2 { Workload::V2Load } else { load.workload }, ..load }
}

fn large(trial: &Trial<'_>) -> LoadSpec {
    let keys = KeySpace { prefix: "large/".to_owned(), count: 100 };
    LoadSpec { keys, ..trial.load(100, &Values::random(LARGE_BYTES)) }
}

/// The name of a measurement, what its clients do, and their number.
type Plan = (&'static str, Workload, usize);

fn measure(trial: &Trial<'_>, rows: &mut TableRows, load: &LoadSpec, plans: &[Plan]) -> anyhow::Result<()> {
    plans.iter().try_for_each(|&(name, workload, clients)| {
        rows.of_load(trial, name, LoadSpec { workload, clients, ..load.clone() })
    })
}

/// The calls of gRPC.
pub fn grpc(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let mut rows = TableRows::default();
    let plans = [
        ("get", Get, 100),
        ("page of 100 keys", Workload::Scan { limit: 100 }, 100),
        ("put", Put, 100),
        ("put, one client", Put, 1),
        ("get, one client", Get, 1),
        ("compare-and-swap", CompareAndPut, 100),
        ("watch event", WATCH, 10),
        ("lease grant", Workload::LeaseGrant, 100),
        ("lease renewal", Workload::Renew, 100),
        ("lock and unlock", Workload::Lock, 100),
    ];
    measure(trial, &mut rows, &filled(small(trial))?, &plans)?;
    if trial.setup.members == 1 {
        measure(trial, &mut rows, &filled(large(trial))?, &[("get of 100 kB", Get, 10), ("put of 100 kB", Put, 10)])?;
    }
    Ok(rows.outcome)
}

/// The embedded server. It runs the same code as the program, so two calls stand for all.
pub fn embedded(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let mut rows = TableRows::default();
    measure(trial, &mut rows, &filled(small(trial))?, &[("get", Get, 100), ("put", Put, 100)])?;
    Ok(rows.outcome)
}

/// Gets of random keys at a fixed rate. The server's own cache has few of them; the kernel's has all.
pub fn cold(trial: &Trial<'_>, values: &Values) -> anyhow::Result<Outcome> {
    let (mut rows, load) = (TableRows::default(), filled(trial.load(trial.count(LARGE_KEYS), values))?);
    trial.until_still()?;
    measure(trial, &mut rows, &LoadSpec { rate_hz: Some(2000.0), ..load }, &[("get", Get, 100)])?;
    Ok(rows.outcome)
}

/// The JSON gateway, and its WebSockets.
pub fn json(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let mut rows = TableRows::default();
    let plans = [
        ("get", Workload::JsonGet, 100),
        ("put", Workload::JsonPut, 100),
        ("watch event on a WebSocket", Workload::SocketWatch { watchers: 20 }, 10),
    ];
    measure(trial, &mut rows, &filled(small(trial))?, &plans)?;
    let plans = [("get of 100 kB", Workload::JsonGet, 10), ("put of 100 kB", Workload::JsonPut, 10)];
    measure(trial, &mut rows, &filled(large(trial))?, &plans)?;
    Ok(rows.outcome)
}

/// Calls with TLS and a login. Clients have no certificate, and never resume a session, as in Go.
pub fn secure(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let (mut rows, login) = (TableRows::default(), Login { name: "root".to_owned(), password: "root".to_owned() });
    let Login { name, password } = login.clone();
    let logins = || {
        calls::block_on(PATIENCE, async {
            let mut channel = Channel::connect(trial.setup.endpoint(trial.address())).await?;
            let add = pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
            channel.call(Rpc::UserAdd, &add).await?;
            let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
            channel.call(Rpc::UserGrantRole, &grant).await?;
            channel.call(Rpc::AuthEnable, &pb::AuthEnableRequest::default()).await?;
            for _ in 0..trial.count(10) {
                channel.log_in(&login).await?;
            }
            Ok(())
        })
    };
    rows.of_server(trial, "a new user, and 10 logins", logins)?;
    let plans = [("get", Get, 100), ("put", Put, 100), ("new connection", Workload::Connect, 10)];
    measure(trial, &mut rows, &filled(LoadSpec { login: Some(login), ..small(trial) })?, &plans)?;
    Ok(rows.outcome)
}

/// Adds users, each with a role that has a permission. They have no passwords, which would hide all other costs.
pub fn users(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let add = |numbers: std::ops::Range<u64>| {
        calls::block_on(PATIENCE, async {
            let mut channel = Channel::connect(trial.setup.endpoint(trial.address())).await?;
            for name in numbers.map(|number| format!("user{number}")) {
                let options = Some(UserAddOptions { no_password: true });
                channel
                    .call(Rpc::UserAdd, &pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() })
                    .await?;
                channel.call(Rpc::RoleAdd, &pb::AuthRoleAddRequest { name: name.clone() }).await?;
                let perm = Some(Permission { key: name.clone().into(), ..Default::default() });
                channel
                    .call(Rpc::RoleGrantPermission, &pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm })
                    .await?;
                channel
                    .call(Rpc::UserGrantRole, &pb::AuthUserGrantRoleRequest { user: name.clone(), role: name })
                    .await?;
            }
            Ok(())
        })
    };
    let mut rows = TableRows::default();
    rows.of_server(trial, "the first 500", || add(0..trial.count(500)))?;
    rows.of_server(trial, "the next 500", || add(trial.count(500)..2 * trial.count(500)))?;
    Ok(rows.outcome)
}

/// The v2 API, also through its proxy. Gets read the member's own state, as clients of this API usually do.
pub fn v2(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let (mut rows, load) = (TableRows::default(), filled(small(trial))?);
    measure(trial, &mut rows, &load, &[("get", V2Get, 100), ("put", V2Put, 100)])?;
    let proxy = Proxy::start(trial, |command, address| {
        command.args(["--proxy=on", &format!("--listen-client-urls=http://{address}")]);
        command.arg(format!("--initial-cluster=bench0={}", peer_url(trial.address())));
        command.arg("--data-dir").arg(trial.setup.data_dir(trial.kind).join("proxy"));
    })?;
    measure(trial, &mut rows, &proxy.before(&load), &[("get through the proxy", V2Get, 100)])?;
    Ok(rows.outcome)
}

/// The gRPC proxy and the TCP gateway. The CPU time is that of the proxy alone.
pub fn proxies(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let (mut rows, load) = (TableRows::default(), filled(small(trial))?);
    let start = |kind: &str, more: &[String]| {
        Proxy::start(trial, |command, address| {
            command.args([
                kind,
                "start",
                &format!("--endpoints={}", trial.address()),
                &format!("--listen-addr={address}"),
            ]);
            command.args(more);
        })
    };
    let proxy = start("grpc-proxy", &[format!("--data-dir={}/proxy", trial.setup.data_dir(trial.kind).display())])?;
    let plans = [("gRPC proxy, get", Get, 100), ("gRPC proxy, put", Put, 100), ("gRPC proxy, watch event", WATCH, 10)];
    measure(trial, &mut rows, &proxy.before(&load), &plans)?;
    drop(proxy);
    let gateway = start("gateway", &[])?;
    measure(trial, &mut rows, &gateway.before(&load), &[("gateway, get", Get, 100)])?;
    measure(trial, &mut rows, &gateway.before(&filled(large(trial))?), &[("gateway, get of 100 kB", Get, 10)])?;
    Ok(rows.outcome)
}

/// The command-line client with the server that it calls, and the start of a new member.
pub fn tools(trial: &mut Trial<'_>) -> anyhow::Result<Outcome> {
    let (mut rows, runs) = (TableRows::default(), trial.count(30) as u32);
    filled(small(trial))?;
    let pids = trial.server.pids();
    rows.of_tool("`put`", runs, &pids, trial.ctl().args(["put", "key", "value"]))?;
    rows.of_tool("`endpoint health`", runs, &pids, trial.ctl().args(["endpoint", "health"]))?;
    rows.of_tool("`get` of 20,000 keys", runs.div_ceil(6), &pids, trial.ctl().args(["get", "--prefix", "bench/"]))?;
    rows.of_tool("… as JSON", runs.div_ceil(6), &pids, trial.ctl().args(["get", "--prefix", "bench/", "-w", "json"]))?;
    let (mut cpu, mut waited, starts) = (Duration::ZERO, Duration::ZERO, runs.div_ceil(6));
    for _ in 0..starts {
        trial.server.stop()?;
        trial.setup.remove_data(trial.kind)?;
        waited += trial.server.start_members(trial.setup, None)?;
        cpu += UsageMeter::since_birth(&trial.server.pids()).finish()?.0;
    }
    rows.add("start of a new member", cpu / starts, waited / starts);
    Ok(rows.outcome)
}

/// A proxy in front of the trial's server, from the same program. Dropping it kills it.
struct Proxy {
    child: Child,
    address: SocketAddr,
}

impl Proxy {
    /// `arguments` gets the address to listen on.
    fn start(trial: &Trial<'_>, arguments: impl FnOnce(&mut Command, SocketAddr)) -> anyhow::Result<Self> {
        let address = SocketAddr::new(trial.address().ip(), trial.address().port() + 2);
        // Otherwise the load would go to whichever program has the port.
        std::net::TcpListener::bind(address)
            .with_context(|| format!("cannot use {address}; choose another --base-port"))?;
        let mut command = Command::new(trial.kind.program(trial.setup));
        arguments(&mut command, address);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let proxy = Self { child, address };
        let listening = async {
            while tokio::net::TcpStream::connect(address).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Ok(())
        };
        calls::block_on(calls::SHORT, listening).with_context(|| format!("{command:?} does not listen"))?;
        // A proxy of the v2 API listens before it knows the members.
        crate::interrupt::sleep(Duration::from_millis(300))?;
        Ok(proxy)
    }

    /// Returns `load` with this proxy as its endpoint, and as the process whose CPU time counts.
    fn before(&self, load: &LoadSpec) -> LoadSpec {
        LoadSpec { endpoints: vec![self.address], server_pids: vec![self.child.id()], ..load.clone() }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
