//! The machines of members and clients, and what can be done to them: start, stop, kill, pause.
//!
//! A member machine has a name, an address, a disk and a clock that outlive its processes. Each start of the real
//! member is a process of its own: a madsim node with the real gRPC server on a simulated listener. The product does
//! not know that it is simulated.
//!
//! There are more machines than initial members. The others are spare until an operator adds a member for them
//! (see `faults::membership`). A machine whose member was removed is spare again. [`Cluster::start`] starts no spare
//! machine.
//!
//! A start that fails, or a stop that was not asked for, becomes a complaint, and the run fails. There is an exception:
//! if the simulator has injected errors into the member's disk, its supervisor just starts it again.

pub mod archive_tools;
pub(crate) mod audit_log;
pub mod backup;
mod bolt_file;
mod chores;
pub mod discovery;
pub(crate) mod edits;
pub mod line;
mod machines;
mod member_machine;
mod mishaps;
mod process;
pub mod restored;
pub mod service;
pub mod settings;
mod supervisor;
pub(crate) mod tls;
pub mod tools;

pub use machines::client_runtime;

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::Shared;
use madsim::runtime::NodeHandle;
use quorate_api::Api;
use quorate_lifecycle::ServerConfig;
use quorate_member::{ClusterState, Member, MemberConfig, StopReason};
use quorate_runtime::Rt;
use quorate_runtime::sync::oneshot;
use quorate_sim_oracle::history::holdings::Comparison;
use quorate_sim_world::bucket::SimBucket;
use quorate_sim_world::clock::{self, MachineClock, SimTime};
use quorate_sim_world::disk::{Death, SimDisk, VolumeImage};
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::{CLIENT_PORT, MachineId, machine_name, member_ip};
use quorate_sim_world::release::{Installed, Minor};
use quorate_sim_world::{World, lock};
use quorate_store::View;
use quorate_types::MemberId;

use crate::cluster::backup::KeptBackup;
use crate::cluster::line::Line;
use crate::cluster::settings::{SERVER_VERSION, Setting, release_of};
use crate::cluster::tools::ChoreUnderWay;

/// How much of a member's surroundings is as in production.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Everything: gRPC and rafthttp, byte for byte, on simulated streams.
    Full,
    /// Clients call the services directly, and members pass messages on without encoding them. The member is the same,
    /// and a run is many times faster.
    Core,
}

impl Depth {
    /// The name of this depth on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Depth::Full => "full",
            Depth::Core => "core",
        }
    }

    /// Finds the depth with this name.
    pub fn named(name: &str) -> Option<Self> {
        [Depth::Full, Depth::Core].into_iter().find(|depth| depth.name() == name)
    }
}

impl fmt::Display for Depth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The services of a member process, which clients call directly in core depth.
#[derive(Clone)]
pub struct MemberServices {
    /// The runtime of the process.
    pub rt: Rt,
    /// The services of the process.
    pub api: Arc<Api>,
    /// The number of the process on its machine, counted from 1.
    pub process: u64,
    /// The order in which the process responds to calls in core depth.
    pub line: Arc<Line>,
}

/// The settings that a run chooses for its member processes.
#[derive(Clone, Debug)]
pub struct Limits {
    /// How much of their surroundings is as in production.
    pub depth: Depth,
    /// The number of reactors of a process.
    pub reactors: usize,
    /// How busy processors are with other work, in percent. With these odds, a worker's job takes longer than its disk
    /// calls, and a task that yields has to wait for other tasks. Any other woken task also has to wait at times.
    pub busy_percent: u64,
    /// True if clients and members connect to members with TLS. Only possible in full depth.
    pub has_tls: bool,
    /// The settings with which each member starts.
    pub settings: MemberConfig,
}

impl Limits {
    /// The scheme of all URLs of members.
    fn scheme(&self) -> &'static str {
        if self.has_tls { "https" } else { "http" }
    }
}

