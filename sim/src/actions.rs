//! Everything that can be done to the world in a run: kill a member, cut a link, slow a disk.
//!
//! Faults and scenarios decide when an [`Action`] happens, and [`Action::perform`] does it. An action prints in the
//! syntax of a scenario file (see [`crate::scenario`]), so the story of a run (the list of its events that a report
//! prints) can be played again.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::disk::{Death, DiskKnobs, SimDisk};
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::{MachineId, NetKnobs, machine_name};
use quorate_sim_world::rng::Latency;
use quorate_sim_world::units::{Share, Signed, Span};
use quorate_sim_world::{World, clock};

use crate::cluster::Cluster;
use crate::cluster::tools::Chore;

/// Something that happens to the world at one moment. In a run `M` is the number of a machine; members' machines begin
/// at 1. In a scenario `M` is a phrase such as `the leader`, which may mean another machine each time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<M = MachineId> {
    /// Starts the member, unless it runs or its machine is spare.
    Start(M),
    /// Ends the member's process without warning (`kill -9`). What it has written survives.
    Kill(M),
    /// Cuts the power of the machine. Of the unsynced data any part may survive.
    Crash(M),
    /// Lets this many disk calls that change something succeed, and cuts the power inside the next one (see
    /// `faults::crash_in_call`).
    CrashAfter(M, u64),
    /// Stops the process where it stands (SIGSTOP).
    Pause(M),
    /// Lets a paused process go on (SIGCONT).
    Resume(M),
    /// Drops everything that one machine sends to another.
    Cut {
        /// The machine that sends.
        from: M,
        /// The machine that gets nothing.
        to: M,
    },
    /// Drops the large packets that the first machine sends to the second, as an MTU black hole does. A connection then
    /// stalls behind its first large packet.
    CutLarge(M, M),
    /// Repairs all cut links.
    HealAll,
    /// Gives all links these properties.
    Network(NetKnobs),
    /// Adds a latency of its own to each direction of each link, up to this time. The seed decides which.
    Distances(Duration),
    /// Breaks a connection of the machine.
    ResetConnection(M),
    /// Makes disk calls take this percentage of their usual time.
    DiskSpeed(M, u64),
    /// Makes disk calls fail at these rates.
    DiskErrors(M, DiskErrorRates),
    /// Gives the disk its usual speed, and lets no call fail.
    HealDisk(M),
    /// Leaves this many free bytes on the disk. `None` means unlimited space.
    DiskRoom(M, Option<u64>),
    /// Makes the monotonic clock and the wall clock run too fast by this many parts per million, or too slow if it is
    /// negative.
    ClockRate(M, i64),
    /// Moves the wall clock by this many nanoseconds.
    ClockJump(M, i64),
    /// Moves the monotonic clock and the wall clock forward, as after a suspend.
    ClockLeap(M, Duration),
    /// Lets the next process of the machine do this before it starts the member.
    Chore(M, Chore),
    /// Makes each read of a file take this long, as when nothing is cached.
    DiskReads(M, Duration),
    /// Lets the volume of the database hang for this long. The log goes on.
    DatabaseHangs(M, Duration),
    /// Damages or replaces the files of the member.
    Mishap(M, Mishap),
}

/// How many of a million calls to a disk fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskErrorRates {
    /// Failing reads.
    pub reads: u64,
    /// Failing writes.
    pub writes: u64,
    /// Failing syncs. Their data may be lost for good.
    pub syncs: u64,
}

impl DiskErrorRates {
    fn set(self, knobs: &mut DiskKnobs) {
        knobs.read_errors_per_million = self.reads;
        knobs.write_errors_per_million = self.writes;
        knobs.sync_errors_per_million = self.syncs;
    }
}

