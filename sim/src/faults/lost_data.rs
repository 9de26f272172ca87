//! The fault `lost_data`: bits rot, files vanish, volumes are lost, rolled back or mounted late, also while a repair is under
//! way. Without `--auto-join` only databases and the small files are struck, because a member can repair no more than that.
//!
//! Its budget: a majority stays sound, and a machine is struck at most three times. A volume goes back at any moment, but a
//! member that misses this may not vote while a majority needs its promises. Nothing that was acknowledged may be lost, no id
//! may forget a promise, and in the end all members must be sound voters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::clock;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::rng::Rng;

use super::rollback::roll_back;
use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;
use crate::cluster::{Cluster, MemberMachine};

/// The fault's name.
pub const NAME: &str = "lost_data";

/// The seeded bugs that only runs with this fault can show.
pub const BUGS: [&str; 1] = ["empty-member-keeps-its-id"];

/// The product refuses a fourth repair on one day.
const MISHAPS_MAX: usize = 3;

/// Members remember 128 terms, and elections go on during a repair.
const TERMS_OF_AN_ERA: u64 = 64;

const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Damages the files of a minority.
pub struct LostData {
    every: Duration,
    /// Percent of strikes that are followed by another one while the member heals itself.
    again: u64,
    /// Percent of restarts behind a partition.
    apart: u64,
}

impl LostData {
    /// False if nothing has happened.
    async fn strike(&self, stage: &Arc<Stage>, machine: &Arc<MemberMachine>, mishap: Mishap, rng: &mut Rng) -> bool {
        let has_struck = match mishap {
            Mishap::ImageIsPutBack => roll_back(stage, machine),
            _ => stage.act(&Action::Mishap(machine.machine, mishap)),
        };
        let mut cuts = Vec::new();
        if has_struck && mishap != Mishap::ImageIsTaken {
            stage.strike(NAME);
            let others = stage.cluster.members().into_iter().map(|other| other.machine);
            let is_apart = rng.percent(self.apart);
            cuts.extend(others.filter(|other| is_apart && *other != machine.machine));
        }
        for &other in &cuts {
            stage.act(&Action::Cut { from: machine.machine, to: other });
            stage.act(&Action::Cut { from: other, to: machine.machine });
        }
        stage.act(&Action::Start(machine.machine));
        if !cuts.is_empty() {
            stage.pause(Duration::from_millis(rng.between(1, 10_000))).await;
            stage.act(&Action::HealAll);
        }
        has_struck
    }
}

/// An image from another era needs an operator: it has another release, a removed member, the lineage before a forced start,
/// or a term that its peers are about to forget.
fn era_of(cluster: &Cluster, machine: &MemberMachine) -> (&'static str, usize, bool, u64) {
    let term = cluster.members().iter().filter_map(|it| Some(it.member()?.raft_status().term.0)).max().unwrap_or(0);
    let removals =
        cluster.installed().iter().filter(|it| it.machine == machine.machine && it.release.is_none()).count();
    (machine.release(), removals, cluster.was_forced(), term / TERMS_OF_AN_ERA)
}

/// Lets the member start on an empty volume, and mounts its own after a while, unless that has become another era's.
async fn mount_late(stage: &Arc<Stage>, machine: &MemberMachine, rng: &mut Rng) {
    let (number, era) = (machine.machine, era_of(&stage.cluster, machine));
    let Some(_turn) = stage.budget.take_turn() else { return };
    stage.act(&Action::Mishap(number, Mishap::ImageIsTaken));
    stage.act(&Action::Mishap(number, Mishap::VolumeIsLost));
    stage.strike(NAME);
    stage.act(&Action::Start(number));
    stage.pause(Duration::from_millis(rng.magnitude(10, 5000))).await;
    if era == era_of(&stage.cluster, machine) && !machine.has_chores() && stage.budget.can_spare(&stage.cluster, number)
    {
        stage.act(&Action::Mishap(number, Mishap::ImageIsPutBack));
        stage.act(&Action::Start(number));
    }
}

/// Waits without a limit until all members are sound, and the cluster has no others.
pub async fn settle(cluster: &Cluster) {
    // An operator may still be adding members.
    while !cluster.members().iter().all(|machine| cluster.is_sound(machine))
        || cluster.newest_membership().is_none_or(|listed| listed.len() != cluster.members().len())
    {
        clock::sleep(LOOK_INTERVAL).await;
    }
}

impl Fault for LostData {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 2, 8), again: *rng.pick(&[0, 30, 60]), apart: *rng.pick(&[0, 30]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        let (cluster, mut images, mut last) = (&stage.cluster, BTreeMap::<_, (_, Vec<_>)>::new(), None);
        loop {
            let again = last.take().filter(|_| rng.percent(self.again));
            let pause = again.as_ref().map_or(self.every, |_| Duration::from_millis(rng.magnitude(10, 3000)));
            if !stage.next_strike(&mut rng, pause).await {
                return;
            }
            let machine = again.unwrap_or_else(|| Arc::clone(rng.pick(&cluster.members())));
            let is_free =
                machine.has_run() && !machine.is_spare() && !machine.has_chores() && !machine.has_foreign_volume();
            // A flag to force counts until it is used up, for which its operator keeps the turn.
            let is_free = is_free && (!machine.has_had_force_flag() || stage.budget.take_turn().is_some());
            let may = is_free && !stage.budget.is_leaving(machine.machine) && machine.mishaps().len() < MISHAPS_MAX;
            if !may || !stage.budget.can_spare(cluster, machine.machine) {
                continue;
            }
            use Mishap::*;
            let era = era_of(cluster, &machine);
            let others = cluster.members().into_iter().map(|other| other.machine);
            let peers = Vec::from_iter(others.filter(|other| *other != machine.machine));
            // An image whose peers have all left has nobody to ask, and needs an operator, too.
            let image = match images.get(&machine.machine) {
                Some((then, known)) if *then == era && peers.iter().any(|peer| known.contains(peer)) => ImageIsPutBack,
                _ => ImageIsTaken,
            };
            let (joins, is_sound) = (cluster.joins_by_itself(), stage.budget.is_sound(cluster, &machine));
            let mut kinds = vec![DatabaseRots, DatabaseRots, DatabaseVanishes];
            kinds.extend([LogRots, VolumeIsLost].into_iter().filter(|_| joins));
            kinds.extend([image; 3].into_iter().filter(|_| joins && is_sound));
            let small = *rng.pick(&[RecordRots, RecordRots, LineageRots, LineageVanishes]);
            kinds.extend([small; 2].into_iter().filter(|_| is_sound));
            let mishap = *rng.pick(&kinds);
            // A converted directory learns its lineage from the peers. An image from before that proves nothing.
            let may_lack_a_lineage = machine.lacks_its_lineage();
            let may_be_late = is_sound && !may_lack_a_lineage && machine.mishaps().len() + 2 <= MISHAPS_MAX;
            if mishap == VolumeIsLost && may_be_late && rng.percent(60) {
                images.remove(&machine.machine);
                mount_late(stage, &machine, &mut rng).await;
                continue;
            }
            if !self.strike(stage, &machine, mishap, &mut rng).await {
                continue;
            }
            if mishap == ImageIsTaken {
                images.insert(machine.machine, (era, if may_lack_a_lineage { Vec::new() } else { peers }));
            }
            last = Some(machine);
        }
    }
}
