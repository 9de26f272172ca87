//! Runs a member, from binding its listeners until it has stopped. `main` calls it once the configuration and the data
//! directory have passed their checks.
//!
//! 1. All listeners are bound first. So if a port is taken, the program ends before the member writes anything.
//! 2. If the flags ask for discovery, the member finds the other founders of its cluster.
//! 3. The member starts: it locks its data directory, creates or recovers its data, and starts its loops. If another
//!    process has locked the directory, the member waits, as in etcd. Usually that process is its predecessor, which is
//!    still stopping.
//! 4. Once the member is part of a working cluster, the client listeners serve, and the service manager is notified.
//!    A member that finds no quorum accepts clients earlier, but only answers the questions of operators.
//! 5. On a signal the member hands over leadership and closes the listeners. Requests in flight get a second
//!    (`STOP_GRACE` in `config.rs`). The member then flushes and closes its files, and the process dies of the signal.
//!
//! If the member fails, the exit status is 1. If it was removed from its cluster, the status is 0.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::{ApiOptions, ApiService, ServerOptions, Traffic};
use quorate_discovery::JoinError;
use quorate_member::{DataDirError, Member, StartError, StopReason};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{Rt, select, spawn};
use quorate_tls::{Port, TlsServer};
use quorate_traces::Tracer;
use quorate_types::GoDuration;

use crate::config::Config;
use crate::data_dir::DataDirContent;
use crate::descriptors::ConnectionLimits;
use crate::discovery::{self, Discovery, DiscoveryFailure};
use crate::lifecycle::{ExitReason, notify_ready};
use crate::listeners::{BoundListener, bind};
use crate::log::{ExtraFields, fatal};
use crate::memory;
use crate::proxies;
use crate::server_metrics;
use crate::signals::{self, Signal};
use crate::tls::ListenerTls;
use crate::urls;
use crate::version;

/// Time between two attempts to lock the data directory.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// If a signal comes during startup, the process ends at most this much later, whatever the member is doing. That is
/// safe: the member has acknowledged nothing yet, and it recovers from a crash at any point.
const START_CUT_OFF_AFTER: Duration = Duration::from_secs(1);

const MEMBER_FAILED: &str = "cannot start the member";

/// Runs a member until it ends.
pub async fn run(rt: Rt, config: Config, found: DataDirContent) -> ExitReason {
    let fallback = config.proxy.is_fallback.then(|| (rt.clone(), config.clone()));
    let mut signal = match signals::first() {
        Ok(signal) => signal,
        Err(error) => {
            fatal!(%error, "cannot wait for signals");
            return ExitReason::Status(1);
        }
    };
    let started = select! {
        biased;
        Ok(signal) = &mut signal => {
            tracing::info!(signal = signal.name(), "received signal while starting; shutting down");
            signal.die_after(START_CUT_OFF_AFTER);
            return ExitReason::Signal(signal);
        }
        started = RunningMember::start(rt, config, found) => started,
    };
    match started {
        Ok(running) => running.until_the_end(signal).await,
        Err(StartFailure::Removed) => {
            tell_removed();
            ExitReason::Status(0)
        }
        Err(StartFailure::Because { heading, error, advice }) => {
            fatal!(error, advice, "{heading}");
            ExitReason::Status(1)
        }
        Err(StartFailure::NotAFounder(error)) => match fallback {
            Some((rt, config)) if error == JoinError::Full => {
                tracing::warn!(fallback_type = "proxy", %error, "discovery cluster is full, falling back to proxy");
                proxies::v2::run_until(signal, rt, config).await
            }
            _ => ExitReason::Status(1),
        },
    }
}

/// Why a member did not start.
enum StartFailure {
    /// A step has failed. `heading` names the step. `error` has etcd's text, and `advice` says what to do if that text
    /// does not.
    Because { heading: &'static str, error: String, advice: Option<&'static str> },
    /// The member was removed from its cluster. The exit status is 0, so that a supervisor does not restart it.
    Removed,
    /// The discovery service does not accept the member as a founder. The log has the reason, unless a proxy takes the
    /// member's place.
    NotAFounder(JoinError),
}

impl StartFailure {
    fn of_member(error: String) -> Self {
        StartFailure::Because { heading: MEMBER_FAILED, error, advice: None }
    }

    fn of_tls(error: String) -> Self {
        let advice = "check the flags for TLS, and that the member's user can read their files";
        StartFailure::Because { heading: "cannot set up TLS", error, advice: Some(advice) }
    }

    fn of_listener(error: String) -> Self {
        let advice = "the address must belong to this machine, and be free: stop the process that has it, which may be \
                      etcd, or change the --listen-*-urls";
        StartFailure::Because { heading: "cannot listen", error, advice: Some(advice) }
    }

