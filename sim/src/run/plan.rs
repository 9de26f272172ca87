//! The plan of a run: which faults and workloads there are, how strong they are, and how small the members' limits are.
//! The seed decides all this before the run begins, so that each run tests another combination (swarm testing). A
//! scenario brings its own plan.

use std::time::Duration;

use quorate_jwt::TokenKind;
use quorate_sim_world::rng::Rng;

use super::{Kind, Options, drawn_settings};
use crate::cluster::settings::{self, Setting};
use crate::cluster::{Depth, Limits, audit_log};
use crate::faults::{self, DrawnFault, Pace, lost_data, membership};
use crate::preset::Setup;
use crate::scenario::{Load, Scenario};
use crate::thresholds::{self, ThresholdOverride};
use crate::workloads::{self, ClientOptions, DrawnWorkload};

/// Clients and faults work until both numbers are reached.
#[derive(Clone, Copy, Debug, Default)]
pub struct Length {
    /// Simulated seconds.
    pub seconds: u64,
    /// Acknowledged operations.
    pub operations: u64,
    /// True if the run ends after twice its seconds even with too few operations. A soak then demands them on average.
    pub may_fall_short: bool,
}

const SHORT: Length = Length { seconds: 15, operations: 150, may_fall_short: true };
const LONG: Length = Length { seconds: 60, operations: 1000, may_fall_short: false };

/// Everything about a run that is decided before it begins.
pub struct Plan {
    /// The length of a random run.
    pub length: Length,
    /// How fast the faults strike.
    pub pace: Pace,
    /// Each link has a latency of its own, up to this.
    pub distance_max: Duration,
    /// The number of initial members.
    pub members: u64,
    /// The workload of each client, by the client's number. `None` if there is no such client.
    pub clients: Vec<Option<DrawnWorkload>>,
    /// How clients behave.
    pub client_options: ClientOptions,
    /// The faults that strike during the run.
    pub faults: Vec<DrawnFault>,
    /// The settings of the members and their processes.
    pub limits: Limits,
    /// The number of machines beside those of initial members. Members may be added there.
    pub spares: u64,
    /// True if the initial members are started at the beginning of the run.
    pub starts: bool,
    /// True if authentication is on. The shared users of [`workloads::calling::users`] are made at the beginning of the run.
    pub has_users: bool,
    /// True if the initial members were restored from a backup: see [`crate::cluster::restored`].
    pub is_restored: bool,
    /// The thresholds of the product that differ from production.
    pub thresholds: Vec<ThresholdOverride>,
    /// True if clients need a certificate, if there is TLS.
    pub(super) has_client_certificates: bool,
}

/// The longest pause between two batches of a compaction in runs in which space must be freed. A batch may be a single
/// row.
const QUOTA_COMPACTION_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// The percentage of runs whose values may be larger than most buffers.
const LARGE_VALUES_PERCENT: u64 = 8;

/// The size of the largest values in runs with large values.
const LARGE_VALUE_BYTES_MAX: u64 = 600_000;

/// The percentage of runs whose clients write values like pods.
const PODS_PERCENT: u64 = 42;

/// The percentage of runs with authentication, beside those that look like production. So it is for TLS and the archive.
const USERS_PERCENT: u64 = 25;

/// Among runs with authentication, the percentage with clients that change users and roles.
const USERS_CHANGE_PERCENT: u64 = 75;

/// The percentage of runs whose members write an archive.
const ARCHIVE_PERCENT: u64 = 12;

/// The percentage of runs with clients of the v2 API.
const V2_PERCENT: u64 = 30;

/// The percentage of runs without a quota that have limits by prefix.
const TENANTS_PERCENT: u64 = 20;

/// The percentage of runs in which an operator uses a certain tool.
const TOOL_PERCENT: u64 = 15;

/// The percentage of runs in full depth whose connections use TLS.
const TLS_PERCENT: u64 = 15;

/// The percentage of runs with the fast failover.
const FAST_FAILOVER_PERCENT: u64 = 85;

/// Among runs with the usual heartbeat, the percentage that leave the election timeout to the members.
const UNSET_TIMEOUT_PERCENT: u64 = 60;

/// The percentage of runs in which members lose data.
const LOST_DATA_PERCENT: u64 = 30;

/// The percentage of runs whose logs are so short that a member needs a snapshot after each absence.
const SHORT_LOGS_PERCENT: u64 = 25;

