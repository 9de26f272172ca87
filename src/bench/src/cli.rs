//! The command line of `quorate-bench`: its subcommands and their options. `main` calls [`subcommand`], which parses
//! and checks them.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use quorate_tls::TlsSettings;

use crate::catch_up::CatchUpOptions;
use crate::compare::{CompareOptions, LoadOptions};
use crate::costs::{self, CostsOptions};
use crate::driver::{DriverOptions, ServerKind, ServerSetup};
use crate::generator::grpc::Login;
use crate::generator::values::Values;
use crate::generator::workload::{KeyOrder, KeySpace, Workload};
use crate::generator::{Extent, LoadSpec};
use crate::growth::{self, GrowthOptions};
use crate::instructions::InstructionsOptions;
use crate::server::ReferenceServer;

/// A subcommand with its options, ready to be performed.
pub enum Subcommand {
    /// Puts load on a running server.
    Run {
        /// The load.
        spec: LoadSpec,
        /// With TLS, its settings and the hosts of the endpoints.
        tls: Option<(Box<TlsSettings>, Vec<String>)>,
        /// Prints the result as JSON instead of a table.
        json: bool,
    },
    /// Runs a reference server.
    Serve {
        /// Which reference server.
        server: ReferenceServer,
        /// The address to listen on.
        listen: SocketAddr,
        /// The directory of `floor`'s log.
        data_dir: PathBuf,
        /// Number of event loops; 0 for one per core.
        reactors: usize,
    },
    /// Compares several servers.
    Compare(CompareOptions),
    /// Measures how much a follower's catch-up slows down the leader.
    CatchUp(CatchUpOptions),
    /// Measures what data of Kubernetes' size costs.
    Costs(CostsOptions),
    /// Measures quorate at growing sizes.
    Growth(GrowthOptions),
    /// Counts the instructions of the main calls.
    Instructions(InstructionsOptions),
}

/// A quota with room for everything that one measurement writes.
const QUOTA_BYTES: u64 = 8 << 30;

const WORKLOADS: [(&str, &str); 9] = [
    ("put", "Put random keys of the key space"),
    ("get", "Get random keys, linearizable"),
    ("serializable-get", "Get random keys, serializable"),
    ("scan", "Get the first --limit keys under the prefix, with their total count"),
    ("cas", "Compare-and-swap random keys: get, then put in a transaction if the mod revision is unchanged"),
    ("txn", "Put random keys in transactions without comparisons"),
    ("connect", "Open a connection, get a random key with it, and close it"),
    ("v2-put", "Put random keys with the v2 API, over a connection for each client"),
    ("v2-get", "Get random keys with the v2 API, from the member's own state"),
];

/// Describes all subcommands and options to clap.
pub fn command() -> Command {
    let mut command = Command::new("quorate-bench")
        .about("Benchmarks Quorate and etcd: throughput, latency, CPU time and memory")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true);
    for (name, about) in WORKLOADS {
        let mut workload = Command::new(name).about(about).args(load_args()).args(run_args());
        if name == "scan" {
            workload = workload.arg(number("limit", "KEYS", "100", "Maximum number of keys in one response"));
        }
        command = command.subcommand(workload);
    }
    command
        .subcommand(
            Command::new("load")
                .about("Put every key of the key space once")
                .args(load_args())
                .arg(
                    Arg::new("order")
                        .long("order")
                        .value_parser(["sequential", "random"])
                        .default_value("sequential")
                        .help("Order of the keys"),
                )
                .arg(number("batch", "PUTS", "100", "Puts in one transaction; 1 sends plain puts"))
                .arg(flag("v2", "Put keys of the v2 API, one after the other, in random order")),
        )
        .subcommand(server_command())
        .subcommand(compare_command())
        .subcommand(catch_up_command())
        .subcommand(costs_command())
        .subcommand(growth_command())
        .subcommand(instructions_command())
}

fn server_command() -> Command {
    Command::new("server")
        .about("Run a baseline server, which has Quorate's network code but no store")
        .arg(
            Arg::new("kind")
                .required(true)
                .value_parser(["echo", "floor"])
                .help("echo responds at once; floor first appends the request to a file, with one fdatasync per batch"),
        )
        .arg(text("listen", "ADDRESS", "127.0.0.1:2379", "Address to listen on; port 0 takes a free port"))
        .arg(text(
            "data-dir",
            "DIR",
            "quorate-bench.floor",
            "Directory for the file that floor appends to; created if missing",
        ))
        .arg(number("reactors", "N", "0", "Number of event loops; 0 for one per core"))
}

