//! What a member has told at one moment. Most facts have two sources, because the status may need a login, and the
//! pages may be on another port.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb::{Member, StatusResponse};
use serde_json::Value;

use super::metrics::Metrics;

/// The settings that should be equal on all members, with their defaults since etcd 3.5.
const SETTINGS: [(&str, &str); 8] = [
    ("auto-compaction-mode", "periodic"),
    ("auto-compaction-retention", "0"),
    ("election-timeout", "1000"),
    ("heartbeat-interval", "100"),
    ("max-request-bytes", "1572864"),
    ("max-txn-ops", "128"),
    ("pre-vote", "true"),
    ("unsafe-no-fsync", "false"),
];

const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";

/// The responses of one member.
#[derive(Clone, Debug, Default)]
pub struct Look {
    /// When they came, in seconds of this machine's monotonic clock.
    pub at: f64,
    /// `None` if the member has refused it, or took too long.
    pub status: Option<StatusResponse>,
    /// The members as this one knows them; empty if it does not tell.
    pub members: Vec<Member>,
    /// The page `/metrics`.
    pub metrics: Metrics,
    /// The page `/debug/vars`.
    pub variables: Value,
    /// Its clock is ahead of this machine's by at least and at most these seconds.
    pub clock: Option<(f64, f64)>,
    /// The leader that it names is gone: see [`super::facts::Facts::doubt_learners`].
    pub has_stale_leader: bool,
}

impl Look {
    /// The member's id. `None` if the responses are not those of a member.
    pub fn id(&self) -> Option<u64> {
        let in_metrics = || u64::from_str_radix(self.metrics.label("etcd_server_id", "server_id")?, 16).ok();
        self.status.as_ref().and_then(|status| Some(status.header?.member_id)).or_else(in_metrics)
    }

    /// The id of its cluster.
    pub fn cluster_id(&self) -> Option<u64> {
        Some(self.status.as_ref()?.header?.cluster_id)
    }

    fn number(&self, of_status: fn(&StatusResponse) -> u64, metric: &str) -> u64 {
        self.status.as_ref().map_or_else(|| self.metrics.value(metric).unwrap_or(0.0) as u64, of_status)
    }

    /// True if it knows a leader.
    pub fn has_leader(&self) -> bool {
        // The status names no leader whose term is not on the disk yet, and that disk may hang.
        let is_named = self.status.as_ref().is_some_and(|status| status.leader != 0);
        (is_named || self.metrics.value("etcd_server_has_leader") > Some(0.0)) && !self.has_stale_leader
    }

    /// True if it takes no entries, because its volume is nearly full.
    pub fn has_stepped_aside(&self) -> bool {
        let mut errors = self.status.iter().flat_map(|status| &status.errors);
        self.metrics.value("quorate_server_stepped_aside") > Some(0.0)
            || errors.any(|error| error.starts_with("this member has stepped aside"))
    }

    /// True if it lacks commits that are older than the request timeout, and so ends its clients' watches.
    pub fn is_stale(&self) -> bool {
        self.metrics.value("quorate_server_health_state") == Some(2.0)
    }

    /// True if it has found damage in its database that is not repaired yet.
    pub fn is_damaged(&self) -> bool {
        let mut errors = self.status.iter().flat_map(|status| &status.errors);
        self.metrics.value("quorate_database_damaged") > Some(0.0)
            || errors.any(|error| error.starts_with("the database waits for a repair"))
    }

    /// True if it believes that it leads.
    pub fn leads(&self) -> bool {
        let leads = |status: &StatusResponse| status.header.is_some_and(|it| it.member_id == status.leader).into();
        self.number(leads, "etcd_server_is_leader") != 0
    }

    /// True if it does not vote.
    pub fn is_learner(&self) -> bool {
        self.number(|status| status.is_learner.into(), "etcd_server_is_learner") != 0
    }

