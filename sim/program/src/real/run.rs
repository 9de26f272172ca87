//! One run of a scenario on real processes: the timeline, the repair of all faults, and the checkers' verdict.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use quorate_runtime::Rt;
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};
use quorate_sim::cluster::{Cluster, Depth, Limits};
use quorate_sim::faults::Stage;
use quorate_sim::run::{Options, Plan, RECOVERY_LIMIT, RunReport, audit, complained, farewell};
use quorate_sim::scenario::budget::BUDGET;
use quorate_sim::scenario::play::Player;
use quorate_sim::scenario::{Scenario, TimelineCaller};
use quorate_sim::timeline::DeedLog;
use quorate_sim::workloads::{Knowledge, SimClient, auth};
use quorate_sim::{LogCollector, Logs};
use quorate_sim_oracle::checkers::{self, EXPECT, Evidence, MemberHash, NO_PANIC, Violation};
use quorate_sim_oracle::history::{Outcome, Recorder, revision_of};
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::units::Span;
use quorate_sim_world::{World, in_world, lock};

use super::guest::visit::{Invitation, Visit};
use super::guest::{Guest, LOOK_EVERY};
use super::links::Ports;
use super::machine::{DATA, Machine};
use super::members::Members;
use super::process::Process;
use super::program::Programs;

/// The name under which a run is reported that could not be set up.
const SETUP: &str = "setup";

/// How long the user's program waits for a cluster that serves.
const SERVES_WITHIN: Duration = Duration::from_secs(60);

/// A failed run shows this many of the last lines of all logs together.
const LOG_LINES: usize = 39;

/// What all runs share.
pub struct Setup {
    pub programs: Arc<Programs>,
    /// The directory for the folders of runs. `None` means the one for temporary files.
    pub logs: Option<PathBuf>,
}

/// Plays the scenario of `options`. The logs stay in a new folder, and after a failure the data directories too.
/// With an `invitation` the user's program runs meanwhile, and there is a visit unless the run could not be set up.
pub fn run(setup: &Setup, options: &Options, invitation: Option<&Invitation>) -> (RunReport, Option<Visit>) {
    let (begin, scenario) = (Instant::now(), options.scenario.as_ref().expect("only scenarios are played"));
    let failed =
        |checker, what| (RunReport { violations: vec![Violation { checker, what }], ..RunReport::default() }, None);
    let playing = || {
        let folder = new_folder(setup, scenario, options.seed)?;
        eprintln!("{}: seed {}: the logs are in {}", scenario.path, options.seed, folder.display());
        // Clients need a world for their RNG and their story. Its simulation has ended when `in_world` returns.
        let world = in_world(options.seed, async |world| world);
        let runtime = RuntimeOptions { reactors: 1, ..RuntimeOptions::default() };
        let (report, visit) =
            TokioRuntime::try_run(runtime, |rt| Box::pin(play(rt, world, setup, options, invitation, &folder)))??;
        if report.violations.iter().all(|found| found.checker == BUDGET) && folder.join(DATA).exists() {
            fs::remove_dir_all(folder.join(DATA))?;
        }
        io::Result::Ok((report, visit))
    };
    // The true time belongs to a thread, so each run needs a new one.
    let (report, visit) = match std::thread::scope(|scope| scope.spawn(playing).join()) {
        Ok(Ok(both)) => both,
        Ok(Err(error)) => failed(SETUP, error.to_string()),
        Err(_) => failed(NO_PANIC, "the player has panicked: see its message above".to_owned()),
    };
    let mut replay_command = options.replay_command() + &setup.programs.options();
    if let Some(Invitation { command, grace }) = invitation {
        replay_command += &format!(" --grace {} --", Span(grace.as_nanos() as u64));
        replay_command
            .extend(command.iter().map(|word| format!(" '{}'", word.to_string_lossy().replace('\'', r"'\''"))));
    }
    (RunReport { seed: options.seed, depth: Some(Depth::Full), took: begin.elapsed(), replay_command, ..report }, visit)
}