    fn of_discovery(error: String) -> Self {
        StartFailure::Because { heading: "discovery failed", error, advice: None }
    }
}

impl From<StartError> for StartFailure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Removed { .. } => StartFailure::Removed,
            error => StartFailure::Because { heading: MEMBER_FAILED, error: error.to_string(), advice: error.advice() },
        }
    }
}

/// Logs what etcd logs when a member was removed.
fn tell_removed() {
    tracing::warn!(error = "the member has been permanently removed from the cluster", "server error");
    tracing::warn!("data-dir used by this member must be removed");
}

/// A started member with its listeners.
struct RunningMember {
    rt: Rt,
    config: Config,
    member: Member,
    api: ApiService,
    client_listeners: Vec<(BoundListener, Traffic)>,
    limits: ConnectionLimits,
    /// `true` stops the servers for clients.
    stop_clients: watch::Sender<bool>,
    /// `true` stops the servers for peers and for metrics.
    stop_peers: watch::Sender<bool>,
    peer_servers: Vec<oneshot::Receiver<()>>,
}

impl RunningMember {
    /// Binds the listeners, starts the member, and serves its peers.
    async fn start(rt: Rt, mut config: Config, found: DataDirContent) -> Result<RunningMember, StartFailure> {
        if config.locks_memory {
            memory::lock().map_err(StartFailure::of_member)?;
        }
        if config.listen != ListenOptions::default() {
            tracing::info!(
                reuse_address = config.listen.reuse_address,
                reuse_port = config.listen.reuse_port,
                "configuring socket options"
            );
        }
        if config.api.process.profiler.is_some() {
            tracing::info!(path = "/debug/pprof", "pprof is enabled");
        }
        tracing::info!(listen_peer_urls = ?urls::texts(&config.listen_peer), "configuring peer listeners");
        let clients = [config.listen_client.as_slice(), &config.listen_http];
        let tls = ListenerTls::prepare(&rt, &config.tls, config.data_dir(), &config.listen_peer, &clients)
            .map_err(StartFailure::of_tls)?;
        let server = |port, urls: &[urls::Url]| tls.server(port, urls).map_err(StartFailure::of_tls);
        let listen = async |urls: &[urls::Url], tls: &Option<Arc<TlsServer>>| {
            bind(&rt, urls, config.listen, tls.as_ref()).await.map_err(StartFailure::of_listener)
        };
        let peer_listeners = listen(&config.listen_peer, &server(Port::Peers, &config.listen_peer)?).await?;
        tracing::info!(listen_client_urls = ?urls::texts(&config.listen_client), "configuring client listeners");
        let client_tls = server(Port::Clients, &clients.concat())?;
        let clients = listen(&config.listen_client, &client_tls).await?;
        let http = listen(&config.listen_http, &client_tls).await?;
        let metrics_listeners = listen(&config.listen_metrics, &server(Port::Metrics, &config.listen_metrics)?).await?;
        let traffic = if http.is_empty() { Traffic::Both } else { Traffic::Grpc };
        let clients = clients.into_iter().map(|listener| (listener, traffic));
        let client_listeners = clients.chain(http.into_iter().map(|listener| (listener, Traffic::Http))).collect();

        if let Some(discovery) = &config.discovery {
            discovery.look_up(&rt, &mut config.member, &tls).await.map_err(StartFailure::of_discovery)?;
        }
        log_start(&rt, &config, found);
        if let Some(discovery) = &config.discovery {
            discovery.join(&rt, &mut config.member).await.map_err(|failure| match failure {
                DiscoveryFailure::Settings(error) => StartFailure::of_discovery(error),
                DiscoveryFailure::Join(error) => {
                    if !(config.proxy.is_fallback && error == JoinError::Full) {
                        discovery::log_failure(&error, config.discovery.as_ref(), &config.member);
                    }
                    StartFailure::NotAFounder(error)
                }
            })?;
        }
        let member = loop {
            match Member::start(rt.clone(), config.member.clone()).await {
                Err(StartError::DataDir(DataDirError::Locked { path })) => wait_for_lock(&rt, &path).await,
                started => break started?,
            }
        };

        if let Some(traces) = &config.traces {
            tracing::info!(address = traces.address, sampling_rate = traces.rate, "distributed tracing setup enabled");
            config.api.tracer = Some(Tracer::start(&rt, traces.clone()));
        }
        let (stop_clients, _) = watch::channel(false);
        let (stop_peers, _) = watch::channel(false);
        config.api.registries.push(tls.watch_certificates());
        let api =
            quorate_api::service(rt.clone(), member.clone(), api_options(&config).map_err(StartFailure::of_member)?);
        let peer_port = quorate_api::PeerPort::new(api.clone(), member.clone());
        let mut peer_servers = Vec::new();
        let limits = ConnectionLimits::of_this_process();
        for BoundListener { listener, .. } in peer_listeners {
            let listener = limits.peers.apply(listener);
            tracing::info!(address = %listener.local_address(), "serving peer traffic");
            let (service, stop) = (peer_port.clone(), stop_peers.subscribe());
            let serving = quorate_api::serve_peers(
                rt.clone(),
                listener,
                service,
                stop,
                config.server.grace,
                config.member.peer_limits,
            );
            peer_servers.push(spawn::spawn_with_result(&*rt, serving));
        }
        tls.log_clients();
        for BoundListener { listener, .. } in metrics_listeners {
            tracing::info!(address = %listener.local_address(), "serving metrics");
            // Metrics are served even before the cluster works: operators need them to find out why it does not.
            let (service, stop) = (api.for_traffic(Traffic::Metrics), stop_peers.subscribe());
            let listener = limits.metrics.apply(listener);
            let serving = quorate_api::serve_member(rt.clone(), listener, service, stop, config.server.clone());
            peer_servers.push(spawn::spawn_with_result(&*rt, serving));
        }
        tracing::info!(
            local_member_id = %member.id(),
            initial_advertise_peer_urls = ?config.member.advertise_peer_urls,
            listen_peer_urls = ?urls::texts(&config.listen_peer),
            advertise_client_urls = ?config.member.advertise_client_urls,
            listen_client_urls = ?urls::texts(&config.listen_client),
            listen_metrics_urls = ?urls::texts(&config.listen_metrics),
            "now serving peer/client/metrics"
        );
        Ok(RunningMember { rt, config, member, api, client_listeners, limits, stop_clients, stop_peers, peer_servers })
    }

