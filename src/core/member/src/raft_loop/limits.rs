//! The settings that the raft loop needs.

use std::time::Duration;

use crate::config::MemberConfig;

/// Times and sizes from the member's settings.
#[derive(Clone, Debug)]
pub struct RaftLimits {
    /// The time between two ticks, and between two heartbeats.
    pub heartbeat: Duration,
    /// The shortest time without a message from the leader after which a follower begins an election.
    pub election: Duration,
    /// Entries between two snapshot records in the log.
    pub snapshot_count: u64,
    /// Entries that are kept below the snapshot record for followers that are behind.
    pub catchup_entries: u64,
    /// The most log segments between two snapshot records. If a record is due for this reason, the log before the
    /// previous record is not kept for followers.
    pub snapshot_segments: u64,
    /// The most bytes of entries that are kept in memory. Older entries are only in the log's files.
    pub log_memory_bytes: usize,
    /// See [`MemberConfig::memory_limit_bytes`].
    pub memory_limit_bytes: Option<usize>,
    /// A commit index is written alone after this long without another write.
    pub commit_written_after: Duration,
    /// See [`MemberConfig::batch_delay_max`].
    pub batch_delay_max: Duration,
    /// The longest time that a caller waits for its proposal.
    pub request_timeout: Duration,
    /// See [`MemberConfig::quiet_flush_interval`].
    pub quiet_flush_interval: Duration,
    /// See [`MemberConfig::fast_failover`].
    pub fast_failover: bool,
}

impl RaftLimits {
    /// Takes the limits from the member's settings.
    pub fn of(config: &MemberConfig) -> Self {
        Self {
            heartbeat: Duration::from_millis(config.heartbeat_ms),
            election: config.election_timeout(),
            snapshot_count: config.snapshot_count,
            catchup_entries: config.snapshot_catchup_entries,
            snapshot_segments: (config.wal_bytes_max / config.wal_segment_bytes / 2).max(1),
            log_memory_bytes: config.log_memory_bytes,
            memory_limit_bytes: config.memory_limit_bytes,
            commit_written_after: config.commit_written_after,
            batch_delay_max: config.batch_delay_max,
            request_timeout: config.request_timeout(),
            quiet_flush_interval: config.quiet_flush_interval,
            fast_failover: config.fast_failover,
        }
    }
}
