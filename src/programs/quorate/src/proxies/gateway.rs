//! `quorate gateway start`: passes on TCP connections to the cluster's endpoints. It sets up the proxy of
//! `quorate-proxy`, and runs it until a signal.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_command_line::command::{Body, Command, Section};
use quorate_command_line::flag::{Flag, Values};
use quorate_proxy::gateway::Gateway;
use quorate_runtime::net::{Address, ListenOptions, SrvRecord};
use quorate_runtime::{Rt, clock, select};
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};
use quorate_tls::{HANDSHAKE_LIMIT, TlsDialer, TlsSettings};
use quorate_types::secrets::shown_value;
use quorate_types::{GoDuration, io_error_text};

use super::{DISCOVERY, DISCOVERY_SRV, Refusal, find_endpoints, host_port, start_log};
use crate::lifecycle::{ExitReason, notify_ready};
use crate::signals;

static LISTEN_ADDR: Flag<String> = Flag::text("listen-addr", "127.0.0.1:23790", "listen address");
static ENDPOINTS: Flag<Vec<String>> =
    Flag::texts("endpoints", "127.0.0.1:2379", "comma-separated endpoints of the cluster");
static RETRY_DELAY: Flag<GoDuration> =
    Flag::duration("retry-delay", "1m0s", "delay before a failed endpoint is retried");
static TRUSTED_CA_FILE: Flag<String> = Flag::text(
    "trusted-ca-file",
    "",
    "CA bundle that verifies the endpoints from --discovery-srv at the start. The gateway does not terminate TLS",
);

/// The group `gateway`.
pub static GROUP: Command<()> = Command {
    name: "gateway",
    short: "Runs a TCP proxy that forwards client connections to a cluster",
    body: Body::Group(&[Section { title: "Available Commands:", commands: &[&START] }]),
    ..Command::EMPTY
};

static START: Command<()> = Command {
    name: "start",
    usage: "[flags]",
    short: "Starts the gateway",
    flags: &[
        &LISTEN_ADDR.definition,
        &ENDPOINTS.definition,
        &RETRY_DELAY.definition,
        &TRUSTED_CA_FILE.definition,
        DISCOVERY[0],
        DISCOVERY[1],
        DISCOVERY[2],
    ],
    // Never called: `super::run` calls `start` itself, because a proxy ends with an `ExitReason`, like a server.
    body: Body::Run(()),
    ..Command::EMPTY
};

/// Runs the gateway until a signal.
pub fn start(flags: &Values, words: &[String]) -> Result<ExitReason, Refusal> {
    let given = flags.get(&ENDPOINTS);
    parse(&given)?;
    let ca_file = flags.get(&TRUSTED_CA_FILE);
    if !ca_file.is_empty() && flags.get(&DISCOVERY_SRV).is_empty() {
        return Err(
            "--trusted-ca-file verifies only the endpoints from --discovery-srv: remove it. The gateway passes \
                    TLS on, so its clients and the members verify each other"
                .into(),
        );
    }
    let listen = flags.get(&LISTEN_ADDR);
    let retry_delay = flags.get(&RETRY_DELAY).positive().unwrap_or_default();
    let _log = start_log(words, false)?;
    let running = TokioRuntime::try_run(RuntimeOptions::default(), async |rt| {
        let signal = signals::first().map_err(|error| format!("cannot wait for signals: {error}"))?;
        let endpoints = parse(&find_endpoints(&rt, flags, given).await?)?;
        let endpoints = if ca_file.is_empty() { endpoints } else { verified(&rt, endpoints, ca_file).await? };
        let at = check_addresses(&rt, &listen, &endpoints).await?;
        let listener = rt.listen(Address::Tcp(at), ListenOptions::default()).await;
        let listener = listener.map_err(|error| format!("listen tcp {at}: bind: {}", io_error_text(&error)))?;
        let gateway = Gateway::new(&rt, endpoints, retry_delay);
        notify_ready();
        select! {
            biased;
            // An error means that the thread for signals is gone.
            signal = signal => Ok(signal.map_or(ExitReason::Status(1), ExitReason::Signal)),
            () = gateway.serve(listener) => Ok(ExitReason::Status(1)),
        }
    });
    running.map_err(|error| format!("cannot start the runtime: {error}"))?
}

/// The endpoints that have a certificate from a CA in `trusted_ca_file`. DNS could name a stranger's server.
async fn verified(rt: &Rt, endpoints: Vec<SrvRecord>, trusted_ca_file: String) -> Result<Vec<SrvRecord>, Refusal> {
    let settings = Arc::new(TlsSettings { trusted_ca_file, ..TlsSettings::default() });
    let (dialer, mut verified) = (TlsDialer::load(rt, &rt.worker("tls-files"), &settings)?, Vec::new());
    for endpoint in endpoints {
        let SrvRecord { target, port, .. } = &endpoint;
        let handshake = async {
            let mut connected = Err("no such host".to_owned());
            for address in rt.lookup_host(target.clone(), *port).await.unwrap_or_default() {
                connected = rt.connect(Address::Tcp(address)).await.map_err(|error| io_error_text(&error));
                if connected.is_ok() {
                    break;
                }
            }
            dialer.examine(connected?, target.trim_end_matches('.').to_owned()).await.0
        };
        match clock::timeout(&**rt, HANDSHAKE_LIMIT, handshake).await.unwrap_or_else(|_| Err("i/o timeout".into())) {
            Ok(_) => verified.push(endpoint),
            Err(error) => tracing::warn!(host = target, port, error, "ignoring an endpoint that cannot be verified"),
        }
    }
    Ok(verified)
}

