//! Faults: what goes wrong in a run while clients work. Each fault has a file of its own, and [`ALL`] lists them.
//!
//! A *strike* is one occurrence of a fault. A run draws its faults from the list (see `run::plan`) and starts them
//! together. Each fault draws its own strength and strikes at its own times until the [`Stage`] is over. Then it
//! repairs what it broke, because the cluster must recover and serve once the faults have ended. The head of a fault's
//! file states what the fault may break, and what must hold all the same. Any fault may meet any other: those that do not
//! heal share one `budget`.

mod budget;
mod clocks;
pub(crate) mod crash_in_call;
mod disk_errors;
pub(crate) mod full_disk;
mod kill;
pub(crate) mod lost_data;
mod marks;
pub(crate) mod membership;
mod mistakes;
mod network;
mod partition;
mod pause;
pub(crate) mod quorum_lost;
mod restore;
mod rollback;
mod slow_disk;
pub mod tools;
pub(crate) mod versions;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use madsim::task::JoinHandle;
use quorate_runtime::BoxFuture;
use quorate_sim_oracle::history::Recorder;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;
use quorate_sim_world::trace::TraceEvent;
use quorate_sim_world::{World, lock};

use crate::actions::Action;
use crate::cluster::Cluster;
use crate::timeline::{Deed, DeedLog, MachineSelector};

/// The state that the faults and workloads of a run share: the world, the cluster, the records of the run, and the time
/// at which faults end.
pub struct Stage {
    /// The simulated world.
    pub world: Arc<World>,
    /// The machines of the members.
    pub cluster: Arc<Cluster>,
    /// The machines of the clients.
    pub client_machines: Vec<MachineId>,
    /// The record of what clients do.
    pub recorder: Recorder,
    /// The record of what was done to the world and its members. A failing run is replayed from it.
    pub deeds: DeedLog,
    pub(crate) budget: budget::Budget,
    /// The members whose faults are not repaired when the stage ends.
    minority: OnceLock<Vec<MachineId>>,
    is_preset: AtomicBool,
    pace: Mutex<Pace>,
    ends: Mutex<SimTime>,
    strikes: Mutex<Vec<(SimTime, &'static str)>>,
}

/// How many times as often as in a long run faults strike.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// For `kill` and `crash_in_call`.
    pub crashes: u32,
    /// For all other faults. A killed member also returns so much sooner.
    pub others: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { crashes: 1, others: 1 }
    }
}

impl Stage {
    /// Makes a stage that goes on until [`end`](Self::end) is called.
    pub fn new(
        world: Arc<World>,
        cluster: Arc<Cluster>,
        client_machines: Vec<MachineId>,
        recorder: Recorder,
        deeds: DeedLog,
    ) -> Arc<Self> {
        let (ends, (budget, minority, is_preset, strikes)) = (Mutex::new(SimTime::NEVER), Default::default());
        Arc::new(Self {
            world,
            cluster,
            client_machines,
            recorder,
            deeds,
            budget,
            minority,
            is_preset,
            pace: Mutex::default(),
            ends,
            strikes,
        })
    }

    /// Makes this the stage of a preset.
    pub(crate) fn make_preset(&self) {
        self.is_preset.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_preset(&self) -> bool {
        self.is_preset.load(Ordering::Relaxed)
    }

    /// Ends the stage, and leaves the faults of `minority` as they are.
    pub(crate) fn end_without(&self, minority: Vec<MachineId>) {
        self.minority.get_or_init(|| minority);
        self.end();
    }

    pub(crate) fn minority(&self) -> &[MachineId] {
        self.minority.get().map_or(&[], Vec::as_slice)
    }

    /// Starts `faults`. The handles complete when the stage is over, and each fault has repaired what it broke.
    pub(crate) fn let_strike(self: &Arc<Self>, faults: Vec<DrawnFault>, pace: Pace) -> Vec<JoinHandle<()>> {
        *lock(&self.pace) = pace;
        let start = |fault: DrawnFault| {
            let (stage, rng) = (Arc::clone(self), self.world.rng(&format!("fault {}", fault.name)));
            self.world.new_node(fault.name).spawn((fault.run)(stage, rng))
        };
        faults.into_iter().map(start).collect()
    }

    fn pace(&self) -> Pace {
        *lock(&self.pace)
    }

    /// From now on faults strike as in a long run, so that clients get their responses.
    pub(crate) fn slow_down(&self) {
        *lock(&self.pace) = Pace::default();
    }

    /// Waits for the next strike of a fault that comes about once in `mean` in a long run. True if the stage goes on.
    async fn next_strike(&self, rng: &mut Rng, mean: Duration) -> bool {
        self.pause(interval(rng, mean / self.pace().others)).await
    }

    /// [`Stage::next_strike`] for crashes.
    async fn next_crash(&self, rng: &mut Rng, mean: Duration) -> bool {
        self.pause(interval(rng, mean / self.pace().crashes)).await
    }

    /// Ends the stage now. A [`pause`](Self::pause) under way notices it within half a second.
    pub fn end(&self) {
        *lock(&self.ends) = clock::now();
    }

    /// True once the stage has ended.
    pub fn is_over(&self) -> bool {
        *lock(&self.ends) <= clock::now()
    }

    /// Waits for the time `pause`, or until the stage ends. True if the stage goes on.
    pub async fn pause(&self, pause: Duration) -> bool {
        let until = clock::now().plus_nanos(pause.as_nanos() as u64);
        while clock::now() < until && !self.is_over() {
            let slice = clock::now().plus_nanos(PAUSE_SLICE.as_nanos() as u64);
            clock::sleep_until(until.min(slice)).await;
        }
        !self.is_over()
    }

    /// Performs `action` now and records it. Returns the result of [`Action::perform`]; an action that returned false
    /// is not recorded.
    pub fn act(&self, action: &Action) -> bool {
        use Action::{ClockRate, DiskErrors, DiskReads, DiskRoom, DiskSpeed, HealAll, Resume, Start};
        // There is a minority only after the end, when these actions are repairs.
        let stays = match action {
            Start(of) | Resume(of) | ClockRate(of, _) | DiskRoom(of, _) => self.minority().contains(of),
            DiskSpeed(of, _) | DiskReads(of, _) | DiskErrors(of, _) => self.minority().contains(of),
            other => *other == HealAll && !self.minority().is_empty(),
        };
        let done = !stays && action.perform(&self.world, &self.cluster);
        if done {
            self.deeds.note(Deed::Act(action.aimed(|&machine| MachineSelector::Machine(machine))));
        }
        done
    }

    /// Records a strike of `fault` at this moment, for the report and the trace.
    pub fn strike(&self, fault: &'static str) {
        lock(&self.strikes).push((clock::now(), fault));
        self.world.trace.note(TraceEvent::Fault, &[], fault.as_bytes());
    }

    /// How often each fault has struck.
    pub(crate) fn strike_counts(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for (_, fault) in lock(&self.strikes).iter() {
            *counts.entry(*fault).or_default() += 1;
        }
        counts
    }

    /// True if `fault` has struck at least once.
    pub(crate) fn has_struck(&self, fault: &str) -> bool {
        lock(&self.strikes).iter().any(|(_, struck)| *struck == fault)
    }

    /// All strikes in order, each with its time.
    pub fn strikes(&self) -> Vec<(SimTime, &'static str)> {
        lock(&self.strikes).clone()
    }
}

/// The longest time until a pause notices the end of the stage.
const PAUSE_SLICE: Duration = Duration::from_millis(500);

/// A kind of failure that strikes again and again during a run.
trait Fault: Send + Sync + 'static {
    /// Draws the strength of the fault.
    fn draw(rng: &mut Rng) -> Self;

