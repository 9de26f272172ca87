//! `quorate grpc-proxy start`: passes on gRPC calls, and takes load off the members. It sets up the proxy of
//! `quorate-proxy`, and runs it until a signal.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Endpoint, Pings, Secure};
use quorate_command_line::command::{Body, Command, Section};
use quorate_command_line::flag::{Flag, Values};
use quorate_http_server::Process;
use quorate_http_server::server::{ServerOptions, serve_each};
use quorate_proxy::grpc::{self, Proxy, ProxyOptions, ProxyService, Traffic};
use quorate_proxy::members::{Dialer, Members};
use quorate_runtime::net::{Address, ListenOptions, Listener};
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, join};
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};
use quorate_tls::{Port, Protocol, TlsDialer, TlsListener, TlsServer, TlsSettings, common_name, generated};
use quorate_types::{GoDuration, Url, io_error_text};

use super::{DISCOVERY, Refusal, find_endpoints, start_log};
use crate::lifecycle::{ExitReason, notify_ready};
use crate::{server_metrics, signals};

macro_rules! flags {
    ($($id:ident: $type:ty = $make:ident($($word:literal),*);)*) => {
        $(static $id: Flag<$type> = Flag::$make($($word),*);)*
        static FLAGS: &[&quorate_command_line::flag::Definition] =
            &[$(&$id.definition,)* DISCOVERY[0], DISCOVERY[1], DISCOVERY[2]];
    };
}

flags! {
    LISTEN_ADDR: String = text("listen-addr", "127.0.0.1:23790", "listen address");
    METRICS_ADDR: String = text("metrics-addr", "", "additional URL to listen on for /metrics and /health");
    ENDPOINTS: Vec<String> = texts("endpoints", "127.0.0.1:2379", "comma-separated endpoints of the cluster");
    SYNC_INTERVAL: GoDuration =
        duration("endpoints-auto-sync-interval", "0s", "interval between refreshes of the endpoints from the member list (0: never)");
    DIAL_KEEPALIVE_TIME: GoDuration =
        duration("dial-keepalive-time", "0s", "idle time after which a keepalive ping is sent to a member (0: never)");
    DIAL_KEEPALIVE_TIMEOUT: GoDuration =
        duration("dial-keepalive-timeout", "20s", "time in which a member must respond to a keepalive ping");
    PERMIT_WITHOUT_STREAM: bool = switch("permit-without-stream", "send keepalive pings to members even without active requests");
    ADVERTISE_CLIENT_URL: String =
        text("advertise-client-url", "127.0.0.1:23790", "address to advertise to clients in the member list");
    RESOLVER_PREFIX: String = text("resolver-prefix", "", "key prefix under which the proxies of a cluster register their addresses");
    RESOLVER_TTL: i64 = int("resolver-ttl", "0", "TTL of the proxy's registration, in seconds");
    NAMESPACE: String = text("namespace", "", "prefix that is added to all keys of the clients");
    ENABLE_PPROF: bool = switch("enable-pprof", "serve CPU and heap profiles under /debug/pprof/");
    DATA_DIR: String = text("data-dir", "default.proxy", "directory of generated certificates");
    MAX_SEND_BYTES: i64 = int("max-send-bytes", "1572864", "maximum size of a request to a member, in bytes");
    MAX_RECV_BYTES: i64 = int("max-recv-bytes", "2147483647", "maximum size of a response from a member, in bytes");
    KEEPALIVE_MIN_TIME: GoDuration =
        duration("grpc-keepalive-min-time", "5s", "minimum interval between a client's keepalive pings");
    KEEPALIVE_INTERVAL: GoDuration =
        duration("grpc-keepalive-interval", "2h0m0s", "idle time after which a keepalive ping is sent to a client (0: never)");
    KEEPALIVE_TIMEOUT: GoDuration =
        duration("grpc-keepalive-timeout", "20s", "time in which a client must respond to a keepalive ping (0: no pings)");
    CERT: String = text("cert", "", "TLS client certificate that the proxy presents to the members");
    KEY: String = text("key", "", "private key of --cert");
    CACERT: String = text("cacert", "", "CA bundle that verifies the members");
    SKIP_VERIFY: bool = switch("insecure-skip-tls-verify", "do not verify the members' certificates (only for tests)");
    CERT_FILE: String = text("cert-file", "", "TLS server certificate that the proxy presents to clients");
    KEY_FILE: String = text("key-file", "", "private key of --cert-file");
    TRUSTED_CA_FILE: String = text("trusted-ca-file", "", "CA bundle that verifies client certificates");
    CIPHER_SUITES: Vec<String> = texts("listen-cipher-suites", "", "TLS cipher suites for clients (empty: all)");
    AUTO_TLS: bool = switch("auto-tls", "serve TLS with a generated, self-signed certificate");
    CLIENT_CRL_FILE: String = text("client-crl-file", "", "certificate revocation list (CRL) for client certificates");
    VALIDITY: u64 = uint("self-signed-cert-validity", "1", "years until generated certificates expire");
    TLS_MIN_VERSION: String = text("tls-min-version", "TLS1.2", "minimum TLS version for clients");
    TLS_MAX_VERSION: String = text("tls-max-version", "", "maximum TLS version for clients (empty: the newest)");
    SERIALIZABLE_ORDERING: bool =
        switch("experimental-serializable-ordering", "never let a serializable read return an older revision than an earlier read");
    LEASING_PREFIX: String = text("experimental-leasing-prefix", "", "key prefix for leasing metadata, which lets the proxy serve reads from its cache");
    GRPC_LOGGING: bool = switch("experimental-enable-grpc-logging", "log all gRPC requests and responses, without values and passwords");
    DEBUG: bool = switch("debug", "enable debug logging");
    MAX_STREAMS: u64 = uint("max-concurrent-streams", "4294967295", "maximum number of concurrent streams on one client connection");
}

