//! Plays the timeline of a scenario, line by line, until the end or until a line fails.

mod expectations;
mod selectors;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::ids::initial_member_id;
use quorate_runtime::{BoxFuture, witness};
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::disk::Death;
use quorate_sim_world::net::{MachineId, machine_name};
use quorate_sim_world::rng::Rng;

use super::budget::Impact;
use super::calls::{OpenWatch, TimelineCaller};
use super::etcd_peer::EtcdPeer;
use super::meter::Meter;
use super::processes::Processes;
use super::simulated::Simulated;
use super::{Scenario, swap};
use crate::actions::Action;
use crate::cluster::MemberMachine;
use crate::cluster::backup::SnapshotRestore;
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::timeline::{Condition, Deed, MachineSelector, Patience, TimelineCall, TimelineLine, WantedResult, When};

/// How long `declare lost` waits until the survivor serves.
const FORCED_WITHIN: Duration = Duration::from_secs(60);

/// How long a process may take to end by itself, if the scenario demands that.
const END_WAIT: Duration = Duration::from_secs(30);

/// Plays the lines of a timeline.
pub struct Player {
    stage: Arc<Stage>,
    processes: Arc<dyn Processes>,
    rng: Rng,
    caller: TimelineCaller,
    machines: BTreeMap<String, Vec<MachineId>>,
    numbers: BTreeMap<String, u64>,
    fuses: Vec<BoxFuture<'static, LineResult>>,
    watches: BTreeMap<String, OpenWatch>,
    opened_watches: u64,
    /// The calls that lines with `meanwhile` have begun, and that no line has waited for.
    calls: Vec<BoxFuture<'static, LineResult>>,
    meter: Option<Arc<Meter>>,
}

/// The result of playing a line. The error says why the line failed.
type LineResult = Result<(), String>;

impl Player {
    /// A player that makes its calls through `caller`.
    pub fn new(stage: &Arc<Stage>, log: LogCollector, rng: Rng, caller: TimelineCaller) -> Self {
        Self {
            stage: Arc::clone(stage),
            processes: Arc::new(Simulated { stage: Arc::clone(stage), log }),
            rng,
            caller,
            machines: BTreeMap::new(),
            numbers: BTreeMap::new(),
            fuses: Vec::new(),
            watches: BTreeMap::new(),
            opened_watches: 0,
            calls: Vec::new(),
            meter: None,
        }
    }

    /// Lets the player act on `processes`, instead of the simulated ones.
    pub fn on(mut self, processes: Arc<dyn Processes>) -> Self {
        self.caller.processes = Arc::clone(&processes);
        Self { processes, ..self }
    }

    /// Plays the timeline as [`Player::play`] does. If the scenario has a budget, also returns what it has cost.
    pub async fn play_and_measure(mut self, scenario: &Scenario) -> (Option<String>, Option<Impact>) {
        if scenario.budget.is_none() {
            return (self.play(&scenario.lines).await, None);
        }
        let meter = Arc::new(Meter::new(&self.stage.cluster, &self.processes, scenario));
        self.meter = Some(Arc::clone(&meter));
        let unmet = quorate_runtime::select! {
            biased;
            unmet = Box::pin(self.play(&scenario.lines)) => unmet,
            () = Box::pin(meter.run()) => unreachable!("it measures for ever"),
        };
        (unmet, Some(meter.impact()))
    }

    /// Plays the lines until one fails. Returns that line and the reason, or `None` if no line fails.
    pub async fn play(mut self, lines: &[TimelineLine]) -> Option<String> {
        let played = self.play_all(lines).await;
        let failure = played.and(self.wait_for_calls().await).err();
        self.watches.values().for_each(OpenWatch::close);
        for fuse in self.fuses {
            fuse.await.expect("a fuse does not fail");
        }
        failure
    }

