//! The fault `restore`: an operator saves a snapshot. Later all volumes are lost, and the operator restores it on every member's
//! machine, as docs/recovery.md says.
//!
//! Its budget: at most once a run, and not beside a forced start. All that the snapshot has must be kept, and the checkers do not
//! ask for later entries. Other faults go on meanwhile, so a restore may crash; then the operator runs it again.

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::witness;
use quorate_sim_world::clock;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::release::Minor;
use quorate_sim_world::rng::Rng;

use super::{Fault, Stage};
use crate::actions::Action;
use crate::cluster::Cluster;
use crate::cluster::backup::{KeptBackup, SnapshotRestore};
use crate::run::RECOVERY_LIMIT;
use crate::timeline::{Deed, MachineSelector, TimelineCall, WantedResult};

/// The fault's name.
pub const NAME: &str = "restore";

/// Percent of the plans with this fault in which it strikes. It is low because the checkers judge little of what is lost.
const HAPPENS_PERCENT: u64 = 25;

const TRIES_EVERY: Duration = Duration::from_millis(200);

/// How often the operator checks whether a member serves.
const LOOKS_EVERY: Duration = Duration::from_millis(5);

/// Takes the whole cluster back to a snapshot.
pub struct Restore {
    /// When the snapshot is saved, and how much later it is restored. `None` if that does not happen in this run.
    times: Option<[Duration; 2]>,
}

/// A snapshot, with its last entry and the release that has saved it.
struct Saved(KeptBackup, u64, &'static str);

/// Saves a snapshot of any sound member, which may be behind. `None` if it has none that the tools restore.
fn save(stage: &Stage, rng: &mut Rng) -> Option<Saved> {
    let machine = Arc::clone(rng.pick(&stage.cluster.members()));
    let member = machine.member().filter(|_| stage.cluster.is_sound(&machine) && !machine.has_a_rotten_file())?;
    let view = member.view();
    let is_known = Minor::of(view.cluster_version()?) <= Minor::of(quorate_member::SERVER_VERSION);
    let backup = KeptBackup::of(&view).filter(|_| is_known && view.downgrade_target().is_none())?;
    stage.world.tell(format!("a snapshot of {} is saved at revision {}", machine.name, view.revision().0));
    let call = TimelineCall::BackUp(MachineSelector::Machine(machine.machine));
    stage.deeds.note(Deed::Call { call, at: None, user: None, wanted: WantedResult::Anything });
    Some(Saved(backup, view.applied().0.0, member.config().server_version))
}

async fn strike(stage: &Stage, Saved(backup, index, release): Saved, rng: &mut Rng) {
    let (cluster, mut machines) = (&stage.cluster, stage.cluster.members());
    let members = machines.iter().map(|member| format!("{}={}", member.name, member.peer_url)).collect();
    let restore = SnapshotRestore { members, bump: None, is_cut_short: false, token: Some("restored") };
    stage.strike(NAME);
    stage.world.tell("all members are restored from the snapshot");
    stage.deeds.note(Deed::RestoreSnapshot { on: MachineSelector::All, among: None, bump: None, is_cut_short: false });
    cluster.restore_all(&backup.as_snapshot(restore), release);
    stage.budget.forget_members();
    stage.recorder.keep_entries(Some(index));
    witness::restore(index);
    let starts_ms_max = *rng.pick(&[1, 1000]);
    let starting = async {
        while !machines.is_empty() {
            stage.pause(Duration::from_millis(rng.between(1, starts_ms_max))).await;
            stage.act(&Action::Start(machines.swap_remove(rng.below(machines.len() as u64) as usize).machine));
        }
    };
    let serving = async {
        let mut waited_in_peace = Duration::ZERO;
        while waited_in_peace < RECOVERY_LIMIT && cluster.complaints().is_empty() {
            if let Some(kept) = kept_by(cluster) {
                stage.deeds.note(Deed::DeclareLost(MachineSelector::Leader));
                return stage.recorder.declare_lost(kept);
            }
            waited_in_peace += if stage.is_over() { LOOKS_EVERY } else { Duration::ZERO };
            clock::sleep(LOOKS_EVERY).await;
        }
        cluster.complain("the restored cluster does not serve".to_owned());
    };
    quorate_runtime::join!(starting, serving);
}

/// What the restored cluster has kept, once a member serves.
fn kept_by(cluster: &Cluster) -> Option<DeclaredLoss> {
    let members = cluster.members();
    let all = || members.iter().filter_map(|machine| machine.kept_when_forced());
    let first = all().min_by_key(|kept| kept.at)?;
    // A member that has got the raise with a snapshot has not reported it.
    let of_others = || {
        let (revision, to) = members.iter().find_map(|machine| witness::take_raise(machine.last_member()?.0))?;
        Some(DeclaredLoss { revision, raised_to: Some(to), ..first })
    };
    Some(DeclaredLoss {
        at: first.at,
        ..all().find(|kept| kept.raised_to.is_some()).or_else(of_others).unwrap_or(first)
    })
}

impl Fault for Restore {
    fn draw(rng: &mut Rng) -> Self {
        let times = [rng.between(3000, 30_000), rng.magnitude(100, 25_000)].map(Duration::from_millis);
        Self { times: rng.percent(HAPPENS_PERCENT).then_some(times) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        let Some([mut pause, age]) = self.times.map(|times| times.map(|time| time / stage.pace().others)) else {
            return;
        };
        let mut saved = None;
        while stage.pause(pause).await && !stage.cluster.was_forced() {
            pause = TRIES_EVERY;
            match (saved.take(), stage.budget.take_turn()) {
                (None, _) => saved = save(stage, &mut rng).inspect(|_| pause = age),
                (Some(snapshot), Some(_turn)) => return strike(stage, snapshot, &mut rng).await,
                (kept, None) => saved = kept,
            }
        }
    }
}