/// Time that calls in flight get after a signal.
const STOP_GRACE: Duration = Duration::from_millis(500);

/// The group `grpc-proxy`.
pub static GROUP: Command<()> = Command {
    name: "grpc-proxy",
    short: "Runs a gRPC proxy that coalesces watches and lease renewals, and caches serializable reads",
    body: Body::Group(&[Section { title: "Available Commands:", commands: &[&START] }]),
    ..Command::EMPTY
};

static START: Command<()> = Command {
    name: "start",
    usage: "[flags]",
    short: "Starts the proxy",
    flags: FLAGS,
    // Never called: `super::run` calls `start` itself, because a proxy ends with an `ExitReason`, like a server.
    body: Body::Run(()),
    ..Command::EMPTY
};

/// Runs the proxy until a signal.
pub fn start(flags: &Values, words: &[String]) -> Result<ExitReason, Refusal> {
    check(flags)?;
    let _log = start_log(words, flags.get(&DEBUG))?;
    let process = Process {
        command_line: quorate_types::secrets::shown_words(words),
        profiler: flags.get(&ENABLE_PPROF).then(crate::profiler).flatten(),
        ..Process::default()
    };
    let running = TokioRuntime::try_run(RuntimeOptions::default(), async |rt| run(rt, flags, process).await);
    running.map_err(|error| format!("cannot start the runtime: {error}"))?
}