fn compare_command() -> Command {
    Command::new("compare")
        .about(
            "Benchmark Quorate, etcd and the baseline servers in alternating rounds, and check the performance goals",
        )
        .args(server_args("quorate,echo,floor,etcd"))
        .mut_arg("rounds", |rounds| rounds.default_value("5").value_parser(value_parser!(u64)))
        .args(measure_args("5s", "100000", "256"))
        .arg(number("members", "N", "1", "Members of quorate and of etcd, all on this machine"))
        .arg(number(
            "memory-key-count",
            "N",
            "1000000",
            "Number of keys when memory and restart are measured; 0 skips that",
        ))
        .arg(number("memory-rounds", "N", "5", "Number of rounds that measure memory and restart"))
        .arg(flag("without-v2", "Do not measure the v2 API, which etcd 3.6 and later do not have"))
        .arg(path("etcd-v2", "Path of an etcd that has the v2 API [default: --etcd]"))
        .arg(flag("quick", "Smoke test: one round of half-second measurements, and at most 20,000 keys"))
}

fn catch_up_command() -> Command {
    Command::new("catch-up")
        .about("Benchmark the leader of a three-member cluster while a follower catches up")
        .args(server_args("quorate"))
        .args(measure_args("20s", "1000000", "1024"))
        .arg(number("behind", "ENTRIES", "1000000", "Number of Raft log entries by which the follower lags"))
        .arg(
            Arg::new("follower-dir")
                .long("follower-dir")
                .value_name("DIR")
                .value_parser(clap::value_parser!(PathBuf))
                .help("Directory on another disk, to which the follower's data moves before it catches up"),
        )
}

fn costs_command() -> Command {
    Command::new("costs")
        .about("Benchmark the disk usage, CPU time and latency of Quorate and etcd under Kubernetes workloads")
        .args(server_args("quorate,etcd"))
        .mut_arg("servers", |servers| servers.value_parser(["quorate", "etcd"]))
        // So the OPTIONS of `make bench` can replace its defaults.
        .args_override_self(true)
        .arg(path("kube-apiserver", "Path of kube-apiserver; without it the row `pods` is left out"))
        .arg(names(
            "rows",
            costs::row_names(),
            "Benchmarks (rows of the report), or groups of benchmarks, to run [default: all but `compaction`]",
        ))
        .arg(
            text("nodes", "COUNTS", costs::STEPS, "Numbers of nodes for the rows `nodes` and `nodes-tls`")
                .value_delimiter(',')
                .value_parser(value_parser!(u64).range(1..)),
        )
        .arg(text("scale", "FACTOR", "1", "Multiplies the numbers of keys and the times; 0.05 for a smoke test"))
}

fn growth_command() -> Command {
    Command::new("growth")
        .about("Benchmark how Quorate scales, at 1 %, 10 % and 100 % of a large data set")
        .args(driver_args())
        .arg(names("parts", growth::PARTS, "Dimensions to scale [default: each in turn]"))
        .arg(text("gigabytes", "GB", "15", "Size of all pods at the last step"))
        .arg(number("key-count", "N", "10000000", "Number of small keys at the last step"))
        .arg(number("watchers", "N", "10000", "Number of watchers at the last step"))
        .arg(text("duration", "TIME", "5s", "Duration of each measurement of gets or events"))
}

fn instructions_command() -> Command {
    Command::new("instructions")
        .about("Count the CPU instructions of Quorate's main requests, with valgrind")
        .args(setup_args())
        .arg(number("calls", "N", "50", "Number of calls in one count").value_parser(value_parser!(u64).range(1..)))
        .arg(path("expected", "File with the expected counts; fail if a count is too far from it"))
        .arg(flag("update", "Write the counts into the file of --expected").requires("expected"))
        .arg(flag("keep", "Keep a profile of each call in --dir, for callgrind_annotate"))
        .arg(
            flag("with-flushes", "Also count the writes to the database, whose number depends on the clock")
                .conflicts_with("expected"),
        )
}