/// All machines of a run on which members can run, and records of what happened to them.
pub struct Cluster {
    world: Arc<World>,
    /// The machines, in order of their numbers.
    pub machines: Vec<Arc<MemberMachine>>,
    /// The store of the archive, if the members have one.
    pub bucket: Option<Arc<SimBucket>>,
    /// Where initial members find each other; `None` if their settings name them.
    discovery_url: OnceLock<String>,
    forced_starts: AtomicU64,
    /// The members that a forced start has removed without a call.
    forced_out: Mutex<Vec<MemberId>>,
    /// True once an operator keeps `--initial-cluster` up to date.
    follows_changes: AtomicBool,
    complaints: Mutex<Vec<String>>,
    crashes: Mutex<Vec<SimTime>>,
    stops_as_removed: Mutex<Vec<(String, u64, SimTime)>>,
    installed: Mutex<Vec<Installed>>,
    comparisons: Mutex<Vec<Comparison>>,
}

/// A machine on which a member can run.
pub struct MemberMachine {
    /// The name of the machine and its member, as in `--name`.
    pub name: String,
    /// The number of the machine in the network.
    pub machine: MachineId,
    /// The disk, which outlives processes.
    pub disk: Arc<SimDisk>,
    /// The clock, which outlives processes.
    pub clock: Arc<MachineClock>,
    address: SocketAddr,
    peer_address: SocketAddr,
    /// The URL at which other members reach this one.
    pub peer_url: String,
    limits: Limits,
    state: Mutex<MachineState>,
    chores: Mutex<VecDeque<ChoreUnderWay>>,
}

/// How a process ended after it was asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopOutcome {
    /// It ended by itself as asked. Everything that its member had applied is in its database.
    Clean,
    /// It did not end in time, and was killed.
    Hung,
    /// It ended in another way, or no member was running.
    Other,
}

/// Whether a machine has an initial member, a joining member, or no member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum MachineRole {
    /// It has an initial member.
    Initial,
    /// Its member joins an existing cluster. Holds the peer URLs of each member, as in the response to its addition.
    Joiner(Vec<Vec<String>>),
    /// The machine has no member now.
    #[default]
    Spare,
}

#[derive(Default)]
struct MachineState {
    role: MachineRole,
    /// The whole configuration of each process, if a scripted test has given one.
    own_config: Option<ServerConfig>,
    /// True if an initial member on this machine begins with the files that [`restored`](crate::cluster::restored) writes.
    is_restored: bool,
    /// The backup from which the next process makes its data directory.
    backup: Option<KeptBackup>,
    process: Option<MemberProcess>,
    starts: u64,
    /// The member ID of each successful start here, in order.
    started_as: Vec<MemberId>,
    /// When each of those became ready, if it did.
    ready_at: Vec<SimTime>,
    /// Why the last process ended, if it ended by itself.
    last_words: Option<String>,
    /// True if the last process ended because its member was removed.
    knows_of_removal: bool,
    forced: ForcedStart,
    /// Whether a forgotten `--force-new-cluster` stands in the settings. `None` if it never has.
    force_flag: Option<bool>,
    /// True while the volume is that of another machine's member.
    has_foreign_volume: bool,
    /// The release of the next process.
    release: &'static str,
    /// True once the member that is meant to run here has been started successfully.
    has_run: bool,
    /// True once the directory was converted to etcd and back, or the file of its lineage was deleted.
    has_lost_lineage: bool,
    /// Gets the id of the next member that starts. That member waits until the other part is dropped.
    holder: Option<oneshot::Sender<(MemberId, oneshot::Sender<()>)>>,
    /// An image of the volume, and the member that it holds.
    image: Option<(VolumeImage, Option<MemberId>)>,
    mishaps: Vec<Struck>,
    /// True from a mishap until the member is seen sound, with a database file that has not rotted.
    is_harmed: bool,
    /// The number of processes whose failure a fault has excused.
    excused: u64,
    /// When the last process ended that a fault of its disk had excused.
    excused_end: Option<SimTime>,
    /// The last entry that the files proved committed before a scenario's forced start.
    committed_when_forced: Option<u64>,
}

