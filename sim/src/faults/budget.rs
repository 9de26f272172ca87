//! The budget that all faults of a run share, so that any of them can meet any other.
//!
//! Most faults heal, and cost nothing. A loss of data, a new voter, a removal and a forced start do not heal. They may strike only
//! while most members stay *sound*: voters that have read all their files since their last mishap. And operators take turns
//! at changing the membership.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::lock;
use quorate_sim_world::net::MachineId;
use quorate_types::MemberId;

use crate::cluster::{Cluster, MemberMachine};

#[derive(Default)]
pub(crate) struct Budget {
    /// The member of each machine, and its number of mishaps, when it was last seen sound. A crash does not change that.
    seen_sound: Mutex<BTreeMap<MachineId, (Option<MemberId>, usize)>>,
    /// The machines whose member may be removed by a call that was made at this time.
    leaving: Mutex<BTreeMap<MachineId, SimTime>>,
    /// The machine that a call may add as a voter, and until when that call can take effect.
    coming: Mutex<Option<(MachineId, SimTime)>>,
    is_turn_taken: AtomicBool,
}

/// An operator's turn. It ends when this is dropped.
pub(crate) struct Turn<'a>(&'a Budget);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.is_turn_taken.store(false, Ordering::Relaxed);
    }
}

impl Budget {
    /// `None` while another operator has the turn.
    pub(crate) fn take_turn(&self) -> Option<Turn<'_>> {
        (!self.is_turn_taken.swap(true, Ordering::Relaxed)).then(|| Turn(self))
    }

    /// The machines of the sound members, and those of the other members.
    pub(crate) fn divide(&self, cluster: &Cluster) -> (Vec<MachineId>, Vec<MachineId>) {
        let machines = cluster.members().into_iter().map(|machine| machine.machine);
        machines.partition(|machine| self.is_sound(cluster, cluster.machine(*machine)))
    }

    pub(crate) fn is_sound(&self, cluster: &Cluster, machine: &MemberMachine) -> bool {
        let now = (machine.last_member(), machine.mishaps().len());
        if cluster.is_sound(machine) && !machine.may_hide_rot() {
            machine.note_sound();
            lock(&self.seen_sound).insert(machine.machine, now);
        }
        let is_member = machine.has_run() && !machine.is_spare() && !self.is_leaving(machine.machine);
        is_member && lock(&self.seen_sound).get(&machine.machine) == Some(&now)
    }

    /// From now on no member counts as sound, or as leaving, until it is seen so again.
    pub(crate) fn forget_members(&self) {
        lock(&self.seen_sound).clear();
        lock(&self.leaving).clear();
    }

    /// True if the member has met a mishap, and is not known to have overcome it.
    pub(crate) fn is_damaged(&self, cluster: &Cluster, machine: &MemberMachine) -> bool {
        !machine.mishaps().is_empty() && !self.is_sound(cluster, machine)
    }

    /// True if most members would be sound without the one on `machine`.
    pub(crate) fn can_spare(&self, cluster: &Cluster, machine: MachineId) -> bool {
        let (sound, others) = self.divide(cluster);
        let spent = usize::from(sound.contains(&machine));
        let is_coming = |(of, until): (_, SimTime)| cluster.machine(of).is_spare() && clock::now() < until;
        sound.len() - spent > others.len() + spent + usize::from(lock(&self.coming).is_some_and(is_coming))
    }

    /// True if a voter may be added on `machine`, which is then counted. The cluster cannot know of every damage, and
    /// without a sound majority it could neither repair a member nor accept the new one.
    pub(crate) fn affords_voter(&self, cluster: &Cluster, machine: &MemberMachine) -> bool {
        let (sound, others) = self.divide(cluster);
        let may =
            sound.len() > others.len() + 1 || !others.iter().any(|of| self.is_damaged(cluster, cluster.machine(*of)));
        if may {
            *lock(&self.coming) = Some((machine.machine, clock::now().plus(3 * machine.request_timeout())));
        }
        may
    }

    /// Notes that a call to remove the member on `machine` begins, or that this call can have no further effect.
    pub(crate) fn set_leaving(&self, machine: MachineId, is_leaving: bool) {
        match is_leaving {
            true => lock(&self.leaving).insert(machine, clock::now()),
            false => lock(&self.leaving).remove(&machine),
        };
    }

    pub(crate) fn is_leaving(&self, machine: MachineId) -> bool {
        lock(&self.leaving).contains_key(&machine)
    }

    /// Forgets the calls to remove a member for which `is_over` holds. It gets the machine and the time of the call.
    pub(crate) fn forget_removals(&self, is_over: impl Fn(MachineId, SimTime) -> bool) {
        lock(&self.leaving).retain(|machine, at| !is_over(*machine, *at));
    }
}
