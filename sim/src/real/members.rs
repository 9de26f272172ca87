//! The [`Processes`] of real members. The simulator's [`Cluster`] has no process in such a run. It still keeps the
//! addresses, which machines are spare, and the complaints.

use std::future::{pending, ready};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim::actions::Action;
use quorate_sim::faults::Stage;
use quorate_sim::history::revision_of;
use quorate_sim::scenario::processes::{Processes, RaftView};
use quorate_sim::scenario::{Deed, MachineSelector, Quantity, Scenario, Setting, rot};
use quorate_sim::world::clock::{self, SimTime};
use quorate_sim::world::cluster::{Cluster, FORCE_NEW_CLUSTER, machine_name};
use quorate_sim::world::dice::Dice;
use quorate_sim::world::disk::Death;
use quorate_sim::world::loss::DeclaredLoss;
use quorate_sim::world::net::{MachineId, NetKnobs};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::disk::Fuse;
use super::links::Links;
use super::machine::Machine;
use super::process::Process;
use super::program::{Programs, SEEDED_BUG};
use super::{abilities, lock, wall_clock};

/// How long a member may take to stop after it was asked to.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// How long an announced crash waits for its disk call.
const FUSE_WAIT: Duration = Duration::from_secs(5);

/// The pause between two looks at something that is about to happen.
const MOMENT: Duration = Duration::from_millis(10);

/// The clock of a new process is moved this many times, a moment apart: a script may still execute the real program.
const CLOCK_SETTINGS: usize = 100;