    async fn play_all(&mut self, lines: &[TimelineLine]) -> LineResult {
        for line in lines {
            self.wait(line.when).await;
            // A mishap excuses nothing once its member was seen sound.
            self.stage.budget.divide(&self.stage.cluster);
            if line.maybe && self.rng.percent(50) {
                continue;
            }
            match &line.deed {
                Deed::Repeat(times, inner) => {
                    for _ in 0..*times {
                        Box::pin(self.play_all(inner)).await?;
                    }
                }
                Deed::OneOf(lists) => {
                    let chosen = self.rng.pick(lists);
                    Box::pin(self.play_all(chosen)).await?;
                }
                deed => {
                    self.tell_if_call(deed);
                    let played = self.act(line.number, deed).await;
                    played.map_err(|why| format!("line {}: {deed}: {why}", line.number))?;
                }
            }
        }
        Ok(())
    }

    /// Adds `deed` to the story, which a failing run prints, before it is played. Actions are skipped here, because
    /// they add themselves when they happen.
    fn tell_if_call(&self, deed: &Deed) {
        if !matches!(deed, Deed::Wait | Deed::Later(_) | Deed::Act(_) | Deed::Isolate(_) | Deed::Partition { .. }) {
            self.stage.world.tell(deed.to_string());
        }
    }

    async fn wait(&mut self, when: When) {
        let (start, from, to) = match when {
            When::At(from, to) => (SimTime::default(), from, to),
            When::After(from, to) => (clock::now(), from, to),
        };
        let drawn_ns = self.rng.between(from.as_nanos() as u64, to.as_nanos() as u64);
        let until = start.plus_nanos(drawn_ns);
        if until > clock::now() {
            clock::sleep_until(until).await;
        }
    }

    /// Looks again and again until `look` finds something, for at most `limit`.
    async fn look_for<T, F: Future<Output = Option<T>>>(&self, limit: Duration, look: impl Fn() -> F) -> Option<T> {
        let deadline = clock::now().plus(limit);
        loop {
            match look().await {
                None if clock::now() < deadline => clock::sleep(self.processes.look_every()).await,
                found => return found,
            }
        }
    }

