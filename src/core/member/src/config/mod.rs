//! The settings with which a member starts.

pub(crate) mod desired;
mod own_operations;
pub mod prefix_rules;
pub(crate) mod version;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_archive::ArchiveSettings;
use quorate_jwt::TokenKind;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_raft::transport::PeerLimits;
use quorate_runtime::{bug, tunable};
use quorate_store::StoreOptions;
use quorate_store::watch::WatchLimits;
use quorate_types::AutoCompaction;

use crate::admission::shares;
use crate::config::version::SERVER_VERSION;
use crate::stopping::Finding;

/// Proposals are refused while more than this many entries are committed and not applied (etcd
/// `server/etcdserver/v3_server.go`). For revocations of leases it can be twice as many; see
/// [`MemberConfig::revocations_go_first`].
const APPLY_GAP_MAX: u64 = 5000;

/// About the most bytes of writes that are admitted and not applied yet.
const QUOTA_SLACK_BYTES_MAX: u64 = 64 << 20;

/// Whether a member without data bootstraps a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// Bootstrap a cluster.
    New,
    /// Join a running cluster.
    Existing,
}

impl ClusterState {
    /// The value of `--initial-cluster-state`.
    pub fn name(self) -> &'static str {
        match self {
            ClusterState::New => "new",
            ClusterState::Existing => "existing",
        }
    }
}

/// Which databases a member replaces by a peer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoRepair {
    /// None.
    Off,
    /// One that is damaged or missing.
    Damaged,
    /// Also one that differs from a majority.
    Diverged,
}

impl AutoRepair {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Off, Self::Damaged, Self::Diverged];

    /// The value of `--auto-repair`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Damaged => "damaged",
            Self::Diverged => "diverged",
        }
    }
}

/// Time between two compactions by number of revisions.
pub const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// A secret that all members share (`--peer-secret-file`).
#[derive(Clone)]
pub struct PeerSecret(pub String);

impl fmt::Debug for PeerSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerSecret")
    }
}