/// Options that choose quorate's program, the directory and the ports.
fn setup_args() -> Vec<Arg> {
    vec![
        path("quorate", "Path of quorate [default: in the directory of this program]"),
        text("dir", "DIR", "target/bench", "Directory for the servers' data and logs. Data in it is removed"),
        number("base-port", "PORT", "17300", "First port that the servers use on 127.0.0.1; each member takes two"),
    ]
}

/// Options of every command of the driver.
fn driver_args() -> Vec<Arg> {
    let mut args = setup_args();
    args.extend([
        path("before", "Path of a baseline quorate binary, such as the previous release"),
        number("rounds", "N", "1", "Number of rounds; each figure is their median")
            .value_parser(value_parser!(u64).range(1..)),
        flag("json", "Print JSON instead of a table"),
    ]);
    args
}

/// Options of the commands that also measure other servers, and have goals.
fn server_args(servers: &'static str) -> Vec<Arg> {
    let mut args = driver_args();
    args.extend([
        path("etcd", "Path of etcd").default_value("/usr/bin/etcd"),
        names("servers", ["quorate", "echo", "floor", "etcd"], "Servers to measure").default_value(servers),
        flag("check", "Fail if a goal is missed"),
    ]);
    args
}

/// Options that set the load and the length of each measurement, with the given defaults.
fn measure_args(duration: &'static str, key_count: &'static str, value_bytes: &'static str) -> Vec<Arg> {
    vec![
        text("duration", "TIME", duration, "Duration of each measurement"),
        text("warmup", "TIME", "1s", "Duration of the warm-up before each measurement"),
        number("clients", "N", "100", "Number of clients"),
        number("connections", "N", "10", "Number of connections that the clients share"),
        number("key-count", "N", key_count, "Number of keys"),
        number("value-bytes", "BYTES", value_bytes, "Size of each value"),
        values_arg(),
    ]
}

fn load_args() -> Vec<Arg> {
    vec![
        Arg::new("endpoints")
            .long("endpoints")
            .value_name("ADDRESSES")
            .value_delimiter(',')
            .default_value("127.0.0.1:2379")
            .help("Addresses of the servers, with https:// for TLS; connections are spread over them"),
        file("cacert", "CA certificates that verify the servers [default: the system's]"),
        file("cert", "Client certificate"),
        file("key", "Private key of the client certificate"),
        flag("insecure-skip-tls-verify", "Use TLS, but accept every certificate"),
        file("user", "User for authentication, as name:password").value_name("NAME[:PASSWORD]"),
        file("password", "The user's password, if --user has only the name").value_name("PASSWORD"),
        number("clients", "N", "100", "Number of clients, each with one operation in flight"),
        number("connections", "N", "10", "Number of connections that the clients share"),
        number("threads", "N", "1", "Number of threads of the load generator"),
        number("key-count", "N", "100000", "Number of keys"),
        text("key-prefix", "TEXT", "bench/", "Prefix of all keys"),
        number("value-bytes", "BYTES", "256", "Size of each value"),
        values_arg(),
        number("seed", "N", "1", "Seed of all random choices"),
        Arg::new("server-pid")
            .long("server-pid")
            .value_name("PID")
            .value_parser(value_parser!(u32))
            .value_delimiter(',')
            .help("Process ids of the servers, to report their CPU time and memory"),
        flag("json", "Print JSON instead of a table"),
    ]
}

fn run_args() -> Vec<Arg> {
    vec![
        Arg::new("rate")
            .long("rate")
            .value_name("HZ")
            .value_parser(value_parser!(f64))
            .help("Fixed rate in operations per second (open loop); latency counts from each operation's scheduled time [default: closed loop]"),
        text("duration", "TIME", "10s", "Duration of the measurement (500ms, 10s, 2m)"),
        text("warmup", "TIME", "1s", "Duration of the warm-up before the measurement"),
        Arg::new("total")
            .long("total")
            .value_name("N")
            .value_parser(value_parser!(u64))
            .conflicts_with("duration")
            .conflicts_with("warmup")
            .help("Number of operations to measure, instead of a time"),
    ]
}

fn text(name: &'static str, value: &'static str, default: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).default_value(default).help(help)
}

