//! A member's metrics, under etcd's names (etcd `server/etcdserver/metrics.go` and the files beside it).
//!
//! Each member has a registry of its own, so that many members can run in one process. The handle of each metric is
//! kept, so that no request has to look it up. Durations are measured by the runtime's clock, never by the metrics
//! library.

use std::sync::{Arc, Weak};
use std::time::Duration;

use prometheus::{
    Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};
use quorate_raft::transport::Transport;
use quorate_store::watch::WatchCounts;
use quorate_types::MemberId;

mod alarms;
mod disk;
mod healing;
mod keys;
mod peers;
pub(crate) mod registry;
mod times;

pub use alarms::AlarmMetrics;
pub use disk::{DatabaseMetrics, SnapshotTimer};
pub use keys::KeyMetrics;
pub use times::{Operation, RequestTimes};

use disk::LogMetrics;
use healing::HealingMetrics;
use peers::{PeerTraffic, SnapshotTransfers};
use registry::{histogram, register};

/// The metrics of one member. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    /// 1 if a leader is known.
    pub has_leader: IntGauge,
    /// 1 if this member leads.
    pub is_leader: IntGauge,
    /// 1 if this member does not vote.
    pub is_learner: IntGauge,
    /// 1 if this member was started as a standby.
    pub is_standby: IntGauge,
    /// The configured priority.
    pub leader_priority: IntGauge,
    /// Times that a leader appeared or changed.
    pub leader_changes: IntCounter,
    /// How long the cluster was without a leader before each election that this member has won, by reason.
    pub election_outages: HistogramVec,
    /// The silence after which this member doubts its leader.
    pub failover_silence_secs: Gauge,
    /// 1 while this member takes no part in its cluster, because its volume is nearly full.
    pub stepped_aside: IntGauge,
    /// The member's health as a number; 0 while it serves.
    pub health_state: IntGauge,
    /// The last committed index.
    pub proposals_committed: IntGauge,
    /// The last applied index.
    pub proposals_applied: IntGauge,
    /// Requests that wait for their entry to be applied.
    pub proposals_pending: IntGauge,
    /// Requests whose entry was not applied in time.
    pub proposals_failed: IntCounter,
    /// Rounds of linearizable reads that failed because the leader changed.
    pub read_indexes_failed: IntCounter,
    /// Linearizable reads that were not confirmed in time, and confirmations that came too late.
    pub slow_read_indexes: IntCounter,
    /// Heartbeats that this member sent too late as the leader.
    pub heartbeat_failures: IntCounter,
    /// How long the disk takes for the log.
    pub log: LogMetrics,
    /// How long the disk takes for the database.
    pub database: DatabaseMetrics,
    /// Keys and their history.
    pub keys: KeyMetrics,
    /// Scrubs, repairs and joins.
    pub healing: HealingMetrics,
    /// Leases granted.
    pub leases_granted: IntCounter,
    /// Leases revoked, including those that had ended.
    pub leases_revoked: IntCounter,
    /// Renewals that this member made as the leader.
    pub leases_renewed: IntCounter,
    /// Leases that this member revoked as the leader because they had ended.
    pub leases_expired: IntCounter,
    /// The times for which leases were granted.
    pub lease_ttl_secs: Histogram,
    /// The auth revision, which every change of users or roles raises.
    pub auth_revision: IntGauge,
    /// Size of the database.
    pub db_total_bytes: Gauge,
    /// Bytes of the database that are in use.
    pub db_in_use_bytes: Gauge,
    /// The configured quota.
    pub quota_bytes: Gauge,
    /// Learners that became voters while this member led.
    pub promotions: IntCounter,
    /// Promotions that this member refused as the leader, by reason.
    pub promotions_failed: IntCounterVec,
    /// How long requests take.
    pub times: Arc<RequestTimes>,
    /// 1 while a received snapshot replaces the state.
    pub snapshot_applies: IntGauge,
    /// Snapshots that are sent to peers and received from them.
    pub snapshot_transfers: SnapshotTransfers,
    /// Events that watchers were sent.
    pub watch_events: IntCounter,
    watch_streams: IntGauge,
    watchers: IntGauge,
    slow_watchers: IntGauge,
    pending_events: IntGauge,
    round_trip_seconds: HistogramVec,
    known_peers: IntGaugeVec,
    cluster_version: IntGaugeVec,
}

