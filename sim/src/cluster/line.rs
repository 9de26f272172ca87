//! Notes a call that waits in a member's process while later calls of the same kind are served. The checker `turns` judges
//! these notes.
//!
//! The time in which the simulator holds up a task of the process does not count. A put is not judged if the network may have
//! lost it on its way to the leader. While it does not fit the quota, only puts of at least its size count as its kind.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::{World, lock};
use quorate_types::Term;

use crate::cluster::MemberMachine;

/// A call starves if it waits for this long, and so many calls that came later are served meanwhile.
const STARVES_AFTER: (Duration, usize) = (Duration::from_secs(2), 10);

/// What the quota counts for a put, beside its key and value.
const PUT_BYTES: u64 = 256;

/// A call, as it arrives.
#[derive(Clone, Copy)]
struct Arrival {
    /// The size of a put. `None` for a linearizable read.
    put_bytes: Option<u64>,
    at: SimTime,
    /// The time until then in which no task of the machine was held up.
    run_for: Duration,
    /// What was left of the quota.
    room_bytes: u64,
}

/// The calls that one process has served.
#[derive(Default)]
pub struct Line(Mutex<Vec<Arrival>>);

/// A call in a process. It is judged when it is dropped.
pub struct PendingCall {
    line: Arc<Line>,
    world: Arc<World>,
    machine: Arc<MemberMachine>,
    caller: MachineId,
    arrival: Arrival,
    led_in: Option<Term>,
    disturbances: Option<u64>,
    served_before: usize,
}

fn leads_in(machine: &MemberMachine) -> Option<Term> {
    let member = machine.member()?;
    let status = member.raft_status();
    (status.leader == Some(member.id())).then_some(status.term)
}

impl Line {
    /// A call from `caller` arrives at the process on `machine`: a put of `put_bytes`, or else a linearizable read.
    pub fn enter(
        self: Arc<Self>,
        world: Arc<World>,
        machine: Arc<MemberMachine>,
        caller: MachineId,
        put_bytes: Option<u64>,
    ) -> PendingCall {
        let room = |member: quorate_member::Member| {
            Some(member.config().quota_bytes?.saturating_sub(member.view().db_size_in_use_bytes()))
        };
        let (at, room_bytes) = (clock::now(), machine.member().and_then(room).unwrap_or(u64::MAX));
        let run_for = at.since(SimTime::default()) - world.wakes.delay_of(machine.machine);
        let arrival = Arrival { put_bytes, at, run_for, room_bytes };
        let (led_in, disturbances, served_before) = (leads_in(&machine), world.net.disturbances(), lock(&self.0).len());
        PendingCall { line: self, world, machine, caller, arrival, led_in, disturbances, served_before }
    }
}

impl PendingCall {
    /// The call has its response.
    pub fn served(self) {
        lock(&self.line.0).push(self.arrival);
    }

    fn may_be_lost(&self) -> bool {
        let has_led = self.led_in.is_some() && self.led_in == leads_in(&self.machine);
        let is_carried = self.disturbances.is_some() && self.disturbances == self.world.net.disturbances();
        self.arrival.put_bytes.is_some() && !has_led && !is_carried
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let Arrival { put_bytes, at, run_for, room_bytes } = self.arrival;
        let lacks_room = put_bytes.is_some_and(|bytes| bytes + PUT_BYTES >= room_bytes);
        let is_alike = |other: &&Arrival| {
            other.at > at
                && other.put_bytes.is_some() == put_bytes.is_some()
                && (!lacks_room || other.put_bytes >= put_bytes)
        };
        let later = Vec::from_iter(lock(&self.line.0)[self.served_before..].iter().filter(is_alike).copied());
        let is_late = later.iter().any(|other| other.run_for - run_for >= STARVES_AFTER.0);
        if is_late && later.len() >= STARVES_AFTER.1 && !self.may_be_lost() {
            let (name, caller, count) = (&self.machine.name, self.caller, later.len());
            let kind = if put_bytes.is_some() { "put" } else { "linearizable read" };
            self.world.net.note_starved(format!(
                "{name} let a {kind} of machine {caller} wait from {at} on, and served {count} later ones"
            ));
        }
    }
}