fn parse(endpoints: &[String]) -> Result<Vec<SrvRecord>, Refusal> {
    endpoints.iter().map(|text| endpoint(text)).collect()
}

/// Reads `host:port`, also as part of a URL.
fn endpoint(text: &str) -> Result<SrvRecord, Refusal> {
    // A password has no use here, and must not reach an error.
    let text = &*shown_value("", text);
    let authority = text.split_once("://").map_or(text, |(_, rest)| rest.split('/').next().unwrap_or_default());
    let (host, port) = host_port(authority).ok_or_else(|| format!("error parsing endpoint {authority:?}"))?;
    Ok(SrvRecord { target: host.to_owned(), port, priority: 0, weight: 0 })
}

/// Resolves the address to listen on, and refuses endpoints that lead back to it. Errors have etcd's texts.
async fn check_addresses(rt: &Rt, listen: &str, endpoints: &[SrvRecord]) -> Result<SocketAddr, Refusal> {
    let (host, port) = host_port(listen).ok_or_else(|| format!("failed to validate listen address: {listen}"))?;
    let all_hosts = if host.is_empty() { "0.0.0.0" } else { host };
    let own = rt.lookup_host(all_hosts.to_owned(), port).await.unwrap_or_default();
    let first = *own.first().ok_or_else(|| format!("failed to resolve listen host: {host}"))?;
    for SrvRecord { target, port, .. } in endpoints {
        let found = rt.lookup_host(target.clone(), *port).await;
        let found = found.map_err(|_| format!("failed to resolve endpoint host: {target}"))?;
        if let Some(same) = found.iter().find(|address| own.contains(address)) {
            return Err(format!(
                "SRV or endpoint ({target}:{port}->{same}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }
    if endpoints.is_empty() {
        return Err("no endpoints found".into());
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use quorate_runtime::io::AsyncReadExt as _;
    use quorate_runtime::net::Listener as _;
    use quorate_tls::{Port, TlsListener, TlsServer};

    use super::*;

    #[test]
    fn endpoints_may_be_urls() {
        for (text, host, port) in [
            ("127.0.0.1:2379", "127.0.0.1", 2379),
            ("http://etcd-1:2379", "etcd-1", 2379),
            ("https://[::1]:2379/", "::1", 2379),
        ] {
            let SrvRecord { target, port: found, .. } = endpoint(text).unwrap();
            assert_eq!((target.as_str(), found), (host, port), "{text}");
        }
        for text in ["127.0.0.1", "::1:2379", "host:port", ""] {
            assert_eq!(endpoint(text).unwrap_err(), format!("error parsing endpoint {text:?}"));
        }
        assert_eq!(endpoint("http://u:a/b@h:1").unwrap_err(), r#"error parsing endpoint "u:***@h:1""#);
    }

    #[test]
    fn endpoints_that_lead_back_to_the_gateway_are_refused() {
        let check = |listen: &'static str, to: &'static str| {
            TokioRuntime::run(1, async move |rt| check_addresses(&rt, listen, &[endpoint(to).unwrap()]).await)
        };
        assert_eq!(check("127.0.0.1:5", "127.0.0.1:6"), Ok("127.0.0.1:5".parse().unwrap()));
        assert_eq!(
            check("127.0.0.1:5", "127.0.0.1:5"),
            Err("SRV or endpoint (127.0.0.1:5->127.0.0.1:5) should not resolve to the gateway listen addr (127.0.0.1:5)"
                .into())
        );
        assert_eq!(check("127.0.0.1", "127.0.0.1:5"), Err("failed to validate listen address: 127.0.0.1".into()));
    }

    #[test]
    fn only_endpoints_with_a_certificate_of_the_ca_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        TokioRuntime::run(1, async move |rt| {
            let (mut endpoints, mut ca_file) = (Vec::new(), String::new());
            for name in ["stranger", "member"] {
                let settings = quorate_tls::generated(&rt, &dir.path().join(name), &["127.0.0.1".into()], 1).unwrap();
                ca_file.clone_from(&settings.cert_file);
                let server = TlsServer::load(&rt, &rt.worker("tls-files"), &Arc::new(settings), Port::Clients).unwrap();
                let at = Address::Tcp("127.0.0.1:0".parse().unwrap());
                let mut listener = TlsListener::new(rt.listen(at, ListenOptions::default()).await.unwrap(), server);
                endpoints.push(endpoint(&listener.local_address().to_string()).unwrap());
                rt.spawn(Box::pin(async move {
                    let _ = listener.accept().await.unwrap().into_stream().unwrap().read_u8().await;
                }));
            }
            assert_eq!(verified(&rt, endpoints.clone(), ca_file).await.unwrap(), endpoints[1..]);
        });
    }
}