/// Makes a folder that did not exist, so that a run never changes a file of the user.
fn new_folder(setup: &Setup, scenario: &Scenario, seed: u64) -> io::Result<PathBuf> {
    let name = Path::new(&scenario.path).file_stem().unwrap_or_default().to_string_lossy();
    let (parent, prefix) = setup.logs.clone().map_or_else(|| (std::env::temp_dir(), "quorate-"), |logs| (logs, ""));
    let failed = |error| io::Error::other(format!("cannot make a folder in {}: {error}. See --logs", parent.display()));
    fs::create_dir_all(&parent).map_err(failed)?;
    for attempt in 1.. {
        let suffix = if attempt == 1 { String::new() } else { format!(".{attempt}") };
        let folder = parent.join(format!("{prefix}{name}-{seed}{suffix}"));
        match DirBuilder::new().mode(0o700).create(&folder) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => return made.map(|()| folder).map_err(failed),
        }
    }
    unreachable!("a directory has a finite number of entries")
}

/// Chooses the addresses of `count` machines. Each run has its own network 127.x.y.0/24.
fn addresses(rt: &Rt, count: u64) -> io::Result<Vec<Ports>> {
    let [x, y, ..] = rt.random_u64().to_le_bytes();
    let of = |number: u64| Ports::free_at(Ipv4Addr::new(127, 1 + x % 254, y, number as u8));
    let all: io::Result<_> = (1..=count).map(of).collect();
    all.map_err(|error| io::Error::other(format!("cannot listen on the loopback interface: {error}")))
}

