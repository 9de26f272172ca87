//! One run of the simulator, from its seed to its report.
//!
//! A run has these steps: draw a plan from the seed; start the members; let clients and faults work until enough time
//! has passed and enough calls were served; stop the faults; heal a quorum, which must serve; repair everything; wait until every client was
//! served; read the revisions that no recorded response explains, and the final state; let the checkers judge. The same
//! binary, seed and options always give the same [`RunReport`], with the same trace hash.
//!
//! [`soak`] plays many seeds, and [`shrink`] cuts a failing run down.

pub mod coverage;
pub mod demands;
mod drawn_settings;
mod ending;
pub mod evidence;
mod kind;
mod observer;
mod options;
pub mod page;
mod panics;
mod plan;
mod presets;
mod quorum;
mod report;
pub mod shards;
pub mod shrink;
pub mod soak;
mod start;
mod thread;
pub mod what_if;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_runtime::{mark, witness};
use quorate_sim_oracle::checkers::{self, ArchiveEvidence, EXPECT, Evidence, Violation};
use quorate_sim_oracle::history::{Outcome, Recorder, accounts};
use quorate_sim_world::clock::{self, ClockErrors, SimTime, by};
use quorate_sim_world::disk::DiskCounters;
use quorate_sim_world::net::{CLIENT_PORT, client_machine};
use quorate_sim_world::{World, lock};
use quorate_types::LogIndex;

use self::ending::{hashes, heal, watch_with_leader};
use self::evidence::archive::ArchiveAuditor;
use self::observer::Observer;
use self::thread::Notes;
use crate::actions::Action;
use crate::cluster::{Cluster, Depth, audit_log, client_runtime, restored};
use crate::faults::membership::Operator;
use crate::faults::{Stage, membership, versions};
use crate::log::LogCollector;
use crate::preset::{Script, Setup};
use crate::scenario::TimelineCaller;
use crate::scenario::play::Player;
use crate::thresholds;
use crate::workloads::calling::users::UserLogin;
use crate::workloads::{Knowledge, SimClient, auth, quota};

pub use ending::{audit, farewell};
pub use kind::Kind;
pub use observer::Observed;
pub use options::{Options, OtherWorld};
pub use plan::{Length, Plan};
pub use presets::{outages, service, volumes};
pub use report::RunReport;
pub use start::run_scripted;

/// Once the healed cluster has served a client, the client must get a watch that requires a leader within this time.
const WATCH_LIMIT: Duration = Duration::from_secs(20);
/// The healed cluster must serve every client within this time.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(60);

/// This percentage of the runs ends with a restart of all members. They must then give the same responses as before.
const STARTS_OF_ALL_PERCENT: u64 = 25;

/// The percentage of clients without administrative calls that use the shared user `everyone`. The others are `root`.
const EVERYONE_PERCENT: u64 = 50;

/// The number of the machine from which an operator checks the members at the end of a run.
const AUDITING_OPERATOR: u64 = 51;

/// The number of the machine from which the operator of a scenario works.
const SCENARIO_OPERATOR: u64 = 52;

/// The clients that a healed quorum must serve have this number plus that of their member's machine.
const QUORUM_CLIENTS: u64 = 60;

/// A run that still has too few served calls ends after this many times its planned length.
const OVERTIME: u64 = 10;

/// Plays one seed. A panic inside the run becomes a violation in the report.
pub fn run(options: &Options) -> RunReport {
    options.world.as_ref().map_or_else(|| start::run(options, options.kind(), None), |world| (world.0)(options))
}

/// Plays one seed as [`run`] does, with the same trace hash, and also returns what its [`page`] shows.
pub fn run_observed(options: &Options) -> (RunReport, Observed) {
    let observer = Observer::default();
    let report = start::run(options, options.kind(), Some(observer.clone()));
    (report, observer.finish())
}

