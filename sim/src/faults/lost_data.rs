//! The fault `lost_data`: bits rot, databases vanish, volumes are lost or rolled back, also while a repair is under way.
//! Without `--auto-join` only databases are struck, because a member can repair no more than that.
//!
//! Its budget: a majority stays sound, and a machine is struck at most three times. A volume goes back at any moment, but a
//! member that misses this may not vote while a majority needs its promises. Nothing that was acknowledged may be lost, no id
//! may forget a promise, and in the end all members must be sound voters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::witness;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_world::clock;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::rng::Rng;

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
        let may = mishap != Mishap::ImageIsPutBack || guard_promises(stage, machine);
        let has_struck = may && stage.act(&Action::Mishap(machine.machine, mishap));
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

/// Watches over the member on `machine`, whose volume is about to go back. False if it does not run.
///
/// Peers that are down or cut off cannot tell a member of its rollback (docs/self-healing.md). Its vote could then lose writes in any
/// Raft cluster. So if it starts with its id before a majority has applied something later than its promises, its volume is emptied.
fn guard_promises(stage: &Arc<Stage>, machine: &Arc<MemberMachine>) -> bool {
    let Some((id, status)) = machine.member().map(|member| (member.id(), member.raft_status())) else { return false };
    let (term, confirmed) = witness::promised(id.0);
    let (term, index) = (term.max(status.term.0), confirmed.max(status.committed.0));
    let (node, stage, machine) = (stage.world.new_node("guard of promises"), Arc::clone(stage), Arc::clone(machine));
    let next_start = machine.hold_next_start();
    node.spawn(async move {
        let Ok((started, _held)) = next_start.await else { return };
        let members = stage.cluster.members();
        let applied = members.iter().filter_map(|other| Some(other.member()?.view().applied()));
        let later = applied.filter(|applied| applied.0.0 > index && applied.1.0 >= term).count();
        let has_missed_it = !machine.is_spare() && started == id;
        if !judges!("durable_acks: rollbacks", !has_missed_it || later > members.len() / 2) {
            stage.act(&Action::Mishap(machine.machine, Mishap::VolumeIsLost));
            // After its end the stage starts no member of a minority.
            _ = stage.act(&Action::Start(machine.machine)) || stage.cluster.start(&machine);
        }
    });
    true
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
            let is_free = machine.has_run() && !machine.is_spare() && !machine.has_chores();
            let may = is_free && !stage.budget.is_leaving(machine.machine) && machine.mishaps().len() < MISHAPS_MAX;
            if !may || !stage.budget.can_spare(cluster, machine.machine) {
                continue;
            }
            use Mishap::{DatabaseRots, DatabaseVanishes, ImageIsPutBack, ImageIsTaken, LogRots, VolumeIsLost};
            let era = era_of(cluster, &machine);
            let others = cluster.members().into_iter().map(|other| other.machine);
            let peers = Vec::from_iter(others.filter(|other| *other != machine.machine));
            // An image whose peers have all left has nobody to ask, and needs an operator, too.
            let image = match images.get(&machine.machine) {
                Some((then, known)) if *then == era && peers.iter().any(|peer| known.contains(peer)) => ImageIsPutBack,
                _ => ImageIsTaken,
            };
            let kinds = [DatabaseRots, DatabaseRots, DatabaseVanishes, LogRots, VolumeIsLost, image, image, image];
            let count = match cluster.joins_by_itself() {
                true if stage.budget.is_sound(cluster, &machine) => kinds.len(),
                true => 5,
                false => 3,
            };
            let mishap = *rng.pick(&kinds[..count]);
            // A converted directory learns its lineage from the peers. An image from before that proves nothing.
            let may_lack_a_lineage = machine.lacks_its_lineage();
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
