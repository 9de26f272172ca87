//! Plays the timeline of a scenario, line by line, until the end or until a line fails. `run` calls it if the options
//! of the run name a scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_runtime::{BoxFuture, witness};

use super::calls::TimelineCaller;
use super::etcd_peer::EtcdPeer;
use super::processes::{Processes, RaftView};
use super::simulated::Simulated;
use super::{
    Comparison, Condition, Deed, MachineSelector, NumberExpression, Patience, TimelineCall, TimelineLine, WantedResult,
    WatchedEvents, When, must_wait,
};
use crate::actions::Action;
use crate::faults::Stage;
use crate::run::LogCollector;
use crate::world::clock::{self, SimTime};
use crate::world::cluster::{MemberMachine, machine_name};
use crate::world::dice::Dice;
use crate::world::disk::Death;
use crate::world::net::MachineId;

/// How long a line waits for a leader if it needs one.
const LEADER_WAIT: Duration = Duration::from_secs(20);

/// How long a process may take to end by itself, if the scenario demands that.
const END_WAIT: Duration = Duration::from_secs(30);

/// Plays the lines of a timeline.
pub struct Player {
    stage: Arc<Stage>,
    processes: Arc<dyn Processes>,
    dice: Dice,
    caller: TimelineCaller,
    machines: BTreeMap<String, Vec<MachineId>>,
    numbers: BTreeMap<String, u64>,
    fuses: Vec<BoxFuture<'static, ()>>,
}

/// The result of playing a line. The error says why the line failed.
type LineResult = Result<(), String>;

impl Player {
    /// A player that makes its calls through `caller`.
    pub fn new(stage: &Arc<Stage>, log: LogCollector, dice: Dice, caller: TimelineCaller) -> Self {
        Self {
            stage: Arc::clone(stage),
            processes: Arc::new(Simulated { stage: Arc::clone(stage), log }),
            dice,
            caller,
            machines: BTreeMap::new(),
            numbers: BTreeMap::new(),
            fuses: Vec::new(),
        }
    }

    /// Lets the player act on `processes`, instead of the simulated ones.
    pub fn on(mut self, processes: Arc<dyn Processes>) -> Self {
        self.caller.processes = Arc::clone(&processes);
        Self { processes, ..self }
    }

    /// Plays the lines until one fails. Returns that line and the reason, or `None` if no line fails.
    pub async fn play(mut self, lines: &[TimelineLine]) -> Option<String> {
        let failure = self.play_all(lines).await.err();
        for fuse in self.fuses {
            fuse.await;
        }
        failure
    }