async fn play(
    options: &Options,
    preset: Option<(Setup, Script)>,
    world: Arc<World>,
    log: &LogCollector,
    notes: Notes,
    observer: Option<Observer>,
) -> RunReport {
    let has_other_writers = preset.as_ref().is_some_and(|(setup, _)| setup.has_other_writers);
    let (plan, script) = match preset {
        Some((setup, script)) => (Plan::of_preset(setup), Some(script)),
        None => (Plan::draw(options), None),
    };
    let is_random = options.scenario.is_none() && script.is_none();
    notes.plan.get_or_init(|| Arc::new(plan.as_scenario(options.seed)));
    let promises = evidence::audit::Promises::of(&plan);
    thresholds::switch_to(&plan.thresholds);
    if plan.has_client_certificates {
        world.use_client_certificates();
    }

    let cluster = Cluster::new(&world, plan.members, plan.spares, &plan.limits);
    if options.keep_logs {
        log.keep_files(&cluster);
    }
    if plan.is_restored {
        cluster.restore_initial_members();
    }
    for machine in cluster.machines.iter().filter(|_| plan.starts) {
        cluster.start(machine);
    }
    let archive_auditor = ArchiveAuditor::start(&world, &cluster);
    if is_random && world.rng("cuts spare client ports").percent(50) {
        world.net.spare_port(cluster.machines.iter().map(|of| of.machine).collect(), CLIENT_PORT);
    }
    let (is_watching, end) = quorate_runtime::sync::oneshot::channel();
    let departures =
        world.new_node("departures").spawn(evidence::departures::watch(Arc::clone(&world), Arc::clone(&cluster), end));
    let client_count = plan.clients.len() as u64;
    // One more client reads the final state.
    let auditor_number = client_count;
    let machines = (0..client_count).map(client_machine).collect();
    let recorder = Recorder::new(world.trace.clone());
    if let Some(observer) = observer {
        observer.watch(&cluster, &recorder, log, &plan.clients);
    }
    let stage = Stage::new(Arc::clone(&world), Arc::clone(&cluster), machines, recorder.clone(), notes.deeds);
    if !plan.distance_max.is_zero() {
        stage.act(&Action::Distances(plan.distance_max));
    }
    if script.is_some() {
        stage.make_preset();
    }
    let knowledge = Arc::new(Mutex::new(Knowledge::new(options.flip_value)));
    let client_of = |number, recorder: &Recorder| {
        let rt = client_runtime(&world, number);
        let (stage, recorder, knowledge) = (Arc::clone(&stage), recorder.clone(), Arc::clone(&knowledge));
        SimClient::new(number, rt, stage, recorder, knowledge, plan.client_options.clone())
    };
    let new_client = |number| client_of(number, &recorder);

    let workloads: Vec<_> = plan.clients.iter().map(|client| client.as_ref().map(|workload| workload.name)).collect();
    let mut playing = Vec::new();
    let there = |(number, client): (usize, Option<_>)| Some((number, client?));
    for (number, workload) in plan.clients.into_iter().enumerate().filter_map(there) {
        let mut client = new_client(number as u64);
        if !workload.needs_root && world.rng(&format!("user of client {number}")).percent(EVERYONE_PERCENT) {
            client.act_as(UserLogin::shared(accounts::EVERYONE));
        }
        let node = world.new_node(&format!("workload {number}"));
        playing.push(node.spawn(async move {
            (workload.run)(&mut client).await;
            client
        }));
    }
    let auth_setup = plan.has_users.then(|| {
        let mut admin = new_client(client_count + 4);
        let node = world.new_node("founder of authentication");
        node.spawn(async move { auth::set_up(&mut admin).await })
    });
    let changes_members = plan.faults.iter().any(|fault| fault.name == membership::NAME);
    let self_heals = is_random && plan.limits.settings.scrub_interval.is_some_and(|every| every < RECOVERY_LIMIT);
    let striking = stage.let_strike(plan.faults, plan.pace);

    let (mut unmet_line, mut impact, mut found_at_once) = (None, None, Vec::new());
    match (&options.scenario, script) {
        (_, Some(script)) => found_at_once = script(Arc::clone(&stage), log.clone()).await,
        (Some(scenario), None) => {
            let unrecorded = Recorder::new(world.trace.clone());
            let (client, outsider) = (new_client(client_count + 1), client_of(client_count + 2, &unrecorded));
            let caller = TimelineCaller::new(&stage, client_runtime(&world, SCENARIO_OPERATOR), client, outsider);
            let player = Player::new(&stage, log.clone(), world.rng("scenario"), caller);
            quorate_runtime::select! {
                biased;
                played = Box::pin(player.play_and_measure(scenario)) => (unmet_line, impact) = played,
                // A member that fails without an injected cause ends the run. The scenario may wait for something that
                // cannot come any more.
                () = complained(&cluster) => {}
            }
        }
        (None, None) => play_long_enough(options, plan.length, &stage, &recorder).await,
    }
    let (acked, logs) = (recorder.served(), log.take_files());
    let judges_a_quorum = is_random && cluster.complaints().is_empty();
    let has_quota = workloads.contains(&Some(quota::NAME));
    stage.end_without(if judges_a_quorum { quorum::draw_minority(&stage) } else { Vec::new() });
    for strike in striking {
        strike.await.expect("a fault runs to its end");
    }
    if judges_a_quorum {
        found_at_once
            .extend(Box::pin(quorum::judge(&stage, has_quota, |machine| new_client(QUORUM_CLIENTS + machine))).await);
    }
    stage.minority().iter().for_each(|machine| cluster.machine(*machine).clock.set_rate(0));
    heal(&world, &cluster);
    let healed_at = clock::now();
    if let Some(auth_setup) = auth_setup {
        by(healed_at.plus(RECOVERY_LIMIT), auth_setup).await;
    }
    world.tell("all faults are over");
    let mut operator = Operator::new(&stage, AUDITING_OPERATOR, world.rng("operator at the end"));

    // If a member has failed for good, there is no need to wait for it.
    let patience = if cluster.complaints().is_empty() { RECOVERY_LIMIT } else { Duration::from_secs(1) };
    let mut deadline = healed_at.plus(patience);
    let unsettled = changes_members && by(deadline, operator.settle(options.membership)).await.is_none();
    if self_heals
        && by(deadline, Box::pin(ending::repaired(&mut operator, &cluster))).await.is_none()
        && cluster.complaints().is_empty()
    {
        cluster.complain(format!("{RECOVERY_LIMIT:?} after the faults {}", ending::not_repaired(&cluster)));
    }
    if is_random && cluster.complaints().is_empty() {
        found_at_once.extend(ending::converges(&cluster, deadline).await);
    }
    let (mut clients, mut unwatched) = (Vec::new(), Vec::new());
    let mut auditor = new_client(auditor_number);
    let ending = Box::pin(async {
        for client in playing {
            // A client that waits for a connection notices the end of the run only once it is connected.
            let Some(ended) = by(deadline, client).await else { continue };
            let mut client = ended.expect("a client runs to its end");
            by(deadline, farewell(&mut client)).await;
            // One client without a watch is enough for a violation. The others then need not wait as long.
            let watch_by = deadline.min(clock::now().plus(WATCH_LIMIT));
            if unwatched.is_empty()
                && by(watch_by, watch_with_leader(&mut client)).await.is_none()
                && cluster.complaints().is_empty()
            {
                unwatched.push(client.number);
            }
            clients.push(client);
        }
        // The checker `watch` gives a stream that was never opened again the whole recovery limit.
        let lingers = clients.iter().any(SimClient::keeps_watching);
        if lingers {
            by(deadline, farewell(&mut auditor)).await;
        }
        join_all(clients.iter_mut().map(|client| client.listen_on(patience))).await;
        if lingers {
            deadline = clock::now().plus(patience);
        }
        by(deadline, audit(&mut auditor)).await.unwrap_or(healed_at)
    });
    let mut keeper = has_quota.then(|| new_client(client_count + 3));
    let keeping = async {
        match &mut keeper {
            Some(keeper) => quota::keep_room(keeper).await,
            None => std::future::pending().await,
        }
    };
    let audited_at = quorate_runtime::select! {
        biased;
        audited_at = ending => audited_at,
        () = keeping => unreachable!("room is kept for ever"),
    };
    if is_random && cluster.complaints().is_empty() {
        let begun_at = clock::now();
        let secrets = lock(&knowledge).secrets.clone();
        let undone = Box::pin(evidence::upkeep::undone(&cluster)).await;
        let undone = undone.or(Box::pin(evidence::erasure::undone(&stage, secrets)).await);
        let undone = undone.filter(|_| cluster.complaints().is_empty());
        found_at_once.extend(undone.map(|what| Violation { checker: checkers::AUDIT, what }));
        deadline = deadline.plus(clock::now().since(begun_at));
    }
    let version_unsettled = match by(deadline, versions::settle(&mut operator)).await {
        Some(()) => None,
        None => Some(versions::tell(&cluster)),
    };
    let hashes = by(deadline, hashes(&cluster)).await;
    let revision = |machine: &crate::cluster::MemberMachine| Some(machine.member()?.view().revision().0);
    let revisions = cluster.members().iter().map(|machine| (machine.name.clone(), revision(machine))).collect();
    let told = by(deadline, evidence::tellings::of_all(&cluster, LogIndex(0))).await;
    if let Some(auditor) = &archive_auditor {
        auditor.await_last_revision().await;
    }
    // A scenario may leave its cluster in any state, so it must ask for the audit.
    let wants_audit = options
        .scenario
        .as_ref()
        .is_none_or(|scenario| scenario.bugs.iter().any(|bug| bug.caught_by == checkers::AUDIT));
    let is_audited = wants_audit && told.is_some() && cluster.complaints().is_empty();
    drop((clients, auditor, keeper));
    let broken_promise = if is_audited { Box::pin(promises.check(&cluster)).await } else { None };
    let numbered = workloads.iter().zip(0..).filter(|(workload, _)| workload.is_some());
    let client_numbers = numbered.map(|(_, number)| number).chain([auditor_number]).collect();

    // An alarm is taken back after a full disk, and after the removal of its member.
    let keepers = cluster.members().into_iter().filter(|_| options.scenario.is_none());
    let disk_limits = keepers.filter_map(|of| Some((of.member()?.id().0, cluster.fears_for_room(&of)))).collect();

    world.tell("the run ends, and stops all members");
    ending::stop_all(&cluster).await;
    let mut all_came_back = true;
    let mut tellings = Vec::new();
    if let Some((applied, told)) = told {
        tellings = told;
        if world.rng("start of all").percent(STARTS_OF_ALL_PERCENT) && cluster.complaints().is_empty() {
            world.tell("all members start anew");
            let again = by(clock::now().plus(RECOVERY_LIMIT), evidence::tellings::again(&cluster, applied));
            let again = again.await;
            all_came_back = again.is_some() || !cluster.complaints().is_empty();
            tellings.extend(again.into_iter().flatten());
            ending::stop_all(&cluster).await;
        }
    }
    let archive = match archive_auditor {
        Some(auditor) => Box::pin(auditor.examine()).await,
        None => ArchiveEvidence::default(),
    };
    drop(is_watching);
    let mut evidence = Evidence {
        departures: departures.await.expect("it runs to its end"),
        archive,
        operators: recorder.operators(),
        // A scenario's declared loss makes the witness forget all v2 requests.
        v2: if is_random || recorder.losses().is_empty() { recorder.v2() } else { Vec::new() },
        v2_called: recorder.v2_called(),
        v2_applied: witness::v2_requests(),
        v2_history_indexes: thresholds::value("v2-history-indexes"),
        machines_with_passwords: cluster
            .machines
            .iter()
            .filter(|machine| {
                workloads.contains(&Some(auth::NAME)) && machine.disk.contains(accounts::PASSWORD.as_bytes())
            })
            .map(|machine| machine.machine)
            .collect(),
        archived_objects: cluster.bucket.iter().flat_map(|bucket| bucket.objects().into_values()).collect(),
        are_tokens_signed: matches!(plan.limits.settings.tokens, quorate_jwt::TokenKind::Signed(_)),
        leaders: witness::leaders_since(0),
        installed: cluster.installed(),
        log_losses: cluster.machines.iter().flat_map(|machine| machine.log_losses()).collect(),
        clock_gains: cluster.machines.iter().flat_map(|machine| machine.clock.gains()).collect(),
        clock_losses: cluster.machines.iter().flat_map(|machine| machine.clock.losses()).collect(),
        stops_as_removed: if is_random { cluster.stops_as_removed() } else { Vec::new() },
        learners_promote_themselves: !is_random || plan.limits.settings.auto_promote,
        lacks_revisions: recorder.has_given_up_revisions(),
        is_untapped: stage.is_preset(),
        untapped_until: recorder.untapped_until(),
        rollbacks: cluster.rollbacks(),
        decisions: log.decisions(),
        removals: cluster.machines.iter().map(|of| (of.machine, log.removals(&of.peer_url))).collect(),
        additions: cluster.machines.iter().map(|of| (of.machine, log.additions(&of.peer_url))).collect(),
        version_unsettled: version_unsettled.filter(|_| cluster.complaints().is_empty()),
        disk_limits,
        has_small_quota: has_quota,
        quota_bytes: plan.limits.settings.quota_bytes,
        disarms: log.disarms(),
        // In core depth most calls bypass the HTTP server, which feeds the audit log.
        audit: plan
            .limits
            .settings
            .audit
            .as_ref()
            .filter(|_| plan.limits.depth == Depth::Full)
            .map(|audit| audit_log::evidence(audit, &log.counts())),
        standbys: cluster.machines.iter().filter(|of| of.is_standby()).map(|of| of.peer_url.clone()).collect(),
        compacts_when_full: plan.limits.settings.compacts_when_full,
        election_timeout_ms: plan.limits.settings.election_ms,
        committed: witness::requests(),
        states: witness::held(),
        tellings,
        kept: cluster.settings(&cluster.machines[0], &[]).auto_compaction,
        auto_compactions: log.auto_compactions().into_iter().filter(|by| by.at <= audited_at).collect(),
        compacted_before: if plan.is_restored { restored::COMPACTED } else { 0 },
        told_before_losses: recorder.told_before_losses(),
        kept_until: recorder.kept_until(),
        clocks: cluster.machines.iter().fold(ClockErrors::default(), |worst, machine| worst.or(machine.clock.errors())),
        crashes: cluster.crashes(),
        cuts: world.net.past_cuts(),
        healed_at,
        recovery_limit_ns: RECOVERY_LIMIT.as_nanos() as u64,
        clients: client_numbers,
        complaints: cluster.complaints(),
        comparisons: cluster.comparisons(),
        conduct: world.net.conduct(),
        contradictions: witness::take(),
        unwatched,
        // If a member has failed for good, the run did not wait for it, so it does not count as straggling.
        straggling: (hashes.is_none() && cluster.complaints().is_empty()) || !all_came_back,
        revisions,
        hashes: hashes.unwrap_or_default(),
        unsettled,
        ..recorder.evidence()
    };
    let processes = cluster.machines.iter().flat_map(|machine| machine.judged_processes());
    processes.for_each(|is_judged| _ = checkers::judges!("member_health: processes", is_judged));
    evidence.adopt_other_writes(has_other_writers);
    let mut violations = [found_at_once, checkers::judge(&evidence)].concat();
    // A scenario may damage files on purpose.
    if wants_audit && violations.is_empty() {
        violations.extend(broken_promise);
        // The audit looks for the log in the data directory.
        violations
            .extend(plan.limits.settings.wal_dir.is_none().then(|| evidence::audit::files(&world, &cluster)).flatten());
    }
    if let Some(what) = unmet_line {
        // A failed line of the scenario comes first, because the other violations may follow from it.
        violations.insert(0, Violation { checker: EXPECT, what });
    }
    // If a member has failed for good, that has ended the run early and is the real violation.
    if acked < plan.length.operations && !plan.length.may_fall_short && evidence.complaints.is_empty() {
        let what = format!("only {acked} operations were served in {healed_at}");
        violations.push(Violation { checker: "vacuity", what });
    }
    if !is_eventful(options, &stage) && evidence.complaints.is_empty() {
        let what = "no member came or went, or no snapshot was installed".to_owned();
        violations.push(Violation { checker: "vacuity", what });
    }
    violations.extend(options.scenario.as_ref().and_then(|scenario| scenario.judge(impact.as_ref()?)));
    let mut disk = DiskCounters::default();
    for machine in &cluster.machines {
        disk += machine.disk.counters();
    }
    let report = RunReport::of(&world, violations).await;
    RunReport {
        depth: Some(plan.limits.depth),
        seconds: healed_at.as_nanos() as f64 / 1e9,
        acked,
        unknown: evidence.operations.iter().filter(|operation| operation.outcome == Outcome::Unknown).count() as u64,
        refused: evidence
            .operations
            .iter()
            .filter(|operation| matches!(operation.outcome, Outcome::Refused { .. }))
            .count() as u64,
        disk,
        net: world.net.counters(),
        strikes: stage.strike_counts(),
        pairs: coverage::of(&stage.strikes(), evidence.calls(), &workloads),
        impact,
        logs,
        ..report
    }
}

