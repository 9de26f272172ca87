//! Starts the server of `quorate-server` on a real machine. The program and the crate `quorate-embed` both do it here.

use std::thread;

use quorate_member::ClusterState;
use quorate_runtime::Rt;
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};
use quorate_server::discovery::Discovery;
use quorate_server::{Listening, Server, ServerConfig, StartFailure};
use quorate_types::GoDuration;

use crate::config::Config;
use crate::data_dir::{self, DataDirContent};
use crate::{descriptors, server_metrics, urls, version};

/// By default there is at most one reactor for so many bytes of the memory limit: each has buffers and a watch hub.
const REACTOR_BYTES: usize = 32 << 20;

/// Converts the data directory if that is due, and tells what it holds. The error has the failed step and the reason.
pub fn prepare_data_dir(config: &Config) -> Result<DataDirContent, (&'static str, String)> {
    convert(config).map_err(|error| ("cannot convert the data directory", error))?;
    let member = &config.server.member;
    let found = data_dir::inspect(config.data_dir(), member.wal_dir.as_deref())
        .or_else(|refused| if data_dir::is_left_to_mending(member) { Ok(DataDirContent::Member) } else { Err(refused) })
        .map_err(|refused| ("cannot use the data directory", refused.why))?;
    if found == DataDirContent::Empty && config.server.member.initial_cluster_state == ClusterState::New {
        data_dir::check_no_failed_restore(config.data_dir())
            .map_err(|refused| ("cannot use the data directory", refused.why))?;
    }
    let message = match found {
        DataDirContent::Empty => "Initialize and start etcd server",
        DataDirContent::Member | DataDirContent::Proxy => "server has already been initialized",
    };
    tracing::info!(data_dir = %config.data_dir().display(), dir_type = found.name(), "{message}");
    Ok(found)
}

/// The options of the runtime for a server.
pub fn runtime_options(config: &Config) -> RuntimeOptions {
    let limit_bytes = config.server.member.memory_limit_bytes.unwrap_or(usize::MAX);
    let reactors = config.reactors.unwrap_or_else(|| (cores() + 1).min(limit_bytes / REACTOR_BYTES).max(2));
    RuntimeOptions { reactors, source: config.connects_from }
}

/// Binds the listeners, and logs the settings.
pub async fn listen(rt: &Rt, config: &Config, found: DataDirContent) -> Result<Listening, StartFailure> {
    let mut server = config.server.clone();
    server
        .api
        .registries
        .push(server_metrics::registry(&config.gates).expect("the metrics have valid, distinct names"));
    let listening = Listening::open(rt, server).await?;
    log_start(rt, &listening.config, found);
    Ok(listening)
}

/// Starts the member.
pub async fn start(listening: Listening) -> Result<Server, StartFailure> {
    listening.start(None, descriptors::free).await
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

fn convert(config: &Config) -> Result<(), String> {
    let options = RuntimeOptions { reactors: 1, source: config.connects_from };
    let converted = TokioRuntime::try_run(options, |rt| async move {
        quorate_utl::check_platform(&rt, config.data_dir())?;
        // The conversion asks the other members, with this member's certificate.
        let prepare_tls = || config.server.prepare_tls(&rt).map(drop);
        quorate_utl::prepare_start(&rt, &config.server.member, config.converts, &prepare_tls).await
    });
    converted.map_err(|error| format!("cannot start the runtime: {error}"))?
}

/// Logs etcd's start line, with Quorate's version after etcd's.
fn log_start(rt: &Rt, config: &ServerConfig, found: DataDirContent) {
    let member = &config.member;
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
        .with("max-cpu-available", cores())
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
        .with("listen-client-urls", urls::texts(&config.listen_client_urls()))
        .with("listen-metrics-urls", urls::texts(&config.listen_metrics))
        .with("initial-cluster", cluster.join(","))
        .with("initial-cluster-state", member.initial_cluster_state.name())
        .with("initial-cluster-token", member.initial_cluster_token.as_str())
        .with("quota-backend-bytes", member.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)))
        .with(
            "memory-limit-bytes",
            member.memory_limit_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
        )
        .with("max-txn-ops", member.max_txn_ops)
        .with("max-request-bytes", member.max_request_bytes)
        .with("max-concurrent-streams", config.connections.max_concurrent_streams)
        .with("pre-vote", member.pre_vote)
        .with("fast-failover", member.fast_failover)
        .with("unsafe-no-fsync", member.unsafe_no_fsync)
        .with("discovery-token", config.discovery.as_ref().and_then(Discovery::token).unwrap_or_default())
        .with("v2-deprecation", "write-only")
        .with("max-learners", member.max_learners);
    tracing::info!(spread = ?fields, "starting an etcd server");
}

/// Any number of further fields for an event, in order; the log inserts them in the place of the field `spread`.
#[derive(Default)]
pub struct ExtraFields(Vec<(&'static str, serde_json::Value)>);

impl ExtraFields {
    /// Adds a field.
    pub fn with(mut self, name: &'static str, value: impl Into<serde_json::Value>) -> Self {
        self.0.push((name, value.into()));
        self
    }
}

/// Formats the fields as the log appends them. Even in the console format, the separators have no spaces: such
/// lines have dozens of fields and are not meant for reading.
impl std::fmt::Debug for ExtraFields {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|(name, value)| write!(f, ",{}:{value}", serde_json::Value::from(*name)))
    }
}