/// The percentage of long runs that look like production: three or five members, TLS, logins and an archive.
const PRODUCTION_PERCENT: u64 = 50;

/// The percentage of runs whose clients are rude, and also of runs whose links differ.
const RUDE_PERCENT: u64 = 60;

/// The percentage of runs whose members have different leader priorities.
const PRIORITY_PERCENT: u64 = 25;

/// The percentage of runs whose added learners are standbys.
const STANDBY_PERCENT: u64 = 30;

/// The percentage of runs in full depth that have an audit log.
const AUDIT_PERCENT: u64 = 60;

/// The number of machines beside those of initial members, unless a scenario sets it.
const SPARE_MACHINES: u64 = 2;

impl Plan {
    /// Draws the plan of a run from its seed, or takes it from its scenario.
    pub fn draw(options: &Options) -> Self {
        let mut rng = Rng::new(options.seed, "plan");
        if let Some(scenario) = &options.scenario {
            return Self::of_scenario(scenario, options.seed);
        }
        let is_long = options.kind() == Kind::Long;
        let is_production = is_long && Rng::new(options.seed, "production").percent(PRODUCTION_PERCENT);
        let usual = if is_long { LONG } else { SHORT };
        let length = Length {
            seconds: options.seconds.unwrap_or(usual.seconds),
            operations: options.operations.unwrap_or(usual.operations),
            may_fall_short: usual.may_fall_short && options.operations.is_none(),
        };
        let mut haste = Rng::new(options.seed, "pace");
        let pace = match is_long {
            true => Pace::default(),
            false => Pace { crashes: *haste.pick(&[4, 16, 32]), others: *haste.pick(&[2, 3, 4]) },
        };
        // The first client always plays `register`, so that every run has writes.
        let mut names = vec![workloads::ALL[0].0];
        let drawn = rng.between(2, 6);
        // The workloads `auth`, `v2`, `tenants` and those of tools are drawn from separate streams of random numbers.
        let apart =
            [[workloads::auth::NAME, workloads::v2::NAME, workloads::tenants::NAME], workloads::tools::NAMES].concat();
        let drawn_workloads: Vec<_> = workloads::ALL.iter().filter(|(name, _)| !apart.contains(name)).collect();
        for _ in 0..options.clients.map_or(drawn, |clients| clients.max(1) - 1) {
            names.push(rng.pick(&drawn_workloads).0);
        }
        let has_quota = names.contains(&workloads::quota::NAME);
        let drawn_clients = names.len() as u64;
        // Users have a stream of random numbers of their own, so that the rest of the plan is the same without them.
        let mut users = Rng::new(options.seed, "users");
        let has_users = users.percent(USERS_PERCENT) || is_production;
        if has_users && users.percent(USERS_CHANGE_PERCENT) && options.clients.is_none() {
            names.extend(std::iter::repeat_n(workloads::auth::NAME, users.between(1, 2) as usize));
        }
        let mut v2 = Rng::new(options.seed, "v2");
        if v2.percent(V2_PERCENT) && options.clients.is_none() {
            names.extend(std::iter::repeat_n(workloads::v2::NAME, v2.between(1, 3) as usize));
        }
        let mut tenants = Rng::new(options.seed, "tenants");
        if tenants.percent(TENANTS_PERCENT) && options.clients.is_none() {
            names.extend(std::iter::repeat_n(workloads::tenants::NAME, tenants.between(1, 3) as usize));
        }
        let has_tool = |name: &&str| options.clients.is_none() && Rng::new(options.seed, name).percent(TOOL_PERCENT);
        names.extend(workloads::tools::NAMES.into_iter().filter(has_tool));
        let prefix_rules = workloads::tenants::Rules::of(names.iter().copied());
        let has_lasting_keys = prefix_rules.is_some() || names.contains(&workloads::v2::NAME);
        let mut thresholds = thresholds::draw(&mut Rng::new(options.seed, "thresholds"));
        // A run cannot wait for an hour until its secrets are gone. But only a log that keeps them can pass them to a new member.
        let erases_soon = names.contains(&workloads::tools::NAMES[2]) && Rng::new(options.seed, "erasure").percent(50);
        if erases_soon && thresholds.iter().all(|tuned| tuned.name != "erase-round") {
            thresholds.extend(ThresholdOverride::new("erase-round", "3000000/5000000/8000000"));
        }
        let clients = named_clients(options.seed, names.into_iter().map(Some));
        let drawn = if is_long { rng.between(25, 60) } else { rng.between(12, 30) };
        let calls_per_second = options.calls_per_second.unwrap_or(drawn).max(1);
        let mut client_options = ClientOptions {
            think: Duration::from_micros(drawn_clients * 1_000_000 / calls_per_second),
            timeout: Duration::from_millis(rng.between(800, 8000)),
            keys: rng.magnitude(3, 100),
            padding_bytes_max: *rng.pick(&[100, 2000, 40_000]),
            writes_pods: Rng::new(options.seed, "pods").percent(PODS_PERCENT),
            is_rude: Rng::new(options.seed, "rude").percent(RUDE_PERCENT),
        };
        let has_short_logs = Rng::new(options.seed, "short logs").percent(SHORT_LOGS_PERCENT);
        let mut faults: Vec<DrawnFault> = Vec::new();
        for (name, make) in faults::ALL {
            let wanted = match *name {
                lost_data::NAME => options.loses_data || (rng.percent(LOST_DATA_PERCENT) && !options.unsafe_no_fsync),
                "crash_in_call" => rng.percent(90) || !is_long,
                "partition" => rng.percent(50) || has_short_logs,
                _ => rng.percent(50),
            };
            let drawn = make(name, &mut rng);
            if wanted || (options.membership && *name == membership::NAME) {
                faults.push(drawn);
            }
        }
        if let Some(only) = options.fault {
            faults =
                faults::ALL.iter().filter(|(name, _)| *name == only).map(|(name, make)| make(name, &mut rng)).collect();
        } else if !faults.iter().any(|fault| ["kill", "crash_in_call"].contains(&fault.name)) {
            let (name, make) =
                faults::ALL.iter().find(|(name, _)| *name == "crash_in_call").expect("it is in the list");
            faults.push(make(name, &mut rng));
        }
        // The depth has its own stream of random numbers, so that the rest of the plan is the same in both depths.
        let is_full = is_production || Rng::new(options.seed, "depth").percent(if is_long { 50 } else { 5 });
        let depth = options.depth.unwrap_or(if is_full { Depth::Full } else { Depth::Core });
        let mut limits = Limits {
            depth,
            reactors: rng.between(1, 3) as usize,
            busy_percent: *rng.pick(&[0, 0, 0, 0, 1, 10, 10, 30]),
            has_tls: depth == Depth::Full && (is_production || Rng::new(options.seed, "tls plan").percent(TLS_PERCENT)),
            settings: drawn_settings::draw(options, depth, is_long, &mut rng),
        };
        if limits.settings.watch_limits.step_rows_max as u64 <= drawn_settings::SMALL_STEP_ROWS {
            limits.busy_percent = limits.busy_percent.max(10);
        }
        // The next choices have separate streams of random numbers, too, so that they do not change the rest of the
        // plan.
        limits.settings.prefix_rules = prefix_rules;
        limits.settings.snapshots_are_ahead = Rng::new(options.seed, "snapshots").percent(50);
        if has_short_logs {
            // Only a flush lets a member shorten its log.
            limits.settings.flush_interval = limits.settings.flush_interval.min(Duration::from_millis(500));
            (limits.settings.snapshot_count, limits.settings.snapshot_catchup_entries) = (3, 0);
        }
        let mut failover = Rng::new(options.seed, "failover");
        limits.settings.fast_failover = failover.percent(FAST_FAILOVER_PERCENT);
        if failover.percent(UNSET_TIMEOUT_PERCENT) && limits.settings.heartbeat_ms == 100 {
            limits.settings.election_ms = 1000;
        } else {
            limits.settings.election_ms_is_set = true;
        }
        let has_large_values = Rng::new(options.seed, "large values").percent(LARGE_VALUES_PERCENT);
        if has_large_values {
            client_options.padding_bytes_max = LARGE_VALUE_BYTES_MAX;
        }
        if has_quota {
            // It must hold a few values, and the keys that the operator does not delete.
            let is_large = has_large_values || client_options.writes_pods || has_lasting_keys;
            limits.settings.quota_bytes = Some(workloads::quota::draw_bytes(&mut rng) * if is_large { 8 } else { 1 });
            // Otherwise a compaction may remove only five rows a second. Clients write more than that, so there would
            // not be room again in time.
            limits.settings.compaction_interval =
                limits.settings.compaction_interval.min(QUOTA_COMPACTION_INTERVAL_MAX);
        }
        if has_users {
            let ttl = Duration::from_secs(*users.pick(&[2, 20, 300]));
            limits.settings.tokens =
                if users.percent(35) { settings::signed_tokens() } else { TokenKind::Simple { ttl } };
        }
        let mut archive = Rng::new(options.seed, "archive");
        if archive.percent(ARCHIVE_PERCENT) || is_production {
            let [every, retention] =
                [[8, 20, 3600], [10, 30, 86_400]].map(|secs| Duration::from_secs(*archive.pick(&secs)));
            let backlog_bytes = *archive.pick(&[64 << 10, 1 << 20, 64 << 20]);
            limits.settings.archive = Some(settings::archive(every, retention, backlog_bytes));
        }
        let sizes: &[u64] =
            if options.loses_data || is_production || has_short_logs { &[3, 3, 5] } else { &[1, 1, 3, 3, 3, 5] };
        let members = options.members.unwrap_or(*rng.pick(sizes));
        let loses_data = faults.iter().any(|fault| fault.name == lost_data::NAME);
        // A sole member's flags name no peer. Without its database, it finds them only by the streams that they open.
        if members == 1 && loses_data && options.depth.is_none() {
            limits.depth = Depth::Full;
        }
        drawn_settings::draw_healing(&mut limits.settings, loses_data, &mut Rng::new(options.seed, "mending"));
        let is_restored = Rng::new(options.seed, "restored").percent(20);
        let moves_files = faults.iter().any(|fault| faults::MOVE_FILES.contains(&fault.name));
        let mut rare = Rng::new(options.seed, "rare settings");
        drawn_settings::draw_rare(&mut limits.settings, has_users, !moves_files && !is_restored, &mut rare);
        let mut hosting = Rng::new(options.seed, "hosting");
        let of = &mut limits.settings;
        of.compacts_when_full = (has_quota || of.prefix_rules.is_some()) && hosting.percent(50);
        of.leader_priority = i32::from(members > 1 && hosting.percent(PRIORITY_PERCENT));
        of.is_standby = hosting.percent(STANDBY_PERCENT);
        of.audit = (limits.depth == Depth::Full && hosting.percent(AUDIT_PERCENT)).then(|| audit_log::of("k"));
        let mut links = Rng::new(options.seed, "distances");
        // etcd's rule: a heartbeat interval is at least a round trip.
        let distance_max = Duration::from_micros(links.magnitude(200, limits.settings.heartbeat_ms * 500));
        Self {
            length,
            pace,
            distance_max: if links.percent(RUDE_PERCENT) { distance_max } else { Duration::ZERO },
            members,
            clients,
            client_options,
            faults,
            limits,
            spares: SPARE_MACHINES,
            starts: true,
            has_users,
            is_restored,
            thresholds,
            has_client_certificates: has_users && users.percent(40),
        }
    }