/// Refuses flags that contradict each other. Errors have etcd's texts.
fn check(flags: &Values) -> Result<(), Refusal> {
    let (prefix, ttl) = (flags.get(&RESOLVER_PREFIX), flags.get(&RESOLVER_TTL));
    if !prefix.is_empty() && ttl < 1 {
        return Err(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && flags.get(&ADVERTISE_CLIENT_URL).is_empty() {
        return Err("invalid advertise-client-url \"\"".into());
    }
    if flags.get(&AUTO_TLS) && flags.get(&VALIDITY) == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".into());
    }
    if !flags.get(&CLIENT_CRL_FILE).is_empty() && flags.get(&TRUSTED_CA_FILE).is_empty() {
        return Err(
            "--client-crl-file needs --trusted-ca-file: name the CA that signs the accepted certificates".into()
        );
    }
    if !flags.get(&TRUSTED_CA_FILE).is_empty() && flags.get(&CERT_FILE).is_empty() {
        return Err("--trusted-ca-file needs --cert-file and --key-file. To verify the members, use --cacert".into());
    }
    protocol(flags).map(drop)
}

fn protocol(flags: &Values) -> Result<Protocol, Refusal> {
    Protocol::new(&flags.get(&CIPHER_SUITES), &flags.get(&TLS_MIN_VERSION), &flags.get(&TLS_MAX_VERSION))
}

async fn run(rt: Rt, flags: &Values, process: Process) -> Result<ExitReason, Refusal> {
    let signal = signals::first().map_err(|error| format!("cannot wait for signals: {error}"))?;
    let tls = listener_tls(&rt, flags)?;
    let address = flags.get(&LISTEN_ADDR);
    let listener = listen(&rt, &address, Port::Clients, tls.as_ref()).await?;
    let address = listener.local_address().to_string();
    tracing::info!(address, "listening for gRPC proxy client requests");
    let metrics = match flags.get(&METRICS_ADDR).as_str() {
        "" => None,
        url => {
            let url = Url::parse(url)?;
            let tls = tls.as_ref().filter(|_| url.scheme().is_secure());
            if tls.is_none() && url.scheme().is_secure() {
                return Err("--metrics-addr has the scheme https, but there is no --cert-file and --key-file".into());
            }
            let listener = listen(&rt, url.authority(), Port::Metrics, tls).await?;
            tracing::info!(address = %url, "gRPC proxy listening for metrics");
            Some(listener)
        }
    };
    let endpoints = find_endpoints(&rt, flags, flags.get(&ENDPOINTS)).await?;
    let proxy = proxy(&rt, flags, endpoints)?;
    let leasing_prefix = flags.get(&LEASING_PREFIX);
    if !leasing_prefix.is_empty() {
        grpc::begin_leasing(&proxy, &leasing_prefix);
    }

    let (stop, stopping) = watch::channel(false);
    let options = server_options(flags);
    let serve = |listener: Box<dyn Listener>, traffic| {
        let service = ProxyService::new(&proxy, traffic).with_profiles(process.clone());
        let service = if flags.get(&GRPC_LOGGING) { service.with_message_log() } else { service };
        serve_each(rt.clone(), listener, move |_| service.clone(), stopping.clone(), options.clone())
    };
    let serving = serve(listener, Traffic::Both);
    let serving_metrics = async {
        if let Some(listener) = metrics {
            serve(listener, Traffic::Pages).await;
        }
    };
    tracing::info!(address, "started gRPC proxy");
    notify_ready();
    let until_signal = async {
        let signal = signal.await.ok();
        if let Some(signal) = signal {
            tracing::info!(signal = signal.name(), "received signal; shutting down");
        }
        stop.send_replace(true);
        signal
    };
    let (signal, (), ()) = join!(until_signal, serving, serving_metrics);
    proxy.release_all().await;
    Ok(signal.map_or(ExitReason::Status(1), ExitReason::Signal))
}

/// Creates the proxy, with its connections to the members at `endpoints`.
fn proxy(rt: &Rt, flags: &Values, endpoints: Vec<String>) -> Result<Arc<Proxy>, Refusal> {
    let endpoints = endpoints.iter().map(|text| Endpoint::parse(text)).collect::<Result<Vec<_>, _>>()?;
    if endpoints.is_empty() {
        return Err("no endpoints found".into());
    }
    let members = Members::new(rt, dialer(rt, flags, &endpoints)?, endpoints);
    let bytes = |flag| usize::try_from(flags.get(flag)).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
    let options = ProxyOptions {
        namespace: flags.get(&NAMESPACE),
        advertised: flags.get(&ADVERTISE_CLIENT_URL),
        host_name: host_name(),
        registry: Some((flags.get(&RESOLVER_PREFIX), flags.get(&RESOLVER_TTL)))
            .filter(|(prefix, _)| !prefix.is_empty()),
        request_bytes_max: bytes(&MAX_SEND_BYTES),
        response_bytes_max: bytes(&MAX_RECV_BYTES),
        keeps_order: flags.get(&SERIALIZABLE_ORDERING),
        sync_interval: flags.get(&SYNC_INTERVAL).positive(),
    };
    let created = server_metrics::registry(&[]).and_then(|own| grpc::start(rt, members, options, vec![own]));
    created.map_err(|error| format!("cannot create the metrics of this process: {error}"))
}

fn dialer(rt: &Rt, flags: &Values, endpoints: &[Endpoint]) -> Result<Dialer, Refusal> {
    let settings = TlsSettings {
        cert_file: flags.get(&CERT),
        key_file: flags.get(&KEY),
        trusted_ca_file: flags.get(&CACERT),
        trusts_every_server: flags.get(&SKIP_VERIFY),
        ..TlsSettings::default()
    };
    if settings.trusts_every_server {
        tracing::warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS \
             certificates. This option should be enabled only for testing purposes."
        );
    }
    if !settings.cert_file.is_empty() {
        // Members treat a certificate's common name as the user's name. A certificate with a common name is refused,
        // because all clients would get that user's permissions.
        let name = common_name(rt, &settings.cert_file)?;
        if !name.is_empty() {
            return Err(format!("cert has non empty Common Name ({name}): {}", settings.cert_file));
        }
    }
    let prefers_tls = !settings.is_empty() || !settings.trusted_ca_file.is_empty() || settings.trusts_every_server;
    if !settings.trusted_ca_file.is_empty() && endpoints.iter().all(|endpoint| endpoint.secure == Secure::Never) {
        return Err("--cacert protects nothing, because all endpoints begin with http://: use https://".into());
    }
    let uses_tls = prefers_tls || endpoints.iter().any(|endpoint| endpoint.secure == Secure::Always);
    if prefers_tls {
        tracing::info!(tls_info = %settings, "gRPC proxy client TLS");
    }
    let (worker, settings) = (rt.worker("tls-files"), Arc::new(settings));
    let load = || uses_tls.then(|| TlsDialer::load(rt, &worker, &settings)).transpose();
    let pings = flags.get(&DIAL_KEEPALIVE_TIME).positive().map(|after| Pings {
        after,
        patience: flags.get(&DIAL_KEEPALIVE_TIMEOUT).positive().unwrap_or(Duration::from_secs(20)),
        while_idle: flags.get(&PERMIT_WITHOUT_STREAM),
    });
    Ok(Dialer { tls: load()?.map(TlsDialer::for_http2), page_tls: load()?, prefers_tls, pings })
}

