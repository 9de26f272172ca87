//! Turns the settings into the configuration of a member and its listeners.
//!
//! First come etcd's checks, in etcd's order and with etcd's texts. Then each setting that has no effect here gets a
//! warning.

pub mod desired;
mod discovery;
mod features;
mod prefix_limits;
pub mod proxy;
mod secret_file;
mod tls;

use std::net::IpAddr;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_api::{ApiOptions, Traffic};
use quorate_archive::{ArchiveSettings, Location};
use quorate_http_server::pages::access::Access;
use quorate_http_server::server::ServerOptions;
use quorate_jwt::{TokenKind, token_kind};
use quorate_lifecycle::tls::TlsConfig;
use quorate_lifecycle::{STOP_GRACE, ServerConfig};
use quorate_member::{AutoRepair, ClusterState, MemberConfig, REQUEST_BYTES_MAX, REVISION_INTERVAL};
use quorate_raft::transport::{PEER_LIMIT_MIN, PeerLimits};
use quorate_runtime::net::ListenOptions;
use quorate_traces::{RATE_MAX, TraceOptions};
use quorate_types::{AutoCompaction, GoDuration, Quoted, Url, io_error_text};

use self::proxy::ProxyConfig;
use crate::flags::table::{self, Support};
use crate::flags::value::FeatureGate;
use crate::flags::{Origin, Settings};
use crate::urls;

const DEFAULT_NAME: &str = "default";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";

/// Longest election timeout; etcd refuses longer ones as useless (etcd `server/embed/config.go`).
const ELECTION_MS_MAX: u64 = 50_000;
/// Clients see how the events of a catch-up are grouped into responses. Up to this size they are grouped as by etcd.
const CATCH_UP_BYTES: usize = 16 << 20;
/// A lower `--memory-limit-bytes` was meant in another unit.
const MEMORY_LIMIT_BYTES_MIN: i64 = 32 << 20;
/// Each reactor is a thread, and has descriptors of its own.
const REACTORS_MAX: u64 = 1024;
/// etcd's default quota of the database.
const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;
/// Quotas above this get etcd's warning.
const QUOTA_BYTES_ADVISED: i64 = 8 * 1024 * 1024 * 1024;
/// Request limits above this get etcd's warning.
const REQUEST_BYTES_ADVISED: u64 = 10 * 1024 * 1024;
/// etcd's default and minimum of the time between progress notices of an idle watch.
const WATCH_PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(10 * 60);
const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// etcd's default of the time after which a request is logged as slow.
const SLOW_AFTER_DEFAULT: Duration = Duration::from_millis(300);

/// Feature gate: a member compares its data with the other members when it starts.
const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
const LEASE_CHECKPOINT: &str = "LeaseCheckpoint";
/// Feature gate: checkpoints of leases are stored. Here, as in etcd 3.7, they always are.
const LEASE_CHECKPOINT_PERSIST: &str = "LeaseCheckpointPersist";
/// Time between two checkpoints of a lease (etcd `server/lease/lessor.go`).
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// With a lower `--snapshot-count`, a quiet member flushes as often as a busy one.
const QUIET_SNAPSHOT_COUNT_MIN: u64 = 10_000;
/// Feature gate: the renewal of a lease takes effect without waiting until earlier entries are applied.
const FAST_LEASE_KEEP_ALIVE: &str = "FastLeaseKeepAlive";
/// Feature gate: leases can be revoked even while other requests are refused because too many entries wait to be
/// applied.
const PRIORITY_REQUEST: &str = "PriorityRequest";
/// Feature gate: connections to peers are made from the address that this member advertises.
const SET_MEMBER_LOCAL_ADDR: &str = "SetMemberLocalAddr";
/// Feature gate: gRPC's health service reports "not serving" while the database is defragmented.
const STOP_GRPC_SERVICE_ON_DEFRAG: &str = "StopGRPCServiceOnDefrag";
/// Feature gate: members compare the hashes of their compactions.
const COMPACT_HASH_CHECK: &str = "CompactHashCheck";

/// etcd's error text for a missing `--advertise-client-urls`. `main` logs an extra line for this error.
pub const ADVERTISE_REQUIRED: &str = "--advertise-client-urls is required when --listen-client-urls is set explicitly";