    /// Makes the plan of a scenario. The seed decides only the random parameters of its workloads.
    fn of_scenario(scenario: &Scenario, seed: u64) -> Self {
        let load = &scenario.load;
        let mut settings = crate::cluster::settings::defaults();
        scenario.settings.iter().for_each(|setting| setting.apply(&mut settings));
        settings.prefix_rules = workloads::tenants::Rules::of(load.clients.iter().flatten().copied());
        let client_options = ClientOptions {
            think: load.think,
            timeout: load.timeout.unwrap_or(settings.request_timeout() + Duration::from_secs(1)),
            keys: load.keys,
            padding_bytes_max: load.padding_bytes_max,
            writes_pods: load.writes_pods,
            is_rude: load.is_rude,
        };
        Self {
            length: Length::default(),
            pace: Pace::default(),
            distance_max: Duration::ZERO,
            members: scenario.members,
            clients: named_clients(seed, load.clients.iter().copied()),
            client_options,
            faults: Vec::new(),
            limits: Limits {
                depth: scenario.depth,
                reactors: scenario.reactors,
                busy_percent: scenario.busy_percent,
                has_tls: scenario.has_tls,
                settings,
            },
            spares: scenario.spares,
            starts: scenario.starts,
            has_users: scenario.has_users || load.clients.contains(&Some(workloads::auth::NAME)),
            is_restored: false,
            thresholds: scenario.thresholds.clone(),
            has_client_certificates: false,
        }
    }

