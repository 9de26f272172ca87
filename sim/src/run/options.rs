//! What the caller of a run decides in the place of its seed.

use std::sync::Arc;

use super::kind::Kind;
use super::report::RunReport;
use crate::cluster::Depth;
use crate::scenario::Scenario;

/// The options of a run. The seed decides everything that they do not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The seed, which decides everything that the other options leave open.
    pub seed: u64,
    /// The least simulated time, in seconds, during which clients work and faults strike. `None`: the seed decides.
    pub seconds: Option<u64>,
    /// The least number of acknowledged operations. `None`: the seed decides.
    pub operations: Option<u64>,
    /// The number of initial members. `None`: the seed decides.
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
    /// True if members must lose data in this run, and heal themselves.
    pub loses_data: bool,
    /// Runs members that never wait for the disk. This is a known bug, which the checkers must find.
    pub unsafe_no_fsync: bool,
    /// Flips one bit of the value with this number. The values of all clients are numbered together, from 1. The trace
    /// hash must change.
    pub flip_value: Option<u64>,
    /// Keeps a line for each event of the trace in the report.
    pub keep_trace: bool,
    /// Keeps the members' log output in the report.
    pub keep_logs: bool,
    /// The seeded bug that is switched on: see [`crate::bugs`].
    pub bug: Option<&'static str>,
    /// The world that plays the scenario. `None`: the simulator.
    pub world: Option<OtherWorld>,
    /// The scenario to play. `None`: the seed draws the plan.
    pub scenario: Option<Arc<Scenario>>,
}

/// A function that plays a run in the place of the simulator, such as on real processes.
#[derive(Clone)]
pub struct OtherWorld(pub Arc<dyn Fn(&Options) -> RunReport + Send + Sync>);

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
        Self { seed, ..Self::default() }
    }

    /// The options that play `scenario` with `seed`.
    pub fn of_scenario(scenario: Arc<Scenario>, seed: u64) -> Self {
        Self { scenario: Some(scenario), ..Self::new(seed) }
    }

    /// What the seed plays. It is a random run if these options replace any of its choices.
    pub fn kind(&self) -> Kind {
        let Self { seed, bug, keep_trace, .. } = *self;
        Kind::draw(seed, *self == Self { bug, keep_trace, ..Self::new(seed) })
    }

    /// The command line that repeats a run with these options.
    pub fn replay_command(&self) -> String {
        let program = super::report::program();
        if let Some(scenario) = &self.scenario {
            let bug = self.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
            return format!("{program} scenario {} --seed {}{bug}", shell_words::quote(&scenario.path), self.seed);
        }
        let flags = [
            self.seconds.map(|seconds| format!(" --seconds {seconds}")),
            self.operations.map(|operations| format!(" --operations {operations}")),
            self.members.map(|members| format!(" --members {members}")),
            self.clients.map(|clients| format!(" --clients {clients}")),
            self.calls_per_second.map(|rate| format!(" --rate {rate}")),
            self.depth.map(|depth| format!(" --depth {depth}")),
            self.fault.map(|fault| format!(" --fault {fault}")),
            self.membership.then(|| " --membership".to_owned()),
            self.loses_data.then(|| " --lost-data".to_owned()),
            self.unsafe_no_fsync.then(|| " --unsafe-no-fsync".to_owned()),
            self.flip_value.map(|number| format!(" --flip-value {number}")),
            self.bug.map(|bug| format!(" --bug {bug}")),
        ];
        format!("{program} run --seed {}{}", self.seed, String::from_iter(flags.into_iter().flatten()))
    }
}