/// The configuration of the process.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member, its listeners and its API.
    pub server: ServerConfig,
    /// The local address for connections to peers; `None` lets the kernel choose.
    pub connects_from: Option<IpAddr>,
    /// The number of reactors; `None` lets the machine decide.
    pub reactors: Option<usize>,
    /// Whether to keep the process's memory from being swapped out.
    pub locks_memory: bool,
    /// Every feature gate, and whether it is on.
    pub gates: Vec<(FeatureGate, bool)>,
    /// Whether to serve profiles of the process.
    pub has_profiles: bool,
    /// Whether to convert a data directory of etcd at the start.
    pub converts: bool,
    /// The proxy for plain HTTP, which may run in place of the member.
    pub proxy: ProxyConfig,
}

/// Reads `--auto-compaction-*`. A plain number counts hours (mode `periodic`) or revisions (mode `revision`). A value
/// with a unit is a duration. In the mode `revision` its nanoseconds count as revisions, as in etcd.
fn auto_compaction(settings: &Settings) -> Result<Option<AutoCompaction>, String> {
    const HOUR_NANOS: i64 = 3_600_000_000_000;
    let by_age = settings.text("auto-compaction-mode") == "periodic";
    let retention = match settings.text("auto-compaction-retention") {
        "" => "0",
        given => given,
    };
    let kept = match retention.parse::<i64>() {
        Ok(hours) if hours >= 0 && by_age => {
            hours.checked_mul(HOUR_NANOS).ok_or("--auto-compaction-retention is too long")?
        }
        Ok(revisions) if revisions >= 0 => revisions,
        _ => GoDuration::parse(retention).map_err(|error| format!("error parsing CompactionRetention: {error}"))?.nanos,
    };
    match u64::try_from(kept) {
        Err(_negative) => Err(format!("--auto-compaction-retention must be >=0 (set to {retention})")),
        Ok(0) => Ok(None),
        Ok(nanos) if by_age => Ok(Some(AutoCompaction::Periodic(Duration::from_nanos(nanos)))),
        Ok(_) => Ok(Some(AutoCompaction::Revision { kept, interval: REVISION_INTERVAL })),
    }
}

/// Reads `--archive` and `--archive-*`.
fn archive(settings: &Settings) -> Result<Option<ArchiveSettings>, String> {
    const BACKLOG_BYTES_MIN: u64 = 64 << 10;
    let location = match settings.text("archive") {
        "" => return Ok(None),
        given => Location::parse(given, &|name| std::env::var(name).ok()).map_err(|why| format!("--archive: {why}"))?,
    };
    let time = |name: &str| {
        let given = settings.duration(name);
        let is_enough = |time: &Duration| *time >= Duration::from_millis(10);
        given.positive().filter(is_enough).ok_or_else(|| format!("--{name} must be at least 10ms (set to {given})"))
    };
    let backlog_bytes = settings.uint("archive-backlog-bytes");
    if backlog_bytes < BACKLOG_BYTES_MIN {
        return Err(format!("--archive-backlog-bytes must be at least {BACKLOG_BYTES_MIN} (set to {backlog_bytes})"));
    }
    // A script's variable may be unset, or its `age-keygen` may have failed.
    if settings.is_given("archive-recipients") && settings.text("archive-recipients").is_empty() {
        return Err(
            "--archive-recipients is empty: give a public key, or leave it out for an archive in plain text".to_owned()
        );
    }
    Ok(Some(ArchiveSettings {
        location,
        interval: time("archive-interval")?,
        snapshot_interval: time("archive-snapshot-interval")?,
        retention: time("archive-retention")?,
        backlog_bytes: usize::try_from(backlog_bytes).unwrap_or(usize::MAX),
        recipients: settings.text("archive-recipients").to_owned(),
    }))
}