async fn play(
    rt: Rt,
    world: Arc<World>,
    setup: &Setup,
    options: &Options,
    invitation: Option<&Invitation>,
    folder: &Path,
) -> io::Result<(RunReport, Option<Visit>)> {
    let (scenario, plan) = (options.scenario.as_ref().expect("only scenarios are played"), Plan::draw(options));
    let ports = addresses(&rt, plan.members + plan.spares)?;
    let advertised = |number: u64| {
        [ports[number as usize - 1].clients, ports[number as usize - 1].peers].map(|port| port.advertised)
    };
    let limits = Limits { depth: Depth::Full, busy_percent: 0, ..plan.limits };
    let cluster = Cluster::at(&world, plan.members, plan.spares, &limits, &advertised);
    let recorder = Recorder::new(world.trace.clone());
    let stage = Stage::new(Arc::clone(&world), Arc::clone(&cluster), Vec::new(), recorder.clone(), DeedLog::default());
    let machines =
        cluster.machines.iter().zip(&ports).map(|(known, ports)| Machine::new(&rt, &known.name, *ports, folder));
    let guest = invitation.map(|_| Guest::new());
    let members = Members::new(&rt, &stage, scenario, &setup.programs, options.bug, machines.collect(), guest.clone());
    let knowledge = Arc::new(Mutex::new(Knowledge::new(None)));
    let client_of = |number, recorder: &Recorder| {
        let (stage, knowledge, manners) = (Arc::clone(&stage), Arc::clone(&knowledge), plan.client_options.clone());
        SimClient::new(number, rt.clone(), stage, recorder.clone(), knowledge, manners)
    };

    if plan.starts {
        members.bootstrap().await.map_err(io::Error::other)?;
    }
    let mut host = None;
    if let Some((invitation, guest)) = invitation.zip(guest) {
        host = Some(Box::pin(Host::start(invitation, guest, &members, scenario, folder)).await?);
    }
    clock::follow(&rt);
    let began = SystemTime::now();
    // The clients after those of the workloads have the same numbers as in the simulator.
    let auditor_number = plan.clients.len() as u64;
    let (mut numbers, mut playing) = (vec![auditor_number], Vec::new());
    for (number, workload) in (0..).zip(plan.clients).filter_map(|(number, workload)| Some((number, workload?))) {
        let mut client = client_of(number, &recorder);
        numbers.push(number);
        playing.push(tokio::spawn(async move {
            (workload.run)(&mut client).await;
            farewell(&mut client).await;
        }));
    }
    if plan.has_users {
        let mut admin = client_of(auditor_number + 4, &recorder);
        playing.push(tokio::spawn(async move { auth::set_up(&mut admin).await }));
    }
    let outsider = client_of(auditor_number + 2, &Recorder::new(world.trace.clone()));
    let caller = TimelineCaller::new(&stage, rt.clone(), client_of(auditor_number + 1, &recorder), outsider);
    let player = Player::new(&stage, LogCollector::default(), world.rng("scenario"), caller).on(members.clone());
    let timeline = Box::pin(async {
        quorate_runtime::select! {
            biased;
            played = Box::pin(player.play_and_measure(scenario)) => played,
            () = complained(&cluster) => (None, None),
        }
    });
    if let Some(host) = host {
        // The checkers would take the program's writes for faults of the cluster.
        let (unmet_line, visit) = Box::pin(host.attend(&members, async { timeline.await.0 })).await;
        stage.end();
        members.kill_all();
        let complaints = cluster.complaints().into_iter().map(|what| Violation { checker: "member_health", what });
        let violations = unmet_line.map(|what| Violation { checker: EXPECT, what }).into_iter().chain(complaints);
        let report = RunReport { violations: violations.collect(), story: world.story(), ..RunReport::default() };
        write_story(folder, began, &report)?;
        return Ok((report, Some(visit)));
    }
    let (unmet_line, impact) = timeline.await;
    let acked = recorder.served();
    let files = members.machines.iter().filter(|_| options.keep_logs).map(|it| (it.name.clone(), it.log_from(0)));
    let logs = Logs {
        began: jiff::Timestamp::try_from(began).map_err(io::Error::other)?.as_microsecond(),
        files: files.filter(|(_, text)| !text.is_empty()).collect(),
    };

    members.heal().await;
    stage.end();
    let healed_at = clock::now();
    world.tell("all faults are over");
    let mut auditor = client_of(auditor_number, &recorder);
    let ending = Box::pin(async {
        join_all(playing).await.into_iter().for_each(|ended| ended.expect("a client runs to its end"));
        audit(&mut auditor).await;
        hashes(&members, &cluster).await
    });
    let hashes = quorate_runtime::select! {
        biased;
        hashes = by(healed_at.plus(RECOVERY_LIMIT), ending) => hashes,
        () = complained(&cluster) => None,
    };
    let mut revisions = Vec::new();
    for known in cluster.members().iter().filter(|_| hashes.is_none()) {
        let status = members.machine(known.machine).observer.status().await;
        revisions.push((known.name.clone(), status.ok().map(|status| revision_of(status.header.as_ref()))));
    }
    members.kill_all();

    let evidence = Evidence {
        election_timeout_ms: limits.settings.election_ms,
        crashes: lock(&members.crashes).clone(),
        healed_at,
        recovery_limit_ns: RECOVERY_LIMIT.as_nanos() as u64,
        clients: numbers,
        complaints: cluster.complaints(),
        straggling: hashes.is_none() && cluster.complaints().is_empty(),
        revisions,
        hashes: hashes.unwrap_or_default(),
        ..recorder.evidence()
    };
    let unmet_line = unmet_line.map(|what| Violation { checker: EXPECT, what });
    let over_budget = impact.as_ref().and_then(|impact| scenario.judge(impact));
    let violations: Vec<_> = unmet_line.into_iter().chain(checkers::judge(&evidence)).chain(over_budget).collect();
    let count = |is: fn(&Outcome) -> bool| evidence.operations.iter().filter(|call| is(&call.outcome)).count() as u64;
    let report = RunReport {
        seconds: healed_at.as_nanos() as f64 / 1e9,
        acked,
        unknown: count(|outcome| *outcome == Outcome::Unknown),
        refused: count(|outcome| matches!(outcome, Outcome::Refused { .. })),
        deeds: stage.deeds.all(),
        story: world.story(),
        log_lines: if violations.is_empty() { Vec::new() } else { last_lines(&members.machines) },
        violations,
        impact,
        logs,
        ..RunReport::default()
    };
    write_story(folder, began, &report)?;
    Ok((report, None))
}

/// The user's program while it runs.
struct Host<'a> {
    invitation: &'a Invitation,
    guest: Arc<Guest>,
    process: Process,
    guard: std::process::Child,
    log: PathBuf,
}