impl Metrics {
    /// Makes and registers all metrics.
    pub fn new() -> Self {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help));
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        let real = |name: &str, help: &str| register(&registry, Gauge::new(name, help));
        let round_trip = HistogramOpts::new(
            "etcd_network_peer_round_trip_time_seconds",
            "Round trip to a peer, as probing finds it.",
        )
        .buckets(prometheus::exponential_buckets(0.0001, 2.0, 16).expect("valid buckets"));
        let outages = HistogramOpts::new(
            "quorate_election_outage_seconds",
            "Time without a leader before an election that this member has won.",
        )
        .buckets(prometheus::exponential_buckets(0.025, 2.0, 12).expect("valid buckets"));
        Self {
            healing: HealingMetrics::register(&registry),
            election_outages: register(&registry, HistogramVec::new(outages, &["reason"])),
            failover_silence_secs: real(
                "quorate_failover_silence_seconds",
                "The silence of a leader after which this member begins an election, at the earliest.",
            ),
            stepped_aside: gauge(
                "quorate_server_stepped_aside",
                "Whether this member takes no part in its cluster, because its volume is nearly full: 1 is yes.",
            ),
            health_state: gauge(
                "quorate_server_health_state",
                "0: serves. 1: out of touch with its cluster. 2: a peer proves it stale, so it ends all watches. \
                 3: has stopped serving, because its volume is nearly full.",
            ),
            has_leader: gauge("etcd_server_has_leader", "Whether a leader exists: 1 is yes."),
            is_leader: gauge("etcd_server_is_leader", "Whether this member leads: 1 is yes."),
            is_standby: gauge("quorate_server_is_standby", "Whether this member runs with --standby: 1 is yes."),
            leader_priority: gauge("quorate_server_leader_priority", "The value of --leader-priority."),
            is_learner: gauge("etcd_server_is_learner", "Whether this member is a learner: 1 is yes."),
            leader_changes: counter("etcd_server_leader_changes_seen_total", "Leader changes seen."),
            proposals_committed: gauge("etcd_server_proposals_committed_total", "The last committed Raft index."),
            proposals_applied: gauge("etcd_server_proposals_applied_total", "The last applied Raft index."),
            proposals_pending: gauge("etcd_server_proposals_pending", "Proposals that wait to be applied."),
            proposals_failed: counter("etcd_server_proposals_failed_total", "Proposals that failed."),
            read_indexes_failed: counter("etcd_server_read_indexes_failed_total", "Read indexes that failed."),
            slow_read_indexes: counter(
                "etcd_server_slow_read_indexes_total",
                "Read indexes that got no response in time.",
            ),
            heartbeat_failures: counter(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that this member sent too late as the leader.",
            ),
            log: LogMetrics::register(&registry),
            database: DatabaseMetrics::register(&registry),
            keys: KeyMetrics::register(&registry),
            leases_granted: counter("etcd_debugging_lease_granted_total", "Leases granted."),
            leases_revoked: counter("etcd_debugging_lease_revoked_total", "Leases revoked."),
            leases_renewed: counter(
                "etcd_debugging_lease_renewed_total",
                "Renewals made by this member as the leader.",
            ),
            leases_expired: counter("etcd_debugging_server_lease_expired_total", "Leases that expired."),
            lease_ttl_secs: histogram(
                &registry,
                "etcd_debugging_lease_ttl_total",
                "What leases were granted for, in seconds.",
                (1.0, 24),
            ),
            auth_revision: gauge(
                "etcd_debugging_auth_revision",
                "The revision of users and roles, which every change of them raises.",
            ),
            db_total_bytes: real("etcd_mvcc_db_total_size_in_bytes", "Size of the database."),
            db_in_use_bytes: real("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of the database in use."),
            quota_bytes: real("etcd_server_quota_backend_bytes", "The configured quota."),
            times: Arc::new(RequestTimes::register(&registry)),
            snapshot_applies: gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "Whether a snapshot from a peer is being applied: 1 is yes.",
            ),
            snapshot_transfers: SnapshotTransfers::register(&registry),
            watch_events: counter("etcd_debugging_mvcc_events_total", "Events sent by this member."),
            watch_streams: gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams."),
            watchers: gauge("etcd_debugging_mvcc_watcher_total", "Watchers."),
            slow_watchers: gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers that are not up to date."),
            pending_events: gauge("etcd_debugging_mvcc_pending_events_total", "Events that wait to be sent."),
            promotions: counter("etcd_server_learner_promote_successes", "Learners that were promoted here."),
            promotions_failed: register(
                &registry,
                IntCounterVec::new(
                    Opts::new("etcd_server_learner_promote_failures", "Promotions that were refused here."),
                    &["Reason"],
                ),
            ),
            round_trip_seconds: register(&registry, HistogramVec::new(round_trip, &["To"])),
            known_peers: register(
                &registry,
                IntGaugeVec::new(
                    Opts::new("etcd_network_known_peers", "Members of the cluster: 1 is yes, 0 is no longer."),
                    &["Local", "Remote"],
                ),
            ),
            cluster_version: register(
                &registry,
                IntGaugeVec::new(
                    Opts::new("etcd_cluster_version", "The cluster's version: 1 for the one in the label."),
                    &["cluster_version"],
                ),
            ),
            registry,
        }
    }

    /// The registry, for callers that print it or register further metrics.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Adds the metrics of `transport`'s peers.
    pub(crate) fn watch_peers(&self, own: MemberId, transport: Weak<Transport>) {
        self.registry.register(Box::new(PeerTraffic::new(own, transport))).expect("names used once");
    }

    /// Shows `version`, such as `3.7`, as the cluster's version.
    pub fn set_cluster_version(&self, version: &str) {
        self.cluster_version.reset();
        self.cluster_version.with_label_values(&[version]).set(1);
    }

    /// Counts the watches of one reactor: `before` are its last counts, and `now` the new ones.
    pub(crate) fn count_watches(&self, before: WatchCounts, now: WatchCounts) {
        for (gauge, before, now) in [
            (&self.watch_streams, before.streams, now.streams),
            (&self.watchers, before.watchers, now.watchers),
            (&self.slow_watchers, before.slow, now.slow),
            (&self.pending_events, before.pending_events, now.pending_events),
        ] {
            if before != now {
                gauge.add(now as i64 - before as i64);
            }
        }
    }

    /// Counts a probe of `peer`. Its round trip takes `smoothed` on average.
    pub(crate) fn observe_round_trip(&self, peer: MemberId, smoothed: Duration) {
        self.round_trip_seconds.with_label_values(&[&peer.to_string()]).observe(smoothed.as_secs_f64());
    }

    /// Shows whether `peer` is a member of the cluster.
    pub(crate) fn set_known(&self, own: MemberId, peer: MemberId, is_known: bool) {
        self.known_peers.with_label_values(&[&own.to_string(), &peer.to_string()]).set(i64::from(is_known));
    }

    /// Adds constant series that have this member's id and version as labels.
    pub(crate) fn set_identity(&self, member_id: &str, server_version: &str) {
        for (name, help, label, value) in [
            ("etcd_server_id", "The member's id.", "server_id", member_id),
            ("etcd_server_version", "The version that is claimed.", "server_version", server_version),
        ] {
            let vec: IntGaugeVec = register(&self.registry, IntGaugeVec::new(Opts::new(name, help), &[label]));
            vec.with_label_values(&[value]).set(1);
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}