/// Checks the settings and builds the configuration. Warnings go to the log. `default_host` returns the address by
/// which other machines reach this one.
pub fn build(settings: &Settings, default_host: impl Fn() -> Result<IpAddr, String>) -> Result<Config, String> {
    settings.warn_of_old_names();
    let tls = check(settings)?;
    features::check(settings)?;
    warn_no_effect(settings);

    let name = settings.text("name").to_owned();
    let (advertise_peer, advertise_client) = advertised(settings, default_host);
    let discovery = discovery::read(settings);
    let initial_cluster = match settings.text("initial-cluster") {
        // Discovery will find the others.
        _ if discovery.is_some() => vec![(name.clone(), urls::texts(&advertise_peer))],
        // With `--name` but without `--initial-cluster`, the default initial member has the given name.
        cluster if name != DEFAULT_NAME && cluster == default_cluster() => {
            vec![(name.clone(), urls::texts(&advertise_peer))]
        }
        cluster => Url::parse_cluster(cluster).map_err(|error| format!("error setting up initial cluster: {error}"))?,
    };
    let data_dir = match settings.text("data-dir") {
        "" => {
            let default = PathBuf::from(format!("{name}.etcd"));
            tracing::warn!(data_dir = %default.display(), "'data-dir' was empty; using default");
            default
        }
        given => PathBuf::from(given),
    };
    let mut member = MemberConfig::single(&name, &data_dir, DEFAULT_PEER_URL, DEFAULT_CLIENT_URL);
    member.wal_dir = Some(settings.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    member.initial_cluster = initial_cluster;
    member.initial_cluster_state = match settings.text("initial-cluster-state") {
        "existing" => ClusterState::Existing,
        _ => ClusterState::New,
    };
    settings.text("initial-cluster-token").clone_into(&mut member.initial_cluster_token);
    member.force_new_cluster = settings.bool("force-new-cluster");
    member.bump_revision = settings.is_given("bump-revision").then(|| settings.uint("bump-revision"));
    member.auto_join = settings.bool("auto-join");
    settings.text("auto-join-instance").clone_into(&mut member.auto_join_instance);
    member.desired = desired::source(settings)?;
    member.peer_secret = secret_file::peer_secret(settings.text("peer-secret-file"))?;
    member.has_verified_peers = !tls.peers.settings.trusted_ca_file.is_empty()
        && !tls.peers.settings.is_empty()
        && settings.urls("listen-peer-urls").iter().all(|url| url.scheme().is_secure());
    member.prefix_rules = prefix_limits::source(settings.text("prefix-limits-file"))?;
    member.is_standby = settings.bool("standby");
    member.auto_promote = if settings.is_given("auto-promote") {
        settings.bool("auto-promote")
    } else {
        member.auto_join && !member.is_standby
    };
    if member.is_standby && member.auto_promote {
        return Err("--standby stays a learner, and --auto-promote would make it a voter: leave one of them out".into());
    }
    if member.is_standby && member.initial_cluster_state == ClusterState::New {
        return Err("--standby joins a running cluster as a learner: set --initial-cluster-state=existing".into());
    }
    let priority = settings.int("leader-priority");
    member.leader_priority = i32::try_from(priority)
        .ok()
        .filter(|priority| (-1000..=1000).contains(priority))
        .ok_or_else(|| format!("--leader-priority must be between -1000 and 1000 (set to {priority})"))?;
    let is_named = |repair: &AutoRepair| repair.name() == settings.text("auto-repair");
    member.auto_repair = AutoRepair::ALL.into_iter().find(is_named).unwrap_or(member.auto_repair);
    member.scrub_interval = settings.duration("scrub-interval").positive();
    if member.auto_join && discovery.as_ref().is_some_and(|discovery| discovery.token().is_some()) {
        return Err("--auto-join needs --initial-cluster or --discovery-srv: a discovery token serves only once".into());
    }
    member.strict_reconfig_check = settings.bool("strict-reconfig-check");
    member.advertise_peer_urls = urls::texts(&advertise_peer);
    member.advertise_client_urls = urls::texts(&advertise_client);
    member.heartbeat_ms = settings.uint("heartbeat-interval");
    member.election_ms = settings.uint("election-timeout");
    member.election_ms_is_set = settings.is_given("election-timeout");
    member.fast_failover = settings.bool("fast-failover");
    member.pre_vote = settings.bool("pre-vote");
    member.snapshot_count = settings.uint("snapshot-count");
    member.snapshot_catchup_entries = settings.uint("snapshot-catchup-entries");
    member.quota_bytes = quota(settings.int("quota-backend-bytes"));
    member.max_request_bytes = request_bytes(settings.uint("max-request-bytes"));
    member.watch_limits.response_bytes_max = CATCH_UP_BYTES;
    member.archive = archive(settings)?;
    if let Some(limit_bytes) = memory_limit(settings.int("memory-limit-bytes"))? {
        let given_archive = member.archive.take_if(|_| settings.is_given("archive-backlog-bytes"));
        member.fit_into_memory(limit_bytes);
        member.archive = member.archive.or(given_archive);
    }
    if settings.is_given("max-inflight-bytes") {
        member.inflight_bytes_max = match settings.uint("max-inflight-bytes") {
            0 => usize::MAX,
            bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
        };
    }
    member.max_txn_ops = usize::try_from(settings.uint("max-txn-ops")).unwrap_or(usize::MAX);
    member.max_learners = usize::try_from(settings.int("max-learners")).unwrap_or(0);
    member.initial_corrupt_check = settings.gate(INITIAL_CORRUPT_CHECK);
    member.corrupt_check_time = settings.duration("corrupt-check-time").positive();
    if settings.gate(COMPACT_HASH_CHECK) {
        member.compact_hash_check_time = settings.duration("compact-hash-check-time").positive();
    }
    member.auto_compaction = auto_compaction(settings)?;
    member.compacts_when_full = settings.bool("auto-compaction-when-full");
    member.lease_checkpoint_interval = settings.gate(LEASE_CHECKPOINT).then_some(LEASE_CHECKPOINT_INTERVAL);
    member.renewals_count_at_once = settings.gate(FAST_LEASE_KEEP_ALIVE);
    member.revocations_go_first = settings.gate(PRIORITY_REQUEST);
    let peer_limit = |name| peer_limit(settings, name);
    member.peer_limits = PeerLimits { read: peer_limit("raft-read-timeout"), write: peer_limit("raft-write-timeout") };
    member.unsafe_no_fsync = settings.bool("unsafe-no-fsync");
    // A snapshot record needs a flush, and a quiet member would let this many entries gather.
    if member.snapshot_count < QUIET_SNAPSHOT_COUNT_MIN {
        member.quiet_flush_interval = member.flush_interval;
    }
    if let Some(interval) = settings.duration("backend-batch-interval").positive() {
        (member.flush_interval, member.quiet_flush_interval) = (interval, interval);
    }
    if let Some(rows) = usize::try_from(settings.int("compaction-batch-limit")).ok().filter(|rows| *rows > 0) {
        member.compaction_batch_rows = rows;
    }
    member.batch_delay_max = settings.duration("max-write-batch-delay").positive().unwrap_or_default();
    if let Some(pause) = settings.duration("compaction-sleep-interval").positive() {
        member.compaction_interval = pause;
    }
    let threshold_mib = settings.uint("bootstrap-defrag-threshold-megabytes");
    member.bootstrap_defrag_threshold_bytes = (threshold_mib > 0).then(|| threshold_mib.saturating_mul(1 << 20));
    if let Some(limit) = settings.duration("warning-apply-duration").positive() {
        member.warning_apply_duration = limit;
    }
    member.bcrypt_cost = bcrypt_cost(settings.uint("bcrypt-cost"));
    if let Some(ttl_secs) = NonZero::new(settings.uint("auth-token-ttl")) {
        member.tokens = TokenKind::Simple { ttl: Duration::from_secs(ttl_secs.get()) };
    }
    let read = |path: &str| std::fs::read(path).map_err(|error| io_error_text(&error));
    member.tokens = token_kind(settings.text("auth-token"), member.tokens, &read)?;
    let connections = server_options(settings);
    let listen_clients = match (settings.urls("listen-client-urls"), settings.urls("listen-client-http-urls")) {
        (both, []) => vec![(Traffic::Both, both.to_vec())],
        (grpc, http) => vec![(Traffic::Grpc, grpc.to_vec()), (Traffic::Http, http.to_vec())],
    };
    let server = ServerConfig {
        member,
        listen_peer: settings.urls("listen-peer-urls").to_vec(),
        listen_clients,
        listen_metrics: settings.urls("listen-metrics-urls").to_vec(),
        tls,
        discovery,
        listen: ListenOptions {
            reuse_port: settings.bool("socket-reuse-port"),
            reuse_address: settings.bool("socket-reuse-address"),
        },
        traces: traces(settings)?,
        api: ApiOptions {
            watch_progress_interval: watch_progress_interval(settings),
            has_gateway: settings.bool("enable-grpc-gateway"),
            has_v2: settings.bool("enable-v2"),
            v2_allows_anonymous: settings.bool("v2-allow-anonymous"),
            gateway_streams_max: connections.max_concurrent_streams,
            access: Access {
                origins: settings.words("cors").to_vec(),
                hosts: settings.words("host-whitelist").to_vec(),
                ..Access::default()
            },
            has_certificate_users: settings.bool("client-cert-auth"),
            slow_after: slow_after(settings),
            has_latencies: settings.text("metrics") == "extensive",
            has_recent_calls: settings.text("log-level") == "debug",
            unwell_in_defragmentation: settings.gate(STOP_GRPC_SERVICE_ON_DEFRAG),
            ..ApiOptions::default()
        },
        connections,
    };
    Ok(Config {
        server,
        connects_from: settings.gate(SET_MEMBER_LOCAL_ADDR).then(|| local_address(&advertise_peer)).flatten(),
        reactors: reactors(settings.uint("reactors"))?,
        locks_memory: settings.bool("memory-mlock"),
        gates: settings.all_gates().collect(),
        // etcd also serves profiles if the log level is `debug`.
        has_profiles: settings.bool("enable-pprof") || settings.text("log-level") == "debug",
        converts: settings.bool("convert"),
        proxy: ProxyConfig::read(settings),
    })
}

/// Reads `--memory-limit-bytes`.
fn memory_limit(given: i64) -> Result<Option<usize>, String> {
    let bytes = match given {
        0 => crate::cgroup::memory_limit_bytes(),
        -1 => None,
        MEMORY_LIMIT_BYTES_MIN.. => Some(given.unsigned_abs()),
        _ => {
            return Err(format!(
                "--memory-limit-bytes={given} is too low: give at least {MEMORY_LIMIT_BYTES_MIN} bytes, 0 for the limit of \
                 the cgroup, or -1 for no limit"
            ));
        }
    };
    Ok(bytes.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX)))
}