/// A mishap, with the number of the process that ran last, and its passes over its files and commits so far.
#[derive(Clone, Copy)]
struct Struck {
    at: SimTime,
    mishap: Mishap,
    process: u64,
    passes: u64,
    commits: u64,
    /// When the machine was first seen sound again, and with which member.
    overcome: Option<(SimTime, Option<MemberId>)>,
}

/// Whether the member of a machine was made a cluster of its own.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ForcedStart {
    #[default]
    No,
    /// The member was started with `--force-new-cluster`, and has not been ready since.
    Asked,
    /// The member has got a backup, and has not been ready since.
    Restored,
    /// The member became ready after one of these. Holds the time and its revision then.
    Done(DeclaredLoss),
}

struct MemberProcess {
    number: u64,
    node: NodeHandle,
    member: Option<Member>,
    /// Dropping it is SIGTERM.
    signal: Option<oneshot::Sender<()>>,
    /// Why the server has stopped, once it has.
    end: Option<Shared<oneshot::Receiver<StopReason>>>,
    /// The services for clients, once the process serves them.
    server: Option<MemberServices>,
    paused_since: Option<SimTime>,
    /// The number of errors that had been injected into the disk when the process started.
    errors_before: u64,
    /// True if the process may fail to start without a complaint.
    may_refuse: bool,
    /// True if the process was started with `--force-new-cluster`.
    forces: bool,
    exited: bool,
}

/// The flag that makes a member a cluster of its own.
pub const FORCE_NEW_CLUSTER: &str = "force-new-cluster";

/// The last words of a running member that was removed.
pub(crate) const REMOVED: &str = "stopped: it was removed from the cluster";

pub(crate) const PEER_PORT: u16 = 2380;
/// No process listens at this port.
const OTHER_PEER_PORT: u16 = 2381;

impl Cluster {
    /// Makes the machines of `count` initial members and `spare` more machines. No member is started yet.
    pub fn new(world: &Arc<World>, count: u64, spare: u64, limits: &Limits) -> Arc<Self> {
        let addresses = |number| [CLIENT_PORT, PEER_PORT].map(|port| SocketAddr::new(member_ip(number), port));
        Self::at(world, count, spare, limits, &addresses)
    }

    /// Makes machines as [`Cluster::new`] does. `addresses` gives each the address for clients and that for peers.
    pub fn at(
        world: &Arc<World>,
        count: u64,
        spare: u64,
        limits: &Limits,
        addresses: &dyn Fn(MachineId) -> [SocketAddr; 2],
    ) -> Arc<Self> {
        if limits.has_tls {
            tls::begin(world.rng("tls"));
            world.use_tls();
        }
        if limits.busy_percent > 0 {
            world.wakes.be_busy(world.rng("busy"), limits.busy_percent);
        }
        let name = machine_name;
        let scheme = limits.scheme();
        let peer_url = |number| format!("{scheme}://{}", addresses(number)[1]);
        let initial_members: Vec<_> = (1..=count).map(|number| (name(number), vec![peer_url(number)])).collect();
        let machines = (1..=count + spare).map(|number| {
            let (name, ip) = (name(number), member_ip(number));
            world.net.add_machine(number, &name, ip);
            let mut rng = world.rng(&format!("machine {name}"));
            let clock = Arc::new(MachineClock::new(Duration::from_nanos(rng.between(1, 1_000_000_000_000))));
            let [address, peer_address] = addresses(number);
            let mut limits = limits.clone();
            let config = MemberConfig::single(
                &name,
                Path::new("/var/lib/member.etcd"),
                &peer_url(number),
                &format!("{scheme}://{address}"),
            );
            // One setting for all members would say nothing. So a priority is the highest that a machine draws, and only
            // spare machines run standbys.
            let spread = u64::from(limits.settings.leader_priority.unsigned_abs());
            let leader_priority =
                world.rng(&format!("priority of {name}")).between(0, 2 * spread) as i32 - spread as i32;
            let is_standby = limits.settings.is_standby && number > count;
            limits.settings = MemberConfig {
                leader_priority,
                is_standby,
                auto_promote: limits.settings.auto_promote && !is_standby,
                name: config.name,
                data_dir: config.data_dir,
                initial_cluster: initial_members.clone(),
                advertise_peer_urls: config.advertise_peer_urls,
                advertise_client_urls: config.advertise_client_urls,
                ..limits.settings
            };
            Arc::new(MemberMachine {
                machine: number,
                disk: SimDisk::new(number, rng.fork("disk"), world.trace.clone()),
                clock,
                name,
                address,
                peer_address,
                peer_url: peer_url(number),
                state: Mutex::new(MachineState {
                    role: if number <= count { MachineRole::Initial } else { MachineRole::Spare },
                    release: limits.settings.server_version,
                    ..MachineState::default()
                }),
                chores: Mutex::default(),
                limits,
            })
        });
        let machines = machines.collect();
        Arc::new(Self {
            world: Arc::clone(world),
            machines,
            bucket: limits.settings.archive.is_some().then(|| SimBucket::new(world)),
            forced_starts: AtomicU64::new(0),
            forced_out: Mutex::default(),
            follows_changes: AtomicBool::new(false),
            discovery_url: OnceLock::new(),
            complaints: Mutex::default(),
            crashes: Mutex::default(),
            stops_as_removed: Mutex::default(),
            installed: Mutex::default(),
            comparisons: Mutex::default(),
        })
    }

