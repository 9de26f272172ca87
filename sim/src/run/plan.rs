//! The plan of a run: which faults and workloads there are, how strong they are, and how small the members' limits are.
//! The seed decides all this before the run begins, so that each run tests another combination (swarm testing). A
//! scenario brings its own plan. `run` draws the plan before it builds the cluster, and `shrink` draws it again to
//! write the run as a scenario.

use std::sync::Arc;
use std::time::Duration;

use quorate_jwt::TokenKind;
use quorate_member::{AutoCompaction, AutoRepair, MemberConfig};
use quorate_store::watch::WatchLimits;

use super::report::Report;
use crate::faults::{self, Fault, lost_data, membership};
use crate::preset::Setup;
use crate::scenario::Scenario;
use crate::thresholds::{self, ThresholdOverride};
use crate::workloads::{self, ClientOptions, Workload};
use crate::world::cluster::{Depth, Limits};
use crate::world::dice::Dice;
use crate::world::settings;

/// The options of a run. The seed decides everything that they do not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The seed, which decides everything that the other options leave open.
    pub seed: u64,
    /// The least simulated time, in seconds, during which clients work and faults strike.
    pub seconds: u64,
    /// The least number of acknowledged operations.
    pub operations: u64,
    /// The number of founders. `None`: the seed decides.
    pub members: Option<u64>,
    /// The number of clients. `None`: the seed decides.
    pub clients: Option<u64>,
    /// The calls per second of all clients together, if nothing makes them wait. `None`: the seed decides.
    pub calls_per_second: Option<u64>,
    /// How much of the members' surroundings is as in production. `None`: the seed decides.
    pub depth: Option<Depth>,
    /// The only fault of the run. `None`: the seed decides which faults there are.
    pub fault: Option<&'static str>,
    /// True if members must be added and removed in this run, and at least one must install a snapshot.
    pub membership: bool,
    /// True if members must lose data in this run, and mend themselves.
    pub loses_data: bool,
    /// Runs members that never wait for the disk. This is a known bug, which the checkers must find.
    pub unsafe_no_fsync: bool,
    /// Flips one bit of the value with this number. The values of all clients are numbered together, from 1. The trace
    /// hash must change.
    pub flip_value: Option<u64>,
    /// Keeps a line for each event of the trace in the report.
    pub keep_trace: bool,
    /// The seeded bug that is switched on: see [`crate::bugs`].
    pub bug: Option<&'static str>,
    /// The world that plays the scenario. `None`: the simulator.
    pub world: Option<OtherWorld>,
    /// The scenario to play. `None`: the seed draws the plan.
    pub scenario: Option<Arc<Scenario>>,
}

/// A function that plays a run in the place of the simulator, such as on real processes.
#[derive(Clone)]
pub struct OtherWorld(pub Arc<dyn Fn(&Options) -> Report + Send + Sync>);

impl std::fmt::Debug for OtherWorld {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("another world")
    }
}

impl PartialEq for OtherWorld {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for OtherWorld {}

impl Options {
    /// The default options for a seed.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            seconds: 60,
            operations: 1000,
            members: None,
            clients: None,
            calls_per_second: None,
            depth: None,
            fault: None,
            membership: false,
            loses_data: false,
            unsafe_no_fsync: false,
            flip_value: None,
            keep_trace: false,
            world: None,
            bug: None,
            scenario: None,
        }
    }

    /// The options that play `scenario` with `seed`.
    pub fn of_scenario(scenario: Arc<Scenario>, seed: u64) -> Self {
        Self { seconds: 0, operations: 0, scenario: Some(scenario), ..Self::new(seed) }
    }

    /// The command line that repeats a run with these options.
    pub fn replay_command(&self) -> String {
        let program = super::report::program();
        if let Some(scenario) = &self.scenario {
            let bug = self.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
            return format!("{program} scenario {} --seed {}{bug}", shell_words::quote(&scenario.path), self.seed);
        }
        let defaults = Self::new(self.seed);
        let mut command = format!("{program} run --seed {}", self.seed);
        if self.seconds != defaults.seconds {
            command += &format!(" --seconds {}", self.seconds);
        }
        if self.operations != defaults.operations {
            command += &format!(" --operations {}", self.operations);
        }
        if let Some(members) = self.members {
            command += &format!(" --members {members}");
        }
        if let Some(clients) = self.clients {
            command += &format!(" --clients {clients}");
        }
        if let Some(calls_per_second) = self.calls_per_second {
            command += &format!(" --rate {calls_per_second}");
        }
        if let Some(depth) = self.depth {
            command += &format!(" --depth {depth}");
        }
        if let Some(fault) = self.fault {
            command += &format!(" --fault {fault}");
        }
        if self.membership {
            command += " --membership";
        }
        if self.loses_data {
            command += " --lost-data";
        }
        if self.unsafe_no_fsync {
            command += " --unsafe-no-fsync";
        }
        if let Some(flip_value) = self.flip_value {
            command += &format!(" --flip-value {flip_value}");
        }
        if let Some(bug) = self.bug {
            command += &format!(" --bug {bug}");
        }
        command
    }
}

