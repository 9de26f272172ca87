//! The command line of `quorate-bench`: its subcommands and their options.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use crate::catch_up::CatchUpOptions;
use crate::costs::{self, CostsOptions};
use crate::driver::{DriverOptions, ServerKind, ServerSetup};
use crate::generator::values::Values;
use crate::generator::workload::{KeyOrder, KeySpace, Workload};
use crate::generator::{Extent, LoadSpec};
use crate::growth::{self, GrowthOptions};
use crate::instructions::InstructionsOptions;

/// A subcommand with its options, ready to be performed.
pub enum Subcommand {
    /// Puts load on a running server.
    Run {
        /// The load.
        spec: LoadSpec,
        /// Prints the result as JSON instead of a table.
        json: bool,
    },
    /// Runs the embedded server.
    Embedded {
        /// Its data directory.
        data_dir: String,
        /// Its other flags.
        flags: Vec<String>,
    },
    /// Measures how much a follower's catch-up slows down the leader.
    CatchUp(CatchUpOptions),
    /// Measures what each feature costs.
    Costs(CostsOptions),
    /// Measures quorate at growing sizes.
    Growth(GrowthOptions),
    /// Counts the instructions of the main calls.
    Instructions(InstructionsOptions),
}

/// A quota with room for everything that one measurement writes.
const QUOTA_BYTES: u64 = 8 << 30;

/// Puts in one request of `load`.
const LOAD_BATCH: u64 = 100;

/// Describes all subcommands and options to clap.
pub fn command() -> Command {
    Command::new("quorate-bench")
        .about("Benchmarks Quorate and etcd: throughput, latency, CPU time and memory")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            Command::new("put").about("Put random keys of the key space").args(load_args()).args(time_args("10s")),
        )
        .subcommand(Command::new("get").about("Get random keys, linearizable").args(load_args()).args(time_args("10s")))
        .subcommand(Command::new("load").about("Put every key of the key space once").args(load_args()))
        .subcommand(Command::new("embedded").hide(true).args([
            Arg::new("data-dir").long("data-dir").required(true),
            Arg::new("flags").num_args(1..).allow_hyphen_values(true).trailing_var_arg(true),
        ]))
        .subcommand(catch_up_command())
        .subcommand(costs_command())
        .subcommand(growth_command())
        .subcommand(instructions_command())
}

fn catch_up_command() -> Command {
    Command::new("catch-up")
        .about("Benchmark the leader of a three-member cluster while a follower catches up")
        .args(server_args("quorate"))
        .args(time_args("20s"))
        .arg(number("key-count", "N", "1000000", "Number of keys"))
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
        .about("Benchmark the CPU time, latency and disk usage of each feature, in Quorate and etcd")
        .args(server_args("quorate,etcd"))
        // So the OPTIONS of `make bench` can replace its defaults.
        .args_override_self(true)
        .arg(path("kube-apiserver", "Path of kube-apiserver; without it the row `pods` is left out"))
        .arg(names(
            "rows",
            costs::row_names(),
            "Benchmarks (rows of the report), or groups of benchmarks, to run [default: all but `compaction`]",
        ))
        .arg(path("etcd-v2", "Path of an etcd that has the v2 API, for the row `v2`").default_value("/usr/bin/etcd"))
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
        path("etcd", "Path of etcd; etcdctl and etcdutl must be in the same directory").default_value("/usr/bin/etcd"),
        names("servers", ["quorate", "etcd"], "Servers to measure").default_value(servers),
        flag("check", "Fail if a goal is missed"),
    ]);
    args
}

/// Options that set the length of each measurement.
fn time_args(duration: &'static str) -> Vec<Arg> {
    vec![
        text("duration", "TIME", duration, "Duration of each measurement (500ms, 10s, 2m)"),
        text("warmup", "TIME", "1s", "Duration of the warm-up before each measurement"),
    ]
}