    async fn act(&mut self, line_number: usize, deed: &Deed) -> LineResult {
        match deed {
            Deed::Wait | Deed::Later(_) => {}
            Deed::Repeat(..) | Deed::OneOf(_) => unreachable!("the lines of a block are played one by one"),
            Deed::LetWho(name, who) => {
                let machines = self.which(who).await?;
                let names: Vec<_> = machines.iter().map(|&machine| machine_name(machine)).collect();
                self.stage.world.tell(format!("{name} is {}", names.join(", ")));
                self.machines.insert(name.clone(), machines);
            }
            Deed::LetNumber(name, quantity, who) => {
                let machine = self.one(who).await?;
                let number = self.processes.number(quantity, machine).await?;
                self.stage.world.tell(format!("{name} is {number}"));
                self.numbers.insert(name.clone(), number);
            }
            Deed::Act(action) => self.perform(action).await?,
            Deed::Partition { who, from, one_way } => {
                let (these, those) = (self.which(who).await?, self.which(from).await?);
                self.part(&these, &those, *one_way).await?;
            }
            Deed::Isolate(who) => {
                let these = self.which(who).await?;
                let all = self.stage.cluster.machines.iter().map(|machine| machine.machine);
                let those: Vec<_> = all.filter(|machine| !these.contains(machine)).collect();
                self.part(&these, &those, false).await?;
            }
            Deed::CrashInCall(who, calls) => {
                for machine in self.which(who).await? {
                    self.crash_in_call(machine, *calls).await?;
                }
            }
            Deed::Stop(who) => {
                for machine in self.machines_of(who).await? {
                    let led = self.led_term(|leader| leader == machine.machine).await;
                    self.processes.stop(machine.machine).await;
                    self.transferred(led);
                }
            }
            Deed::Lose(who) | Deed::Wipe(who) => {
                for machine in self.machines_of(who).await? {
                    self.processes.wipe(machine.machine, Death::PowerFailure).await;
                    if matches!(deed, Deed::Lose(_)) {
                        self.stage.cluster.retire(&machine);
                    }
                }
            }
            Deed::RestoreBackup(who) => {
                let backup = self.caller.last_backup().ok_or("no backup was made")?;
                let machine = self.one(who).await?;
                self.processes.restore(machine, backup).await;
            }
            Deed::RestoreSnapshot { on, among, bump, is_cut_short } => {
                let backup = self.caller.last_backup().ok_or("no backup was made")?;
                let machines = self.machines_of(on).await?;
                let among = match among {
                    Some(among) => self.machines_of(among).await?,
                    None => machines.clone(),
                };
                let members = among.iter().map(|member| format!("{}={}", member.name, member.peer_url)).collect();
                let backup = backup.as_snapshot(SnapshotRestore {
                    members,
                    bump: *bump,
                    is_cut_short: *is_cut_short,
                    token: None,
                });
                for machine in machines {
                    let is_apart = machine.is_spare();
                    self.processes.restore(machine.machine, backup.clone()).await;
                    if is_apart {
                        self.stage.cluster.retire(&machine);
                        bootstrap_apart(&machine, machine.cluster_token());
                    }
                }
            }
            Deed::CopyFiles(files, who) => {
                self.machines_of(who).await?.iter().try_for_each(|machine| swap::copy(machine, *files))?
            }
            Deed::SwapFiles(files, who) => {
                self.machines_of(who).await?.iter().try_for_each(|machine| swap::swap(machine, *files))?
            }
            Deed::OpenWatch { name, key, from, at, requires_leader } => {
                let from = from.as_ref().map(|from| self.value(from)).transpose()?;
                let from = from.map_or(-1, |from| i64::try_from(from).unwrap_or(i64::MAX));
                let at = self.one(at).await?;
                self.opened_watches += 1;
                let opening = self.caller.open_watch(self.opened_watches, key.as_deref(), from, at, *requires_leader);
                if let Some(replaced) = self.watches.insert(name.clone(), opening.await?) {
                    replaced.close();
                }
            }
            Deed::Meanwhile(call) => self.begin_call(call, format!("line {line_number}: {deed}")).await?,
            Deed::Program(deed) => self.processes.act_on_program(*deed).await?,
            Deed::WaitForCalls => self.wait_for_calls().await?,
            Deed::EraseFiles(who) => {
                self.machines_of(who).await?.iter().try_for_each(|machine| machine.erase_files())?
            }
            Deed::RunEtcd(minor, who, time) => self.run_etcd(*minor, who, *time).await?,
            Deed::SetApart(who) => {
                for machine in self.machines_of(who).await? {
                    self.stage.cluster.retire(&machine);
                    let view = self.processes.raft(machine.machine).await;
                    witness::set_apart(view.ok_or_else(|| format!("{} does not run", machine.name))?.id);
                }
            }
            Deed::DeclareLost(who) => {
                let survivor = self.one(who).await?;
                let survivor = self.stage.cluster.machine(survivor);
                let kept = self.look_for(FORCED_WITHIN, || ready(self.processes.kept_when_forced(survivor.machine)));
                let kept = kept.await.ok_or_else(|| {
                    format!(
                        "{} does not serve after a start with --force-new-cluster or a restore. `start` has no effect on a \
                         member that runs, so stop the member first",
                        survivor.name
                    )
                })?;
                let committed = survivor.take_committed();
                if self.stage.recorder.losses().contains(&kept) {
                    return Ok(());
                }
                // From here on, the survivor's history differs from that of the lost members.
                witness::forget();
                let leading = survivor.member().filter(|member| member.raft_status().leader == Some(member.id()));
                leading.iter().for_each(|member| witness::leads(member.id().0, member.raft_status().term.0));
                self.stage.recorder.keep_entries(committed);
                self.stage.recorder.declare_lost(kept);
            }
            Deed::FlipBit(who) => {
                for machine in self.machines_of(who).await? {
                    let flipped = self.processes.flip_a_bit(machine.machine, &mut self.rng);
                    self.stage.world.tell(flipped.map_err(|error| error.to_string())?);
                }
            }
            Deed::Call { call, at, user, wanted } => self.call(call, at.as_ref(), user.as_deref(), wanted).await?,
            Deed::Expect(condition, patience) => self.expect(condition, *patience).await?,
        }
        Ok(())
    }