    async fn until_the_end(mut self, mut signal: oneshot::Receiver<Signal>) -> ExitReason {
        let (mut client_servers, member) = (Vec::new(), self.member.clone());
        let listeners = std::mem::take(&mut self.client_listeners);
        let described: Vec<ClientPort> = listeners.iter().map(ClientPort::of).collect();
        let starting = async {
            member.ready_or_without_quorum().await;
            if !member.is_stopping() {
                client_servers = self.serve_clients(listeners);
            }
            member.ready().await;
        };
        let early = select! {
            biased;
            signal = &mut signal => Some(signal.ok()),
            () = member.stopping() => Some(None),
            () = starting => None,
        };
        let signal = match early {
            Some(signal) => signal,
            None => {
                self.api.warn_if_v2_is_open();
                described.iter().for_each(ClientPort::log_ready);
                notify_ready();
                let (member, api, stop_clients) = (&self.member, &self.api, &self.stop_clients);
                let draining = async {
                    // A removed member serves its peers for a moment more, but its clients should connect to other
                    // members at once.
                    member.leaving().await;
                    api.drain();
                    stop_clients.send_replace(true);
                    std::future::pending::<()>().await;
                };
                select! {
                    biased;
                    signal = &mut signal => signal.ok(),
                    () = member.stopping() => None,
                    () = draining => None,
                }
            }
        };
        if let Some(signal) = signal {
            tracing::info!(signal = signal.name(), "received signal; shutting down");
        }
        self.stop(client_servers, signal).await
    }

    /// Starts a server on each client listener.
    fn serve_clients(&self, listeners: Vec<(BoundListener, Traffic)>) -> Vec<oneshot::Receiver<()>> {
        let mut servers = Vec::new();
        for (BoundListener { listener, .. }, traffic) in listeners {
            if !self.member.is_ready() {
                tracing::warn!(
                    address = %listener.local_address(),
                    "no leader since the start: answering requests for status, members, health and metrics; others wait"
                );
            }
            let options: ServerOptions = self.config.server.clone();
            let (stop, service) = (self.stop_clients.subscribe(), self.api.for_traffic(traffic).holding_until_ready());
            let listener = self.limits.clients.apply(listener);
            let serving = quorate_api::serve_member(self.rt.clone(), listener, service, stop, options);
            servers.push(spawn::spawn_with_result(&*self.rt, serving));
        }
        servers
    }