/// Reads `--reactors`.
fn reactors(given: u64) -> Result<Option<usize>, String> {
    match given {
        0 => Ok(None),
        1..=REACTORS_MAX => Ok(Some(given as usize)),
        _ => Err(format!("--reactors={given} is too high: give at most {REACTORS_MAX}")),
    }
}

/// Reads the flags for traces. The error has etcd's text, with its spelling.
fn traces(settings: &Settings) -> Result<Option<TraceOptions>, String> {
    if !settings.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    let invalid =
        |rule: &str| format!("distributed tracing configurition is not valid: (tracing sampling rate must be {rule})");
    let rate = match settings.int("distributed-tracing-sampling-rate") {
        ..0 => return Err(invalid("positive")),
        rate => u32::try_from(rate).ok().filter(|rate| *rate <= RATE_MAX),
    };
    Ok(Some(TraceOptions {
        address: settings.text("distributed-tracing-address").to_owned(),
        service_name: settings.text("distributed-tracing-service-name").to_owned(),
        instance_id: settings.text("distributed-tracing-instance-id").to_owned(),
        rate: rate.ok_or_else(|| invalid(&format!("less than {RATE_MAX}")))?,
    }))
}

/// bcrypt's cost for new passwords. As in etcd, an invalid cost is replaced by the default.
fn bcrypt_cost(given: u64) -> u32 {
    const DEFAULT: u32 = 10;
    match u32::try_from(given) {
        Ok(cost @ 4..=31) => cost,
        _ => {
            tracing::warn!(
                min_cost = 4,
                max_cost = 31,
                default_cost = DEFAULT,
                given_cost = given,
                "use default bcrypt cost instead of the invalid given cost"
            );
            DEFAULT
        }
    }
}