/// The words with which etcd and quorate end after their removal. The timeline may learn of it only later.
const REMOVED: &str = "permanently removed";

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
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            rt: rt.clone(),
            stage: Arc::clone(stage),
            scenario: Arc::clone(scenario),
            programs: Arc::clone(programs),
            bug,
            machines,
            links: Links::new(stage.world.dice("net"), abilities::cuts_links(scenario)),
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

    /// Repairs everything, and starts every member.
    pub async fn heal(&self) {
        self.links.mend_all();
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

    async fn launch(&self, number: MachineId, flags: &[Setting], may_refuse: bool) -> Result<(), String> {
        let machine = self.machine(number);
        if machine.process().is_some() {
            return Ok(());
        }
        let mut command = self.command(number, flags).await;
        let disk = abilities::needs_disk_calls(&self.scenario).then(|| Arc::clone(&machine.disk));
        machine.disk.set_fuse(Fuse::Out);
        let process = machine.open_log().and_then(|log| {
            command.stdout(log.try_clone()?).stderr(log);
            Process::start(command, disk)
        });
        let path = &self.programs.of(number).path;
        let process = Arc::new(process.map_err(|error| format!("cannot start {path} as {}: {error}", machine.name))?);
        let forces = flags.iter().any(|flag| flag.name == FORCE_NEW_CLUSTER && flag.value == "true");
        {
            let mut state = lock(&machine.state);
            (state.process, state.has_ended, state.paused) = (Some(Arc::clone(&process)), false, None);
            state.kept_when_forced = state.kept_when_forced.filter(|_| !forces);
        }
        self.links.runs(number, process.id());
        let with = flags.iter().filter_map(|flag| self.programs.of(number).flag_for(flag));
        let with: String = with.map(|flag| format!(" {flag}")).collect();
        self.tell(number, &format!("starts{with} (process {} of {path})", process.id()));
        let members = self.shared();
        tokio::spawn(async move { members.attend(number, process, may_refuse, forces).await });
        Ok(())
    }

    /// The command that starts a member. If a flag is given twice, the last one counts.
    async fn command(&self, number: MachineId, flags: &[Setting]) -> Command {
        let (machine, program, known) =
            (self.machine(number), self.programs.of(number), self.cluster().machine(number));
        let config = self.cluster().settings(known, &[]);
        let mut listed = config.initial_cluster;
        if config.initial_cluster_state == quorate_member::ClusterState::Existing && !machine.data_dir.exists() {
            listed = self
                .members_now()
                .await
                .filter(|now| now.iter().any(|(name, _)| *name == known.name))
                .unwrap_or(listed);
        }
        let listed: Vec<_> =
            listed.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
        let mut command = program.command();
        command.arg("--data-dir").arg(&machine.data_dir).args([
            format!("--name={}", machine.name),
            format!("--listen-client-urls=http://{}", machine.ports.clients.listening),
            format!("--advertise-client-urls=http://{}", machine.ports.clients.advertised),
            format!("--listen-peer-urls=http://{}", machine.ports.peers.listening),
            format!("--initial-advertise-peer-urls={}", known.peer_url),
            format!("--initial-cluster={}", listed.join(",")),
            format!("--initial-cluster-state={}", config.initial_cluster_state.name()),
        ]);
        command.args(program.flag("bcrypt-cost", &config.bcrypt_cost.to_string()));
        let with_urls = |flag: String| {
            let machines = self.cluster().machines.iter();
            machines.fold(flag, |flag, other| flag.replace(&format!("{{{}}}", other.name), &other.peer_url))
        };
        let settings = self.scenario.settings.iter().chain(flags);
        command.args(settings.filter_map(|setting| program.flag_for(setting)).map(with_urls));
        command.envs(self.bug.map(|bug| (SEEDED_BUG, bug)));
        command
    }

    /// The name and the peer URL of each member that the leader knows, as an operator would look them up.
    async fn members_now(&self) -> Option<Vec<(String, Vec<String>)>> {
        let machines = self.cluster().members();
        let views = join_all(machines.iter().map(|machine| self.raft(machine.machine))).await;
        let leading =
            machines.iter().zip(views).filter_map(|(machine, view)| Some((machine, view.filter(RaftView::leads)?)));
        let (leader, _) = leading.max_by_key(|(_, view)| view.term)?;
        let members = self.machine(leader.machine).observer.members().await.ok()?;
        let named = |member: &serde_json::Value| {
            let machine = self.cluster().machines.iter().find(|it| member["peerURLs"][0] == it.peer_url.as_str())?;
            Some((machine.name.clone(), vec![machine.peer_url.clone()]))
        };
        members.iter().map(named).collect()
    }

    /// Serves the addresses of a process for as long as it lives, and judges its end.
    async fn attend(&self, number: MachineId, process: Arc<Process>, may_refuse: bool, forces: bool) {
        let machine = self.machine(number);
        let clients = async {
            if forces {
                self.note_what_was_kept(machine).await;
            }
            self.links.serve(number, machine.ports.clients, false).await
        };
        let clock = async {
            for _ in 0..CLOCK_SETTINGS {
                let offset_ns = lock(&machine.state).clock_offset_ns;
                // It fails while the kernel still loads the program.
                drop((offset_ns != 0).then(|| wall_clock::set_offset(process.id(), offset_ns)));
                sleep(MOMENT).await;
            }
            pending().await
        };
        let failed = |error| self.cluster().complain(format!("the proxy of {} cannot listen: {error}", machine.name));
        let end = quorate_runtime::select! {
            biased;
            end = process.ended() => end,
            () = clock => unreachable!("it waits for ever"),
            error = clients => return failed(error),
            error = self.links.serve(number, machine.ports.peers, true) => return failed(error),
        };
        // If the machine has no process or another one, the timeline has ended this one.
        if !lock(&machine.state).process.as_ref().is_some_and(|last| Arc::ptr_eq(last, &process)) {
            return;
        }
        if machine.disk.fuse() == Fuse::Blown {
            self.kill(number).await;
            return;
        }
        lock(&machine.state).has_ended = true;
        let status = end.map_or_else(|| "by a signal".to_owned(), |code| format!("with status {code}"));
        let how = format!("has ended {status}: {}", machine.last_words(None));
        if may_refuse
            || self.cluster().machine(number).is_spare()
            || machine.last_words(Some(REMOVED)).contains(REMOVED)
        {
            self.tell(number, &how);
        } else {
            self.cluster().complain(format!("{} {how}", machine.name));
        }
    }

    /// Waits until a member that was forced to be a cluster has applied its whole log, and notes its revision. No
    /// client can have reached it yet.
    async fn note_what_was_kept(&self, machine: &Machine) {
        loop {
            if let Ok(status) = machine.observer.status().await
                && status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
                && status.raft_applied_index >= status.raft_index
            {
                let kept = DeclaredLoss { at: clock::now(), revision: revision_of(status.header.as_ref()) };
                lock(&machine.state).kept_when_forced = Some(kept);
                return;
            }
            sleep(MOMENT).await;
        }
    }

    /// Takes the process from its machine, so that its end is no complaint.
    fn take(&self, number: MachineId) -> Option<Arc<Process>> {
        let mut state = lock(&self.machine(number).state);
        state.paused = None;
        state.process.take()
    }

    async fn kill(&self, number: MachineId) -> bool {
        let Some(process) = self.take(number) else { return false };
        process.signal(Signal::KILL);
        self.tell(number, "dies: Kill");
        process.ended().await;
        lock(&self.crashes).push(clock::now());
        // The proxies of this process must close before those of the next one listen.
        tokio::task::yield_now().await;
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
            Action::Kill(number) | Action::Crash(number) => return Ok(self.kill(number).await),
            Action::Pause(number) => return Ok(self.pause(number).await),
            Action::Resume(number) => return Ok(self.resume(number)),
            Action::CrashAfter(number, _) if self.machine(number).process().is_none() => return Ok(false),
            Action::CrashAfter(number, calls) => self.machine(number).disk.set_fuse(Fuse::Burns(calls)),
            Action::Cut { from, to } => self.links.cut(from, to),
            Action::MendAll => self.links.mend_all(),
            Action::Network(knobs) => self.links.tune(knobs),
            Action::ResetConnection(number) => self.links.reset_one(number),
            Action::DiskSpeed(number, percent) => self.machine(number).disk.slow_to(percent),
            Action::MendDisk(number) => self.machine(number).disk.slow_to(100),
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
        Box::pin(self.launch(number, flags, may_refuse))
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
            tokio::task::yield_now().await;
        })
    }

    fn forget(&self, number: MachineId) {
        self.take(number);
    }

    fn wipe(&self, number: MachineId, _death: Death) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.kill(number).await;
            match std::fs::remove_dir_all(&self.machine(number).data_dir) {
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

    fn act<'a>(&'a self, action: &'a Action) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            let is_done = self.perform(action).await?;
            if is_done {
                self.stage.deeds.note(Deed::Act(action.aimed(|&number| MachineSelector::Machine(number))));
            }
            Ok(is_done)
        })
    }

    fn burn_down(&self, number: MachineId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let (machine, deadline) = (self.machine(number), clock::now().plus(FUSE_WAIT));
            while matches!(machine.disk.fuse(), Fuse::Burns(_)) && clock::now() < deadline {
                sleep(MOMENT).await;
            }
            let has_blown = !machine.disk.put_out();
            if has_blown {
                self.kill(number).await;
            }
            has_blown
        })
    }

    fn flip_a_bit(&self, number: MachineId, dice: &mut Dice) -> io::Result<String> {
        let machine = self.machine(number);
        let (path, offset, bit) = rot::choose_a_bit(&*self.rt, &machine.data_dir.join("member/wal"), dice)?;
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
            let answer = match quantity {
                Quantity::Files => machine.files().map_err(|error| error.to_string()),
                _ if machine.process().is_none() => return Err(format!("{} does not run", machine.name)),
                _ => machine.observer.number(quantity).await,
            };
            answer.map_err(|why| format!("cannot get the {quantity} of {}: {why}", machine.name))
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
