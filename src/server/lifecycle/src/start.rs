//! Binds the listeners, starts the member, and serves its peers and its metrics.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::{Api, ApiOptions, ApiService, PeerPort, Traffic, serve_member};
use quorate_http::ConnectionLimit;
use quorate_http_server::server::serve_peers;
use quorate_member::{DataDirError, Lobby, StartError};
use quorate_raft::transport::Carrier;
use quorate_reconciler::Reconciler;
use quorate_runtime::net::{Address, ListenOptions, Listener};
use quorate_runtime::{BoxFuture, Rt, select};
use quorate_tls::{Port, TlsServer};
use quorate_traces::Tracer;
use quorate_types::{GoDuration, Url};

use crate::config::ServerConfig;
use crate::failure::StartFailure;
use crate::listeners::{BoundListener, bind};
use crate::lobby::{self, LentListener};
use crate::serve::{Server, Serving};
use crate::tls::ListenerTls;

/// Time between two attempts to lock the data directory.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

type FreeDescriptors<'a> = dyn Fn() -> usize + Sync + 'a;

/// A server whose listeners are bound, and whose member has not started. Connections wait until it has.
pub struct Listening {
    /// The configuration, with the initial members that DNS has named.
    pub config: ServerConfig,
    rt: Rt,
    tls: ListenerTls,
    peers: Vec<BoundListener>,
    clients: Vec<(Traffic, BoundListener)>,
    metrics: Vec<BoundListener>,
}

impl Listening {
    /// Binds all listeners of `config`, and looks up the initial members if DNS has them.
    pub fn open(rt: &Rt, config: ServerConfig) -> BoxFuture<'_, Result<Self, StartFailure>> {
        Box::pin(Self::bind_all(rt, config))
    }

    async fn bind_all(rt: &Rt, mut config: ServerConfig) -> Result<Self, StartFailure> {
        if config.listen != ListenOptions::default() {
            let ListenOptions { reuse_address, reuse_port } = config.listen;
            tracing::info!(reuse_address, reuse_port, "configuring socket options");
        }
        if config.api.process.profiler.is_some() {
            tracing::info!(path = "/debug/pprof", "pprof is enabled");
        }
        tracing::info!(listen_peer_urls = ?config.listen_peer, "configuring peer listeners");
        let tls = config.prepare_tls(rt).map_err(StartFailure::Tls)?;
        let secure = |port, urls: &[Url]| tls.server(port, urls).map_err(StartFailure::Tls);
        let peers = listen(rt, &config, &config.listen_peer, secure(Port::Peers, &config.listen_peer)?).await?;
        tracing::info!(listen_client_urls = ?config.listen_client_urls(), "configuring client listeners");
        let (client_tls, mut clients) = (secure(Port::Clients, &config.all_client_urls())?, Vec::new());
        for (traffic, urls) in &config.listen_clients {
            let bound = listen(rt, &config, urls, client_tls.clone()).await?;
            clients.extend(bound.into_iter().map(|bound| (*traffic, bound)));
        }
        let metrics_tls = secure(Port::Metrics, &config.listen_metrics)?;
        let metrics = listen(rt, &config, &config.listen_metrics, metrics_tls).await?;
        if let Some(discovery) = &config.discovery {
            discovery.look_up(rt, &mut config.member, &tls).await.map_err(StartFailure::Discovery)?;
        }
        Ok(Self { config, rt: rt.clone(), tls, peers, clients, metrics })
    }

    /// The URLs at which clients get gRPC, with the ports that the listeners really have.
    pub fn client_urls(&self) -> Vec<String> {
        let with_grpc = self.clients.iter().filter(|(traffic, _)| *traffic != Traffic::Http);
        with_grpc.flat_map(|(_, bound)| urls_of(bound)).collect()
    }

    /// The URLs at which peers connect, with the ports that the listeners really have.
    pub fn peer_urls(&self) -> Vec<String> {
        self.peers.iter().flat_map(urls_of).collect()
    }

    /// Puts `layer` between each listener and its server, above TLS.
    pub fn layered(self, layer: impl Fn(Box<dyn Listener>) -> Box<dyn Listener>) -> Self {
        let cover = |bound: BoundListener| BoundListener { listener: layer(bound.listener), ..bound };
        Self {
            peers: self.peers.into_iter().map(cover).collect(),
            clients: self.clients.into_iter().map(|(traffic, bound)| (traffic, cover(bound))).collect(),
            metrics: self.metrics.into_iter().map(cover).collect(),
            ..self
        }
    }

    /// Starts the member on the calling reactor, and serves its peers and its metrics.
    ///
    /// Messages to peers go through `carrier`, if there is one. `free_descriptors` is asked once the member's files are
    /// open. The listeners share them, so that connections cannot take those that the log and the database need.
    pub fn start<'a>(
        self,
        carrier: Option<Arc<dyn Carrier>>,
        free_descriptors: &'a FreeDescriptors<'a>,
    ) -> BoxFuture<'a, Result<Server, StartFailure>> {
        Box::pin(self.start_all(carrier, free_descriptors))
    }

    async fn start_all(
        self,
        carrier: Option<Arc<dyn Carrier>>,
        free_descriptors: &FreeDescriptors<'_>,
    ) -> Result<Server, StartFailure> {
        let Self { mut config, rt, tls, peers, clients, metrics } = self;
        if let Some(discovery) = &config.discovery {
            Box::pin(discovery.join(&rt, &mut config.member)).await?;
        }
        let mut lent = Vec::new();
        let mut lend = |bound: BoundListener, is_for_peers| {
            lent.push(LentListener::new(bound.listener, is_for_peers, !bound.has_plain));
            (bound.has_tls, bound.has_plain)
        };
        let peers = Vec::from_iter(peers.into_iter().map(|bound| lend(bound, true)));
        let clients = Vec::from_iter(clients.into_iter().map(|(traffic, bound)| (traffic, lend(bound, false))));
        let metrics = Vec::from_iter(metrics.into_iter().map(|bound| lend(bound, false)));
        let reconciler = Box::pin(start_member(&rt, &config, carrier, &lent)).await?;
        let member = reconciler.member().clone();
        let mut lent = lent.into_iter().map(LentListener::take_back);
        let mut back =
            |(has_tls, has_plain)| BoundListener { listener: lent.next().expect("lent"), has_tls, has_plain };
        let peers = Vec::from_iter(peers.into_iter().map(&mut back));
        let clients = Vec::from_iter(clients.into_iter().map(|(traffic, kinds)| (traffic, back(kinds))));
        let metrics = Vec::from_iter(metrics.into_iter().map(back));
        if let Some(traces) = &config.traces {
            tracing::info!(address = traces.address, sampling_rate = traces.rate, "distributed tracing setup enabled");
            config.api.tracer = Some(Tracer::start(&rt, traces.clone()));
        }
        config.api.registries.push(tls.watch_certificates());
        let handlers = Api::new(
            rt.clone(),
            member.clone(),
            ApiOptions { reconciler: Some(Arc::new(reconciler.clone())), ..config.api.clone() },
        );
        let api = ApiService::new(Arc::clone(&handlers));
        let [client_limit, peer_limit, metrics_limit] = ConnectionLimit::sharing(free_descriptors());

        let (peer_port, mut others) = (PeerPort::new(api.clone(), member.clone()), Serving::default());
        for BoundListener { listener, .. } in peers {
            tracing::info!(address = %listener.local_address(), "serving peer traffic");
            let (listener, grace) = (peer_limit.apply(listener), config.connections.grace);
            let limits = config.member.peer_limits;
            others.spawn(&rt, |stop| {
                serve_peers(rt.clone(), listener, peer_port.clone(), stop, grace, (limits.read, limits.write))
            });
        }
        tls.log_clients();
        // Metrics are served even before the cluster works: operators need them to find out why it does not.
        for BoundListener { listener, .. } in metrics {
            tracing::info!(address = %listener.local_address(), "serving metrics");
            let (listener, service) = (metrics_limit.apply(listener), api.for_traffic(Traffic::Metrics));
            others.spawn(&rt, |stop| serve_member(rt.clone(), listener, service, stop, config.connections.clone()));
        }
        tracing::info!(
            local_member_id = %member.id(),
            initial_advertise_peer_urls = ?config.member.advertise_peer_urls,
            listen_peer_urls = ?config.listen_peer,
            advertise_client_urls = ?config.member.advertise_client_urls,
            listen_client_urls = ?config.listen_client_urls(),
            listen_metrics_urls = ?config.listen_metrics,
            "now serving peer/client/metrics"
        );
        let limited = |bound: BoundListener| BoundListener { listener: client_limit.apply(bound.listener), ..bound };
        let waiting = clients.into_iter().map(|(traffic, bound)| (traffic, limited(bound))).collect();
        Ok(Server {
            rt,
            config: Box::new(config),
            member,
            reconciler,
            handlers,
            api,
            waiting,
            clients: Serving::default(),
            others,
        })
    }
}