    /// True if it runs with `--standby`.
    pub fn is_standby(&self) -> bool {
        self.metrics.value("quorate_server_is_standby") > Some(0.0)
    }

    /// True if it compacts when history fills a quota.
    pub fn compacts_when_full(&self) -> bool {
        self.setting("auto-compaction-when-full") == Some("true")
    }

    /// Its term of Raft.
    pub fn term(&self) -> Option<u64> {
        self.status.as_ref().map(|status| status.raft_term).or(self.variables["raft.status"]["term"].as_u64())
    }

    /// The last entry that it knows to be committed.
    pub fn committed(&self) -> u64 {
        self.number(|status| status.raft_index, "etcd_server_proposals_committed_total").max(self.applied())
    }

    /// The last entry that it has applied.
    pub fn applied(&self) -> u64 {
        self.number(|status| status.raft_applied_index, "etcd_server_proposals_applied_total")
    }

    /// Its revision.
    pub fn revision(&self) -> u64 {
        let revision = |status: &StatusResponse| status.header.unwrap_or_default().revision.unsigned_abs();
        self.number(revision, "etcd_debugging_mvcc_current_revision")
    }

    /// The size that the quota limits. That is `dbSize` for etcd, which has no metric for standbys.
    pub fn size_bytes(&self) -> u64 {
        if self.metrics.value("quorate_server_is_standby").is_some() {
            return self.used_bytes();
        }
        self.number(|status| status.db_size.unsigned_abs(), "etcd_mvcc_db_total_size_in_bytes")
    }

    /// The size that a defragmentation would leave.
    pub fn used_bytes(&self) -> u64 {
        self.number(|status| status.db_size_in_use.unsigned_abs(), "etcd_mvcc_db_total_size_in_use_in_bytes")
    }

    /// `None` if it has no quota, or does not tell.
    pub fn quota_bytes(&self) -> Option<u64> {
        let in_status = || Some(self.status.as_ref()?.db_size_quota as f64);
        let quota = self.metrics.value("etcd_server_quota_backend_bytes").or_else(in_status)?;
        (quota >= 1.0).then_some(quota as u64)
    }

    /// The ids of the members for which there is an alarm of this kind.
    pub fn alarms(&self, kind: &str) -> Vec<u64> {
        if let Some(status) = &self.status {
            let id = |text: &str| text.split_whitespace().find_map(|word| word.strip_prefix("memberID:")?.parse().ok());
            let raised = status.errors.iter().filter(|text| text.contains(&format!("alarm:{kind}")));
            return raised.map(|text| id(text).unwrap_or(0)).collect();
        }
        let series = self.metrics.series("etcd_debugging_server_alarms").iter();
        let raised = series.filter(|alarm| alarm.value > 0.0 && alarm.label("alarm_type") == Some(kind));
        raised.filter_map(|alarm| u64::from_str_radix(alarm.label("server_id")?, 16).ok()).collect()
    }

    /// Whether it is connected to the member `id`. `None` without metrics.
    pub fn reaches(&self, id: u64) -> Option<bool> {
        self.metrics.value("etcd_server_has_leader")?;
        let (id, mut peers) = (format!("{id:x}"), self.metrics.series("etcd_network_active_peers").iter());
        Some(peers.any(|peer| peer.label("Remote") == Some(&id) && peer.value > 0.0))
    }

    /// True if its metrics show that it has no connection with the leader that it names, or with any member.
    pub fn has_lost_its_leader(&self) -> bool {
        let is_alone = self.metrics.series("etcd_network_active_peers").iter().all(|peer| peer.value <= 0.0);
        match &self.status {
            Some(status) => self.reaches(status.leader) == Some(false),
            None => is_alone,
        }
    }

    /// The number of syncs of its log since its start, and their seconds.
    pub fn syncs(&self) -> (f64, f64) {
        let value = |part| self.metrics.value(&format!("{SYNCS}_{part}")).unwrap_or(0.0);
        (value("count"), value("sum"))
    }