impl<M> Action<M> {
    /// Returns the same action with each of its machines replaced by `aim(machine)`.
    pub fn aimed<N>(&self, mut aim: impl FnMut(&M) -> N) -> Action<N> {
        match self {
            Self::Start(machine) => Action::Start(aim(machine)),
            Self::Kill(machine) => Action::Kill(aim(machine)),
            Self::Crash(machine) => Action::Crash(aim(machine)),
            Self::CrashAfter(machine, calls) => Action::CrashAfter(aim(machine), *calls),
            Self::Pause(machine) => Action::Pause(aim(machine)),
            Self::Resume(machine) => Action::Resume(aim(machine)),
            Self::Cut { from, to } => Action::Cut { from: aim(from), to: aim(to) },
            Self::CutLarge(from, to) => Action::CutLarge(aim(from), aim(to)),
            Self::HealAll => Action::HealAll,
            Self::Network(knobs) => Action::Network(*knobs),
            Self::Distances(most) => Action::Distances(*most),
            Self::ResetConnection(machine) => Action::ResetConnection(aim(machine)),
            Self::DiskSpeed(machine, percent) => Action::DiskSpeed(aim(machine), *percent),
            Self::DiskErrors(machine, rates) => Action::DiskErrors(aim(machine), *rates),
            Self::HealDisk(machine) => Action::HealDisk(aim(machine)),
            Self::DiskRoom(machine, bytes) => Action::DiskRoom(aim(machine), *bytes),
            Self::ClockRate(machine, ppm) => Action::ClockRate(aim(machine), *ppm),
            Self::ClockJump(machine, by_ns) => Action::ClockJump(aim(machine), *by_ns),
            Self::ClockLeap(machine, by) => Action::ClockLeap(aim(machine), *by),
            Self::Chore(machine, chore) => Action::Chore(aim(machine), *chore),
            Self::DiskReads(machine, time) => Action::DiskReads(aim(machine), *time),
            Self::DatabaseHangs(machine, time) => Action::DatabaseHangs(aim(machine), *time),
            Self::Mishap(machine, mishap) => Action::Mishap(aim(machine), *mishap),
        }
    }
}

impl<M: fmt::Display> fmt::Display for Action<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(machine) => write!(f, "start {machine}"),
            Self::Kill(machine) => write!(f, "kill {machine}"),
            Self::Crash(machine) => write!(f, "crash {machine}"),
            Self::CrashAfter(machine, calls) => write!(f, "crash {machine} after {calls} disk calls"),
            Self::Pause(machine) => write!(f, "pause {machine}"),
            Self::Resume(machine) => write!(f, "resume {machine}"),
            Self::Cut { from, to } => write!(f, "cut {from} -> {to}"),
            Self::CutLarge(from, to) => write!(f, "cut large packets {from} -> {to}"),
            Self::HealAll => write!(f, "heal"),
            Self::Network(knobs) if *knobs == NetKnobs::default() => write!(f, "heal network"),
            Self::Network(knobs) => {
                let NetKnobs { latency, loss_per_million, reset_per_million, partial_percent, window_bytes } = knobs;
                let Latency { base_ns, spread_ns, tail_per_million, tail_ns } = *latency;
                write!(
                    f,
                    "network latency {} spread {} tail {} {} loss {} resets {} partial {partial_percent}% window {window_bytes}",
                    Span(base_ns),
                    Span(spread_ns),
                    Share(tail_per_million),
                    Span(tail_ns),
                    Share(*loss_per_million),
                    Share(*reset_per_million),
                )
            }
            Self::Distances(most) => write!(f, "distances up to {}", Span(most.as_nanos() as u64)),
            Self::ResetConnection(machine) => write!(f, "reset a connection of {machine}"),
            Self::DiskSpeed(machine, percent) => write!(f, "slow disk of {machine} to {percent}%"),
            Self::DiskErrors(machine, rates) if *rates == DiskErrorRates::default() => {
                write!(f, "fail disk of {machine} no more")
            }
            Self::DiskErrors(machine, DiskErrorRates { reads, writes, syncs }) => {
                let (reads, writes, syncs) = (Share(*reads), Share(*writes), Share(*syncs));
                write!(f, "fail disk of {machine} reads {reads} writes {writes} syncs {syncs}")
            }
            Self::HealDisk(machine) => write!(f, "heal disk of {machine}"),
            Self::DiskRoom(machine, Some(bytes)) => write!(f, "leave {bytes} bytes on disk of {machine}"),
            Self::DiskRoom(machine, None) => write!(f, "free disk of {machine}"),
            Self::ClockRate(machine, ppm) => write!(f, "run clocks of {machine} wrong by {ppm:+}ppm"),
            Self::ClockJump(machine, ns) => write!(f, "move clock of {machine} by {}", Signed(*ns)),
            Self::ClockLeap(machine, by) => write!(f, "leap clocks of {machine} by {}", Span(by.as_nanos() as u64)),
            Self::Mishap(machine, mishap) => write!(f, "{} {machine}", mishap.words()),
            Self::Chore(machine, chore) => write!(f, "{}", chore.of(machine)),
            Self::DiskReads(machine, time) => write!(f, "slow reads of {machine} to {}", Span(time.as_nanos() as u64)),
            Self::DatabaseHangs(machine, time) => {
                write!(f, "hang database of {machine} for {}", Span(time.as_nanos() as u64))
            }
        }
    }
}