/// A member's settings. Defaults are etcd 3.7's where etcd has the setting.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// The member's name, for operators.
    pub name: String,
    /// The directory that holds `member/`.
    pub data_dir: PathBuf,
    /// The directory of the log, if it is not in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// The names and peer URLs of the first members, including this one, as given. Used only if there is no log yet.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Whether this member bootstraps a cluster or joins one. Used only if there is no log yet.
    pub initial_cluster_state: ClusterState,
    /// An input of the hash that makes the ids, so that two clusters with the same members have different ids.
    pub initial_cluster_token: String,
    /// Remove all other members, drop uncommitted entries, and continue as a cluster of one. Used only if there is a
    /// log.
    pub force_new_cluster: bool,
    /// How much a forced start adds to the revision; `None` for the default margin, and 0 to keep the revisions.
    pub bump_revision: Option<u64>,
    /// Without a usable log, bootstrap the cluster with all initial members or be accepted by a majority. Also accept
    /// others.
    pub auto_join: bool,
    /// A member that an operator has removed joins again if this differs from when it last served. Empty for never.
    pub auto_join_instance: String,
    /// The peer port is another one after each start, so it cannot tell the member from a clone.
    pub has_free_peer_port: bool,
    /// The source of the members, users and recovery steps that a platform wants. It needs `auto_join`.
    pub desired: Option<Arc<dyn desired::DesiredSource>>,
    /// As a learner, ask to be promoted. As the leader, grant that to a learner with a peer credential.
    pub auto_promote: bool,
    /// As a learner, stay one: count as healthy, and not towards `max_learners`.
    pub is_standby: bool,
    /// A healthy voter takes the leadership from a member whose priority is lower.
    pub leader_priority: i32,
    /// True if the peer port accepts only connections with a verified certificate.
    pub has_verified_peers: bool,
    /// The peer credential without such certificates. Self-healing needs a credential while authentication is on.
    pub peer_secret: Option<PeerSecret>,
    /// Which databases are replaced by a peer's state.
    pub auto_repair: AutoRepair,
    /// The pause between two passes that read all files; `None` for no passes.
    pub scrub_interval: Option<Duration>,
    /// Refuse membership changes that could cost the quorum.
    pub strict_reconfig_check: bool,
    /// The peer URLs that other members are told.
    pub advertise_peer_urls: Vec<String>,
    /// The client URLs that other members are told.
    pub advertise_client_urls: Vec<String>,
    /// The time between two heartbeats, which is a Raft tick.
    pub heartbeat_ms: u64,
    /// The time without a leader after which an election begins.
    pub election_ms: u64,
    /// The operator has chosen `election_ms`, so a silent leader gets all of that time.
    pub election_ms_is_set: bool,
    /// Replace a leader that is gone, silent or slow without Raft's random wait, and repeat the requests that it has lost.
    pub fast_failover: bool,
    /// Ask for votes before raising the term, so that a member that cannot win does not disturb the leader.
    pub pre_vote: bool,
    /// As the leader, tell the followers of each commit at once. Otherwise they learn of it with the next entries or
    /// heartbeat. That saves a third of the messages, but clients that write or read at a follower wait for it.
    pub announces_commits: bool,
    /// Entries between two snapshot records in the log. The log may be released below such a record.
    pub snapshot_count: u64,
    /// Entries that are kept below the snapshot record for followers that are behind.
    pub snapshot_catchup_entries: u64,
    /// The size of the database at which writes are refused; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// The source of limits by prefix; `None` for no such limits.
    pub prefix_rules: Option<Arc<dyn crate::PrefixRulesSource>>,
    /// The largest encoded request. Never more than [`REQUEST_BYTES_MAX`](crate::REQUEST_BYTES_MAX).
    pub max_request_bytes: usize,
    /// The most bytes of large requests that may be under way, and also of large responses. etcd has no such limit.
    pub inflight_bytes_max: usize,
    /// The memory that the process may use, if it has a limit. [`MemberConfig::fit_into_memory`] sets it.
    pub memory_limit_bytes: Option<usize>,
    /// The most operations in each list of a transaction.
    pub max_txn_ops: usize,
    /// The most learners in the cluster.
    pub max_learners: usize,
    /// Compare the rows with all other members' before this member starts again.
    pub initial_corrupt_check: bool,
    /// Time between comparisons of all members at the newest revision; `None` for never.
    pub corrupt_check_time: Option<Duration>,
    /// Time between comparisons of all members by the hashes of compactions; `None` for never.
    pub compact_hash_check_time: Option<Duration>,
    /// Never wait for the disk. A crash of the machine then loses acknowledged writes.
    pub unsafe_no_fsync: bool,
    /// The pause between two writes of rows to the database.
    pub flush_interval: Duration,
    /// The pause between two writes to the database while few rows wait. Operators copy that file as a backup.
    pub quiet_flush_interval: Duration,
    /// The most bytes of rows that may wait for the database. Beyond that, no entry is applied.
    pub pending_bytes_max: usize,
    /// The size of the database's page cache.
    pub cache_bytes: usize,
    /// The size of a log segment.
    pub wal_segment_bytes: u64,
    /// About the most bytes that the log's files may take. The limit does not hold while a follower receives a
    /// snapshot.
    pub wal_bytes_max: u64,
    /// The most bytes of log entries that are kept in memory.
    pub log_memory_bytes: usize,
    /// If the log has not been written for this long, a new commit index is written alone. So the index survives when
    /// the process is killed, and `force_new_cluster` keeps everything that was acknowledged.
    pub commit_written_after: Duration,
    /// The longest time for which a leader lets a write wait until earlier ones are committed. With zero no write waits.
    pub batch_delay_max: Duration,
    /// The number of rows that compaction removes in one batch.
    pub compaction_batch_rows: usize,
    /// The pause between two batches of compaction.
    pub compaction_interval: Duration,
    /// How long a peer may be silent, and how long a write to a peer that does not read may wait.
    pub peer_limits: PeerLimits,
    /// Accept revocations of leases even while other proposals are refused because too many entries wait to be applied.
    pub revocations_go_first: bool,
    /// As the leader, renew a lease as soon as a quorum has confirmed the lead, before this member has applied
    /// everything that was committed. So the lease of a living holder does not end just because the leader is behind
    /// with applying.
    pub renewals_count_at_once: bool,
    /// Requests that take longer than this to read or to apply are logged.
    pub warning_apply_duration: Duration,
    /// Send snapshots whose database is ahead of the index in their Raft message, as etcd does after it was killed. For
    /// simulations only.
    pub snapshots_are_ahead: bool,
    /// The history that the leader keeps when it compacts without being asked; `None` if it does not.
    pub auto_compaction: Option<AutoCompaction>,
    /// Compact when history is what fills the quota, or that of a prefix.
    pub compacts_when_full: bool,
    /// Where calls are recorded; `None` if they are not.
    pub audit: Option<crate::audit::AuditLog>,
    /// Defragment the database once after the start, if that frees at least this many bytes; `None` for never.
    pub bootstrap_defrag_threshold_bytes: Option<u64>,
    /// Bytes of rows that a defragmentation copies in one step.
    pub defragment_slice_bytes: u64,
    /// The memory that the watches of one reactor may use.
    pub watch_limits: WatchLimits,
    /// How often the leader writes the time that each lease has left to the log; `None` for never. With `None`, each
    /// new leader gives leases their whole time again.
    pub lease_checkpoint_interval: Option<Duration>,
    /// Where and how committed entries are archived; `None` if they are not.
    pub archive: Option<ArchiveSettings>,
    /// The kind of tokens that clients get when they log in.
    pub tokens: TokenKind,
    /// bcrypt's cost for new passwords, from 4 to 31: the binary logarithm of its rounds.
    pub bcrypt_cost: u32,
    /// The etcd release that this member claims to be. No flag sets it: a simulated cluster has members of several
    /// releases.
    pub server_version: &'static str,
}

