//! The [`Processes`] of real members. The simulator's [`Cluster`] has no process in such a run. It still keeps the
//! addresses, which machines are spare, and the complaints.

mod launch;
mod program;
mod restore;

use std::future::ready;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quorate_runtime::{BoxFuture, Rt};
use quorate_sim::actions::Action;
use quorate_sim::cluster::Cluster;
use quorate_sim::cluster::backup::KeptBackup;
use quorate_sim::cluster::settings::Setting;
use quorate_sim::faults::Stage;
use quorate_sim::scenario::processes::{Processes, RaftView};
use quorate_sim::scenario::{Scenario, rot};
use quorate_sim::timeline::{Deed, MachineSelector, ProgramDeed, Quantity};
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::disk::Death;
use quorate_sim_world::lock;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::net::{MachineId, NetKnobs, machine_name};
use quorate_sim_world::rng::Rng;
use rustix::process::Signal;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::disk::Fuse;
use super::guest::Guest;
use super::links::Links;
use super::machine::Machine;
use super::process::Process;
use super::program::Programs;
use super::{abilities, wall_clock};

/// How long a member may take to stop after it was asked to.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// How long an announced crash waits for its disk call.
const FUSE_WAIT: Duration = Duration::from_secs(5);

/// The pause between two looks at something that is about to happen.
const MOMENT: Duration = Duration::from_millis(10);

/// The machines of a run, with everything that starts and harms their processes.
pub struct Members {
    me: Weak<Self>,
    rt: Rt,
    stage: Arc<Stage>,
    scenario: Arc<Scenario>,
    programs: Arc<Programs>,
    bug: Option<&'static str>,
    pub machines: Vec<Machine>,
    links: Arc<Links>,
    guest: Option<Arc<Guest>>,
    /// When members were killed.
    pub crashes: Mutex<Vec<SimTime>>,
}