fn default_cluster() -> String {
    format!("{DEFAULT_NAME}={DEFAULT_PEER_URL}")
}

/// Makes etcd's checks, in etcd's order (etcd `server/embed/config.go`, `Validate`). Returns the settings of TLS, which
/// are read along the way.
fn check(settings: &Settings) -> Result<TlsConfig, String> {
    urls::check_bind(settings.urls("listen-peer-urls"))?;
    urls::check_bind(settings.urls("listen-client-urls"))?;
    urls::check_bind(settings.urls("listen-client-http-urls"))?;
    urls::check_bind(settings.urls("listen-metrics-urls"))?;
    let advertise_peer = settings.urls("initial-advertise-peer-urls");
    urls::check_advertised(advertise_peer).map_err(|why| {
        let given = urls::texts(advertise_peer).join(",");
        format!("--initial-advertise-peer-urls {} must be \"host:port\" ({why})", Quoted(&given))
    })?;
    let advertise_client = settings.urls("advertise-client-urls");
    urls::check_advertised(advertise_client).map_err(|why| {
        let given = urls::texts(advertise_client).join(",");
        let forms = "\"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"";
        format!("--advertise-client-urls {} must be in the format {forms} ({why})", Quoted(&given))
    })?;

    let endpoints = settings.words("discovery-endpoints");
    let (srv, srv_name) = (settings.text("discovery-srv"), settings.text("discovery-srv-name"));
    let url = settings.text("discovery");
    // With discovery, the default of `--initial-cluster` does not count.
    let discovers = !srv.is_empty() || !srv_name.is_empty() || !endpoints.is_empty() || !url.is_empty();
    let has_cluster =
        !settings.text("initial-cluster").is_empty() && (settings.is_given("initial-cluster") || !discovers);
    let ways = [has_cluster, !srv.is_empty(), !endpoints.is_empty(), !url.is_empty()];
    if ways.into_iter().filter(|way| *way).count() > 1 {
        // etcd up to 3.5 has the flag `discovery`, and later releases have `discovery-endpoints`.
        let flag = if url.is_empty() { "discovery-endpoints" } else { "discovery" };
        return Err(format!(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"{flag}\" or \"discovery-srv\""
        ));
    }
    if settings.text("discovery-token").is_empty() != endpoints.is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".into());
    }
    if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints".into());
    }

    let (heartbeat_ms, election_ms) = (settings.uint("heartbeat-interval"), settings.uint("election-timeout"));
    if heartbeat_ms == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".into());
    }
    if election_ms == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".into());
    }
    if heartbeat_ms.saturating_mul(5) > election_ms {
        return Err(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        ));
    }
    if election_ms > ELECTION_MS_MAX {
        return Err(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        ));
    }
    // etcd does not make this check for a configuration file, which keeps the default of `advertise-client-urls`.
    let from_file = settings.origin("listen-client-urls") == Origin::File;
    // A proxy advertises nothing.
    let is_proxy = settings.text("proxy") != "off";
    if settings.is_given("listen-client-urls") && !settings.is_given("advertise-client-urls") && !from_file && !is_proxy
    {
        return Err(ADVERTISE_REQUIRED.into());
    }
    match settings.text("auto-compaction-mode") {
        "periodic" | "revision" => {}
        "" => return Err("undefined auto-compaction-mode".into()),
        other => return Err(format!("unknown auto-compaction-mode {}", Quoted(other))),
    }
    auto_compaction(settings)?;
    traces(settings)?;
    if settings.gate(LEASE_CHECKPOINT_PERSIST) && !settings.gate(LEASE_CHECKPOINT) {
        return Err(format!(
            "enabling feature gate {LEASE_CHECKPOINT_PERSIST} requires enabling feature gate {LEASE_CHECKPOINT}"
        ));
    }
    let hash_check = settings.duration("compact-hash-check-time");
    if hash_check.positive().is_none() {
        return Err(format!("--compact-hash-check-time must be >0 (set to {hash_check})"));
    }
    if settings.text("name") == DEFAULT_NAME {
        tracing::warn!(
            name = DEFAULT_NAME,
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might run into issue \
             when multiple members have the same default name"
        );
    }
    let tls = tls::read(settings)?;
    let client = settings.urls("listen-client-urls");
    // The path of a TCP URL is empty.
    let is_for_clients = |http: &Url| client.iter().any(|url| url.socket_path() == http.socket_path());
    if let Some(both) = settings.urls("listen-client-http-urls").iter().find(|url| is_for_clients(url)) {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {both}"
        ));
    }
    tls::check_listeners(&tls, settings)?;
    tls::check_in_force(settings)?;
    Ok(tls)
}

