//! Notes a call that waits in a member's process while later calls of the same kind are served. The checker `turns` judges
//! these notes. Only a leader is judged, because a follower may lose a call that it passes on. Nor is a process with busy
//! processors, which may hold up the call's own task for seconds.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::lock;
use quorate_sim_world::net::{MachineId, SimNet};
use quorate_types::Term;

use crate::cluster::MemberMachine;

/// A call starves if it waits for this long, and so many calls that came later are served meanwhile.
const STARVES_AFTER: (Duration, usize) = (Duration::from_secs(2), 10);

/// The calls that one process has served, each with its kind and its arrival.
#[derive(Default)]
pub struct Line(Mutex<Vec<(&'static str, SimTime)>>);

/// A call in a process. It is judged when it is dropped.
pub struct PendingCall {
    line: Arc<Line>,
    net: Arc<SimNet>,
    machine: Arc<MemberMachine>,
    caller: MachineId,
    kind: &'static str,
    came: SimTime,
    led_in: Option<Term>,
    served_before: usize,
}

fn leads_in(machine: &MemberMachine) -> Option<Term> {
    let member = machine.member().filter(|_| !machine.is_on_busy_processors())?;
    let status = member.raft_status();
    (status.leader == Some(member.id())).then_some(status.term)
}

impl Line {
    /// A call of this `kind` from `caller` arrives at the process on `machine`.
    pub fn enter(
        self: Arc<Self>,
        net: Arc<SimNet>,
        machine: Arc<MemberMachine>,
        caller: MachineId,
        kind: &'static str,
    ) -> PendingCall {
        let (came, led_in, served_before) = (clock::now(), leads_in(&machine), lock(&self.0).len());
        PendingCall { line: self, net, machine, caller, kind, came, led_in, served_before }
    }
}

impl PendingCall {
    /// The call has its response.
    pub fn served(self) {
        lock(&self.line.0).push((self.kind, self.came));
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let Self { caller, kind, came, .. } = *self;
        let served = lock(&self.line.0);
        let later =
            Vec::from_iter(served[self.served_before..].iter().filter(|(other, at)| *other == kind && *at > came));
        let is_late = later.iter().any(|(_, at)| at.since(came) >= STARVES_AFTER.0);
        if is_late && later.len() >= STARVES_AFTER.1 && self.led_in.is_some() && self.led_in == leads_in(&self.machine)
        {
            let (name, count) = (&self.machine.name, later.len());
            self.net.note_starved(format!(
                "{name} let a {kind} of machine {caller} wait from {came} on, and served {count} later ones"
            ));
        }
    }
}
