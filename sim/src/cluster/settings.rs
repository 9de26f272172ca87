//! The settings of a member by the names of their flags. Scenarios, faults and the cluster of a run set them by these
//! names.

use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

use quorate_archive::{ArchiveSettings, Location};
use quorate_jwt::TokenKind;
use quorate_member::{AutoRepair, ClusterState, MemberConfig, PeerSecret};
use quorate_runtime::mark;
use quorate_sim_world::release::Minor;
use quorate_sim_world::units::Span;
use quorate_types::AutoCompaction;

use crate::cluster::audit_log;

/// All releases that a member can claim to be, oldest first: the product's own and its two neighbours.
const RELEASES: &[&str] = &["3.6.12", quorate_member::SERVER_VERSION, "3.8.0"];

/// The release that has this minor version, if a member can claim to be one.
pub(crate) fn release_of(minor: Minor) -> Option<&'static str> {
    RELEASES.iter().copied().find(|release| Minor::of(release) == Some(minor))
}

/// The name of the setting that decides which release a member claims to be.
pub(crate) const SERVER_VERSION: &str = "server-version";

/// The name of a setting whose value is a whole flag of a real program.
const VERBATIM: &str = "verbatim";

/// The value of `election-timeout` that leaves it to the member, as if the flag were not given.
const NOT_SET: &str = "default";

/// One setting with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The flag's name, without dashes.
    pub name: &'static str,
    /// The value, as it is written in a scenario.
    pub value: String,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.value)
    }
}

type SetField = fn(&mut MemberConfig, &str) -> Option<()>;
type GetField = fn(&MemberConfig) -> String;

fn set<T: std::str::FromStr>(field: &mut T, value: &str) -> Option<()> {
    *field = value.parse().ok()?;
    Some(())
}

fn set_span(field: &mut Duration, value: &str) -> Option<()> {
    *field = Duration::from_nanos(Span::read(value)?.0);
    Some(())
}

fn span(field: Duration) -> String {
    Span(field.as_nanos() as u64).to_string()
}

/// Sets the time between two checks. Zero means never.
fn set_interval(field: &mut Option<Duration>, value: &str) -> Option<()> {
    *field = Some(Duration::from_nanos(Span::read(value)?.0)).filter(|time| !time.is_zero());
    Some(())
}

/// A setting that is one field of the configuration. With `time` it is a duration; all other types are parsed and
/// printed.
macro_rules! field {
    (time $name:expr, $($field:ident).+) => {
        ($name, |c, v| set_span(&mut c.$($field).+, v), |c| span(c.$($field).+))
    };
    ($name:expr, $($field:ident).+) => {
        ($name, |c, v| set(&mut c.$($field).+, v), |c| c.$($field).+.to_string())
    };
}