/// The settings for TLS with clients; `None` if the proxy serves without TLS.
fn listener_tls(rt: &Rt, flags: &Values) -> Result<Option<Arc<TlsSettings>>, Refusal> {
    let given = TlsSettings {
        cert_file: flags.get(&CERT_FILE),
        key_file: flags.get(&KEY_FILE),
        trusted_ca_file: flags.get(&TRUSTED_CA_FILE),
        ..TlsSettings::default()
    };
    let settings = if !given.is_empty() {
        given
    } else if flags.get(&AUTO_TLS) {
        let address = flags.get(&LISTEN_ADDR);
        let host = super::host_port(&address).map_or(address.as_str(), |(host, _)| host);
        let fixtures = Path::new(&flags.get(&DATA_DIR)).join("fixtures/proxy");
        generated(rt, &fixtures, &[host.to_owned()], flags.get(&VALIDITY))?
    } else {
        return Ok(None);
    };
    let settings = TlsSettings { crl_file: flags.get(&CLIENT_CRL_FILE), protocol: protocol(flags)?, ..settings };
    tracing::info!(tls_info = %settings, "gRPC proxy server TLS");
    Ok(Some(Arc::new(settings)))
}

async fn listen(
    rt: &Rt,
    address: &str,
    port: Port,
    tls: Option<&Arc<TlsSettings>>,
) -> Result<Box<dyn Listener>, Refusal> {
    let at: SocketAddr = super::resolve(rt, address).await?;
    let listener = rt.listen(Address::Tcp(at), ListenOptions::default()).await;
    let listener = listener.map_err(|error| format!("listen tcp {at}: bind: {}", io_error_text(&error)))?;
    Ok(match tls {
        None => listener,
        Some(settings) => {
            let server = TlsServer::load(rt, &rt.worker("tls-files"), settings, port);
            let server = server.map_err(|error| format!("failed to create TLS listener: {error}"))?;
            Box::new(TlsListener::new(listener, server))
        }
    })
}

fn server_options(flags: &Values) -> ServerOptions {
    let timeout = flags.get(&KEEPALIVE_TIMEOUT).positive();
    let default = ServerOptions::default();
    ServerOptions {
        max_concurrent_streams: u32::try_from(flags.get(&MAX_STREAMS)).unwrap_or(u32::MAX).max(1),
        keepalive_interval: flags.get(&KEEPALIVE_INTERVAL).positive().filter(|_| timeout.is_some()),
        keepalive_timeout: timeout.unwrap_or(default.keepalive_timeout),
        keepalive_min_time: flags.get(&KEEPALIVE_MIN_TIME).positive().unwrap_or(default.keepalive_min_time),
        grace: STOP_GRACE,
    }
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").map(|name| name.trim().to_owned()).unwrap_or_default()
}