    async fn play_all(&mut self, lines: &[TimelineLine]) -> LineResult {
        for line in lines {
            self.wait(line.when).await;
            if (line.maybe && self.dice.percent(50)) || must_wait(line) {
                continue;
            }
            match &line.deed {
                Deed::Repeat(times, inner) => {
                    for _ in 0..*times {
                        Box::pin(self.play_all(inner)).await?;
                    }
                }
                Deed::OneOf(lists) => {
                    let chosen = self.dice.pick(lists);
                    Box::pin(self.play_all(chosen)).await?;
                }
                deed => {
                    self.tell_if_call(deed);
                    let played = self.act(deed).await;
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
        let drawn_ns = self.dice.between(from.as_nanos() as u64, to.as_nanos() as u64);
        let until = start.plus_nanos(drawn_ns);
        if until > clock::now() {
            clock::sleep_until(until).await;
        }
    }

    async fn act(&mut self, deed: &Deed) -> LineResult {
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
                    self.processes.stop(machine.machine).await;
                }
            }
            Deed::Lose(who) => {
                for machine in self.machines_of(who).await? {
                    self.processes.wipe(machine.machine, Death::PowerFailure).await;
                    self.stage.cluster.retire(&machine);
                }
            }
            Deed::Wipe(who) => {
                for machine in self.machines_of(who).await? {
                    self.processes.wipe(machine.machine, Death::PowerFailure).await;
                }
            }
            Deed::RestoreBackup(who) => {
                let backup = self.caller.last_backup().ok_or("no backup was made")?;
                let machine = self.one(who).await?;
                self.stage.cluster.restore(self.stage.cluster.machine(machine), backup);
            }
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
                let kept = self.processes.kept_when_forced(survivor.machine);
                let kept = kept.ok_or_else(|| format!("{} was not started with --force-new-cluster", survivor.name))?;
                // From here on, the survivor's history differs from that of the lost members.
                witness::forget();
                self.stage.recorder.declare_lost(kept);
            }
            Deed::FlipBit(who) => {
                for machine in self.machines_of(who).await? {
                    let flipped = self.processes.flip_a_bit(machine.machine, &mut self.dice);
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
                // The timeline does not wait for the disk call in which the power fails.
                fuse @ Action::CrashAfter(machine, _) => {
                    if self.processes.act(&fuse).await? {
                        self.fuses.push(self.processes.burn_down_meanwhile(machine));
                    }
                }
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
        let (stopped, leader) = (cluster.machine(stopped), cluster.machine(leader));
        let id = stopped.last_member().filter(|_| !stopped.is_running()).ok_or("that is no stopped member")?;
        let (leader, server) = leader.member().zip(leader.server()).ok_or("the leader does not serve")?;
        let etcd = EtcdPeer { cluster, minor, id, leader };
        // On the leader's runtime, because it calls the leader's handler directly.
        server.rt.spawn(Box::pin(async move {
            quorate_runtime::select! {
                biased;
                () = etcd.run() => {}
                () = clock::sleep(time) => {}
            }
        }));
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
        let fuse = Action::CrashAfter(number, self.dice.below(calls.max(1)));
        if self.processes.act(&fuse).await? && !self.processes.burn_down(number).await {
            self.processes.act(&Action::Crash(number)).await?;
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
        let at = match at {
            Some(who) => Some(self.one(who).await?),
            None => None,
        };
        if let TimelineCall::Start(who, flags) = call {
            for machine in self.machines_of(who).await? {
                self.processes.start(machine.machine, flags, *wanted != WantedResult::Success).await?;
                if let WantedResult::Failure(words) = wanted {
                    self.has_ended(&machine, words.as_deref()).await?;
                    self.processes.forget(machine.machine);
                }
            }
            return Ok(());
        }
        let member = match call {
            TimelineCall::Add(who, _)
            | TimelineCall::Remove(who)
            | TimelineCall::Promote(who)
            | TimelineCall::UpdatePeerUrl(who)
            | TimelineCall::BackUp(who)
            | TimelineCall::MoveLeader(who) => Some(self.one(who).await?),
            _ => None,
        };
        let must_work = *wanted == WantedResult::Success;
        match (wanted, self.caller.call_as(user, call, member, at, must_work).await) {
            (WantedResult::Anything, _) | (WantedResult::Success, Ok(())) | (WantedResult::Failure(None), Err(_)) => {
                Ok(())
            }
            (WantedResult::Success, Err(why)) => Err(why),
            (WantedResult::Failure(Some(words)), Err(why)) if why.contains(words.as_str()) => Ok(()),
            (WantedResult::Failure(Some(_)), Err(why)) => Err(format!("it failed with \"{why}\"")),
            (WantedResult::Failure(_), Ok(())) => Err("it worked".to_owned()),
        }
    }

    async fn has_ended(&self, machine: &MemberMachine, words: Option<&str>) -> LineResult {
        let deadline = clock::now().plus(END_WAIT);
        loop {
            if let Some(last_words) = self.processes.last_words(machine.machine, words) {
                return match words {
                    Some(words) if !last_words.contains(words) => Err(format!("it said \"{last_words}\"")),
                    _ => Ok(()),
                };
            }
            if clock::now() >= deadline {
                return Err(format!("{} has not ended after {END_WAIT:?}", machine.name));
            }
            clock::sleep(self.processes.look_every()).await;
        }
    }

    async fn expect(&mut self, condition: &Condition, patience: Patience) -> LineResult {
        match patience {
            Patience::Now => self.holds(condition).await,
            Patience::Within(time) => {
                let deadline = clock::now().plus(time);
                loop {
                    let held = self.holds(condition).await;
                    if held.is_ok() || clock::now() >= deadline {
                        return held;
                    }
                    clock::sleep(self.processes.look_every()).await;
                }
            }
            Patience::During(percent, time) => {
                let deadline = clock::now().plus(time);
                let (mut looks, mut held, mut last) = (0u64, 0u64, String::new());
                while clock::now() < deadline {
                    looks += 1;
                    match self.holds(condition).await {
                        Ok(()) => held += 1,
                        Err(why) => last = why,
                    }
                    if percent == 100 && held < looks {
                        return Err(last);
                    }
                    clock::sleep(self.processes.look_every()).await;
                }
                if held * 100 >= looks * percent {
                    return Ok(());
                }
                Err(format!("it held in {held} of {looks} checks; the last failure: {last}"))
            }
        }
    }

    async fn holds(&mut self, condition: &Condition) -> LineResult {
        match condition {
            Condition::SomeLeader => self.leader().await.map(drop).ok_or_else(|| "no member leads".to_owned()),
            Condition::NoLeader => {
                let known = self.raft_views().await.into_iter().find_map(|(_, view)| view.leader);
                known.map_or(Ok(()), |leader| Err(format!("{leader:x} leads")))
            }
            Condition::Leads(who) => {
                let number = self.one(who).await?;
                match self.leader().await {
                    Some(leader) if leader == number => Ok(()),
                    Some(leader) => Err(format!("{} leads", machine_name(leader))),
                    None => Err("no member leads".to_owned()),
                }
            }
            Condition::Serves(who) => {
                for machine in self.which(who).await? {
                    let read = TimelineCall::Get { key: "k000".to_owned(), local: false, is: None };
                    self.caller.call(&read, None, Some(machine), false).await?;
                }
                Ok(())
            }
            Condition::Ended(who, words) => {
                for machine in self.machines_of(who).await? {
                    let last_words = self.processes.last_words(machine.machine, words.as_deref());
                    let last_words = last_words.ok_or_else(|| format!("{} has not ended", machine.name))?;
                    if !words.as_ref().is_none_or(|words| last_words.contains(words.as_str())) {
                        return Err(format!("{} said \"{last_words}\"", machine.name));
                    }
                }
                Ok(())
            }
            Condition::Logged(who, words, wanted) => {
                for machine in self.which(who).await? {
                    let how = match self.processes.has_logged(machine, words) {
                        Some(found) if found == *wanted => continue,
                        Some(true) => "has it",
                        Some(false) => "lacks it",
                        None => "lacks it in the lines that were kept; older ones were dropped",
                    };
                    return Err(format!("the log of {} {how}", machine_name(machine)));
                }
                Ok(())
            }
            Condition::Number(quantity, who, comparison, figure) => {
                let other = self.value(figure)?;
                for machine in self.which(who).await? {
                    let number = self.processes.number(quantity, machine).await?;
                    let holds = match comparison {
                        Comparison::Is => number == other,
                        Comparison::AtLeast => number >= other,
                        Comparison::AtMost => number <= other,
                    };
                    if !holds {
                        return Err(format!("the {quantity} of {} is {number}", machine_name(machine)));
                    }
                }
                Ok(())
            }
            Condition::Watch { key, from, at, user, sees } => {
                let from = i64::try_from(self.value(from)?).unwrap_or(i64::MAX);
                for machine in self.which(at).await? {
                    let told = self.caller.watch(user.as_deref(), key.as_deref(), from, machine).await;
                    let is_so = match (sees, &told) {
                        (WatchedEvents::Failure(words), Err(why)) => why.contains(words.as_str()),
                        (_, Err(why)) => return Err(why.clone()),
                        (WatchedEvents::Events(count), Ok(told)) => {
                            let revisions: BTreeSet<i64> = told.iter().map(|(revision, _)| *revision).collect();
                            told.len() as u64 == *count && revisions.len() == told.len()
                        }
                        (WatchedEvents::Value(value), Ok(told)) => {
                            matches!(&told[..], [(_, Some(only))] if only == value)
                        }
                        (WatchedEvents::Failure(_), Ok(_)) => false,
                    };
                    if !is_so {
                        return Err(format!("a watch at {} was told {told:?}", machine_name(machine)));
                    }
                }
                Ok(())
            }
            Condition::Token(user, who, is_valid) => {
                for machine in self.which(who).await? {
                    if self.caller.is_token_valid(user, machine).await? != *is_valid {
                        let how = if *is_valid { "refuses" } else { "accepts" };
                        return Err(format!("{} {how} it", machine_name(machine)));
                    }
                }
                Ok(())
            }
            Condition::Same(quantity, who) => {
                let mut numbers = Vec::new();
                for machine in self.which(who).await? {
                    numbers.push(self.processes.number(quantity, machine).await?);
                }
                if numbers.windows(2).all(|pair| pair[0] == pair[1]) {
                    Ok(())
                } else {
                    Err(format!("they are {numbers:?}"))
                }
            }
        }
    }

    fn value(&self, figure: &NumberExpression) -> Result<u64, String> {
        let base = match &figure.name {
            Some(name) => *self.numbers.get(name).ok_or_else(|| format!("there is no number {name}"))?,
            None => 0,
        };
        Ok(base + figure.figure)
    }

    fn running(&self) -> impl Iterator<Item = &Arc<MemberMachine>> {
        self.stage.cluster.machines.iter().filter(|machine| !machine.is_spare())
    }

    /// What each running member of the cluster knows about leadership.
    async fn raft_views(&self) -> Vec<(MachineId, RaftView)> {
        let ask =
            async |machine: &Arc<MemberMachine>| Some((machine.machine, self.processes.raft(machine.machine).await?));
        join_all(self.running().map(ask)).await.into_iter().flatten().collect()
    }

    /// The machine of the leader. If several members lead, the highest term counts.
    async fn leader(&self) -> Option<MachineId> {
        let leading = self.raft_views().await.into_iter().filter(|(_, view)| view.leads());
        leading.map(|(machine, view)| (view.term, machine)).max().map(|(_, machine)| machine)
    }

    async fn one(&mut self, who: &MachineSelector) -> Result<MachineId, String> {
        match self.which(who).await?[..] {
            [machine] => Ok(machine),
            ref machines => Err(format!("{who} must be one machine; it is {}", machines.len())),
        }
    }

    async fn machines_of(&mut self, who: &MachineSelector) -> Result<Vec<Arc<MemberMachine>>, String> {
        Ok(self.which(who).await?.into_iter().map(|machine| Arc::clone(self.stage.cluster.machine(machine))).collect())
    }

    async fn which(&mut self, who: &MachineSelector) -> Result<Vec<MachineId>, String> {
        let members = || -> Vec<MachineId> { self.running().map(|machine| machine.machine).collect() };
        Ok(match who {
            MachineSelector::Machine(machine) => vec![*machine],
            MachineSelector::All => members(),
            MachineSelector::AnyMember => {
                let members = members();
                vec![*self.dice.pick(&members)]
            }
            MachineSelector::Leader => vec![self.some_leader().await?],
            MachineSelector::Follower => {
                let leader = self.some_leader().await?;
                let all = self.raft_views().await.into_iter().map(|(machine, _)| machine);
                let followers: Vec<_> = all.filter(|&machine| machine != leader).collect();
                if followers.is_empty() {
                    return Err("there is no follower".to_owned());
                }
                vec![*self.dice.pick(&followers)]
            }
            MachineSelector::AllBut(who) => {
                let not = Box::pin(self.which(who)).await?;
                self.running().map(|machine| machine.machine).filter(|machine| !not.contains(machine)).collect()
            }
            MachineSelector::Named(name) => {
                self.machines.get(name).cloned().ok_or_else(|| format!("no machine has the name {name}"))?
            }
            MachineSelector::Several(whos) => {
                let mut all = Vec::new();
                for who in whos {
                    all.extend(Box::pin(self.which(who)).await?);
                }
                all
            }
        })
    }

    async fn some_leader(&self) -> Result<MachineId, String> {
        let deadline = clock::now().plus(LEADER_WAIT);
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            if clock::now() >= deadline {
                return Err(format!("no member has led for {LEADER_WAIT:?}"));
            }
            clock::sleep(self.processes.look_every()).await;
        }
    }
}
