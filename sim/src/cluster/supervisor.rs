//! Starts, pauses and ends the processes of members, and starts one again whose end was excused.

use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;
use quorate_lifecycle::ServerConfig;
use quorate_member::StopReason;
use quorate_runtime::spawn::Spawn as _;
use quorate_sim_world::disk::Death;
use quorate_sim_world::process::reactors::Reactors;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_sim_world::trace::TraceEvent;
use quorate_sim_world::{clock, lock};

use super::{Cluster, FORCE_NEW_CLUSTER, ForcedStart, MemberMachine, MemberProcess, StopOutcome, process};
use crate::cluster::settings::Setting;

/// How long the supervisor waits before it replaces a process that ended by itself.
const SUPERVISOR_PAUSE: Duration = Duration::from_millis(500);

/// How long a member may take to stop after it was asked to.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

impl Cluster {
    /// Starts the member on `machine`. False if it runs already, or if the machine is spare.
    pub fn start(self: &Arc<Self>, machine: &Arc<MemberMachine>) -> bool {
        !machine.is_spare() && self.start_with(machine, Vec::new(), false)
    }

    /// Starts a process with exactly `config`, which later processes keep. It may fail, and no supervisor replaces it.
    pub(crate) fn start_by_hand(self: &Arc<Self>, machine: &Arc<MemberMachine>, config: ServerConfig) {
        lock(&machine.state).own_config = Some(config);
        assert!(self.start_with(machine, Vec::new(), true), "{} runs already", machine.name);
    }

    /// From now on no process that was started by hand may fail. One that has failed unnoticed causes a complaint.
    pub(crate) fn supervise_all(&self) {
        for machine in self.machines.iter().filter(|machine| machine.is_running()) {
            machine.last_words().iter().for_each(|words| self.complain(format!("{} {words}", machine.name)));
            lock(&machine.state).process.iter_mut().for_each(|process| process.may_refuse = false);
        }
    }

    /// Starts the member on `machine` with `flags` in addition to its settings, even if the member was removed. False
    /// if it runs already. With `may_refuse`, a failed start causes no complaint, and [`MemberMachine::last_words`] has
    /// the reason.
    pub fn start_with(self: &Arc<Self>, machine: &Arc<MemberMachine>, flags: Vec<Setting>, may_refuse: bool) -> bool {
        let release = self.release_for(machine, &flags);
        let mut state = lock(&machine.state);
        if state.process.is_some() {
            return false;
        }
        state.starts += 1;
        state.release = release;
        (state.last_words, state.knows_of_removal) = (None, false);
        let forces = flags.iter().any(|flag| flag.name == FORCE_NEW_CLUSTER);
        if forces {
            state.forced = ForcedStart::Asked;
        }
        let number = state.starts;
        let with: String = flags.iter().map(|flag| format!(" --{}={}", flag.name, flag.value)).collect();
        self.world.tell(format!("{} starts{with} (process {number})", machine.name));
        self.world.trace.note(TraceEvent::Fault, &[machine.machine, number], b"start");
        self.world.net.power_returned(machine.machine);
        let errors_before = machine.disk.counters().errors;
        let runtime = Arc::new(SimRuntime {
            clock: Arc::clone(&machine.clock),
            reactors: Reactors::new(machine.limits.reactors),
            busy_percent: machine.limits.busy_percent,
            ..SimRuntime::new(
                &self.world,
                machine.machine,
                &format!("{} process {number}", machine.name),
                &machine.disk,
            )
        });
        runtime.spawn(Box::pin(process::live(
            Arc::clone(self),
            Arc::clone(machine),
            Arc::clone(&runtime),
            number,
            flags,
        )));
        state.process = Some(MemberProcess {
            number,
            node: runtime.node.clone(),
            member: None,
            signal: None,
            end: None,
            server: None,
            paused_since: None,
            errors_before,
            may_refuse,
            forces,
            exited: false,
        });
        true
    }

    /// Ends the process on `machine`. False if there was none.
    ///
    /// If a sync of its disk has failed, the machine also loses its power. As on Linux, its cache may show clean pages
    /// that are not on the medium, and a new process could not notice. An operator reboots such a machine.
    pub fn kill(&self, machine: &MemberMachine, death: Death) -> bool {
        let is_excused = machine.is_excused();
        let Some(process) = lock(&machine.state).process.take() else { return false };
        if is_excused {
            lock(&machine.state).excused_end = Some(clock::now());
        }
        let death = if machine.disk.has_failed_to_sync() { Death::PowerFailure } else { death };
        // A paused process has done nothing since its pause began, so none of its later calls happened.
        let at = process.paused_since.unwrap_or_else(clock::now);
        // The disk and the network end first, so that nothing that tasks do while they are dropped has an effect.
        machine.disk.end_process(death, at);
        match death {
            Death::Exit | Death::Kill => self.world.net.process_died(machine.machine),
            Death::PowerFailure => self.world.net.power_failed(machine.machine),
        }
        let handle = Handle::current();
        if process.paused_since.is_some() {
            // Without this, the tasks of the paused process would be dropped inside the executor's lock.
            handle.resume(process.node.id());
        }
        handle.kill(process.node.id());
        self.world.tell(format!("{} dies: {death:?}", machine.name));
        self.world.trace.note(TraceEvent::Fault, &[machine.machine, process.number], b"kill");
        if death != Death::Exit {
            lock(&self.crashes).push(clock::now());
        }
        true
    }