/// Everything about a run that is decided before it begins.
pub struct Plan {
    /// The number of members that found the cluster.
    pub members: u64,
    /// The workload of each client, by the client's number. `None` if there is no such client.
    pub clients: Vec<Option<Box<dyn Workload>>>,
    /// How clients behave.
    pub client_options: ClientOptions,
    /// The faults that strike during the run.
    pub faults: Vec<Box<dyn Fault>>,
    /// The settings of the members and their processes.
    pub limits: Limits,
    /// The number of machines beside those of founders. Members may be added there.
    pub spares: u64,
    /// True if the founders are started at the beginning of the run.
    pub starts: bool,
    /// True if authentication is on. The shared users of [`workloads::users`] are made at the beginning of the run.
    pub has_users: bool,
    /// True if the founders were restored from a backup: see [`crate::world::restored`].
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
const USERS_PERCENT: u64 = 15;

/// Among runs with authentication, the percentage with clients that change users and roles.
const USERS_CHANGE_PERCENT: u64 = 75;

/// The percentage of runs whose members write an archive.
const ARCHIVE_PERCENT: u64 = 5;

/// The percentage of runs with clients of the v2 API.
const V2_PERCENT: u64 = 30;

/// The percentage of runs without a quota that have limits by prefix.
const TENANTS_PERCENT: u64 = 20;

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

/// The percentage of runs that look like production: three or five members, TLS, logins and an archive.
const PRODUCTION_PERCENT: u64 = 25;

/// The number of machines beside those of founders, unless a scenario sets it.
const SPARE_MACHINES: u64 = 2;

impl Plan {
    /// Draws the plan of a run from its seed, or takes it from its scenario.
    pub fn draw(options: &Options) -> Self {
        let mut dice = Dice::new(options.seed, "plan");
        if let Some(scenario) = &options.scenario {
            return Self::of_scenario(scenario, options.seed);
        }
        let is_production = Dice::new(options.seed, "production").percent(PRODUCTION_PERCENT);
        // The first client always plays `register`, so that every run has writes.
        let mut names = vec![workloads::ALL[0].0];
        let drawn = dice.between(2, 6);
        // The workloads `auth`, `v2` and `tenants` are drawn from separate streams of random numbers.
        let apart = [workloads::auth::NAME, workloads::v2::NAME, workloads::tenants::NAME];
        let drawn_workloads: Vec<_> = workloads::ALL.iter().filter(|(name, _)| !apart.contains(name)).collect();
        for _ in 0..options.clients.map_or(drawn, |clients| clients.max(1) - 1) {
            names.push(dice.pick(&drawn_workloads).0);
        }
        let has_quota = names.contains(&workloads::quota::NAME);
        let drawn_clients = names.len() as u64;
        // Users have a stream of random numbers of their own, so that the rest of the plan is the same without them.
        let mut users = Dice::new(options.seed, "users");
        let has_users = users.percent(USERS_PERCENT) || is_production;
        if has_users && users.percent(USERS_CHANGE_PERCENT) && options.clients.is_none() {
            names.extend(std::iter::repeat_n(workloads::auth::NAME, users.between(1, 2) as usize));
        }
        let mut v2 = Dice::new(options.seed, "v2");
        if v2.percent(V2_PERCENT) && options.clients.is_none() {
            names.extend(std::iter::repeat_n(workloads::v2::NAME, v2.between(1, 3) as usize));
        }
        let mut tenants = Dice::new(options.seed, "tenants");
        if tenants.percent(TENANTS_PERCENT) && options.clients.is_none() {
            names.extend(std::iter::repeat_n(workloads::tenants::NAME, tenants.between(1, 3) as usize));
        }
        let prefix_rules = workloads::tenants::Rules::of(names.iter().copied());
        let has_lasting_keys = prefix_rules.is_some() || names.contains(&workloads::v2::NAME);
        let clients = named_clients(options.seed, names.into_iter().map(Some));
        let drawn = dice.between(25, 60);
        let calls_per_second = options.calls_per_second.unwrap_or(drawn).max(1);
        let mut client_options = ClientOptions {
            think: Duration::from_micros(drawn_clients * 1_000_000 / calls_per_second),
            timeout: Duration::from_millis(dice.between(800, 8000)),
            keys: dice.magnitude(3, 100),
            padding_bytes_max: *dice.pick(&[100, 2000, 40_000]),
            writes_pods: Dice::new(options.seed, "pods").percent(PODS_PERCENT),
        };
        let has_short_logs = Dice::new(options.seed, "short logs").percent(SHORT_LOGS_PERCENT);
        let mut faults: Vec<Box<dyn Fault>> = Vec::new();
        for (name, make) in faults::ALL {
            let wanted = match *name {
                lost_data::NAME => options.loses_data || (dice.percent(LOST_DATA_PERCENT) && !options.unsafe_no_fsync),
                "crash_in_call" => dice.percent(90),
                "partition" => dice.percent(50) || has_short_logs,
                _ => dice.percent(50),
            };
            let drawn = make(&mut dice);
            if wanted || (options.membership && *name == membership::NAME) {
                faults.push(drawn);
            }
        }
        if let Some(only) = options.fault {
            faults = faults::ALL.iter().filter(|(name, _)| *name == only).map(|(_, make)| make(&mut dice)).collect();
        } else if !faults.iter().any(|fault| ["kill", "crash_in_call"].contains(&fault.name())) {
            let (_, make) = faults::ALL.iter().find(|(name, _)| *name == "crash_in_call").expect("it is in the list");
            faults.push(make(&mut dice));
        }
        // The depth has its own stream of random numbers, so that the rest of the plan is the same in both depths.
        let drawn = *Dice::new(options.seed, "depth").pick(&[Depth::Full, Depth::Core, Depth::Core]);
        let depth = options.depth.unwrap_or(if is_production { Depth::Full } else { drawn });
        let mut limits = Limits {
            depth,
            reactors: dice.between(1, 3) as usize,
            busy_percent: *dice.pick(&[0, 0, 0, 0, 1, 10, 10, 30]),
            has_tls: depth == Depth::Full
                && (is_production || Dice::new(options.seed, "tls plan").percent(TLS_PERCENT)),
            settings: draw_settings(options, depth, &mut dice),
        };
        if limits.settings.watch_limits.step_rows_max as u64 <= SMALL_STEP_ROWS {
            limits.busy_percent = limits.busy_percent.max(10);
        }
        // The next choices have separate streams of random numbers, too, so that they do not change the rest of the
        // plan.
        limits.settings.prefix_rules = prefix_rules;
        limits.settings.snapshots_are_ahead = Dice::new(options.seed, "snapshots").percent(50);
        if has_short_logs {
            // Only a flush lets a member shorten its log.
            limits.settings.flush_interval = limits.settings.flush_interval.min(Duration::from_millis(500));
            (limits.settings.snapshot_count, limits.settings.snapshot_catchup_entries) = (3, 0);
        }
        let mut failover = Dice::new(options.seed, "failover");
        limits.settings.fast_failover = failover.percent(FAST_FAILOVER_PERCENT);
        if failover.percent(UNSET_TIMEOUT_PERCENT) && limits.settings.heartbeat_ms == 100 {
            limits.settings.election_ms = 1000;
        } else {
            limits.settings.election_ms_is_set = true;
        }
        let has_large_values = Dice::new(options.seed, "large values").percent(LARGE_VALUES_PERCENT);
        if has_large_values {
            client_options.padding_bytes_max = LARGE_VALUE_BYTES_MAX;
        }
        if has_quota {
            // It must hold a few values, and the keys that the operator does not delete.
            let is_large = has_large_values || client_options.writes_pods || has_lasting_keys;
            limits.settings.quota_bytes = Some(workloads::quota::draw_bytes(&mut dice) * if is_large { 8 } else { 1 });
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
        let mut archive = Dice::new(options.seed, "archive");
        if archive.percent(ARCHIVE_PERCENT) || is_production {
            let [every, retention] =
                [[8, 20, 3600], [10, 30, 86_400]].map(|secs| Duration::from_secs(*archive.pick(&secs)));
            let backlog_bytes = *archive.pick(&[64 << 10, 1 << 20, 64 << 20]);
            limits.settings.archive = Some(settings::archive(every, retention, backlog_bytes));
        }
        let sizes: &[u64] =
            if options.loses_data || is_production || has_short_logs { &[3, 3, 5] } else { &[1, 1, 3, 3, 3, 5] };
        let members = options.members.unwrap_or(*dice.pick(sizes));
        let loses_data = faults.iter().any(|fault| fault.name() == lost_data::NAME);
        // A sole founder's flags name no peer. Without its database, it finds them only by the streams that they open.
        if members == 1 && loses_data && options.depth.is_none() {
            limits.depth = Depth::Full;
        }
        draw_mending(&mut limits.settings, loses_data, &mut Dice::new(options.seed, "mending"));
        Self {
            members,
            clients,
            client_options,
            faults,
            limits,
            spares: SPARE_MACHINES,
            starts: true,
            has_users,
            is_restored: Dice::new(options.seed, "restored").percent(20),
            thresholds: thresholds::draw(&mut Dice::new(options.seed, "thresholds")),
            has_client_certificates: has_users && users.percent(40),
        }
    }

    /// Makes the plan of a scenario. The seed decides only the random parameters of its workloads.
    fn of_scenario(scenario: &Scenario, seed: u64) -> Self {
        let load = &scenario.load;
        let mut settings = crate::world::settings::defaults();
        scenario.settings.iter().for_each(|setting| setting.apply(&mut settings));
        settings.prefix_rules = workloads::tenants::Rules::of(load.clients.iter().flatten().copied());
        let client_options = ClientOptions {
            think: load.think,
            timeout: load.timeout.unwrap_or(settings.request_timeout() + Duration::from_secs(1)),
            keys: load.keys,
            padding_bytes_max: load.padding_bytes_max,
            writes_pods: load.writes_pods,
        };
        Self {
            members: scenario.founders,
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

    pub(super) fn of_preset(setup: Setup, seed: u64) -> Self {
        let Setup { members, spares, limits, thresholds, has_users, starts, workloads, .. } = setup;
        let (think, timeout) = (Duration::from_millis(200), Duration::from_secs(8));
        Self {
            members,
            clients: named_clients(seed, workloads.iter().copied().map(Some)),
            client_options: ClientOptions { think, timeout, keys: 10, padding_bytes_max: 100, writes_pods: false },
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

    /// Each feature that plans draw, and whether this one has it.
    pub(super) fn features(&self) -> Vec<(&'static str, bool)> {
        let (limits, of) = (&self.limits, &self.limits.settings);
        let has = |name| self.clients.iter().flatten().any(|workload| workload.name() == name);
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
            ("lease checkpoints", of.lease_checkpoint_interval.is_some()),
            ("v2", has(workloads::v2::NAME)),
            ("prefix limits", has(workloads::tenants::NAME)),
            ("large values", has_large_values),
            ("small quota", has(workloads::quota::NAME)),
            ("quota, large values", has(workloads::quota::NAME) && has_large_values),
        ]
    }
}

/// Draws how members find damage, and how they mend it.
fn draw_mending(settings: &mut MemberConfig, loses_data: bool, dice: &mut Dice) {
    settings.auto_join = dice.percent(if loses_data { 60 } else { 15 });
    settings.auto_promote = settings.auto_join;
    if loses_data || settings.auto_join {
        settings.scrub_interval = Some(Duration::from_secs(*dice.pick(&[2, 5])));
    }
    if dice.percent(25) {
        settings.initial_corrupt_check = dice.percent(50);
        settings.corrupt_check_time = Some(Duration::from_secs(dice.between(2, 15)));
        settings.compact_hash_check_time = dice.percent(50).then(|| Duration::from_secs(dice.between(2, 15)));
        settings.auto_repair = *dice.pick(&[settings.auto_repair, AutoRepair::Diverged]);
    }
}

/// Makes the workloads with these names. Each draws its parameters from a separate stream of random numbers, so it does
/// not depend on the others.
fn named_clients(seed: u64, names: impl Iterator<Item = Option<&'static str>>) -> Vec<Option<Box<dyn Workload>>> {
    let make = |(number, name): (usize, Option<&str>)| {
        let (_, make) = workloads::ALL.iter().find(|(known, _)| Some(*known) == name)?;
        Some(make(&mut Dice::new(seed, &format!("workload {number}"))))
    };
    names.enumerate().map(make).collect()
}

/// Draws small limits for the members, so that events that are rare in production happen all the time. Each limit is
/// drawn on its own.
///
/// Limits that make a member commit to its database with every write slow a run down most, so few plans have them.
/// Plans in core depth have neither these nor limits that make a member write to its log when there is nothing to keep.
fn draw_settings(options: &Options, depth: Depth, dice: &mut Dice) -> MemberConfig {
    let defaults = crate::world::settings::defaults();
    let often = depth == Depth::Full;
    let heartbeat_ms = *dice.pick(if often { &[10, 50, 100, 100] } else { &[100] });
    MemberConfig {
        heartbeat_ms,
        election_ms: heartbeat_ms * *dice.pick(&[5, 10]),
        pre_vote: dice.percent(80),
        announces_commits: dice.percent(if often { 80 } else { 0 }),
        snapshot_count: *dice.pick(if options.membership { &[3, 3, 50] } else { &[3, 50, 1000, 10_000] }),
        snapshot_catchup_entries: *dice.pick(if options.membership { &[0, 10] } else { &[0, 10, 5000] }),
        flush_interval: Duration::from_millis(*dice.pick(if often {
            &[1, 100, 100, 1000, 1000, 1000, 20_000, 20_000]
        } else if options.membership {
            // A member that joins needs a snapshot only if the others have shortened their logs, which a flush allows.
            &[5000]
        } else {
            &[20_000]
        })),
        quiet_flush_interval: Duration::from_millis(*dice.pick(&[0, 0, 500, 5000])),
        pending_bytes_max: *dice.pick(if often { &[8 << 10, 256 << 10, 64 << 20] } else { &[256 << 10, 64 << 20] }),
        cache_bytes: *dice.pick(if often { &[64 << 10, 1 << 20, 64 << 20] } else { &[1 << 20, 64 << 20] }),
        wal_segment_bytes: *dice.pick(if often {
            &[4 << 10, 32 << 10, 1 << 20, 4_000_000]
        } else {
            &[32 << 10, 256 << 10]
        }),
        log_memory_bytes: *dice.pick(if often { &[256, 4 << 10, 64 << 20] } else { &[4 << 10, 64 << 20] }),
        commit_written_after: Duration::from_millis(*dice.pick(if often { &[1, 5, 100] } else { &[100, 500] })),
        compaction_batch_rows: *dice.pick(if often { &[1, 30, 100, 300, 1000, 1000] } else { &[300, 1000] }),
        compaction_interval: Duration::from_millis(*dice.pick(if often { &[1, 10, 200, 200] } else { &[10, 200] })),
        defragment_slice_bytes: *dice.pick(if often { &[300, 8 << 10, 8 << 20] } else { &[64 << 10, 8 << 20] }),
        watch_limits: draw_watch_limits(depth, dice),
        auto_compaction: draw_auto_compaction(dice),
        lease_checkpoint_interval: dice.percent(50).then(|| Duration::from_millis(dice.between(500, 5000))),
        inflight_bytes_max: *dice.pick(&[10 << 10, 1 << 20, defaults.inflight_bytes_max]),
        batch_delay_max: Duration::from_millis(*dice.pick(&[0, 0, 8])),
        unsafe_no_fsync: options.unsafe_no_fsync,
        ..defaults
    }
}

/// With at most this many rows in a step of a watch hub, and a busy processor, a compaction can overtake a watcher that
/// reads the history.
const SMALL_STEP_ROWS: u64 = 5;

/// Draws the limits of watches. Small limits make a run much slower, so most plans, and all plans in core depth, use
/// the limits of production.
fn draw_watch_limits(depth: Depth, dice: &mut Dice) -> WatchLimits {
    if dice.percent(65) || depth == Depth::Core {
        return WatchLimits::default();
    }
    let step_rows_most = *dice.pick(&[SMALL_STEP_ROWS, SMALL_STEP_ROWS, SMALL_STEP_ROWS, 2000]);
    let mut up_to = |max: u64| dice.magnitude(1, max) as usize;
    let step_rows_max = up_to(step_rows_most);
    WatchLimits {
        stream_answers_max: up_to(1000),
        stream_bytes_max: up_to(1 << 20),
        held_bytes_max: up_to(1 << 20),
        answer_revisions_max: up_to(1000),
        answer_bytes_max: up_to(1 << 20),
        cursor_watchers_max: up_to(500),
        step_rows_max,
        step_bytes_max: up_to(1 << 20),
        step_told_max: up_to(10_000),
    }
}

fn draw_auto_compaction(dice: &mut Dice) -> Option<AutoCompaction> {
    let interval = Duration::from_millis(dice.between(200, 5000));
    match dice.below(10) {
        0 => Some(AutoCompaction::Periodic(Duration::from_millis(dice.between(1000, 15_000)))),
        // The number of kept revisions is often so small that a client or watcher that is a moment late finds its
        // revision compacted.
        1 | 2 => {
            let kept = if dice.percent(50) { 1 } else { dice.magnitude(1, 500) as i64 };
            Some(AutoCompaction::Revision { kept, interval })
        }
        _ => None,
    }
}
