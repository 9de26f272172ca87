//! The fault `mistakes`: an operator swaps two volumes, starts a clone on a spare machine, or forgets `--force-new-cluster` in a
//! member's settings.
//!
//! Its budget: only sound members of a cluster of three or more, and the operator undoes a swap and removes a clone after some
//! seconds. No member may run on another one's volume, and a flag that a quorum has used up may never count again.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::clock;
use quorate_sim_world::disk::{Death, VolumeImage};
use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;
use crate::cluster::MemberMachine;

/// The fault's name.
pub const NAME: &str = "mistakes";

/// Makes the mistakes that docs/data-safety.md calls harmless.
pub struct Mistakes {
    every: Duration,
    lasts_ms_max: u64,
}

/// Ends the process on `machine`, and copies its volume.
fn unmount(stage: &Stage, machine: &MemberMachine) -> VolumeImage {
    stage.cluster.kill(machine, Death::Kill);
    machine.disk.image()
}

async fn swap(stage: &Stage, pair: [&Arc<MemberMachine>; 2], lasts: Duration) {
    for is_foreign in [true, false] {
        stage.world.tell(format!("the volumes of {} and {} are swapped", pair[0].name, pair[1].name));
        let volumes = pair.map(|machine| unmount(stage, machine));
        pair.iter().rev().zip(volumes).for_each(|(machine, volume)| machine.mount(volume, is_foreign));
        pair.iter().for_each(|machine| _ = stage.act(&Action::Start(machine.machine)));
        stage.pause(if is_foreign { lasts } else { Duration::ZERO }).await;
    }
}

async fn clone(stage: &Stage, original: &MemberMachine, spare: &Arc<MemberMachine>, lasts: Duration, rng: &mut Rng) {
    stage.world.tell(format!("{} gets a clone of the volume of {}", spare.name, original.name));
    let own = unmount(stage, spare);
    spare.mount(unmount(stage, original), true);
    spare.install(original.release());
    stage.cluster.start_with(spare, Vec::new(), true);
    // The clone may find its original down.
    stage.pause(if rng.percent(50) { lasts } else { Duration::ZERO }).await;
    stage.act(&Action::Start(original.machine));
    stage.pause(lasts).await;
    unmount(stage, spare);
    spare.mount(own, false);
}

/// The flag stays only if the member notes at once that a quorum has used it up. After two election timeouts it would count.
async fn forget_flag(stage: &Stage, machine: &MemberMachine) {
    let gives_up = clock::now().plus(stage.cluster.settings(machine, &[]).election_timeout());
    let (has_leapt, is_used) = (machine.clock.gains().len(), br#""has_used_flag":true"#);
    stage.world.tell(format!("{} gets --force-new-cluster by mistake", machine.name));
    stage.act(&Action::Kill(machine.machine));
    machine.keep_force_flag();
    stage.act(&Action::Start(machine.machine));
    while clock::now() < gives_up && machine.clock.gains().len() == has_leapt {
        // The spare copy is written when the record is durable.
        if memchr::memmem::find(&machine.disk.content_of(&machine.lineage_path()), is_used).is_some() {
            return machine.disk.write_back();
        }
        clock::sleep(Duration::from_millis(20)).await;
    }
    stage.world.tell(format!("the operator takes the flag of {} away", machine.name));
    machine.drop_force_flag();
    stage.act(&Action::Kill(machine.machine));
    stage.act(&Action::Start(machine.machine));
}

impl Fault for Mistakes {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 5, 25), lasts_ms_max: *rng.pick(&[500, 5000]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        let cluster = &stage.cluster;
        while stage.next_strike(&mut rng, self.every).await {
            let Some(_turn) = stage.budget.take_turn() else { continue };
            let mut able = cluster.members();
            able.retain(|of| {
                let is_among_three = of.member().is_some_and(|it| it.view().conf_state().voters.len() >= 3);
                is_among_three && stage.budget.is_sound(cluster, of) && !of.has_a_rotten_file()
            });
            if able.is_empty() {
                continue;
            }
            let machine = able.swap_remove(rng.below(able.len() as u64) as usize);
            let lasts = Duration::from_millis(rng.magnitude(50, self.lasts_ms_max));
            // On a foreign volume the flag would not be used up, and a clone may be forced.
            able.retain(|of| !of.has_had_force_flag());
            let spare = cluster.machines.iter().find(|of| of.is_spare() && !of.has_had_force_flag());
            // A member on a free port has no address by which it could know its own volume (docs/data-safety.md).
            let may_move = !cluster.settings(&machine, &[]).has_free_peer_port;
            let may_forget = !cluster.machines.iter().any(|of| of.has_had_force_flag()) && !cluster.was_forced();
            stage.strike(NAME);
            match (rng.percent(50), spare) {
                _ if may_forget && rng.percent(60) => forget_flag(stage, &machine).await,
                _ if !may_move => {}
                (true, Some(spare)) => clone(stage, &machine, spare, lasts, &mut rng).await,
                _ if able.is_empty() || machine.has_had_force_flag() => {}
                _ => swap(stage, [&machine, rng.pick(&able)], lasts).await,
            }
        }
    }
}