impl<'a> Host<'a> {
    /// Starts the program once the cluster serves, and waits until it has settled or ended.
    async fn start(
        invitation: &'a Invitation,
        guest: Arc<Guest>,
        members: &Members,
        scenario: &Scenario,
        folder: &Path,
    ) -> io::Result<Self> {
        let initial_members = &members.machines[..scenario.members as usize];
        for machine in initial_members.iter().filter(|_| scenario.starts) {
            while !machine.observer.serves().await {
                if guest.now() > SERVES_WITHIN || machine.process().is_none() {
                    return Err(io::Error::other(format!(
                        "{} does not serve: {}",
                        machine.name,
                        machine.last_words(None)
                    )));
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        let (taps, log): (Vec<_>, _) =
            (initial_members.iter().map(|it| it.ports.tap.advertised).collect(), folder.join("program.txt"));
        let process = Guest::start(invitation, &taps, &log)?;
        let guard = Guest::guard(&process)?;
        quorate_runtime::select! {
            biased;
            _ = process.ended() => {}
            () = guest.settles(scenario.starts) => {}
        }
        Ok(Self { invitation, guest, process, guard, log })
    }

    /// Plays the timeline while the program runs, repairs all faults, and gives the program its time to recover.
    async fn attend(
        self,
        members: &Members,
        timeline: impl Future<Output = Option<String>>,
    ) -> (Option<String>, Visit) {
        let Self { invitation, guest, process, mut guard, log } = self;
        let began = guest.now();
        let played = quorate_runtime::select! {
            biased;
            _ = process.ended() => None,
            unmet_line = timeline => Some(unmet_line),
            () = members.note_who_is_cut_off(&guest) => unreachable!("it never ends"),
        };
        if played.is_some() {
            members.heal().await;
        }
        guest.journal().healed_at = guest.now();
        drop(tokio::time::timeout(invitation.grace, process.ended()).await);
        let was_stopped = process.status().is_none();
        let (status, journal) = guest.dismiss(&process).await;
        drop(guard.wait());
        let (left_early, notes) = (played.is_none(), lock(&guest.notes).clone());
        (played.flatten(), Visit { status, was_stopped, left_early, notes, journal, began, log })
    }
}

/// The hash of each member, once all have the same revision. Waits for that without limit.
async fn hashes(members: &Members, cluster: &Cluster) -> Vec<MemberHash> {
    let ask = async |machine: &Machine| {
        let status = machine.observer.status().await.ok()?;
        let revision = revision_of(status.header.as_ref());
        match machine.observer.hash(revision).await {
            Ok(response) => {
                let (member, compact_revision) = (machine.name.clone(), response.compact_revision);
                Some((revision, Some(MemberHash { member, revision, compact_revision, hash: response.hash })))
            }
            // A learner refuses this call.
            Err(_) => status.is_learner.then_some((revision, None)),
        }
    };
    loop {
        let all = join_all(cluster.members().iter().map(|known| ask(members.machine(known.machine)))).await;
        match all.into_iter().collect::<Option<Vec<_>>>() {
            Some(all) if all.windows(2).all(|pair| pair[0].0 == pair[1].0) => {
                return all.into_iter().filter_map(|(_, hash)| hash).collect();
            }
            _ => clock::sleep(Duration::from_millis(100)).await,
        }
    }
}

fn last_lines(machines: &[Machine]) -> Vec<String> {
    let of = |machine: &Machine| {
        let log = machine.log_from(0);
        let skipped = log.lines().count().saturating_sub(LOG_LINES / machines.len());
        log.lines().skip(skipped).map(|line| format!("{} {line:.400}", machine.name)).collect::<Vec<_>>()
    };
    machines.iter().flat_map(of).collect()
}

/// Writes what was done and when, so that a reader can compare it with the logs.
fn write_story(folder: &Path, began: SystemTime, report: &RunReport) -> io::Result<()> {
    let began = jiff::Timestamp::try_from(began).map_err(io::Error::other)?;
    let line = |(at, sentence): &(clock::SimTime, String)| {
        format!("{:.3} {at} {sentence}\n", began + Duration::from_nanos(at.as_nanos()))
    };
    fs::write(folder.join("story.txt"), report.story.iter().map(line).collect::<String>())
}
