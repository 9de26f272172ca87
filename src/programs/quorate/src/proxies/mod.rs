//! Runs proxies in place of a member: by the commands `gateway` and `grpc-proxy`, and by the flag `--proxy` ([`v2`]).
//! The proxies themselves are in `quorate-proxy`.
//!
//! The flags of the commands follow the rules of etcd's commands, which differ from those of the server: names have two
//! dashes, and environment variables are not read. Mistakes in the flags are printed, and the exit status is then 1.

mod gateway;
mod grpc_proxy;
pub mod v2;

use std::net::SocketAddr;

use bytes::Bytes;
use quorate_command_line::command::{Body, Command, HELP, Mistake, Section, find};
use quorate_command_line::flag::{Definition, Flag, Values};
use quorate_command_line::help;
use quorate_command_line::words::ParsedWords;
use quorate_discovery::srv;
use quorate_runtime::Rt;
use quorate_types::io_error_text;
use quorate_types::secrets::without_url_passwords;

use crate::lifecycle::ExitReason;
use crate::log::{LogConfig, RunningLog};

const PROGRAM: &str = "quorate";

static ROOT: Command<()> = Command {
    body: Body::Group(&[Section { title: "Available Commands:", commands: &[&gateway::GROUP, &grpc_proxy::GROUP] }]),
    ..Command::EMPTY
};

static DISCOVERY_SRV: Flag<String> =
    Flag::text("discovery-srv", "", "DNS domain whose SRV records list the cluster's endpoints");
static DISCOVERY_SRV_NAME: Flag<String> =
    Flag::text("discovery-srv-name", "", "suffix of the SRV service name that DNS discovery queries");
static INSECURE_DISCOVERY: Flag<bool> =
    Flag::switch("insecure-discovery", "accept SRV records of services without TLS");

/// The flags for endpoints from the DNS.
const DISCOVERY: [&Definition; 3] =
    [&DISCOVERY_SRV.definition, &DISCOVERY_SRV_NAME.definition, &INSECURE_DISCOVERY.definition];

/// Why a proxy did not start: a text for the operator. The exit status is 1.
type Refusal = String;

/// Runs a proxy if the command line asks for one.
pub fn run(words: &[String]) -> Option<ExitReason> {
    let (_, words_after) = words.split_first()?;
    if !ROOT.children().any(|group| Some(group.name) == words_after.first().map(String::as_str)) {
        return None;
    }
    let found = find(&ROOT, words_after.iter().map(|word| Bytes::from(word.clone())).collect());
    let ParsedWords { flags, .. } = match found.parse(PROGRAM) {
        Ok(parsed) => parsed,
        Err(Mistake { what, advice }) => {
            eprintln!("Error: {}\n{advice}", without_url_passwords(&what));
            return Some(ExitReason::Status(1));
        }
    };
    let is_group = matches!(found.command().body, Body::Group(_));
    if is_group || flags.is_on(&HELP) {
        print!("{}", help::help(PROGRAM, &found.path));
        return Some(ExitReason::Status(0));
    }
    let is_gateway = std::ptr::eq(found.path[1], &gateway::GROUP);
    let ending = if is_gateway { gateway::start(&flags, words) } else { grpc_proxy::start(&flags, words) };
    Some(ending.unwrap_or_else(|refusal| {
        eprintln!("{}", without_url_passwords(&refusal));
        ExitReason::Status(1)
    }))
}

/// Starts the log, and logs the command line as etcd does.
fn start_log(words: &[String], has_details: bool) -> Result<RunningLog, Refusal> {
    let config = if has_details { LogConfig::default().with_details() } else { LogConfig::default() };
    let log = RunningLog::start(config).map_err(|error| format!("cannot start the log: {error}"))?;
    tracing::info!(args = ?quorate_types::secrets::shown_words(words), "Running: ");
    crate::version::warn_if_no_release();
    Ok(log)
}

/// Splits `host:port`. An IPv6 address is in brackets.
fn host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let inside = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if inside.is_none() && host.contains([':', '[', ']']) {
        return None;
    }
    Some((inside.unwrap_or(host), port.parse().ok()?))
}

/// The first address to which `host:port` resolves, to listen on. An empty host means all addresses of this machine.
async fn resolve(rt: &Rt, text: &str) -> Result<SocketAddr, Refusal> {
    let (host, port) = host_port(text).ok_or_else(|| format!("listen tcp: address {text}: missing port in address"))?;
    let all_hosts = if host.is_empty() { "0.0.0.0" } else { host };
    let found = rt.lookup_host(all_hosts.to_owned(), port).await;
    let found = found.map_err(|error| format!("listen tcp: lookup {host}: {}", io_error_text(&error)))?;
    found.into_iter().next().ok_or_else(|| format!("listen tcp: lookup {host}: no such host"))
}

/// The endpoints that the DNS names, if the flags ask for that. Otherwise, or if the DNS names none, returns `given`.
async fn find_endpoints(rt: &Rt, flags: &Values, given: Vec<String>) -> Result<Vec<String>, Refusal> {
    let domain = flags.get(&DISCOVERY_SRV);
    if domain.is_empty() {
        return Ok(given);
    }
    let mut found = srv::clients(&**rt, &domain, &flags.get(&DISCOVERY_SRV_NAME)).await?;
    if !flags.get(&INSECURE_DISCOVERY) {
        found.retain(|endpoint| {
            let is_secure = !endpoint.starts_with("http://");
            if !is_secure {
                tracing::warn!(endpoint, "ignoring an endpoint without TLS; --insecure-discovery accepts it");
            }
            is_secure
        });
    }
    tracing::info!(?found, "discovered cluster from SRV");
    Ok(if found.is_empty() { given } else { found })
}