impl Action {
    /// Performs the action now, and adds it to the story. Returns false if nothing could happen, because there is no
    /// such process or connection.
    pub fn perform(&self, world: &World, cluster: &Arc<Cluster>) -> bool {
        let disk = |machine: MachineId| -> &SimDisk { &cluster.machine(machine).disk };
        match *self {
            // `Cluster` adds these actions to the story itself, because it also performs them for reasons of its own.
            Self::Start(machine) => return cluster.start(cluster.machine(machine)),
            Self::Kill(machine) => return cluster.kill(cluster.machine(machine), Death::Kill),
            Self::Crash(machine) => return cluster.kill(cluster.machine(machine), Death::PowerFailure),
            Self::Pause(machine) => return cluster.pause(cluster.machine(machine)),
            Self::Resume(machine) => return cluster.resume(cluster.machine(machine)),
            Self::CrashAfter(machine, calls) => {
                if !cluster.machine(machine).is_running() {
                    return false;
                }
                disk(machine).light_fuse(calls);
            }
            Self::Cut { from, to } => world.net.cut(from, to),
            Self::CutLarge(from, to) => world.net.cut_large(from, to),
            Self::HealAll => world.net.heal_all(),
            Self::Network(new) => world.net.tune(|knobs| *knobs = new),
            Self::Distances(most) => world.net.set_distances(most, world.seed),
            Self::ResetConnection(machine) => {
                if !world.net.reset_one(machine) {
                    return false;
                }
            }
            Self::DiskSpeed(machine, percent) => disk(machine).tune(|knobs| knobs.slowness_percent = percent),
            Self::DiskErrors(machine, rates) => disk(machine).tune(|knobs| rates.set(knobs)),
            Self::HealDisk(machine) => disk(machine).tune(|knobs| {
                let usual = DiskKnobs::default();
                (knobs.slowness_percent, knobs.read) = (usual.slowness_percent, usual.read);
                DiskErrorRates::default().set(knobs);
            }),
            Self::DiskRoom(machine, room_bytes) => {
                let disk = disk(machine);
                let capacity_bytes = room_bytes.map(|room_bytes| disk.used_bytes() + room_bytes);
                disk.tune(|knobs| knobs.capacity_bytes = capacity_bytes);
            }
            Self::ClockRate(machine, ppm) => cluster.machine(machine).clock.set_rate(ppm),
            Self::ClockJump(machine, by_ns) => cluster.machine(machine).clock.jump_wall(by_ns),
            Self::ClockLeap(machine, by) => {
                cluster.machine(machine).clock.leap(by);
                world.net.clock_leapt(machine);
            }
            Self::Mishap(machine, mishap) => {
                if !cluster.strike_files(cluster.machine(machine), mishap) {
                    return false;
                }
            }
            Self::Chore(machine, chore) => cluster.machine(machine).add_chore(chore),
            Self::DiskReads(machine, time) => disk(machine).tune(|knobs| knobs.read.base_ns = time.as_nanos() as u64),
            Self::DatabaseHangs(machine, time) => {
                disk(machine).tune(|knobs| knobs.database_hangs_until = clock::now().plus(time));
            }
        }
        world.tell(self.aimed(|&machine| machine_name(machine)).to_string());
        true
    }
}