    /// The number of those syncs that took more than 128 ms.
    pub fn slow_syncs(&self) -> f64 {
        let buckets = self.metrics.series(&format!("{SYNCS}_bucket"));
        buckets
            .iter()
            .find(|bucket| bucket.label("le") == Some("0.128"))
            .map_or(0.0, |fast| self.syncs().0 - fast.value)
    }

    /// The seconds since its start, at the time `now` since 1970.
    pub fn uptime(&self, now: f64) -> Option<f64> {
        self.secs_since("process_start_time_seconds", now)
    }

    /// The seconds since the time in `metric`, at the time `now` since 1970. `None` if it is 0, which stands for never.
    pub fn secs_since(&self, metric: &str, now: f64) -> Option<f64> {
        let then = self.metrics.value(metric).filter(|then| *then > 0.0)?;
        Some((now + self.clock.map_or(0.0, |(ahead, _)| ahead) - then).max(1.0))
    }

    /// The release of etcd that it is, or that it behaves like.
    pub fn etcd_version(&self) -> &str {
        let in_metrics = || self.metrics.label("etcd_server_version", "server_version");
        self.status.as_ref().map(|status| status.version.as_str()).or_else(in_metrics).unwrap_or_default()
    }

    /// The three numbers of that release.
    pub fn release(&self) -> [u64; 3] {
        let mut numbers = self.etcd_version().split(['.', '-']).map(|number| number.parse().unwrap_or(0));
        [(); 3].map(|()| numbers.next().unwrap_or(0))
    }

    /// Whether it is a Quorate. `None` without pages: the status of both programs is alike.
    pub fn is_quorate(&self) -> Option<bool> {
        Some(!self.metrics.label("etcd_server_go_version", "server_go_version")?.starts_with("go"))
    }

    /// The program with its version.
    pub fn program(&self) -> String {
        match self.is_quorate() {
            Some(true) => format!("Quorate {}", self.variables["quorate"]["version"].as_str().unwrap_or("?")),
            Some(false) => format!("etcd {}", self.etcd_version()),
            None => format!("API {}", self.etcd_version()),
        }
    }

    /// The value of a flag on its command line. A switch is `true`.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let words: Vec<&str> = self.variables["cmdline"].as_array()?.iter().filter_map(Value::as_str).collect();
        words.iter().enumerate().rev().find_map(|(at, word)| {
            match word.strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)? {
                "" => Some(words.get(at + 1).copied().filter(|next| !next.starts_with('-')).unwrap_or("true")),
                rest => rest.strip_prefix('='),
            }
        })
    }

    /// The value of a setting, if the member shows it.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.variables["quorate"]["settings"][name].as_str().or_else(|| self.flag(name))
    }

    /// Those of the settings that are known. An etcd shows only its command line. If that configures the member, a flag
    /// that it lacks counts as having its default.
    pub fn settings(&self) -> BTreeMap<&'static str, String> {
        let uses_flags = self.flag("listen-client-urls").is_some() && self.flag("config-file").is_none();
        let of = |(name, default): (&'static str, &'static str)| {
            let default = if name == "pre-vote" && self.release() < [3, 5, 0] { "false" } else { default };
            Some((name, self.setting(name).or(uses_flags.then_some(default))?.to_owned()))
        };
        let mut settings: BTreeMap<_, _> = SETTINGS.into_iter().filter_map(of).collect();
        let by_age = settings.get("auto-compaction-mode").is_some_and(|mode| mode == "periodic");
        match settings.get_mut("auto-compaction-retention") {
            Some(retention) if retention.is_empty() => retention.push('0'),
            Some(hours) if by_age && hours.parse().is_ok_and(|hours: u64| hours > 0) => hours.push('h'),
            _ => {}
        }
        settings.extend(self.quota_bytes().map(|quota| ("quota-backend-bytes", quota.to_string())));
        settings
    }
}