/// Every setting that a scenario may change, with the functions that set and print it. etcd's flags come first, then
/// our own.
const ALL: &[(&str, SetField, GetField)] = &[
    field!("heartbeat-interval", heartbeat_ms),
    (
        "election-timeout",
        |c, v| {
            c.election_ms_is_set = v != NOT_SET;
            set(&mut c.election_ms, if c.election_ms_is_set { v } else { "1000" })
        },
        |c| if c.election_ms_is_set || c.election_ms != 1000 { c.election_ms.to_string() } else { NOT_SET.to_owned() },
    ),
    field!("fast-failover", fast_failover),
    field!("pre-vote", pre_vote),
    field!("announce-commits", announces_commits),
    field!("snapshot-count", snapshot_count),
    field!("snapshot-catchup-entries", snapshot_catchup_entries),
    field!("strict-reconfig-check", strict_reconfig_check),
    field!("max-learners", max_learners),
    field!("auto-join", auto_join),
    field!("auto-promote", auto_promote),
    field!("standby", is_standby),
    field!("leader-priority", leader_priority),
    field!("auto-compaction-when-full", compacts_when_full),
    // An audit log that the checkers read. The value is a prefix whose reads it records.
    (
        "simulated-audit-log",
        |c, v| {
            c.audit = Some(audit_log::of(v));
            Some(())
        },
        |c| c.audit.as_ref().map(|log| log.read_prefixes.concat()).unwrap_or_default(),
    ),
    (
        "auto-repair",
        |c, v| {
            c.auto_repair = AutoRepair::ALL.into_iter().find(|repair| repair.name() == v)?;
            Some(())
        },
        |c| c.auto_repair.name().to_owned(),
    ),
    ("scrub-interval", |c, v| set_interval(&mut c.scrub_interval, v), |c| span(c.scrub_interval.unwrap_or_default())),
    field!("max-request-bytes", max_request_bytes),
    field!("max-inflight-bytes", inflight_bytes_max),
    (
        "quota-backend-bytes",
        |c, v| {
            c.quota_bytes = u64::try_from(v.parse::<i64>().ok()?).ok();
            Some(())
        },
        |c| c.quota_bytes.map_or_else(|| "-1".to_owned(), |bytes| bytes.to_string()),
    ),
    field!("force-new-cluster", force_new_cluster),
    (
        "initial-cluster-state",
        |c, v| {
            c.initial_cluster_state =
                [ClusterState::New, ClusterState::Existing].into_iter().find(|s| s.name() == v)?;
            Some(())
        },
        |c| c.initial_cluster_state.name().to_owned(),
    ),
    field!("initial-cluster-token", initial_cluster_token),
    field!("unsafe-no-fsync", unsafe_no_fsync),
    field!("experimental-initial-corrupt-check", initial_corrupt_check),
    (
        "corrupt-check-time",
        |c, v| set_interval(&mut c.corrupt_check_time, v),
        |c| span(c.corrupt_check_time.unwrap_or_default()),
    ),
    // These two also stand for their feature gates, `CompactHashCheck` and `PriorityRequest`.
    (
        "compact-hash-check-time",
        |c, v| set_interval(&mut c.compact_hash_check_time, v),
        |c| span(c.compact_hash_check_time.unwrap_or_default()),
    ),
    field!("priority-request", revocations_go_first),
    field!(time "flush-interval", flush_interval),
    field!(time "quiet-flush-interval", quiet_flush_interval),
    field!("pending-bytes", pending_bytes_max),
    field!("cache-bytes", cache_bytes),
    field!("wal-segment-bytes", wal_segment_bytes),
    field!("log-memory-bytes", log_memory_bytes),
    field!(time "commit-written-after", commit_written_after),
    field!(time "max-write-batch-delay", batch_delay_max),
    field!("snapshots-are-ahead", snapshots_are_ahead),
    field!("compaction-batch-limit", compaction_batch_rows),
    field!("defragment-slice-bytes", defragment_slice_bytes),
    field!("watch-stream-answers", watch_limits.stream_responses_max),
    field!("watch-stream-bytes", watch_limits.stream_bytes_max),
    field!("watch-held-bytes", watch_limits.held_bytes_max),
    field!("watch-answer-revisions", watch_limits.response_revisions_max),
    field!("watch-answer-bytes", watch_limits.response_bytes_max),
    field!("watch-cursor-watchers", watch_limits.cursor_watchers_max),
    field!("watch-step-rows", watch_limits.step_rows_max),
    field!("watch-step-bytes", watch_limits.step_bytes_max),
    field!("watch-step-told", watch_limits.step_told_max),
    (
        "lease-checkpoint-interval",
        |c, v| set_span(c.lease_checkpoint_interval.get_or_insert_default(), v),
        |c| c.lease_checkpoint_interval.map_or_else(|| "0s".to_owned(), span),
    ),
    (
        "auto-compaction-period",
        |c, v| {
            let period = Duration::from_nanos(Span::read(v)?.0);
            c.auto_compaction = (!period.is_zero()).then_some(AutoCompaction::Periodic(period));
            Some(())
        },
        |c| match c.auto_compaction {
            Some(AutoCompaction::Periodic(period)) => span(period),
            _ => "0s".to_owned(),
        },
    ),
    // The number of revisions to keep, then a slash, then the interval at which the leader checks whether to compact.
    (
        "auto-compaction-revisions",
        |c, v| {
            let (kept, interval) = v.split_once('/').unwrap_or((v, "5m"));
            let (kept, interval) = (kept.parse().ok()?, Duration::from_nanos(Span::read(interval)?.0));
            c.auto_compaction = (kept > 0).then_some(AutoCompaction::Revision { kept, interval });
            (kept >= 0).then_some(())
        },
        |c| match c.auto_compaction {
            Some(AutoCompaction::Revision { kept, interval }) => format!("{kept}/{}", span(interval)),
            _ => "0".to_owned(),
        },
    ),
    // No real member has this flag. It sets the release that the member claims to be.
    (
        SERVER_VERSION,
        |c, v| {
            c.server_version = RELEASES.iter().copied().find(|release| *release == v)?;
            Some(())
        },
        |c| c.server_version.to_owned(),
    ),
    // An archive in the simulated store: the time between snapshots, the retention, and the bytes of the backlog.
    (
        "simulated-archive",
        |c, v| {
            let [every, retention, bytes] = v.split('/').collect::<Vec<_>>()[..] else { return None };
            let time = |text| Some(Duration::from_nanos(Span::read(text)?.0));
            c.archive = Some(archive(time(every)?, time(retention)?, bytes.parse().ok()?));
            Some(())
        },
        |c| {
            let shown = |of: &ArchiveSettings| {
                format!("{}/{}/{}", span(of.snapshot_interval), span(of.retention), of.backlog_bytes)
            };
            c.archive.as_ref().map(shown).unwrap_or_default()
        },
    ),
    field!(time "compaction-sleep-interval", compaction_interval),
    (
        "auth-token",
        |c, v| {
            c.tokens = match v {
                "jwt" => signed_tokens(),
                "simple" => defaults().tokens,
                _ => return None,
            };
            Some(())
        },
        |c| if matches!(c.tokens, TokenKind::Signed(_)) { "jwt" } else { "simple" }.to_owned(),
    ),
    (
        "auth-token-ttl",
        |c, v| {
            c.tokens = TokenKind::Simple { ttl: Duration::from_nanos(Span::read(v)?.0) };
            Some(())
        },
        |c| match c.tokens {
            TokenKind::Simple { ttl } => span(ttl),
            // This setting would make the tokens simple ones, so it must not differ from its default.
            TokenKind::Signed(_) | TokenKind::None => span(Duration::from_secs(300)),
        },
    ),
    field!("fast-lease-keep-alive", renewals_count_at_once),
    field!(time "raft-read-timeout", peer_limits.read),
    field!(time "raft-write-timeout", peer_limits.write),
    (
        "bootstrap-defrag-threshold-bytes",
        |c, v| set(c.bootstrap_defrag_threshold_bytes.get_or_insert_default(), v),
        |c| c.bootstrap_defrag_threshold_bytes.unwrap_or_default().to_string(),
    ),
    // It comes last, because it lowers the limits above.
    (
        "memory-limit-bytes",
        |c, v| v.parse().ok().filter(|bytes| *bytes > 0).map(|bytes| c.fit_into_memory(bytes)),
        |c| c.memory_limit_bytes.unwrap_or_default().to_string(),
    ),
];

