//! Compares lists of peer URLs by the addresses that they lead to.
//!
//! A cluster knows its members' URLs as they were first written. One operator may write a host's name where another
//! operator wrote its IP address. So lists that differ as text are compared once more with every host name resolved.
//! The name of a new machine may not resolve at once, so a failed look-up is repeated each second. `localhost` is never
//! looked up.
//!
//! Source: etcd `pkg/netutil/netutil.go` (`URLStringsEqual`), `host_normalize.go`.

use std::net::IpAddr;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, tunable};

/// The longest time in which names are looked up, for all comparisons of one start together.
pub const RESOLVE_LIMIT: Duration = Duration::from_secs(30);

/// Time between two look-ups of one name.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A peer URL, taken apart so that equal addresses compare as equal. The host has no brackets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NormalizedUrl {
    scheme: String,
    host: String,
    port: Option<u16>,
    rest: String,
}

impl NormalizedUrl {
    fn of(url: &str) -> Self {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let (authority, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let is_unix = matches!(scheme, "unix" | "unixs");
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !is_unix => match port.parse() {
                Ok(port) => (host, Some(port)),
                Err(_) => (authority, None),
            },
            _ => (authority, None),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // One IP address can be written in several ways.
        let host = host.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |ip| ip.to_string());
        Self { scheme: scheme.to_owned(), host, port, rest: rest.to_owned() }
    }

    /// Replaces the name of the host by its first address. `url` is the text of this URL, for errors.
    async fn resolved(&self, rt: &Rt, url: &str, deadline: MonoTime) -> Result<Self, String> {
        let Some(port) = self.port else { return Ok(self.clone()) };
        if self.host == "localhost" || self.host.parse::<IpAddr>().is_ok() {
            return Ok(self.clone());
        }
        loop {
            let found = rt.lookup_host(self.host.clone(), port).await;
            let why = match found.as_deref() {
                Ok([first, ..]) => {
                    tracing::info!(url, host = self.host, resolved_addr = %first, "resolved URL Host");
                    return Ok(Self { host: first.ip().to_string(), ..self.clone() });
                }
                Ok([]) => "the name has no address".to_owned(),
                Err(error) => error.to_string(),
            };
            tracing::warn!(url, host = self.host, retry_interval = "1s", error = why, "failed to resolve URL Host");
            if rt.mono_now() + tunable!("resolve-retry-delay", RETRY_AFTER, ms = 100..=2_000) > deadline {
                return Err(format!("failed to resolve {url:?} (lookup {}: {why})", self.host));
            }
            rt.sleep(tunable!("resolve-retry-delay", RETRY_AFTER, ms = 100..=2_000)).await;
        }
    }
}

/// Checks that two lists have the same URLs, in any order. Names are looked up until `deadline`. The error says how the
/// lists differ.
pub async fn compare(rt: &Rt, a: &[String], b: &[String], deadline: MonoTime) -> Result<(), String> {
    if a.len() != b.len() {
        return Err(format!("len({}) != len({})", quoted(a), quoted(b)));
    }
    let normalized = |urls: &[String]| {
        let mut normalized: Vec<NormalizedUrl> = urls.iter().map(|url| NormalizedUrl::of(url)).collect();
        normalized.sort_unstable();
        normalized
    };
    if normalized(a) == normalized(b) {
        return Ok(());
    }
    let (resolved_a, resolved_b) = (resolve(rt, a, deadline).await?, resolve(rt, b, deadline).await?);
    match resolved_a.iter().zip(&resolved_b).find(|(a, b)| a != b) {
        None => Ok(()),
        Some((a, b)) => Err(format!("resolved urls: {:?} != {:?}", a.text(), b.text())),
    }
}

async fn resolve(rt: &Rt, urls: &[String], deadline: MonoTime) -> Result<Vec<NormalizedUrl>, String> {
    let mut normalized = Vec::with_capacity(urls.len());
    for url in urls {
        normalized.push(NormalizedUrl::of(url).resolved(rt, url, deadline).await?);
    }
    normalized.sort_unstable();
    Ok(normalized)
}

impl NormalizedUrl {
    fn text(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let port = self.port.map_or(String::new(), |port| format!(":{port}"));
        format!("{}://{host}{port}{}", self.scheme, self.rest)
    }
}

/// Prints the URLs as Go prints a list of strings in quotes.
fn quoted(urls: &[String]) -> String {
    let quoted: Vec<String> = urls.iter().map(|url| format!("{url:?}")).collect();
    format!("[{}]", quoted.join(" "))
}