    pub(super) fn of_preset(setup: Setup) -> Self {
        let Setup { members, spares, limits, thresholds, has_users, starts, .. } = setup;
        let (think, timeout) = (Duration::from_millis(200), Duration::from_secs(8));
        Self {
            length: Length::default(),
            pace: Pace::default(),
            distance_max: Duration::ZERO,
            members,
            clients: Vec::new(),
            client_options: ClientOptions {
                think,
                timeout,
                keys: 10,
                padding_bytes_max: 100,
                writes_pods: false,
                is_rude: false,
            },
            faults: Vec::new(),
            limits,
            spares,
            starts,
            has_users,
            is_restored: false,
            thresholds,
            has_client_certificates: false,
        }
    }

    /// The cluster and the clients of this plan, as a scenario without lines.
    pub(super) fn as_scenario(&self, seed: u64) -> Scenario {
        let client = &self.client_options;
        Scenario {
            budget: None,
            path: format!("seed-{seed}.scenario"),
            title: String::new(),
            source: "found by the simulator".to_owned(),
            then: String::new(),
            members: self.members,
            spares: self.spares,
            has_users: self.has_users,
            has_tls: self.limits.has_tls,
            starts: self.starts,
            settings: Setting::of(&self.limits.settings),
            thresholds: self.thresholds.clone(),
            reactors: self.limits.reactors,
            busy_percent: self.limits.busy_percent,
            depth: self.limits.depth,
            load: Load {
                clients: self.clients.iter().map(|client| client.as_ref().map(|workload| workload.name)).collect(),
                think: client.think,
                keys: client.keys,
                timeout: Some(client.timeout),
                padding_bytes_max: client.padding_bytes_max,
                writes_pods: client.writes_pods,
                is_rude: client.is_rude,
            },
            seed,
            bugs: Vec::new(),
            lines: Vec::new(),
        }
    }