    /// Makes initial members find each other at `url`. Must be called before they are started.
    pub fn discover_at(&self, url: String) {
        self.discovery_url.set(url).expect("it is called once");
    }

    /// Makes initial members begin with data that was restored from a backup. Must be called before they are started.
    pub(crate) fn restore_initial_members(&self) {
        self.machines.iter().for_each(|machine| lock(&machine.state).is_restored = true);
    }

    /// Returns the machine with this number.
    ///
    /// # Panics
    /// If no member can run on that machine.
    pub fn machine(&self, number: MachineId) -> &Arc<MemberMachine> {
        let found = self.machines.iter().find(|machine| machine.machine == number);
        found.unwrap_or_else(|| panic!("{} is no member's machine", machine_name(number)))
    }

    /// Returns the machines that are not spare, in order of their numbers.
    pub fn members(&self) -> Vec<Arc<MemberMachine>> {
        self.machines.iter().filter(|machine| !machine.is_spare()).cloned().collect()
    }

    /// Returns the machine of the leader. If several members lead, the highest term counts.
    pub fn leader(&self) -> Option<MachineId> {
        let leading = self.machines.iter().filter(|machine| !machine.is_spare()).filter_map(|machine| {
            let member = machine.member()?;
            let status = member.raft_status();
            (status.leader == Some(member.id())).then_some((status.term, machine.machine))
        });
        leading.max().map(|(_, machine)| machine)
    }

    /// The peer URLs of each member, as the member with the highest applied index knows them. `None` if none runs.
    pub(crate) fn newest_membership(&self) -> Option<Vec<Vec<String>>> {
        Some(self.newest_view()?.members().iter().map(|member| member.peer_urls.clone()).collect())
    }

    fn newest_view(&self) -> Option<Arc<View>> {
        let views = self.machines.iter().filter_map(|machine| Some(machine.member()?.view()));
        views.max_by_key(|view| view.applied())
    }

    /// Returns the machines whose member has been added to the cluster but does not run, each with the peer URLs of all
    /// members. This happens in two cases. The request to add the member got no response, so the machine is still
    /// spare. Or the new process asked a lagging follower, and wrongly concluded that its member was removed.
    ///
    /// The newest view may lag behind, too, and still name an earlier member of the machine. So neither its last member
    /// counts, nor one that has published its name.
    pub(crate) fn awaited(&self) -> Vec<(Arc<MemberMachine>, Vec<Vec<String>>)> {
        let Some(view) = self.newest_view() else { return Vec::new() };
        let members: Vec<_> = view.members().iter().map(|member| member.peer_urls.clone()).collect();
        let is_awaited = |machine: &&Arc<MemberMachine>| {
            let last = machine.last_member();
            let added = view.members().iter().find(|member| member.peer_urls.contains(&machine.peer_url));
            let is_free = machine.is_spare() || lock(&machine.state).knows_of_removal;
            is_free && added.is_some_and(|added| Some(added.id) != last && added.name.is_empty())
        };
        self.machines.iter().filter(is_awaited).map(|machine| (Arc::clone(machine), members.clone())).collect()
    }