impl Members {
    pub fn new(
        rt: &Rt,
        stage: &Arc<Stage>,
        scenario: &Arc<Scenario>,
        programs: &Arc<Programs>,
        bug: Option<&'static str>,
        machines: Vec<Machine>,
        guest: Option<Arc<Guest>>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            rt: rt.clone(),
            stage: Arc::clone(stage),
            scenario: Arc::clone(scenario),
            programs: Arc::clone(programs),
            bug,
            machines,
            guest,
            links: Links::new(stage.world.rng("net"), abilities::cuts_links(scenario)),
            crashes: Mutex::default(),
        })
    }

    pub fn machine(&self, number: MachineId) -> &Machine {
        &self.machines[number as usize - 1]
    }

    fn cluster(&self) -> &Cluster {
        &self.stage.cluster
    }

    fn tell(&self, number: MachineId, what: &str) {
        self.stage.world.tell(format!("{} {what}", machine_name(number)));
    }

    fn shared(&self) -> Arc<Self> {
        self.me.upgrade().expect("it is in use")
    }

    /// Starts all members at the same time, and waits for them.
    pub async fn bootstrap(&self) -> Result<(), String> {
        for machine in self.cluster().members() {
            self.launch(machine.machine, &[], false).await?;
        }
        for machine in &self.machines {
            machine.has_started().await;
        }
        Ok(())
    }

    /// Repairs everything, and starts every member.
    pub async fn heal(&self) {
        self.guest.iter().for_each(|guest| guest.set_connected(true));
        self.links.heal_all();
        self.links.tune(NetKnobs::default());
        for machine in &self.cluster().machines {
            self.machine(machine.machine).disk.slow_to(100);
            self.resume(machine.machine);
            if !machine.is_spare()
                && let Err(why) = self.launch(machine.machine, &[], false).await
            {
                self.cluster().complain(why);
            }
        }
    }

    /// Kills all processes, so that their logs end without an event that the scenario lacks.
    pub fn kill_all(&self) {
        let processes: Vec<_> =
            self.machines.iter().filter_map(|machine| lock(&machine.state).process.take()).collect();
        processes.iter().for_each(|process| process.signal(Signal::STOP));
        processes.iter().for_each(|process| process.signal(Signal::KILL));
    }

    /// Takes the process from its machine, so that its end is no complaint.
    fn take(&self, number: MachineId) -> Option<Arc<Process>> {
        let mut state = lock(&self.machine(number).state);
        state.paused = None;
        state.process.take()
    }

    /// Does not wait for the end, so that `kill all` hits all members at the same moment.
    fn kill(&self, number: MachineId) -> bool {
        let Some(process) = self.take(number) else { return false };
        process.signal(Signal::KILL);
        self.tell(number, "dies: Kill");
        lock(&self.crashes).push(clock::now());
        lock(&self.machine(number).state).killed = Some(process);
        true
    }

    async fn pause(&self, number: MachineId) -> bool {
        let (machine, view) = (self.machine(number), self.raft(number).await);
        let Some(process) = machine.process() else { return false };
        process.signal(Signal::STOP);
        self.tell(number, "is paused");
        lock(&machine.state).paused.replace(view).is_none()
    }

    fn resume(&self, number: MachineId) -> bool {
        let machine = self.machine(number);
        let was_paused = lock(&machine.state).paused.take().is_some();
        let Some(process) = machine.process().filter(|_| was_paused) else { return false };
        process.signal(Signal::CONT);
        self.tell(number, "goes on");
        true
    }

    fn move_clock(&self, number: MachineId, by_ns: i64) -> Result<(), String> {
        let machine = self.machine(number);
        let offset_ns = {
            let mut state = lock(&machine.state);
            state.clock_offset_ns = state.clock_offset_ns.saturating_add(by_ns);
            state.clock_offset_ns
        };
        let moved = machine.process().map_or(Ok(()), |process| wall_clock::set_offset(process.id(), offset_ns));
        moved.map_err(|error| format!("cannot move the clock of the process: {error}"))
    }

    async fn perform(&self, action: &Action) -> Result<bool, String> {
        match *action {
            Action::Kill(number) | Action::Crash(number) => return Ok(self.kill(number)),
            Action::Pause(number) => return Ok(self.pause(number).await),
            Action::Resume(number) => return Ok(self.resume(number)),
            Action::CrashAfter(number, _) if self.machine(number).process().is_none() => return Ok(false),
            Action::CrashAfter(number, calls) => self.machine(number).disk.set_fuse(Fuse::Burns(calls)),
            Action::Cut { from, to } => self.links.cut(from, to),
            Action::CutLarge(from, to) => self.links.cut_large(from, to),
            Action::HealAll => self.links.heal_all(),
            Action::Network(knobs) => self.links.tune(knobs),
            Action::ResetConnection(number) => self.links.reset_one(number),
            Action::DiskSpeed(number, percent) => self.machine(number).disk.slow_to(percent),
            Action::HealDisk(number) => self.machine(number).disk.slow_to(100),
            Action::ClockJump(number, by_ns) => self.move_clock(number, by_ns)?,
            _ => return Err("real processes cannot play this".to_owned()),
        }
        self.stage.world.tell(action.aimed(|&number| machine_name(number)).to_string());
        Ok(true)
    }
}