/// The names of all settings.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    ALL.iter().map(|(name, ..)| *name)
}

impl Setting {
    /// The setting called `name`. `None` if there is no such setting, or if it does not take this value.
    pub fn new(name: &str, value: &str) -> Option<Self> {
        let &(name, set, _) = ALL.iter().find(|(known, ..)| *known == name)?;
        let mut config = defaults();
        set(&mut config, value)?;
        Some(Self { name, value: value.to_owned() })
    }

    /// A flag that a real program gets as it is written. A simulated member cannot take it.
    pub fn verbatim(flag: String) -> Self {
        Self { name: VERBATIM, value: flag }
    }

    /// True if [`Setting::verbatim`] has made this setting.
    pub fn is_verbatim(&self) -> bool {
        self.name == VERBATIM
    }

    /// Writes this setting into `config`.
    pub fn apply(&self, config: &mut MemberConfig) {
        let (_, set, _) = ALL.iter().find(|(known, ..)| *known == self.name).expect("it was there when it was made");
        set(config, &self.value).expect("it was taken before");
    }

    /// The settings of `config` that differ from the defaults.
    pub fn of(config: &MemberConfig) -> Vec<Self> {
        let defaults = defaults();
        let differs = |(_, _, get): &&(&str, SetField, GetField)| get(config) != get(&defaults);
        ALL.iter().filter(differs).map(|&(name, _, get)| Self { name, value: get(config) }).collect()
    }
}