impl MemberConfig {
    /// The settings of a member that is a cluster of one, with etcd's defaults.
    pub fn single(name: &str, data_dir: &Path, peer_url: &str, client_url: &str) -> Self {
        Self {
            name: name.to_owned(),
            data_dir: data_dir.to_path_buf(),
            wal_dir: None,
            initial_cluster: vec![(name.to_owned(), vec![peer_url.to_owned()])],
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "etcd-cluster".to_owned(),
            force_new_cluster: false,
            bump_revision: None,
            auto_join: false,
            auto_join_instance: String::new(),
            has_free_peer_port: false,
            desired: None,
            auto_promote: false,
            is_standby: false,
            leader_priority: 0,
            has_verified_peers: false,
            peer_secret: None,
            auto_repair: AutoRepair::Damaged,
            scrub_interval: Some(Duration::from_secs(3600)),
            strict_reconfig_check: true,
            advertise_peer_urls: vec![peer_url.to_owned()],
            advertise_client_urls: vec![client_url.to_owned()],
            heartbeat_ms: 100,
            election_ms: 1000,
            election_ms_is_set: false,
            fast_failover: true,
            pre_vote: true,
            announces_commits: true,
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            quota_bytes: Some(2 * 1024 * 1024 * 1024),
            prefix_rules: None,
            max_request_bytes: 1_572_864,
            inflight_bytes_max: 256 << 20,
            memory_limit_bytes: None,
            max_txn_ops: 128,
            max_learners: 1,
            initial_corrupt_check: false,
            corrupt_check_time: None,
            compact_hash_check_time: None,
            unsafe_no_fsync: false,
            flush_interval: Duration::from_millis(100),
            quiet_flush_interval: Duration::from_millis(250),
            pending_bytes_max: 64 << 20,
            cache_bytes: 64 << 20,
            wal_segment_bytes: 64_000_000,
            wal_bytes_max: u64::MAX,
            log_memory_bytes: 16 << 20,
            commit_written_after: Duration::from_millis(5),
            batch_delay_max: Duration::ZERO,
            compaction_batch_rows: 1_000,
            compaction_interval: Duration::from_millis(10),
            peer_limits: PeerLimits::default(),
            revocations_go_first: false,
            renewals_count_at_once: true,
            warning_apply_duration: Duration::from_millis(100),
            snapshots_are_ahead: false,
            auto_compaction: None,
            compacts_when_full: false,
            audit: None,
            bootstrap_defrag_threshold_bytes: None,
            defragment_slice_bytes: 8 << 20,
            watch_limits: WatchLimits::default(),
            lease_checkpoint_interval: None,
            archive: None,
            tokens: TokenKind::Simple { ttl: Duration::from_secs(300) },
            bcrypt_cost: 10,
            server_version: SERVER_VERSION,
        }
    }

