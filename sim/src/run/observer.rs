//! Watches a run for its page. It only reads, and has no task and no timer, so the run is the same without it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_report::Role;
use quorate_runtime::witness;
use quorate_sim_oracle::history::Recorder;
use quorate_sim_oracle::history::shown::ShownCall;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::lock;
use quorate_sim_world::net::{MachineId, machine_name};
use quorate_sim_world::process::whose;

use crate::cluster::{Cluster, MemberMachine};
use crate::log::{LogCollector, LogLine};
use crate::workloads::DrawnWorkload;

/// What an observer has seen in a run.
#[derive(Debug, Default)]
pub struct Observed {
    /// The machines on which a process has run.
    pub(super) members: BTreeMap<MachineId, MemberCourse>,
    /// The workload of each client that has one.
    pub(super) workloads: BTreeMap<u64, &'static str>,
    pub(super) calls: Vec<ShownCall>,
    pub(super) log: Vec<LogLine>,
    /// When the first report of a member contradicted Raft's rules, and on which machine.
    pub(super) contradiction: Option<(SimTime, MachineId)>,
}

impl Observed {
    /// Returns `text` with the name of its machine in place of each member's id.
    pub(super) fn with_names(&self, text: &str) -> String {
        let ids = self.members.iter().flat_map(|(&machine, course)| course.ids.iter().map(move |id| (id, machine)));
        ids.fold(text.to_owned(), |text, (id, machine)| text.replace(&format!("{id:x}"), &machine_name(machine)))
    }
}

/// The changes of the members on one machine, each with its time.
#[derive(Debug, Default)]
pub(super) struct MemberCourse {
    /// The ids of its members, in order.
    pub ids: Vec<u64>,
    /// Roles with their terms. The end of a process that was killed is missing, because no task runs then.
    pub roles: Vec<(SimTime, (Role, Option<u64>))>,
    pub commit: Vec<(SimTime, u64)>,
    pub applied: Vec<(SimTime, u64)>,
    /// The number of the newest process.
    process: u64,
}

/// Clones share what was seen, so it outlasts a panic of the run.
#[derive(Clone, Default)]
pub(super) struct Observer(Arc<Mutex<ObserverState>>);

#[derive(Default)]
struct ObserverState {
    seen: Observed,
    records: Option<(Recorder, LogCollector)>,
}

impl Observer {
    /// Begins to watch. Call it inside the simulation, before a member's task has run.
    pub fn watch(
        self,
        cluster: &Arc<Cluster>,
        recorder: &Recorder,
        log: &LogCollector,
        clients: &[Option<DrawnWorkload>],
    ) {
        let workloads = (0..).zip(clients).filter_map(|(number, workload)| Some((number, workload.as_ref()?.name)));
        lock(&self.0).seen.workloads = workloads.collect();
        log.keep_all();
        lock(&self.0).records = Some((recorder.clone(), log.clone()));
        // The thread keeps the closure until it ends, and the cluster must be dropped inside the simulation.
        let cluster = Arc::downgrade(cluster);
        whose::after_each_poll(move |number| {
            let Some(cluster) = cluster.upgrade() else { return };
            let Some(machine) = cluster.machines.iter().find(|machine| machine.machine == number) else { return };
            let seen = &mut lock(&self.0).seen;
            seen.members.entry(number).or_default().look_at(machine);
            // A declared loss withdraws earlier contradictions.
            let first = seen.contradiction.unwrap_or((clock::now(), number));
            seen.contradiction = (witness::contradiction_count() > 0).then_some(first);
        });
    }

    /// Returns what was seen, after the run.
    pub fn finish(self) -> Observed {
        let ObserverState { seen, records } = std::mem::take(&mut *lock(&self.0));
        match records {
            Some((recorder, log)) => Observed { calls: recorder.shown(), log: log.take_all(), ..seen },
            None => seen,
        }
    }
}

impl MemberCourse {
    fn look_at(&mut self, machine: &MemberMachine) {
        let role = match machine.member() {
            _ if !machine.is_running() || machine.last_words().is_some() => (Role::Down, None),
            None => (Role::Starting, None),
            Some(member) => {
                let status = member.raft_status();
                if self.ids.last() != Some(&member.id().0) {
                    self.ids.push(member.id().0);
                }
                // A member that starts shows zero until its loops have run.
                for (line, index) in [(&mut self.commit, status.committed.0), (&mut self.applied, status.applied.0)] {
                    if index > 0 {
                        note(line, index);
                    }
                }
                let role = match status.leader {
                    None => Role::Candidate,
                    Some(leader) if leader == member.id() => Role::Leader,
                    Some(_) if status.is_learner => Role::Learner,
                    Some(_) => Role::Follower,
                };
                (role, Some(status.term.0))
            }
        };
        // A process may begin in the role in which the one before was killed.
        if std::mem::replace(&mut self.process, machine.starts()) != self.process {
            self.roles.push((clock::now(), role));
        }
        note(&mut self.roles, role);
    }
}

fn note<T: PartialEq>(changes: &mut Vec<(SimTime, T)>, value: T) {
    if changes.last().is_none_or(|(_, last)| *last != value) {
        changes.push((clock::now(), value));
    }
}