/// Logs a warning for each setting that has no effect here, with the reason.
fn warn_no_effect(settings: &Settings) {
    for flag in table::all() {
        match flag.support {
            Support::NoEffect(why) if settings.differs(flag) => {
                tracing::warn!(flag_name = flag.name, reason = why, "flag has no effect in this version");
            }
            Support::Dropped if settings.is_given(flag.name) => {
                tracing::warn!(flag_name = flag.name, "flag is no longer supported - ignoring");
            }
            _ => {}
        }
    }
    if settings.is_given("max-snapshots") {
        tracing::warn!("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8");
    }
    if !settings.gate(table::UNUSED_GATE) {
        let reason = "transactions have no buffer to share";
        tracing::warn!(feature_gate = table::UNUSED_GATE, reason, "feature gate has no effect in this version");
    }
    if settings.bool("unsafe-no-fsync") {
        tracing::warn!("--unsafe-no-fsync is set: a crash of this machine loses acknowledged writes");
    }
}

/// Determines the advertised URLs for peers and for clients. If a listener has the address 0.0.0.0 and the advertised
/// URL is the default, this machine's own address is advertised instead.
fn advertised(settings: &Settings, default_host: impl Fn() -> Result<IpAddr, String>) -> (Vec<Url>, Vec<Url>) {
    let mut detected = None;
    let mut resolve = |listen: &[Url], advertise: &[Url], default: &str| {
        let is_default = matches!(advertise, [only] if only.as_str() == default);
        let port = match listen.first().map(Url::host_port) {
            Some(Ok(("0.0.0.0", port))) if is_default => port,
            _ => return advertise.to_vec(),
        };
        match detected.get_or_insert_with(&default_host) {
            Ok(host) => vec![Url::http(&host.to_string(), port)],
            Err(_) => advertise.to_vec(),
        }
    };
    let peer =
        resolve(settings.urls("listen-peer-urls"), settings.urls("initial-advertise-peer-urls"), DEFAULT_PEER_URL);
    let client =
        resolve(settings.urls("listen-client-urls"), settings.urls("advertise-client-urls"), DEFAULT_CLIENT_URL);
    match detected {
        Some(Ok(host)) => tracing::info!(%host, "detected default host for advertise"),
        Some(Err(error)) => tracing::info!(error, "failed to detect default host"),
        None => {}
    }
    (peer, client)
}