    /// The directory that holds the database, and by default the log.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// The directory of the database.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// The database file.
    pub fn database_path(&self) -> PathBuf {
        self.snap_dir().join("quorate.redb")
    }

    /// The directory of the log.
    pub fn wal_path(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// True if the settings allow a cure for `finding`.
    pub fn allows(&self, finding: Finding) -> bool {
        if finding == Finding::Damage { self.auto_repair != AutoRepair::Off } else { self.auto_join }
    }

    /// The number of ticks in an election timeout.
    pub fn election_ticks(&self) -> usize {
        usize::try_from(self.election_ms / self.heartbeat_ms.max(1)).unwrap_or(usize::MAX).max(2)
    }

    /// The time without a leader after which an election begins, in whole ticks as etcd counts it.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis((self.election_ticks() as u64).saturating_mul(self.heartbeat_ms))
    }

    /// How long a request may wait (etcd `server/config/config.go`, `ReqTimeout`).
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout()
    }

    /// How long another member's peer port may take to respond (etcd `server/config/config.go`, `PeerDialTimeout`).
    pub fn peer_dial_timeout(&self) -> Duration {
        Duration::from_secs(1) + self.election_timeout()
    }

    /// The shortest time to live of a lease, in seconds: one and a half election timeouts (etcd
    /// `server/etcdserver/server.go`).
    ///
    /// Every member raises a shorter time to live to this minimum, so all members must compute the same figure, members
    /// of etcd included. As in etcd, half a tick is dropped first, and then the time is rounded up to whole seconds.
    pub fn lease_ttl_min_secs(&self) -> i64 {
        let ticks = 3 * self.election_ticks() as u64 / 2;
        i64::try_from((ticks * self.heartbeat_ms).div_ceil(1000)).unwrap_or(i64::MAX)
    }

    /// Lowers each limit on memory to its share of `limit_bytes`; see [`shares`].
    pub fn fit_into_memory(&mut self, limit_bytes: usize) {
        self.memory_limit_bytes = Some(limit_bytes);
        // A start holds all entries after the last snapshot record in memory. They are at most half of `wal_bytes_max`.
        self.wal_bytes_max = self.wal_bytes_max.min(limit_bytes as u64 / 2);
        self.wal_segment_bytes = self.wal_segment_bytes.min((limit_bytes as u64 / 16).next_multiple_of(1 << 20));
        let backlog = self.archive.as_mut().map(|archive| (&mut archive.backlog_bytes, shares::ARCHIVE_BACKLOG));
        let watches = &mut self.watch_limits;
        for (bytes, share) in backlog.into_iter().chain([
            (&mut self.inflight_bytes_max, shares::IN_FLIGHT),
            (&mut self.cache_bytes, shares::CACHE),
            (&mut self.pending_bytes_max, shares::PENDING_ROWS),
            (&mut self.log_memory_bytes, shares::LOG),
            (&mut watches.held_bytes_max, shares::WATCH_EVENTS),
        ]) {
            *bytes = share.of(Some(limit_bytes)).min(*bytes);
        }
        // One stream, one response and one step each take a part of the share for events.
        let WatchLimits { stream_bytes_max, response_bytes_max, step_bytes_max, .. } = watches;
        for (bytes, part) in [(stream_bytes_max, 4), (response_bytes_max, 32), (step_bytes_max, 32)] {
            *bytes = (shares::WATCH_EVENTS.of(Some(limit_bytes)) / part).min(*bytes);
        }
    }

    /// The settings of the member's database.
    pub fn store_options(&self) -> StoreOptions {
        StoreOptions {
            quota_bytes: self.quota_bytes,
            // Writes that were admitted together can exceed the quota. The alarm would stop all writes for what the next
            // compaction repairs.
            quota_slack_bytes: self
                .quota_bytes
                .filter(|_| self.compacts_when_full)
                .unwrap_or(0)
                .min(QUOTA_SLACK_BYTES_MAX),
            flush_interval: self.flush_interval,
            quiet_flush_interval: self.quiet_flush_interval,
            pending_bytes_max: self.pending_bytes_max,
            cache_bytes: self.cache_bytes,
            v2_cache_bytes_max: shares::V2_CACHE.of(self.memory_limit_bytes),
            compaction_batch_rows: self.compaction_batch_rows,
            compaction_interval: self.compaction_interval,
            defragment_slice_bytes: self.defragment_slice_bytes,
            max_learners: self.max_learners,
            lease_ttl_min_secs: self.lease_ttl_min_secs(),
            unsafe_no_fsync: self.unsafe_no_fsync,
            salvages: false,
        }
    }

    /// The most entries that may be committed and not applied yet when `request` is proposed.
    pub(crate) fn apply_gap_max(&self, request: &InternalRaftRequest) -> u64 {
        let gap_max = tunable!("apply-gap", APPLY_GAP_MAX, 20..=5000);
        match self.revocations_go_first && request.lease_revoke.is_some() && !bug!("revocations-share-the-limit") {
            true => 2 * gap_max,
            false => gap_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};

    use super::*;

    #[test]
    fn the_shortest_time_to_live_of_a_lease_is_the_same_as_in_etcd() {
        // Election timeout, heartbeat interval, and what etcd 3.7 grants to a client that asks for one second.
        for (election_ms, heartbeat_ms, secs) in [
            (1000, 100, 2),
            (700, 100, 1),
            (701, 100, 1),
            (500, 100, 1),
            (1300, 100, 2),
            (1400, 100, 3),
            (1350, 270, 2),
            (5000, 500, 8),
            (50_000, 1000, 75),
        ] {
            let single = MemberConfig::single("a", Path::new("a"), "http://a:2380", "http://a:2379");
            let config = MemberConfig { election_ms, heartbeat_ms, ..single };
            assert_eq!(config.lease_ttl_min_secs(), secs, "{election_ms} ms, {heartbeat_ms} ms");
        }
    }

    #[test]
    fn only_revocations_may_exceed_the_usual_gap_and_only_if_the_settings_say_so() {
        let grant = InternalRaftRequest { lease_grant: Some(LeaseGrantRequest::default()), ..Default::default() };
        let revoke = InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest::default()), ..Default::default() };
        let mut config = MemberConfig::single("a", Path::new("a"), "http://a:2380", "http://a:2379");
        assert_eq!((config.apply_gap_max(&grant), config.apply_gap_max(&revoke)), (5_000, 5_000));
        config.revocations_go_first = true;
        assert_eq!((config.apply_gap_max(&grant), config.apply_gap_max(&revoke)), (5_000, 10_000));
    }
}