    async fn perform(&mut self, action: &Action<MachineSelector>) -> LineResult {
        // An action on several machines is performed on each.
        let mut whos = Vec::new();
        action.aimed(|who| whos.push(who.clone()));
        let mut aims: Vec<Vec<MachineId>> = vec![Vec::new()];
        for who in &whos {
            let machines = self.which(who).await?;
            let longer = |aim: &Vec<MachineId>, machine: MachineId| [aim.as_slice(), &[machine]].concat();
            aims = aims.iter().flat_map(|aim| machines.iter().map(move |&machine| longer(aim, machine))).collect();
        }
        for aim in aims {
            let mut machines = aim.into_iter();
            let aimed = action.aimed(|_| machines.next().expect("as many as were asked for"));
            match aimed {
                // An operator may also start a member that was removed.
                Action::Start(machine) => self.processes.start(machine, &[], false).await?,
                fuse @ Action::CrashAfter(machine, _) => self.light_fuse(&fuse, machine).await?,
                other => {
                    self.processes.act(&other).await?;
                }
            }
        }
        Ok(())
    }

    async fn run_etcd(&mut self, minor: u64, who: &MachineSelector, time: Duration) -> LineResult {
        let (stopped, leader) = (self.one(who).await?, self.some_leader().await?);
        let cluster = Arc::clone(&self.stage.cluster);
        let stopped = cluster.machine(stopped);
        let id = stopped.last_member().filter(|_| !stopped.is_running()).ok_or("that is no stopped member")?;
        cluster.machine(leader).server().ok_or("the leader does not serve")?;
        for machine in cluster.members() {
            let Some((member, server)) = machine.member().zip(machine.server()) else { continue };
            let etcd = EtcdPeer { cluster: Arc::clone(&cluster), minor, id, member };
            let forwards = machine.machine == leader;
            // On the member's runtime, because it calls the member's handler directly.
            server.rt.spawn(Box::pin(async move {
                quorate_runtime::select! {
                    biased;
                    () = etcd.run(forwards) => {}
                    () = clock::sleep(time) => {}
                }
            }));
        }
        Ok(())
    }

    async fn part(&self, these: &[MachineId], those: &[MachineId], one_way: bool) -> LineResult {
        for &from in these {
            for &to in those {
                self.processes.act(&Action::Cut { from, to }).await?;
                if !one_way {
                    self.processes.act(&Action::Cut { from: to, to: from }).await?;
                }
            }
        }
        Ok(())
    }

    /// Cuts the power inside a disk call. If no such call comes for a while, it cuts the power anyway.
    async fn crash_in_call(&mut self, number: MachineId, calls: u64) -> LineResult {
        let fuse = Action::CrashAfter(number, self.rng.below(calls.max(1)));
        if self.processes.act(&fuse).await? && !self.processes.burn_down(number).await {
            self.processes.act(&Action::Crash(number)).await?;
        }
        Ok(())
    }

    /// Lights a fuse, which cuts the power inside a later disk call (see `quorate_sim_world::disk`). Does not wait for that call.
    async fn light_fuse(&mut self, fuse: &Action, number: MachineId) -> LineResult {
        if self.processes.act(fuse).await? {
            let processes = Arc::clone(&self.processes);
            let burning = async move {
                processes.burn_down(number).await;
                Ok(())
            };
            self.fuses.push(self.processes.spawn("fuse", Box::pin(burning)));
        }
        Ok(())
    }