impl Processes for Members {
    fn look_every(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn spawn(
        &self,
        _name: &str,
        work: BoxFuture<'static, Result<(), String>>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let task = tokio::spawn(work);
        Box::pin(async move { task.await.expect("a task of the timeline runs to its end") })
    }

    fn client_runtime(&self, _number: u64) -> Rt {
        self.rt.clone()
    }

    fn start<'a>(
        &'a self,
        number: MachineId,
        flags: &'a [Setting],
        may_refuse: bool,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            self.launch(number, flags, may_refuse).await?;
            self.machine(number).has_started().await;
            Ok(())
        })
    }

    fn stop(&self, number: MachineId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(process) = self.take(number) else { return };
            self.tell(number, "is asked to stop");
            process.signal(Signal::TERM);
            process.signal(Signal::CONT);
            if timeout(STOPS_WITHIN, process.ended()).await.is_err() {
                let name = machine_name(number);
                self.cluster().complain(format!("{name} does not stop within {STOPS_WITHIN:?} of being asked"));
                process.signal(Signal::KILL);
                process.ended().await;
            }
            self.tell(number, "dies: Exit");
        })
    }

    fn forget(&self, number: MachineId) {
        self.take(number);
    }

    fn wipe(&self, number: MachineId, _death: Death) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.kill(number);
            self.machine(number).is_free().await;
            // The proxies of the other members run on this thread.
            let data_dir = self.machine(number).data_dir.clone();
            match spawn_blocking(|| std::fs::remove_dir_all(data_dir)).await.expect("it does not panic") {
                Ok(()) => self.tell(number, "loses its disk"),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => self.cluster().complain(format!("cannot wipe {}: {error}", machine_name(number))),
            }
        })
    }

    fn assign(&self, number: MachineId, members: Vec<Vec<String>>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.wipe(number, Death::Kill).await;
            self.cluster().assign(self.cluster().machine(number), members);
        })
    }

    fn back_up(&self, number: MachineId) -> BoxFuture<'_, Result<KeptBackup, String>> {
        Box::pin(async move { self.machine(number).observer.snapshot().await.map(KeptBackup::saved) })
    }

    fn restore(&self, number: MachineId, backup: KeptBackup) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.wipe(number, Death::Kill).await;
            self.cluster().restore(self.cluster().machine(number), backup.clone());
            lock(&self.machine(number).state).backup = Some(backup);
        })
    }

    fn act<'a>(&'a self, action: &'a Action) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            let is_done = self.perform(action).await?;
            if is_done {
                self.stage.deeds.note(Deed::Act(action.aimed(|&number| MachineSelector::Machine(number))));
            }
            Ok(is_done)
        })
    }

    fn act_on_program(&self, deed: ProgramDeed) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.play_on(self.guest.as_ref().ok_or("there is no program")?, deed).await })
    }

    fn burn_down(&self, number: MachineId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let (machine, deadline) = (self.machine(number), clock::now().plus(FUSE_WAIT));
            while matches!(machine.disk.fuse(), Fuse::Burns(_)) && clock::now() < deadline {
                sleep(MOMENT).await;
            }
            let has_blown = !machine.disk.put_out();
            if has_blown {
                self.kill(number);
            }
            has_blown
        })
    }

    fn flip_a_bit(&self, number: MachineId, rng: &mut Rng) -> io::Result<String> {
        let machine = self.machine(number);
        let (path, offset, bit) = rot::choose_a_bit(&*self.rt, &machine.data_dir.join("member/wal"), rng)?;
        let (file, mut byte) = (std::fs::OpenOptions::new().read(true).write(true).open(&path)?, [0]);
        file.read_exact_at(&mut byte, offset)?;
        file.write_all_at(&[byte[0] ^ (1 << bit)], offset)?;
        Ok(format!("bit {bit} of byte {offset} of {} flips", path.display()))
    }

    fn raft(&self, number: MachineId) -> BoxFuture<'_, Option<RaftView>> {
        let machine = self.machine(number);
        if let Some(view) = lock(&machine.state).paused {
            return Box::pin(ready(view));
        }
        Box::pin(async move {
            machine.process()?;
            let status = machine.observer.status().await.ok()?;
            let leader = (status.leader != 0).then_some(status.leader);
            Some(RaftView { id: status.header?.member_id, term: status.raft_term, leader })
        })
    }

    fn number<'a>(&'a self, quantity: &'a Quantity, number: MachineId) -> BoxFuture<'a, Result<u64, String>> {
        let machine = self.machine(number);
        Box::pin(async move {
            let response = match quantity {
                Quantity::Files => machine.files().map_err(|error| error.to_string()),
                _ if machine.process().is_none() => return Err(format!("{} does not run", machine.name)),
                _ => machine.observer.number(quantity).await,
            };
            response.map_err(|why| format!("cannot get the {quantity} of {}: {why}", machine.name))
        })
    }

    fn kept_when_forced(&self, number: MachineId) -> Option<DeclaredLoss> {
        lock(&self.machine(number).state).kept_when_forced
    }

    fn last_words(&self, number: MachineId, wanted: Option<&str>) -> Option<String> {
        let has_ended = lock(&self.machine(number).state).has_ended;
        has_ended.then(|| self.machine(number).last_words(wanted))
    }

    fn has_logged(&self, number: MachineId, words: &str) -> Option<bool> {
        Some(self.machine(number).log_from(0).contains(words))
    }
}