/// Starts the member, and responds on `listeners` while it heals itself.
async fn start_member(
    rt: &Rt,
    config: &ServerConfig,
    carrier: Option<Arc<dyn Carrier>>,
    listeners: &[LentListener],
) -> Result<Reconciler, StartError> {
    let lobby = Arc::new(Lobby::default());
    let starting = async {
        loop {
            match Reconciler::start(rt, &config.member, carrier.clone(), &lobby).await {
                Err(StartError::DataDir(DataDirError::Locked { path })) => wait_for_lock(rt, &path).await,
                started => return started,
            }
        }
    };
    select! {
        biased;
        started = starting => started,
        () = lobby::serve(rt, &lobby, listeners, config) => unreachable!("the lobby never returns"),
    }
}

async fn listen(
    rt: &Rt,
    config: &ServerConfig,
    urls: &[Url],
    tls: Option<Arc<TlsServer>>,
) -> Result<Vec<BoundListener>, StartFailure> {
    bind(rt, urls, config.listen, tls.as_ref()).await.map_err(StartFailure::Listen)
}

fn urls_of(bound: &BoundListener) -> Vec<String> {
    let address = bound.listener.local_address();
    let scheme = if matches!(address, Address::Tcp(_)) { "http" } else { "unix" };
    let kinds = [(bound.has_plain, ""), (bound.has_tls, "s")].into_iter().filter(|(is_served, _)| *is_served);
    kinds.map(|(_, secure)| format!("{scheme}{secure}://{address}")).collect()
}

/// Returns once no other process holds the lock on `path`. Also returns if the lock cannot be tested; then the next
/// start reports the error.
async fn wait_for_lock(rt: &Rt, path: &Path) {
    let begun_at = rt.mono_now();
    tracing::warn!(
        file = %path.display(),
        "the data directory is locked by another process; waiting until it has ended. If both are meant to run, give each its own \
         --data-dir"
    );
    // This only tests the lock, and releases it at once. The member then locks the directory itself, and reads the
    // directory again.
    while rt.lock_exclusive(path).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        rt.sleep(LOCK_RETRY_INTERVAL).await;
    }
    tracing::info!(took = %GoDuration::from(rt.mono_now() - begun_at), "the other process has released the data directory");
}
