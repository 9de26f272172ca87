//! What the minority suffers in a service run. A majority of the voters stays healthy.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_sim_world::clock;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;

use super::BYSTANDER;
use super::plan::Trouble;
use super::scene::{LARGE_VOLUME_BYTES, SYNC, Scene, steady, wait};
use crate::actions::Action;

const LASTS: Duration = Duration::from_secs(9);
/// The time in which a member must have caught up after its trouble, besides some round trips.
const RECOVERY: Duration = Duration::from_secs(6);

/// A member that is still behind then may be getting a snapshot of 16 MiB: a round trip for each window of the
/// network, and a read for each page.
const SNAPSHOT_WINDOWS: u32 = 64;
const SNAPSHOT_PAGES: u32 = 4096;

const SLOW_SYNC: Duration = Duration::from_millis(200);
const TURN: Duration = Duration::from_secs(3);
const TURNS: u32 = 9;

/// The pauses between two pods: usually, and while a member's queue or volume is to fill.
const WRITE_PAUSE: Duration = Duration::from_millis(400);
const SHORT_WRITE_PAUSE: Duration = Duration::from_millis(20);

/// Plays the troubles of the plan, one after the other.
pub async fn strike(scene: &Scene) {
    let mut rng = scene.world.rng("troubles");
    scene.write_pause.set(WRITE_PAUSE);
    for trouble in &scene.plan.troubles {
        wait(rng.between(2000, 5000)).await;
        if *trouble == Trouble::SyncsSlowInTurn {
            take_turns(scene).await;
            continue;
        }
        // Several members suffer at once, each in its own way.
        let troubles = [*trouble, *rng.pick(&[Trouble::VolumeFills, Trouble::Freezes]), Trouble::VolumeFills];
        let victims = minority(scene, &mut rng);
        let recovery = RECOVERY + 16 * scene.plan.round_trip + 1000 * scene.plan.read;
        let suffering = victims.iter().copied().zip(troubles).map(|(machine, trouble)| {
            scene.make_sick(machine, LASTS + recovery);
            suffer(scene, machine, trouble, rng.fork("victim"))
        });
        let suffering = join_all(suffering);
        scene.write_pause.set(if *trouble == Trouble::DatabaseHangs { SHORT_WRITE_PAUSE } else { WRITE_PAUSE });
        suffering.await;
        scene.write_pause.set(WRITE_PAUSE);
        await_recovery(scene, &victims, recovery).await;
    }
    // The members that have recovered must serve, too.
    wait(3000).await;
}

/// Waits until the victims are healthy, so that the next trouble leaves a healthy majority.
async fn await_recovery(scene: &Scene, victims: &[MachineId], recovery: Duration) {
    let revision = |machine| scene.cluster.machine(machine).member().map_or(0, |member| member.view().revision().0);
    let missed = scene.voters().map(revision).max().unwrap_or_default();
    let behind = || victims.iter().copied().filter(|victim| revision(*victim) < missed);
    clock::sleep(recovery).await;
    if behind().next().is_some() {
        let snapshot = SNAPSHOT_WINDOWS * scene.plan.round_trip + SNAPSHOT_PAGES * scene.plan.read;
        behind().for_each(|victim| scene.make_sick(victim, snapshot));
        clock::sleep(snapshot).await;
    }
    if let Some(victim) = behind().next() {
        scene.violate(BYSTANDER, format!("m{victim} has not caught up with revision {missed} after its trouble"));
    }
}

/// Draws as many voters as may fail, or only the learner, or both.
fn minority(scene: &Scene, rng: &mut Rng) -> Vec<MachineId> {
    let learner = scene.plan.has_learner.then_some(scene.plan.voters + 1);
    let mut voters: Vec<_> = scene.voters().collect();
    let count = if learner.is_some() && rng.percent(40) { 0 } else { scene.plan.voters / 2 };
    let mut victims: Vec<_> = (0..count).map(|_| voters.swap_remove(rng.below(voters.len() as u64) as usize)).collect();
    victims.extend(learner);
    victims
}

async fn suffer(scene: &Scene, machine: MachineId, trouble: Trouble, mut rng: Rng) {
    let act = |action: Action| _ = action.perform(&scene.world, &scene.cluster);
    let disk = &scene.cluster.machine(machine).disk;
    match trouble {
        Trouble::VolumeFills if scene.plan.has_log_volume && rng.percent(50) => {
            let capacity_bytes = disk.log_bytes() + rng.between(1 << 20, 3 << 19);
            scene.world.tell(format!("the volume of the log of m{machine} is nearly full"));
            disk.tune(|knobs| knobs.log_capacity_bytes = Some(capacity_bytes));
            clock::sleep(LASTS).await;
            disk.tune(|knobs| knobs.log_capacity_bytes = Some(LARGE_VOLUME_BYTES));
        }
        Trouble::VolumeFills => {
            act(Action::DiskRoom(machine, Some(rng.magnitude(1, 3 << 19))));
            clock::sleep(LASTS).await;
            act(Action::DiskRoom(machine, None));
        }
        Trouble::DatabaseHangs => {
            act(Action::DatabaseHangs(machine, LASTS));
            clock::sleep(LASTS).await;
        }
        Trouble::Freezes | Trouble::Crashes => {
            let is_pause = trouble == Trouble::Freezes;
            act(if is_pause { Action::Pause(machine) } else { Action::Crash(machine) });
            scene.frozen.borrow_mut().insert(machine);
            clock::sleep(LASTS).await;
            act(if is_pause { Action::Resume(machine) } else { Action::Start(machine) });
            scene.frozen.borrow_mut().remove(&machine);
        }
        Trouble::IsCutOff => {
            let others = scene.cluster.machines.iter().map(|other| other.machine).filter(|other| *other != machine);
            others
                .flat_map(|other| [(machine, other), (other, machine)])
                .for_each(|(from, to)| act(Action::Cut { from, to }));
            clock::sleep(LASTS).await;
            act(Action::HealAll);
        }
        Trouble::SyncsSlowInTurn => unreachable!("it has no victim of its own"),
    }
}

async fn take_turns(scene: &Scene) {
    scene.slow_syncs.set((SLOW_SYNC, clock::now().plus((TURNS + 1) * TURN)));
    for _ in 0..TURNS {
        let machine = scene.cluster.machine(scene.cluster.leader().unwrap_or(1));
        scene.world.tell(format!("the syncs of {} take {SLOW_SYNC:?}", machine.name));
        machine.disk.tune(|knobs| knobs.sync = steady(SLOW_SYNC));
        clock::sleep(TURN).await;
        machine.disk.tune(|knobs| knobs.sync = steady(SYNC));
    }
    clock::sleep(TURN).await;
}