fn path(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name("PATH").value_parser(value_parser!(PathBuf)).help(help)
}

fn names(name: &'static str, known: impl IntoIterator<Item = &'static str>, help: &'static str) -> Arg {
    let known = PossibleValuesParser::new(known);
    Arg::new(name).long(name).value_name("NAMES").value_delimiter(',').value_parser(known).help(help)
}

fn values_arg() -> Arg {
    text("values", "KIND", "random", "New random bytes for each put, or text like that of Kubernetes' pods")
        .value_parser(["random", "pod"])
}

fn file(name: &'static str, help: &'static str) -> Arg {
    text(name, "PATH", "", help).hide_default_value(true)
}

fn number(name: &'static str, value: &'static str, default: &'static str, help: &'static str) -> Arg {
    text(name, value, default, help).value_parser(value_parser!(u64))
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Turns parsed arguments into a [`Subcommand`], or says which option is wrong.
pub fn subcommand(matches: &ArgMatches) -> anyhow::Result<Subcommand> {
    let (name, matches) = matches.subcommand().context("no command given")?;
    match name {
        "server" => Ok(Subcommand::Serve {
            server: match get::<String>(matches, "kind")?.as_str() {
                "echo" => ReferenceServer::Echo,
                _ => ReferenceServer::Floor,
            },
            listen: resolve(get::<String>(matches, "listen")?)?,
            data_dir: get::<String>(matches, "data-dir")?.into(),
            reactors: size(matches, "reactors")?,
        }),
        "compare" => Ok(Subcommand::Compare(compare_options(matches)?)),
        "costs" => Ok(Subcommand::Costs(CostsOptions {
            driver: DriverOptions { scale: positive(matches, "scale")?, ..server_options(matches)? },
            kube_apiserver: matches.get_one::<PathBuf>("kube-apiserver").cloned(),
            rows: matches.get_many::<String>("rows").unwrap_or_default().cloned().collect(),
            nodes: Vec::from_iter(BTreeSet::from_iter(matches.get_many::<u64>("nodes").unwrap_or_default().copied())),
        })),
        "growth" => Ok(Subcommand::Growth(GrowthOptions {
            driver: driver_options(matches, vec![ServerKind::Quorate])?,
            parts: matches.get_many::<String>("parts").unwrap_or_default().cloned().collect(),
            pod_gigabytes: positive(matches, "gigabytes")?,
            key_count: *get::<u64>(matches, "key-count")?,
            watchers: *get::<u64>(matches, "watchers")?,
            measure: duration(matches, "duration")?,
        })),
        "instructions" => Ok(Subcommand::Instructions(InstructionsOptions {
            setup: server_setup(matches)?,
            calls: *get::<u64>(matches, "calls")?,
            expected: matches.get_one::<PathBuf>("expected").cloned(),
            update: matches.get_flag("update"),
            keep: matches.get_flag("keep"),
            with_flushes: matches.get_flag("with-flushes"),
        })),
        "catch-up" => {
            let mut driver = server_options(matches)?;
            driver.setup.members = 3;
            ensure!(driver.servers.iter().all(|server| server.stores()), "--servers: only quorate and etcd store keys");
            Ok(Subcommand::CatchUp(CatchUpOptions {
                driver,
                load: load_options(matches)?,
                behind: *get::<u64>(matches, "behind")?,
                follower_dir: matches.get_one::<PathBuf>("follower-dir").cloned(),
            }))
        }
        "load" if matches.get_flag("v2") => {
            run(matches, Workload::V2Load, Extent::Operations(*get::<u64>(matches, "key-count")?), None)
        }
        "load" => {
            let batch = (*get::<u64>(matches, "batch")?).max(1);
            let order = match get::<String>(matches, "order")?.as_str() {
                "random" => KeyOrder::Random,
                _ => KeyOrder::Sequential,
            };
            let requests = get::<u64>(matches, "key-count")?.div_ceil(batch);
            run(matches, Workload::Load { batch, order, from: 0 }, Extent::Operations(requests), None)
        }
        _ => {
            let workload = match name {
                "get" => Workload::Get,
                "serializable-get" => Workload::SerializableGet,
                "scan" => Workload::Scan { limit: i64::try_from(*get::<u64>(matches, "limit")?)? },
                "cas" => Workload::CompareAndPut,
                "txn" => Workload::Txn,
                "connect" => Workload::Connect,
                "v2-put" => Workload::V2Put,
                "v2-get" => Workload::V2Get,
                _ => Workload::Put,
            };
            let extent = match matches.get_one::<u64>("total") {
                Some(total) => Extent::Operations(*total),
                None => Extent::Time { warm_up: duration(matches, "warmup")?, measure: duration(matches, "duration")? },
            };
            let rate_hz = matches.get_one::<f64>("rate").copied();
            if rate_hz.is_some_and(|rate_hz| !rate_hz.is_finite() || rate_hz <= 0.0) {
                return Err(anyhow!("--rate must be above 0"));
            }
            run(matches, workload, extent, rate_hz)
        }
    }
}

fn run(matches: &ArgMatches, workload: Workload, extent: Extent, rate_hz: Option<f64>) -> anyhow::Result<Subcommand> {
    let endpoints: Vec<&String> = matches.get_many("endpoints").context("no --endpoints")?.collect();
    let json = matches.get_flag("json");
    let spec = LoadSpec {
        endpoints: endpoints.iter().map(|endpoint| resolve(endpoint)).collect::<anyhow::Result<_>>()?,
        tls: None,
        login: login(matches)?,
        workload,
        keys: KeySpace {
            prefix: get::<String>(matches, "key-prefix")?.clone(),
            count: *get::<u64>(matches, "key-count")?,
        },
        values: values(matches)?,
        clients: size(matches, "clients")?,
        connections: size(matches, "connections")?,
        threads: size(matches, "threads")?,
        rate_hz,
        extent,
        seed: *get::<u64>(matches, "seed")?,
        server_pids: matches.get_many::<u32>("server-pid").unwrap_or_default().copied().collect(),
        progress: !json,
    };
    Ok(Subcommand::Run { spec, tls: tls(matches, &endpoints)?, json })
}

/// The user to log in as, if one is given. As in etcdctl, the password follows a colon in `--user`, or is given with
/// `--password`.
fn login(matches: &ArgMatches) -> anyhow::Result<Option<Login>> {
    let (user, password) = (get::<String>(matches, "user")?, get::<String>(matches, "password")?);
    let (name, password) = match user.split_once(':') {
        Some(parts) if password.is_empty() => parts,
        None if user.is_empty() && password.is_empty() => return Ok(None),
        _ => (user.as_str(), password.as_str()),
    };
    if name.is_empty() || password.is_empty() {
        return Err(anyhow!("a login needs a name and a password: --user name:password"));
    }
    Ok(Some(Login { name: name.to_owned(), password: password.to_owned() }))
}

/// The settings for TLS, and the hosts of the endpoints. As in etcdctl, an `https` URL or any TLS option enables TLS.
fn tls(matches: &ArgMatches, endpoints: &[&String]) -> anyhow::Result<Option<(Box<TlsSettings>, Vec<String>)>> {
    let settings = TlsSettings {
        trusted_ca_file: get::<String>(matches, "cacert")?.clone(),
        cert_file: get::<String>(matches, "cert")?.clone(),
        key_file: get::<String>(matches, "key")?.clone(),
        trusts_every_server: matches.get_flag("insecure-skip-tls-verify"),
        ..TlsSettings::default()
    };
    let is_asked_for = !settings.is_empty() || !settings.trusted_ca_file.is_empty() || settings.trusts_every_server;
    if !is_asked_for && !endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
        return Ok(None);
    }
    let hosts = endpoints.iter().map(|endpoint| {
        let authority = authority(endpoint);
        let host = authority.rsplit_once(':').map_or(authority, |(host, _port)| host);
        host.trim_start_matches('[').trim_end_matches(']').to_owned()
    });
    Ok(Some((Box::new(settings), hosts.collect())))
}