    /// Each feature that plans draw, and whether this one has it.
    pub(super) fn features(&self) -> Vec<(&'static str, bool)> {
        let (limits, of) = (&self.limits, &self.limits.settings);
        let has = |name| self.clients.iter().flatten().any(|workload| workload.name == name);
        let has_large_values = self.client_options.padding_bytes_max == LARGE_VALUE_BYTES_MAX;
        vec![
            ("production", self.members >= 3 && limits.has_tls && self.has_users && of.archive.is_some()),
            ("one member", self.members == 1),
            ("five members", self.members == 5),
            ("restored founders", self.is_restored),
            ("TLS", limits.has_tls),
            ("simple tokens", self.has_users && matches!(of.tokens, TokenKind::Simple { .. })),
            ("JWT", matches!(of.tokens, TokenKind::Signed(_))),
            ("certificate logins", limits.has_tls && self.has_client_certificates),
            ("archive", of.archive.is_some()),
            ("short logs", (of.snapshot_count, of.snapshot_catchup_entries) == (3, 0)),
            ("auto-join", of.auto_join),
            ("no auto-join", !of.auto_join),
            ("corruption checks", of.corrupt_check_time.is_some()),
            ("auto-compaction", of.auto_compaction.is_some()),
            ("compaction when full", of.compacts_when_full),
            ("leader priorities", of.leader_priority != 0),
            ("standbys", of.is_standby),
            ("audit log", of.audit.is_some()),
            ("lease checkpoints", of.lease_checkpoint_interval.is_some()),
            ("memory limit", of.memory_limit_bytes.is_some()),
            ("desired state", of.desired.is_some()),
            ("rude clients", self.client_options.is_rude),
            ("distances", !self.distance_max.is_zero()),
            ("v2", has(workloads::v2::NAME)),
            ("prefix limits", has(workloads::tenants::NAME)),
            ("large values", has_large_values),
            ("small quota", has(workloads::quota::NAME)),
            ("quota, large values", has(workloads::quota::NAME) && has_large_values),
        ]
    }
}

/// Makes the workloads with these names. Each draws its parameters from a separate stream of random numbers, so it does
/// not depend on the others.
fn named_clients(seed: u64, names: impl Iterator<Item = Option<&'static str>>) -> Vec<Option<DrawnWorkload>> {
    let make = |(number, name): (usize, Option<&str>)| {
        let (name, make) = workloads::ALL.iter().find(|(known, _)| Some(*known) == name)?;
        Some(make(name, &mut Rng::new(seed, &format!("workload {number}"))))
    };
    names.enumerate().map(make).collect()
}