    /// Stops the member on `machine` as SIGTERM does: it hands leadership over while it still serves, and then ends. If
    /// it does not end in time, it is killed, and a complaint is recorded. False if it had to be killed.
    pub async fn stop(&self, machine: &MemberMachine) -> bool {
        // With a desired state, a member stays for up to 153 s while the quorum needs it.
        let limit = STOPS_WITHIN + Duration::from_secs(if machine.has_desired_state() { 153 } else { 0 });
        let end = self.stop_within(machine, limit).await;
        if end == StopOutcome::Hung {
            self.complain(format!("{} does not stop within {limit:?} of being asked", machine.name));
        }
        end != StopOutcome::Hung
    }

    /// Stops the member on `machine` as SIGTERM does, or kills it after `limit` without recording a complaint.
    pub(crate) async fn stop_within(&self, machine: &MemberMachine, limit: Duration) -> StopOutcome {
        let (number, signal, end) = match &mut lock(&machine.state).process {
            Some(process) => (process.number, process.signal.take(), process.end.clone()),
            None => return StopOutcome::Other,
        };
        let Some(end) = end else {
            self.kill(machine, Death::Kill);
            return StopOutcome::Other;
        };
        drop(signal);
        let end = quorate_runtime::select! {
            biased;
            reason = end => if reason == Ok(StopReason::Asked) && !machine.is_excused() {
                StopOutcome::Clean
            } else {
                StopOutcome::Other
            },
            () = clock::sleep(limit) => StopOutcome::Hung,
        };
        if lock(&machine.state).process.as_ref().is_none_or(|process| process.number != number) {
            // Another task has ended this process meanwhile.
            return StopOutcome::Other;
        }
        self.kill(machine, if end == StopOutcome::Hung { Death::Kill } else { Death::Exit });
        end
    }

    /// Pauses the process on `machine` (SIGSTOP). False if none runs, or if it is paused already.
    pub fn pause(&self, machine: &MemberMachine) -> bool {
        let mut state = lock(&machine.state);
        let running = state.process.as_mut().filter(|process| process.paused_since.is_none());
        let Some(process) = running else { return false };
        process.paused_since = Some(clock::now());
        Handle::current().pause(process.node.id());
        self.world.tell(format!("{} is paused", machine.name));
        true
    }

    /// Lets the process on `machine` go on after a pause (SIGCONT). False if it was not paused.
    pub fn resume(&self, machine: &MemberMachine) -> bool {
        let mut state = lock(&machine.state);
        let Some(process) = state.process.as_mut().filter(|process| process.paused_since.is_some()) else {
            return false;
        };
        process.paused_since = None;
        Handle::current().resume(process.node.id());
        self.world.tell(format!("{} goes on", machine.name));
        true
    }

    /// Handles a process that ended by itself. A complaint is recorded and the member stays down, because the run has
    /// found a bug. But if the simulator had injected errors into its disk, the process is started again after a pause.
    pub(super) async fn exited(self: &Arc<Self>, machine: &Arc<MemberMachine>, number: u64, how: String) {
        let excused = machine.is_excused() || machine.is_spare();
        if !excused && !machine.may_refuse() && !machine.is_halfway() {
            self.complain(format!("{} {how}", machine.name));
        }
        self.ended(machine, number, &how, excused).await;
    }

    /// Handles a process that ended because its member was removed.
    pub(super) async fn removed(self: &Arc<Self>, machine: &Arc<MemberMachine>, number: u64, how: &str) {
        lock(&machine.state).knows_of_removal = true;
        let id = machine.last_member().filter(|id| machine.has_run() && !lock(&self.forced_out).contains(id));
        lock(&self.stops_as_removed).extend(id.map(|id| (machine.peer_url.clone(), id.0, clock::now())));
        self.ended(machine, number, how, false).await;
    }

    /// Records how a process ended by itself. If its end is `excused`, the process is started again after a pause.
    pub(super) async fn ended(self: &Arc<Self>, machine: &Arc<MemberMachine>, number: u64, how: &str, excused: bool) {
        self.world.tell(format!("{} {how}", machine.name));
        {
            let mut state = lock(&machine.state);
            if let Some(process) = state.process.as_mut().filter(|process| process.number == number) {
                process.exited = true;
                state.last_words = Some(how.to_owned());
                state.excused += u64::from(excused);
            }
        }
        // If a fuse has cut the power, the task that waits for the fuse ends this process and starts the next process.
        let is_by_hand = machine.may_refuse() && lock(&machine.state).own_config.is_some();
        if !excused || is_by_hand || machine.disk.is_fuse_blown() {
            return;
        }
        let (cluster, machine) = (Arc::clone(self), Arc::clone(machine));
        self.world.new_node("supervisor").spawn(async move {
            clock::sleep(SUPERVISOR_PAUSE).await;
            let still_exited =
                lock(&machine.state).process.as_ref().is_some_and(|process| process.number == number && process.exited);
            if still_exited {
                cluster.kill(&machine, Death::Exit);
                cluster.start(&machine);
            }
        });
    }
}