/// One member with the options of [`setup_args`]. A command that starts etcd or a second quorate has to add the path.
fn server_setup(matches: &ArgMatches) -> anyhow::Result<ServerSetup> {
    let beside = std::env::current_exe()?.with_file_name("quorate");
    let base_port = u16::try_from(*get::<u64>(matches, "base-port")?).ok().filter(|port| (1..=65_000).contains(port));
    Ok(ServerSetup {
        quorate: matches.get_one::<PathBuf>("quorate").cloned().unwrap_or(beside),
        before: PathBuf::new(),
        etcd: PathBuf::new(),
        dir: get::<String>(matches, "dir")?.into(),
        base_port: base_port.context("--base-port must be between 1 and 65000")?,
        members: 1,
        security: None,
        has_v2: false,
        quota_bytes: QUOTA_BYTES,
        wrapper: Vec::new(),
        flags: Vec::new(),
    })
}

/// The options of [`driver_args`].
fn driver_options(matches: &ArgMatches, mut servers: Vec<ServerKind>) -> anyhow::Result<DriverOptions> {
    let before = matches.get_one::<PathBuf>("before");
    servers.extend(before.map(|_| ServerKind::Before));
    Ok(DriverOptions {
        setup: ServerSetup { before: before.cloned().unwrap_or_default(), ..server_setup(matches)? },
        servers,
        rounds: size(matches, "rounds")?,
        scale: 1.0,
        check: false,
        json: matches.get_flag("json"),
    })
}