    async fn call(
        &mut self,
        call: &TimelineCall,
        at: Option<&MachineSelector>,
        user: Option<&str>,
        wanted: &WantedResult,
    ) -> LineResult {
        let (about, at) = self.aim(call, at).await?;
        if let TimelineCall::Start(who, flags) = call {
            for machine in self.machines_of(who).await? {
                if let Some(token) = flags.iter().find(|flag| flag.name == "initial-cluster-token")
                    && machine.is_spare()
                {
                    bootstrap_apart(&machine, &token.value);
                }
                self.processes.start(machine.machine, flags, *wanted != WantedResult::Success).await?;
                if let WantedResult::Failure(words) = wanted {
                    let has_ended = Condition::Ended(MachineSelector::Machine(machine.machine), words.clone());
                    Box::pin(self.expect(&has_ended, Patience::Within(END_WAIT))).await?;
                    self.processes.forget(machine.machine);
                }
            }
            return Ok(());
        }
        let led = match call {
            TimelineCall::MoveLeader(_) => self.led_term(|leader| about != Some(leader)).await,
            _ => None,
        };
        let result = self.caller.call_as(user, call, about, at, *wanted == WantedResult::Success).await;
        self.transferred(led.filter(|_| result.is_ok()));
        demand(wanted, result)
    }

    /// In a measured run: the term of the leader, if the next line makes its machine transfer leadership.
    async fn led_term(&self, transfers: impl Fn(MachineId) -> bool) -> Option<u64> {
        self.meter.as_ref()?;
        let leader = self.leader().await.filter(|leader| transfers(*leader))?;
        Some(self.processes.raft(leader).await?.term)
    }

    fn transferred(&self, term: Option<u64>) {
        if let Some((meter, term)) = self.meter.as_ref().zip(term) {
            meter.transferred(term);
        }
    }

    /// Returns the machine that a call is about, and the one that it goes to.
    async fn aim(
        &mut self,
        call: &TimelineCall,
        at: Option<&MachineSelector>,
    ) -> Result<(Option<MachineId>, Option<MachineId>), String> {
        let at = match at {
            Some(who) => Some(self.one(who).await?),
            None => None,
        };
        let about = match call {
            TimelineCall::Add(who, _)
            | TimelineCall::Remove(who)
            | TimelineCall::Promote(who)
            | TimelineCall::UpdatePeerUrl(who)
            | TimelineCall::BackUp(who)
            | TimelineCall::MoveLeader(who) => Some(self.one(who).await?),
            _ => None,
        };
        Ok((about, at))
    }

    /// Lets another client make a call. An error begins with `line`.
    async fn begin_call(&mut self, call: &Deed, line: String) -> LineResult {
        let Deed::Call { call, at, user, wanted } = call.clone() else { return Err("that is no call".to_owned()) };
        let (about, at) = self.aim(&call, at.as_ref()).await?;
        let mut caller = self.caller.helper()?;
        let calling = async move {
            let result = caller.call_as(user.as_deref(), &call, about, at, wanted == WantedResult::Success).await;
            demand(&wanted, result).map_err(|why| format!("{line}: {why}"))
        };
        self.calls.push(self.processes.spawn("meanwhile", Box::pin(calling)));
        Ok(())
    }

    async fn wait_for_calls(&mut self) -> LineResult {
        let mut first = Ok(());
        for call in std::mem::take(&mut self.calls) {
            first = first.and(call.await);
        }
        first
    }
}

/// Checks that a call had the result that its line demands.
fn demand(wanted: &WantedResult, result: Result<(), String>) -> LineResult {
    match (wanted, result) {
        (WantedResult::Anything, _) | (WantedResult::Success, Ok(())) | (WantedResult::Failure(None), Err(_)) => Ok(()),
        (WantedResult::Success, Err(why)) => Err(why),
        (WantedResult::Failure(Some(words)), Err(why)) if why.contains(words.as_str()) => Ok(()),
        (WantedResult::Failure(Some(_)), Err(why)) => Err(format!("it failed with \"{why}\"")),
        (WantedResult::Failure(_), Ok(())) => Err("it worked".to_owned()),
    }
}

/// Tells the checkers that the initial member on this spare machine belongs to another cluster.
fn bootstrap_apart(machine: &MemberMachine, token: &str) {
    witness::set_apart(initial_member_id(std::slice::from_ref(&machine.peer_url), token).0);
}