    /// Strikes until the stage is over, then repairs what the fault broke.
    fn run(&self, stage: &Arc<Stage>, rng: Rng) -> impl Future<Output = ()> + Send;
}

/// A fault whose strength has been drawn.
pub struct DrawnFault {
    /// The name of the fault, as in [`ALL`] and in reports.
    pub name: &'static str,
    run: Run,
}

type Run = Box<dyn FnOnce(Arc<Stage>, Rng) -> BoxFuture<'static, ()> + Send + Sync>;

/// A function that makes a fault with the given name, and draws its strength.
pub type Make = fn(&'static str, &mut Rng) -> DrawnFault;

fn make<F: Fault>(name: &'static str, rng: &mut Rng) -> DrawnFault {
    let fault = F::draw(rng);
    DrawnFault { name, run: Box::new(|stage, rng| Box::pin(async move { fault.run(&stage, rng).await })) }
}

/// Every fault, with its name.
pub const ALL: &[(&str, Make)] = &[
    ("kill", make::<kill::Kill>),
    ("crash_in_call", make::<crash_in_call::CrashInCall>),
    ("pause", make::<pause::Pause>),
    ("slow_disk", make::<slow_disk::SlowDisk>),
    ("disk_errors", make::<disk_errors::DiskErrors>),
    (full_disk::NAME, make::<full_disk::FullDisk>),
    ("clocks", make::<clocks::Clocks>),
    ("network", make::<network::Network>),
    ("partition", make::<partition::Partition>),
    (quorum_lost::NAME, make::<quorum_lost::QuorumLost>),
    (membership::NAME, make::<membership::Membership>),
    (versions::NAME, make::<versions::Versions>),
    (tools::NAME, make::<tools::Tools>),
    (lost_data::NAME, make::<lost_data::LostData>),
    (restore::NAME, make::<restore::Restore>),
    (mistakes::NAME, make::<mistakes::Mistakes>),
    (marks::NAME, make::<marks::Marks>),
];

/// The faults that expect the log in the data directory.
pub(crate) const MOVE_FILES: [&str; 3] = [quorum_lost::NAME, tools::NAME, lost_data::NAME];

/// Returns the matching static name from [`ALL`], or `None` if there is no such fault.
pub fn named(name: &str) -> Option<&'static str> {
    ALL.iter().find(|(known, _)| *known == name).map(|(known, _)| *known)
}

/// The names under which the faults of [`ALL`] count their strikes. Most use the fault's own name; `membership` and
/// `versions` have a name for each kind of change.
pub(crate) fn strikes() -> impl Iterator<Item = &'static str> {
    let of = |(name, _): &'static (&'static str, Make)| match *name {
        membership::NAME => membership::STRIKES.to_vec(),
        versions::NAME => versions::STRIKES.to_vec(),
        name => vec![name],
    };
    ALL.iter().flat_map(of)
}

/// Draws the time until the next strike: around `mean`, from a quarter of it to nearly twice.
fn interval(rng: &mut Rng, mean: Duration) -> Duration {
    let mean_ns = mean.as_nanos() as u64;
    Duration::from_nanos(rng.between(mean_ns / 4, mean_ns * 7 / 4))
}

fn draw_mean_secs(rng: &mut Rng, low: u64, high: u64) -> Duration {
    Duration::from_millis(rng.between(low * 1000, high * 1000))
}