/// The options of [`server_args`].
fn server_options(matches: &ArgMatches) -> anyhow::Result<DriverOptions> {
    let names = matches.get_many::<String>("servers").context("no --servers")?;
    let mut options = driver_options(matches, names.map(|name| ServerKind::named(name)).collect::<Result<_, _>>()?)?;
    options.setup.etcd.clone_from(get(matches, "etcd")?);
    Ok(DriverOptions { check: matches.get_flag("check"), ..options })
}

/// The options of [`measure_args`].
fn load_options(matches: &ArgMatches) -> anyhow::Result<LoadOptions> {
    Ok(LoadOptions {
        extent: Extent::Time { warm_up: duration(matches, "warmup")?, measure: duration(matches, "duration")? },
        clients: size(matches, "clients")?,
        connections: size(matches, "connections")?,
        key_count: *get::<u64>(matches, "key-count")?,
        values: values(matches)?,
    })
}

fn compare_options(matches: &ArgMatches) -> anyhow::Result<CompareOptions> {
    let etcd_v2 = matches.get_one::<PathBuf>("etcd-v2").unwrap_or(get(matches, "etcd")?);
    let mut options = CompareOptions {
        driver: server_options(matches)?,
        load: load_options(matches)?,
        etcd_v2: (!matches.get_flag("without-v2")).then(|| etcd_v2.clone()),
        memory_key_count: *get::<u64>(matches, "memory-key-count")?,
        memory_rounds: size(matches, "memory-rounds")?,
    };
    options.driver.setup.members = size(matches, "members")?;
    ensure!(options.driver.setup.members > 0, "--members must be at least 1");
    if matches.get_flag("quick") {
        options.driver.rounds = 1;
        options.memory_rounds = options.memory_rounds.min(1);
        options.load.extent = Extent::Time { warm_up: Duration::from_millis(200), measure: Duration::from_millis(500) };
        options.load.key_count = options.load.key_count.min(20_000);
        options.memory_key_count = options.memory_key_count.min(20_000);
    }
    Ok(options)
}

