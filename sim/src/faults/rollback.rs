//! Rolls the volume of a running member back, for the fault `lost_data`, and watches over its next start.
//!
//! A member must notice the rollback if it reaches a peer that has heard a later promise. Peers that are down or cut off cannot
//! tell it (docs/self-healing.md), and its vote could then lose writes in any Raft cluster. So if it starts with its id before a
//! majority has applied something later than its promises, its volume is emptied.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::offline::StoppedMember;
use quorate_runtime::witness;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::NetKnobs;
use quorate_types::Term;

use super::Stage;
use crate::actions::Action;
use crate::cluster::MemberMachine;

/// With a shorter election timeout, a distant peer may not respond in time.
const ELECTION_MS_MIN: u64 = 1000;

/// What stays the same while the leader would respond to `machine` at once. `None` if it might not.
fn calm(stage: &Stage, machine: &MemberMachine) -> Option<(Term, u64, u64, [Duration; 2], usize)> {
    let (world, leader) = (&stage.world, stage.cluster.machine(stage.cluster.leader()?));
    let (member, mut is_fast) = (leader.member()?, false);
    world.net.tune(|knobs| is_fast = *knobs == NetKnobs::default());
    is_fast &= member.config().election_ms >= ELECTION_MS_MIN && !leader.is_paused() && !stage.has_struck("pause");
    let delays = [leader.machine, machine.machine].map(|of| world.wakes.delay_of(of));
    let facts =
        (member.raft_status().term, leader.starts(), world.net.disturbances()?, delays, machine.clock.gains().len());
    (is_fast && leader.machine != machine.machine).then_some(facts)
}

/// False if the member does not run, or has no image.
pub(super) fn roll_back(stage: &Arc<Stage>, machine: &Arc<MemberMachine>) -> bool {
    let Some((id, status)) = machine.member().map(|member| (member.id(), member.raft_status())) else { return false };
    let (term, confirmed) = witness::promised(id.0);
    let (term, index) = (term.max(status.term.0), confirmed.max(status.committed.0));
    let (before, leader) =
        (calm(stage, machine), stage.cluster.leader().and_then(|of| stage.cluster.machine(of).member()));
    let (heard, leader) = (leader.as_ref().and_then(|it| it.promise_of(id)), leader.map(|it| it.id()));
    if !stage.act(&Action::Mishap(machine.machine, Mishap::ImageIsPutBack)) {
        return false;
    }
    // The member asks only the peers that its files know.
    let knows_leader =
        |found: &StoppedMember| found.store.membership().members().iter().any(|it| Some(it.id) == leader);
    let found = before.and_then(|_| machine.open_copy(&stage.world).ok()).filter(knows_leader);
    let log_end = found.map(|found| (found.hard_state.term(), found.last_index().0));
    let (node, stage, machine) = (stage.world.new_node("guard of promises"), Arc::clone(stage), Arc::clone(machine));
    let next_start = machine.hold_next_start();
    node.spawn(async move {
        let Ok((started, _held)) = next_start.await else { return };
        let has_missed_it = !machine.is_spare() && started == id;
        if has_missed_it && log_end.is_some() && heard > log_end && before == calm(&stage, &machine) {
            let name = &machine.name;
            return stage
                .cluster
                .complain(format!("{name} starts with a log up to {log_end:?}, and its leader has heard {heard:?}"));
        }
        let members = stage.cluster.members();
        let applied = members.iter().filter_map(|other| Some(other.member()?.view().applied()));
        let later = applied.filter(|applied| applied.0.0 > index && applied.1.0 >= term).count();
        if !judges!("durable_acks: rollbacks", !has_missed_it || later > members.len() / 2) {
            stage.act(&Action::Mishap(machine.machine, Mishap::VolumeIsLost));
            // After its end the stage starts no member of a minority.
            _ = stage.act(&Action::Start(machine.machine)) || stage.cluster.start(&machine);
        }
    });
    true
}