    /// Starts a member that was added on `machine`, with an empty disk. `members` has the peer URLs of each member,
    /// including the new one.
    pub(crate) fn enlist(self: &Arc<Self>, machine: &Arc<MemberMachine>, members: Vec<Vec<String>>) {
        self.assign(machine, members);
        self.start(machine);
    }

    /// Prepares `machine`, with an empty disk, for a member that was added, but does not start it. `members` has the
    /// peer URLs of each member, including the new one.
    pub fn assign(&self, machine: &MemberMachine, members: Vec<Vec<String>>) {
        assert!(machine.is_among(&members), "{} joins a cluster that it was added to", machine.name);
        self.wipe(machine, Death::Kill);
        // Until it has its log, such a process cannot tell that its id was never used, and may replace it.
        if self.joins_by_itself() && self.follows_changes.load(Ordering::Relaxed) {
            self.strike_files(machine, Mishap::VolumeIsLost);
        }
        {
            let mut state = lock(&machine.state);
            (state.role, state.has_run) = (MachineRole::Joiner(members), false);
        }
        self.world.tell(format!("{} is to join", machine.name));
    }

    /// Replaces the data of `machine` by `backup`. Its next process is an initial member of a new cluster.
    pub fn restore(&self, machine: &MemberMachine, backup: KeptBackup) {
        self.wipe(machine, Death::Kill);
        let mut state = lock(&machine.state);
        (state.role, state.is_restored, state.backup) = (MachineRole::Initial, false, Some(backup));
        // As after a forced start, what the member lacks can be declared lost.
        (state.forced, state.committed_when_forced) = (ForcedStart::Restored, None);
    }

    /// Replaces the data of all members by `backup`, which `release` has written, and switches all other machines off.
    pub(crate) fn restore_all(&self, backup: &KeptBackup, release: &'static str) {
        self.forced_starts.fetch_add(1, Ordering::Relaxed);
        for machine in &self.machines {
            self.wipe(machine, Death::PowerFailure);
        }
        for machine in self.members() {
            self.restore(&machine, backup.clone());
            lock(&machine.state).has_run = true;
            machine.install(release);
            lock(&self.installed).push(Installed {
                at: clock::now(),
                machine: machine.machine,
                release: Some(release),
            });
        }
    }

    /// Ends the process on `machine`, and gives the machine an empty disk.
    pub fn wipe(&self, machine: &MemberMachine, death: Death) {
        self.kill(machine, death);
        machine.disk.replace();
        lock(&machine.chores).clear();
        machine.drop_force_flag();
    }

    /// Makes `machine` spare, because its member was removed. A process that still runs there is not told, and must
    /// learn of the removal by itself.
    pub(crate) fn retire(&self, machine: &MemberMachine) {
        lock(&machine.state).role = MachineRole::Spare;
        // In a cluster of one the flag would count again.
        self.machines.iter().for_each(|any| any.drop_force_flag());
        lock(&self.installed).push(Installed { at: clock::now(), machine: machine.machine, release: None });
        self.world.tell(format!("{} is no member any more", machine.name));
    }

