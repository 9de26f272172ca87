//! The proxy for plain HTTP: `--proxy on` and `--proxy readonly`. With `--discovery-fallback proxy` it also runs in
//! place of a member that came too late to bootstrap its cluster.

use std::path::Path;
use std::sync::Arc;

use quorate_http_server::server::serve_each;
use quorate_lifecycle::ServerConfig;
use quorate_lifecycle::discovery::Discovery;
use quorate_lifecycle::listeners::{self, BoundListener};
use quorate_lifecycle::tls::{ListenerTls, TlsSide};
use quorate_proxy::v2::cluster::Cluster;
use quorate_proxy::v2::transport::Transport;
use quorate_proxy::v2::{V2Options, V2Proxy, V2Service};
use quorate_runtime::net::Address;
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{Rt, select, spawn};
use quorate_tls::{Port, TlsDialer, TlsSettings};

use crate::config::Config;
use crate::config::proxy::Mode;
use crate::lifecycle::{ExitReason, notify_ready};
use crate::log::fatal;
use crate::server_metrics;
use crate::signals::{self, Signal};

/// Runs the proxy until a signal.
pub async fn run(rt: Rt, config: Config) -> ExitReason {
    match signals::first() {
        Ok(signal) => run_until(signal, rt, config).await,
        Err(error) => {
            fatal!(%error, "cannot wait for signals");
            ExitReason::Status(1)
        }
    }
}

/// Runs the proxy until `signal` comes.
pub async fn run_until(mut signal: oneshot::Receiver<Signal>, rt: Rt, config: Config) -> ExitReason {
    let (stop, _) = watch::channel(false);
    let started = select! {
        biased;
        Ok(signal) = &mut signal => {
            tracing::info!(signal = signal.name(), "received signal while starting; shutting down");
            return ExitReason::Signal(signal);
        }
        started = start(&rt, &config, &stop) => started,
    };
    let servers = match started {
        Ok(servers) => servers,
        Err(error) => {
            fatal!(error, "cannot start the proxy");
            return ExitReason::Status(1);
        }
    };
    notify_ready();
    let signal = signal.await.ok();
    if let Some(signal) = signal {
        tracing::info!(signal = signal.name(), "received signal; shutting down");
    }
    stop.send_replace(true);
    for server in servers {
        // An error means that the server panicked, and that is logged already.
        let _ = server.await;
    }
    signal.map_or(ExitReason::Status(1), ExitReason::Signal)
}

/// The peer URLs of the cluster, as the flags name them or discovery finds them. They are used only until the proxy has
/// stored the URLs of all members in `dir`.
async fn peer_urls(rt: &Rt, config: &ServerConfig, dir: &Path) -> Result<Vec<String>, String> {
    let initial_members = match &config.discovery {
        Some(discovery) if Cluster::is_stored(rt, dir) => {
            let ignored = if matches!(discovery, Discovery::Srv(_)) { "DNS SRV discovery" } else { "discovery token" };
            tracing::warn!("{ignored} ignored since the proxy has already been initialized; valid cluster file found");
            Vec::new()
        }
        Some(discovery) => discovery.all_members(rt).await?,
        None => config.member.initial_cluster.clone(),
    };
    Ok(initial_members.into_iter().flat_map(|(_, urls)| urls).collect())
}

/// Binds the listeners for clients, and serves the proxy on them.
async fn start(rt: &Rt, config: &Config, stop: &watch::Sender<bool>) -> Result<Vec<oneshot::Receiver<()>>, String> {
    tracing::info!("v2 API proxy starting");
    let dir = config.data_dir().join("proxy");
    let Config { server: config, proxy: settings, gates, .. } = config;
    let clients = config.listen_client_urls();
    let tls = ListenerTls::prepare(rt, &config.tls, &dir, &config.listen_peer, &clients)?;
    let client_tls = tls.server(Port::Clients, &clients)?;
    let listeners = listeners::bind(rt, &clients, config.listen, client_tls.as_ref()).await?;

    let (to_clients, to_peers) = (&config.tls.clients, &config.tls.peers);
    // As in etcd, if no certificate for clients is configured, the proxy presents its peer certificate to the members'
    // client ports.
    let to_clients = if to_clients.settings.is_empty() { to_peers } else { to_clients };
    let dialer = |side: &TlsSide| {
        // Given certificates replace the generated ones, and then the members are verified.
        let trusts_every_server = side.is_automatic && side.settings.is_empty();
        let settings = TlsSettings { trusts_every_server, ..side.settings.clone() };
        TlsDialer::load(rt, &rt.worker("tls-files"), &Arc::new(settings))
    };
    let transport = |dialer| Transport::new(rt, Some(dialer), settings.limits);
    let peer_dialer = dialer(to_peers)?;
    let peer_urls = peer_urls(rt, config, &dir).await?;
    if let Some(Discovery::Srv(place)) = &config.discovery
        && to_peers.settings.trusted_ca_file.is_empty()
    {
        // DNS could be forged. See `ListenerTls::expect_peers_of`.
        peer_dialer.expect_host(place.domain.clone());
    }
    let cluster = Cluster::open(rt, &dir, transport(peer_dialer), peer_urls)?;
    let options = V2Options {
        is_readonly: settings.mode == Mode::ReadOnly,
        failure_wait: settings.failure_wait,
        refresh_interval: settings.refresh_interval,
        access: config.api.access.clone(),
    };
    let transport = transport(dialer(to_clients)?);
    let created =
        server_metrics::registry(gates).and_then(|own| V2Proxy::new(rt, transport, cluster, options, vec![own]));
    let proxy = created.map_err(|error| format!("cannot create the metrics of this process: {error}"))?;

    let serve = |BoundListener { listener, .. }| {
        tracing::info!(host = %listener.local_address(), "v2 proxy started listening on client requests");
        let proxy = Arc::clone(&proxy);
        let make = move |client: &Address| V2Service::new(&proxy, client);
        let serving = serve_each(rt.clone(), listener, make, stop.subscribe(), config.connections.clone());
        spawn::spawn_with_result(&**rt, serving)
    };
    Ok(listeners.into_iter().map(serve).collect())
}