fn load_args() -> Vec<Arg> {
    vec![
        text("endpoints", "ADDRESSES", "127.0.0.1:2379", "Addresses of the servers; connections are spread over them")
            .value_delimiter(','),
        number("key-count", "N", "100000", "Number of keys"),
        Arg::new("server-pid")
            .long("server-pid")
            .value_name("PID")
            .value_parser(value_parser!(u32))
            .value_delimiter(',')
            .help("Process ids of the servers, to report their CPU time and memory"),
        flag("json", "Print JSON instead of a table"),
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
        "embedded" => Ok(Subcommand::Embedded {
            data_dir: get::<String>(matches, "data-dir")?.clone(),
            flags: matches.get_many::<String>("flags").unwrap_or_default().cloned().collect(),
        }),
        "costs" => Ok(Subcommand::Costs(CostsOptions {
            driver: DriverOptions { scale: positive(matches, "scale")?, ..server_options(matches)? },
            kube_apiserver: matches.get_one::<PathBuf>("kube-apiserver").cloned(),
            rows: matches.get_many::<String>("rows").unwrap_or_default().cloned().collect(),
            etcd_v2: get::<PathBuf>(matches, "etcd-v2")?.clone(),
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
            Ok(Subcommand::CatchUp(CatchUpOptions {
                driver,
                extent: extent(matches)?,
                key_count: *get::<u64>(matches, "key-count")?,
                behind: *get::<u64>(matches, "behind")?,
                follower_dir: matches.get_one::<PathBuf>("follower-dir").cloned(),
            }))
        }
        "load" => {
            let requests = get::<u64>(matches, "key-count")?.div_ceil(LOAD_BATCH);
            let workload = Workload::Load { batch: LOAD_BATCH, order: KeyOrder::Sequential, from: 0 };
            run(matches, workload, Extent::Operations(requests))
        }
        "get" => run(matches, Workload::Get, extent(matches)?),
        _ => run(matches, Workload::Put, extent(matches)?),
    }
}

fn run(matches: &ArgMatches, workload: Workload, extent: Extent) -> anyhow::Result<Subcommand> {
    let endpoints = matches.get_many::<String>("endpoints").context("no --endpoints")?;
    let json = matches.get_flag("json");
    let spec = LoadSpec {
        endpoints: endpoints.map(|endpoint| resolve(endpoint)).collect::<anyhow::Result<_>>()?,
        tls: None,
        login: None,
        workload,
        keys: KeySpace { prefix: "bench/".to_owned(), count: *get::<u64>(matches, "key-count")? },
        values: Values::random(256),
        clients: 100,
        connections: 10,
        threads: 1,
        rate_hz: None,
        extent,
        seed: 1,
        server_pids: matches.get_many::<u32>("server-pid").unwrap_or_default().copied().collect(),
        progress: !json,
    };
    Ok(Subcommand::Run { spec, json })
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
        is_embedded: false,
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

/// The options of [`time_args`].
fn extent(matches: &ArgMatches) -> anyhow::Result<Extent> {
    Ok(Extent::Time { warm_up: duration(matches, "warmup")?, measure: duration(matches, "duration")? })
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

fn resolve(endpoint: &str) -> anyhow::Result<SocketAddr> {
    endpoint
        .trim_start_matches("http://")
        .to_socket_addrs()
        .with_context(|| format!("{endpoint}: not an address; write it as host:port"))?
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
        let line = "quorate-bench put --endpoints http://127.0.0.1:1,127.0.0.1:2 --duration 1500ms";
        let matches = command().try_get_matches_from(line.split(' ')).unwrap();
        let Ok(Subcommand::Run { spec, json: false }) = subcommand(&matches) else { panic!("not a run") };
        assert_eq!(spec.endpoints.len(), 2);
        assert!(matches!(spec.extent, Extent::Time { measure, .. } if measure == Duration::from_millis(1500)));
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