/// Completes once a member has misbehaved.
pub async fn complained(cluster: &Cluster) {
    while cluster.complaints().is_empty() {
        clock::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until the run has lasted long enough and has had enough responses and events, or until it is clear that it
/// will not.
async fn play_long_enough(options: &Options, length: Length, stage: &Stage, recorder: &Recorder) {
    let wanted = Duration::from_secs(length.seconds);
    loop {
        clock::sleep(Duration::from_secs(1)).await;
        // The budget knows only of what it has seen.
        stage.budget.divide(&stage.cluster);
        let played = clock::now().since(SimTime::default());
        let eventful = is_eventful(options, stage) || played >= 2 * wanted;
        let has_calls = recorder.served() >= length.operations || (length.may_fall_short && played >= 2 * wanted);
        let enough = played >= wanted && has_calls && eventful;
        if played >= wanted {
            stage.slow_down();
        }
        if enough || played >= wanted * OVERTIME as u32 || !stage.cluster.complaints().is_empty() {
            return;
        }
        // On busy processors a snapshot in tiny chunks may outlast every leader, and then nothing is ever served.
        if played >= wanted * OVERTIME as u32 / 2 {
            stage.world.wakes.be_idle();
        }
    }
}

/// True if the events that the options demand have happened.
fn is_eventful(options: &Options, stage: &Stage) -> bool {
    !options.membership || (mark::count("snapshot_installed") > 0 && stage.has_struck("member_added"))
}