/// Returns the first advertised address that other machines can reach (etcd `server/embed/config.go`,
/// `InferLocalAddr`).
fn local_address(advertised: &[Url]) -> Option<IpAddr> {
    let urls = urls::texts(advertised);
    tracing::info!(advertise_peer_urls = ?urls, "searching for a suitable member local address in AdvertisePeerURLs");
    let hosts = advertised.iter().filter_map(|url| url.host_port().ok()?.0.parse::<IpAddr>().ok());
    let found = hosts.into_iter().find(|host| !host.is_loopback() && !host.is_unspecified());
    match found {
        Some(address) => tracing::info!(local_addr = %address, "setting member local address"),
        None => tracing::warn!(
            advertise_peer_urls = ?urls,
            "unable to set a member local address due to lack of suitable local addresses"
        ),
    }
    found
}

/// Reads a timeout for connections to peers, and raises it to etcd's minimum. Even an idle peer sends three times
/// within that minimum.
fn peer_limit(settings: &Settings, name: &str) -> Duration {
    let limit = settings.duration(name).positive().unwrap_or_default();
    if limit < PEER_LIMIT_MIN {
        tracing::info!("{name} increased to minimum value: {}", GoDuration::from(PEER_LIMIT_MIN));
    }
    limit.max(PEER_LIMIT_MIN)
}