/// The beginning of the marks of [`mark_varied`].
pub(crate) const VARIED: char = '=';

/// For each field of the configuration: its mark, and its text in the defaults.
pub(crate) static FIELDS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let mark = |text: &str| format!("{VARIED}{}", text.trim_start().split(':').next().unwrap_or_default());
    fields_of(&defaults()).into_iter().map(|text| (mark(&text), text)).collect()
});

/// `Debug` is derived, so it knows a new field without anybody's help.
fn fields_of(config: &MemberConfig) -> Vec<String> {
    let mut fields = Vec::<String>::new();
    for line in format!("{config:#?}").lines().filter_map(|line| line.strip_prefix("    ")) {
        match fields.last_mut().filter(|_| !line.starts_with(char::is_alphabetic)) {
            Some(field) => *field += line,
            None => fields.push(line.to_owned()),
        }
    }
    fields
}

/// Marks each field in which a member's configuration differs from the defaults.
pub(super) fn mark_varied(config: &MemberConfig) {
    let varied = FIELDS.iter().zip(fields_of(config)).filter(|((_, default), text)| default != text);
    varied.for_each(|((name, _), _)| mark::fired(name));
}

/// The settings of an archive. Each process gets the simulated store as its location.
pub fn archive(snapshot_interval: Duration, retention: Duration, backlog_bytes: usize) -> ArchiveSettings {
    ArchiveSettings {
        snapshot_interval,
        retention,
        backlog_bytes,
        ..ArchiveSettings::new(Location::Dir("/archive".into()))
    }
}

/// JSON Web Tokens that live for an hour.
pub(crate) fn signed_tokens() -> TokenKind {
    quorate_jwt::token_kind("jwt,sign-method=HS256,priv-key=key,ttl=1h", TokenKind::None, &|_| Ok(vec![7; 32]))
        .expect("the options are valid")
}

/// The default settings of a member. Passwords are hashed as fast as bcrypt can, because these hashes protect nothing.
pub fn defaults() -> MemberConfig {
    let defaults = MemberConfig::single("m", std::path::Path::new("/"), "http://0:1", "http://0:2");
    // Nearly every run would count as quiet, and `flush-interval` would have no effect. Plans draw both.
    MemberConfig { bcrypt_cost: 4, quiet_flush_interval: Duration::ZERO, peer_secret: peer_secret(), ..defaults }
}

/// The credential with which simulated members heal each other while authentication is on.
pub(crate) fn peer_secret() -> Option<PeerSecret> {
    Some(PeerSecret("the secret of all members".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_differ_from_the_defaults_can_be_written_and_read() {
        let changed = MemberConfig {
            pre_vote: false,
            flush_interval: Duration::from_millis(7),
            initial_cluster_state: ClusterState::Existing,
            snapshot_count: 3,
            ..defaults()
        };
        let settings = Setting::of(&changed);
        assert_eq!(settings.len(), 4);
        let mut again = defaults();
        for setting in &settings {
            assert_eq!(Setting::new(setting.name, &setting.value).as_ref(), Some(setting));
            setting.apply(&mut again);
        }
        assert_eq!(format!("{again:?}"), format!("{changed:?}"));
        assert_eq!(Setting::new("snapshot-count", "many"), None);
        assert_eq!(Setting::new("no-such-flag", "1"), None);
    }
}