fn get<'a, T: Clone + Send + Sync + 'static>(matches: &'a ArgMatches, name: &str) -> anyhow::Result<&'a T> {
    matches.get_one::<T>(name).ok_or_else(|| anyhow!("no --{name} given"))
}

fn size(matches: &ArgMatches, name: &str) -> anyhow::Result<usize> {
    Ok(usize::try_from(*get::<u64>(matches, name)?)?)
}

fn positive(matches: &ArgMatches, name: &str) -> anyhow::Result<f64> {
    let text = get::<String>(matches, name)?;
    let number = text.parse::<f64>().ok().filter(|number| *number > 0.0 && *number <= 1e6);
    number.ok_or_else(|| anyhow!("--{name} {text}: must be a number above 0, and at most a million"))
}

fn values(matches: &ArgMatches) -> anyhow::Result<Values> {
    let bytes = size(matches, "value-bytes")?;
    Ok(if get::<String>(matches, "values")? == "pod" { Values::pods(bytes) } else { Values::random(bytes) })
}

fn duration(matches: &ArgMatches, name: &str) -> anyhow::Result<Duration> {
    let text = get::<String>(matches, name)?;
    parse_duration(text).ok_or_else(|| anyhow!("--{name} {text}: not a time; write it as 500ms, 10s or 2m"))
}

fn parse_duration(text: &str) -> Option<Duration> {
    let (digits, secs) = if let Some(digits) = text.strip_suffix("ms") {
        (digits, 1e-3)
    } else if let Some(digits) = text.strip_suffix('m') {
        (digits, 60.0)
    } else {
        (text.strip_suffix('s').unwrap_or(text), 1.0)
    };
    Duration::try_from_secs_f64(digits.parse::<f64>().ok()? * secs).ok()
}

/// `host:port` of an endpoint.
fn authority(endpoint: &str) -> &str {
    let without_scheme = endpoint.strip_prefix("http://").or_else(|| endpoint.strip_prefix("https://"));
    without_scheme.unwrap_or(endpoint).trim_end_matches('/')
}

fn resolve(endpoint: &str) -> anyhow::Result<SocketAddr> {
    authority(endpoint)
        .to_socket_addrs()
        .with_context(|| format!("{endpoint}: not an address; write it as host:port or https://host:port"))?
        // IPv4 first: a server that is told to listen on `localhost` listens on IPv4.
        .min_by_key(|address| !address.is_ipv4())
        .ok_or_else(|| anyhow!("{endpoint}: the name has no address"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_are_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn the_command_line_sets_the_load() {
        let line =
            "quorate-bench put --endpoints http://127.0.0.1:1,127.0.0.1:2 --clients 7 --rate 100 --duration 1500ms";
        let matches = command().try_get_matches_from(line.split(' ')).unwrap();
        let Ok(Subcommand::Run { spec, tls: None, json: false }) = subcommand(&matches) else { panic!("not a run") };
        assert_eq!(spec.endpoints.len(), 2);
        assert_eq!((spec.clients, spec.connections, spec.rate_hz), (7, 10, Some(100.0)));
        assert!(matches!(spec.extent, Extent::Time { measure, .. } if measure == Duration::from_millis(1500)));
    }

    #[test]
    fn an_https_endpoint_or_a_certificate_enables_tls() {
        let hosts = |line: &str| {
            let matches = command().try_get_matches_from(line.split(' ')).unwrap();
            let Ok(Subcommand::Run { tls, .. }) = subcommand(&matches) else { panic!("not a run") };
            tls.map(|(_, hosts)| hosts)
        };
        assert_eq!(hosts("quorate-bench put --endpoints https://127.0.0.1:1"), Some(vec!["127.0.0.1".into()]));
        assert_eq!(hosts("quorate-bench put --endpoints [::1]:1 --cacert ca"), Some(vec!["::1".into()]));
        assert_eq!(hosts("quorate-bench put --endpoints http://127.0.0.1:1"), None);
    }

    #[test]
    fn a_user_has_a_name_and_a_password() {
        let login = |line: &str| {
            let line = format!("quorate-bench put --endpoints 127.0.0.1:1 {line}");
            let matches = command().try_get_matches_from(line.trim().split(' ')).unwrap();
            match subcommand(&matches) {
                Ok(Subcommand::Run { spec, .. }) => Ok(spec.login.map(|login| (login.name, login.password))),
                Ok(_) => panic!("not a run"),
                Err(error) => Err(error.to_string()),
            }
        };
        let user = |name: &str, password: &str| Ok(Some((name.to_owned(), password.to_owned())));
        assert_eq!(login(""), Ok(None));
        assert_eq!(login("--user root:a:b"), user("root", "a:b"));
        assert_eq!(login("--user a:b --password c"), user("a:b", "c"));
        let refused = Err("a login needs a name and a password: --user name:password".to_owned());
        for line in ["--user root", "--user root:", "--user :a", "--password a"] {
            assert_eq!(login(line), refused, "{line}");
        }
    }

    #[test]
    fn times_have_units() {
        assert_eq!(parse_duration("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(parse_duration("2m"), Some(Duration::from_secs(120)));
        assert_eq!(parse_duration("1.5"), Some(Duration::from_millis(1500)));
        assert_eq!(parse_duration("-1s"), None);
        assert_eq!(parse_duration("soon"), None);
    }
}