    /// Stops the servers for clients, then the member, then the servers for peers.
    async fn stop(self, client_servers: Vec<oneshot::Receiver<()>>, signal: Option<Signal>) -> ExitReason {
        let (name, data_dir) = (&self.config.member.name, self.config.member.data_dir.display().to_string());
        let log = |message: &'static str| {
            tracing::info!(
                name,
                data_dir = data_dir,
                advertise_peer_urls = ?self.config.member.advertise_peer_urls,
                advertise_client_urls = ?self.config.member.advertise_client_urls,
                "{message}"
            );
        };
        log("closing etcd server");
        if signal.is_some() {
            // Clients are still served here. Their requests go to the new leader through this member.
            self.member.transfer_leadership().await;
        }
        self.api.drain();
        self.stop_clients.send_replace(true);
        for server in client_servers {
            // An error means that the server panicked, and that is logged already.
            let _ = server.await;
        }
        self.member.stop();
        let reason = self.member.stopped().await;
        self.stop_peers.send_replace(true);
        for server in self.peer_servers {
            let _ = server.await;
        }
        if let Some(tracer) = &self.config.api.tracer {
            tracer.flush().await;
        }
        log("closed etcd server");
        match (reason, signal) {
            (StopReason::Failed(error), _) => {
                fatal!(error, "the member cannot go on");
                ExitReason::Status(1)
            }
            (StopReason::Removed, _) => {
                tell_removed();
                ExitReason::Status(0)
            }
            (StopReason::Asked, Some(signal)) => ExitReason::Signal(signal),
            (StopReason::Asked, None) => ExitReason::Status(0),
        }
    }
}

/// What the log says about a listener for clients.
struct ClientPort {
    traffic: &'static str,
    address: Address,
    has_plain: bool,
    has_tls: bool,
}

impl ClientPort {
    fn of((bound, traffic): &(BoundListener, Traffic)) -> Self {
        let address = bound.listener.local_address();
        Self { traffic: traffic.name(), address, has_plain: bound.has_plain, has_tls: bound.has_tls }
    }

    fn log_ready(&self) {
        let (traffic, address) = (self.traffic, &self.address);
        tracing::info!("ready to serve client requests");
        if self.has_plain {
            tracing::info!(traffic, %address, "serving client traffic insecurely; this is strongly discouraged!");
        }
        if self.has_tls {
            tracing::info!(traffic, %address, "serving client traffic securely");
        }
    }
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

/// Adds this program's metrics to the options of the API.
fn api_options(config: &Config) -> Result<ApiOptions, String> {
    let registry = server_metrics::registry(&config.gates);
    let registry = registry.map_err(|error| format!("cannot create the metrics of this process: {error}"))?;
    let mut options = config.api.clone();
    options.registries.push(registry);
    Ok(options)
}

/// Logs etcd's start line, with Quorate's version after etcd's.
fn log_start(rt: &Rt, config: &Config, found: DataDirContent) {
    let member = &config.member;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let path = |path: &std::path::Path| path.display().to_string();
    let wal_dir = member.wal_dir.as_deref().map(path).unwrap_or_default();
    let cluster: Vec<String> = member
        .initial_cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    let fields = ExtraFields::default()
        .with("etcd-version", version::ETCD_VERSION)
        .with("quorate-version", version::QUORATE_VERSION)
        .with("git-sha", version::GIT_SHA)
        .with("go-version", version::GO_VERSION)
        .with("go-os", version::OS)
        .with("go-arch", version::ARCH)
        .with("max-cpu-set", rt.reactor_count())
        .with("max-cpu-available", cores)
        .with("member-initialized", found == DataDirContent::Member)
        .with("name", member.name.as_str())
        .with("data-dir", path(&member.data_dir))
        .with("wal-dir", wal_dir.as_str())
        .with("wal-dir-dedicated", wal_dir.as_str())
        .with("member-dir", path(&member.member_dir()))
        .with("force-new-cluster", member.force_new_cluster)
        .with("heartbeat-interval", GoDuration::from_millis(member.heartbeat_ms).to_string())
        .with("election-timeout", GoDuration::from_millis(member.election_ms).to_string())
        .with("initial-election-tick-advance", true)
        .with("snapshot-count", member.snapshot_count)
        .with("snapshot-catchup-entries", member.snapshot_catchup_entries)
        .with("initial-advertise-peer-urls", member.advertise_peer_urls.clone())
        .with("listen-peer-urls", urls::texts(&config.listen_peer))
        .with("advertise-client-urls", member.advertise_client_urls.clone())
        .with("listen-client-urls", urls::texts(&config.listen_client))
        .with("listen-metrics-urls", urls::texts(&config.listen_metrics))
        .with("initial-cluster", cluster.join(","))
        .with("initial-cluster-state", member.initial_cluster_state.name())
        .with("initial-cluster-token", member.initial_cluster_token.as_str())
        .with("quota-backend-bytes", member.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)))
        .with("max-txn-ops", member.max_txn_ops)
        .with("max-request-bytes", member.max_request_bytes)
        .with("max-concurrent-streams", config.server.max_concurrent_streams)
        .with("pre-vote", member.pre_vote)
        .with("unsafe-no-fsync", member.unsafe_no_fsync)
        .with("discovery-token", config.discovery.as_ref().and_then(Discovery::token).unwrap_or_default())
        .with("v2-deprecation", "write-only")
        .with("max-learners", member.max_learners);
    tracing::info!(spread = ?fields, "starting an etcd server");
}