    /// Returns the settings for the next start of the member on `machine`. A joining member is told the current
    /// members, as an operator would do it. If the newest view of the running members does not list it, it is told the
    /// members in the response to its addition.
    pub fn settings(&self, machine: &MemberMachine, flags: &[Setting]) -> MemberConfig {
        let mut settings = machine.limits.settings.clone();
        let role = {
            let state = lock(&machine.state);
            if let Some(own) = &state.own_config {
                return own.member.clone();
            }
            settings.server_version = state.release;
            state.role.clone()
        };
        let is_new = role == MachineRole::Initial && !machine.has_run();
        if let MachineRole::Joiner(told) = role {
            settings.initial_cluster_state = ClusterState::Existing;
            let members = self.newest_membership().filter(|members| machine.is_among(members)).unwrap_or(told);
            let name = |urls: &[String]| {
                let machine = self.machines.iter().find(|machine| urls.contains(&machine.peer_url));
                machine.map_or_else(|| "unknown".to_owned(), |machine| machine.name.clone())
            };
            // Its peer URLs may have been changed before its first start.
            let own = members.iter().find(|urls| urls.contains(&machine.peer_url));
            settings.advertise_peer_urls = own.cloned().unwrap_or(settings.advertise_peer_urls);
            settings.initial_cluster = members.into_iter().map(|urls| (name(&urls), urls)).collect();
        }
        if settings.auto_join && self.follows_changes.load(Ordering::Relaxed) && !machine.is_spare() && !is_new {
            // As the manual says, each start gets the present list. Otherwise removed members could bootstrap a cluster.
            let own = settings.advertise_peer_urls.clone();
            let urls =
                |of: &MemberMachine| if of.name == machine.name { own.clone() } else { vec![of.peer_url.clone()] };
            settings.initial_cluster = self.members().iter().map(|of| (of.name.clone(), urls(of))).collect();
        }
        flags.iter().for_each(|flag| flag.apply(&mut settings));
        settings
    }

    /// Returns the release of the next process on `machine`: the one in `flags`, or else the installed one. A member
    /// that joins gets a release that the cluster accepts. This is the newest release of another member or, once a
    /// downgrade has lowered the cluster's version, the target of the downgrade.
    fn release_for(&self, machine: &MemberMachine, flags: &[Setting]) -> &'static str {
        if let Some(flag) = flags.iter().find(|flag| flag.name == SERVER_VERSION) {
            let mut settings = machine.limits.settings.clone();
            flag.apply(&mut settings);
            return settings.server_version;
        }
        let (own, has_run) = {
            let state = lock(&machine.state);
            (state.release, state.has_run || state.role == MachineRole::Initial)
        };
        if has_run { own } else { self.release_for_a_newcomer(machine) }
    }

    fn release_for_a_newcomer(&self, machine: &MemberMachine) -> &'static str {
        let lowered_to = self.newest_view().and_then(|view| {
            let target = Minor::of(view.downgrade_target()?)?;
            if Minor::of(view.cluster_version()?)? == target { release_of(target) } else { None }
        });
        let others = self.machines.iter().filter(|other| !other.is_spare() && other.machine != machine.machine);
        lowered_to
            .or_else(|| others.map(|other| other.release()).max_by_key(|release| Minor::of(release)))
            .unwrap_or(machine.release())
    }

    /// True if the members have `--auto-join`.
    pub(crate) fn joins_by_itself(&self) -> bool {
        self.machines[0].limits.settings.auto_join
    }

    /// From now on members with `--auto-join` are started with the list of the present members.
    pub(crate) fn follow_changes(&self) {
        self.follows_changes.store(true, Ordering::Relaxed);
    }

    /// True if a process was started with `--force-new-cluster`, or all members were restored.
    pub(crate) fn was_forced(&self) -> bool {
        self.forced_starts() > 0
    }

    /// The number of such starts and restores so far.
    pub(crate) fn forced_starts(&self) -> u64 {
        self.forced_starts.load(Ordering::Relaxed)
    }

    /// Returns every recorded change of a machine's release, with its time.
    pub(crate) fn installed(&self) -> Vec<Installed> {
        lock(&self.installed).clone()
    }

    /// Records that a member has misbehaved. Any complaint makes the run fail.
    pub fn complain(&self, complaint: String) {
        self.world.tell(format!("COMPLAINT: {complaint}"));
        lock(&self.complaints).push(complaint);
    }

    /// Returns all complaints so far.
    pub fn complaints(&self) -> Vec<String> {
        lock(&self.complaints).clone()
    }

    /// See `Evidence::stops_as_removed`.
    pub(crate) fn stops_as_removed(&self) -> Vec<(String, u64, SimTime)> {
        lock(&self.stops_as_removed).clone()
    }

    /// Returns the times at which members were killed or lost power.
    pub fn crashes(&self) -> Vec<SimTime> {
        lock(&self.crashes).clone()
    }
}