fn quota(bytes: i64) -> Option<u64> {
    match u64::try_from(bytes) {
        Err(_) => {
            tracing::info!(quota_size_bytes = bytes, "disabled backend quota");
            None
        }
        Ok(0) => {
            tracing::info!(quota_size_bytes = QUOTA_BYTES_DEFAULT, "enabled backend quota with default value");
            Some(QUOTA_BYTES_DEFAULT)
        }
        Ok(size) => {
            if bytes > QUOTA_BYTES_ADVISED {
                tracing::warn!(
                    quota_size_bytes = bytes,
                    quota_maximum_size_bytes = QUOTA_BYTES_ADVISED,
                    "quota exceeds the maximum value"
                );
            }
            tracing::info!(quota_size_bytes = bytes, "enabled backend quota");
            Some(size)
        }
    }
}

fn request_bytes(bytes: u64) -> usize {
    if bytes > REQUEST_BYTES_ADVISED {
        tracing::warn!(
            max_request_bytes = bytes,
            recommended_request_bytes = REQUEST_BYTES_ADVISED,
            "exceeded recommended request limit"
        );
    }
    if bytes > REQUEST_BYTES_MAX as u64 {
        tracing::warn!(
            max_request_bytes = bytes,
            accepted_request_bytes = REQUEST_BYTES_MAX,
            "members cannot send larger requests to each other; larger requests are refused"
        );
    }
    usize::try_from(bytes).unwrap_or(usize::MAX).min(REQUEST_BYTES_MAX)
}

/// Shortest time between two pings of a client that gRPC's Go server accepts by default.
const PING_GAP_DEFAULT: Duration = Duration::from_secs(5 * 60);

fn server_options(settings: &Settings) -> ServerOptions {
    let interval = settings.duration("grpc-keepalive-interval").positive();
    let timeout = settings.duration("grpc-keepalive-timeout").positive();
    let default = ServerOptions::default();
    ServerOptions {
        // 0 means no limit, as in Go's gRPC.
        max_concurrent_streams: match settings.uint("max-concurrent-streams") {
            0 => u32::MAX,
            streams => u32::try_from(streams).unwrap_or(u32::MAX),
        },
        // If either flag is 0, the server sends no pings.
        keepalive_interval: interval.filter(|_| timeout.is_some()),
        keepalive_timeout: timeout.unwrap_or(default.keepalive_timeout),
        keepalive_min_time: settings.duration("grpc-keepalive-min-time").positive().unwrap_or(PING_GAP_DEFAULT),
        grace: STOP_GRACE,
    }
}

fn slow_after(settings: &Settings) -> Duration {
    settings.duration("warning-unary-request-duration").positive().unwrap_or(SLOW_AFTER_DEFAULT)
}

fn watch_progress_interval(settings: &Settings) -> Duration {
    match settings.duration("watch-progress-notify-interval").positive() {
        None => WATCH_PROGRESS_INTERVAL_DEFAULT,
        Some(interval) if interval < WATCH_PROGRESS_INTERVAL_MIN => {
            tracing::warn!(
                min_watch_progress_notify_interval = "100ms",
                "adjusting watch progress notify interval to minimum period"
            );
            WATCH_PROGRESS_INTERVAL_MIN
        }
        Some(interval) => interval,
    }
}

/// Returns the address that this machine uses for its default route. Nothing is sent: connecting a UDP socket only asks
/// the kernel for the route.
pub fn route_address() -> Result<IpAddr, String> {
    let ask = |bind: &str, to: &str| -> std::io::Result<IpAddr> {
        let socket = std::net::UdpSocket::bind(bind)?;
        socket.connect(to)?;
        Ok(socket.local_addr()?.ip())
    };
    // These addresses are reserved for documentation. No network has them, so the kernel picks the default route.
    ask("0.0.0.0:0", "192.0.2.1:9")
        .or_else(|_| ask("[::]:0", "[2001:db8::1]:9"))
        .map_err(|error| format!("no default route: {error}"))
}

impl Config {
    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.server.member.data_dir
    }
}

#[cfg(test)]
mod tests;
