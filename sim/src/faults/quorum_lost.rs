//! The fault `quorum_lost`: all members but one are lost for ever, with their disks. An operator starts the survivor
//! with `--force-new-cluster`, and it goes on alone.
//!
//! Its budget: at most once a run, not beside a restore, and if a sound member can survive. Before each try the
//! simulator reads from the survivor's disk which entries are committed. The survivor must keep these, and the checkers do not
//! ask for later ones. It must be the only member, except for those that return empty with `--auto-join` and get new
//! ids. Other faults go on meanwhile, so the survivor may die during the change; then the operator tries again.

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::witness;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::rng::Rng;
use quorate_types::MemberId;

use super::{Fault, Stage};
use crate::actions::Action;
use crate::cluster::settings::Setting;
use crate::cluster::{FORCE_NEW_CLUSTER, MemberMachine};
use crate::timeline::{Deed, MachineSelector, TimelineCall, WantedResult};

/// The fault's name.
pub const NAME: &str = "quorum_lost";

/// Percent of the plans with this fault in which it strikes. It is low because only one member is left afterwards.
const HAPPENS_PERCENT: u64 = 40;

/// How long the operator waits for the survivor to serve before trying again.
const PATIENCE: Duration = Duration::from_secs(10);

/// After the stage is over no other fault strikes. If the survivor does not serve after this many tries from then on,
/// it is broken.
const TRIES_IN_PEACE: u64 = 3;

/// How often the operator checks whether the survivor serves.
const LOOKS_EVERY: Duration = Duration::from_millis(5);

/// Destroys all members but one, and lets the last one go on alone.
pub struct QuorumLost {
    /// The time of the strike, from the start of the fault. `None` if it does not strike in this run.
    after: Option<Duration>,
    /// The longest time that the survivor spends without a quorum before the operator acts.
    waits_ms_max: u64,
}

impl QuorumLost {
    async fn strike(&self, stage: &Arc<Stage>, rng: &mut Rng) {
        let cluster = &stage.cluster;
        let (_turn, survivor, sound) = loop {
            let (turn, (sound, _)) = (stage.budget.take_turn(), stage.budget.divide(cluster));
            // A member that has used the flag up would have to start without it first.
            let able = Vec::from_iter(sound.iter().copied().filter(|of| !cluster.machine(*of).has_had_force_flag()));
            if let Some(turn) = turn.filter(|_| !able.is_empty() && !cluster.was_forced()) {
                break (turn, *rng.pick(&able), sound);
            } else if !stage.pause(Duration::from_millis(200)).await {
                return;
            }
        };
        let (survivor, others_return) = (cluster.machine(survivor), cluster.joins_by_itself());
        let old_ids = member_ids(survivor);
        for lost in cluster.machines.iter().filter(|other| other.machine != survivor.machine) {
            if lost.is_spare() {
                cluster.wipe(lost, Death::PowerFailure);
            } else if others_return {
                stage.budget.set_leaving(lost.machine, false);
                stage.act(&Action::Mishap(lost.machine, Mishap::VolumeIsLost));
                if rng.percent(50) {
                    stage.act(&Action::Start(lost.machine));
                }
            } else {
                cluster.wipe(lost, Death::PowerFailure);
                cluster.retire(lost);
                stage.deeds.note(Deed::Lose(MachineSelector::Machine(lost.machine)));
            }
        }
        stage.pause(Duration::from_millis(rng.between(1, self.waits_ms_max))).await;
        if rng.percent(50) {
            stage.act(&Action::Crash(survivor.machine));
        }
        // A sole voter keeps its quorum, so the others may have joined it again. The forced start removes them, and a
        // removed member returns only with an empty volume.
        if others_return && sound.len() == 1 {
            for lost in cluster.members().iter().filter(|other| other.machine != survivor.machine) {
                stage.act(&Action::Mishap(lost.machine, Mishap::VolumeIsLost));
            }
        }
        // By now the calls under way wait for a quorum.
        stage.strike(NAME);
        let began = clock::now();
        let Some(kept) = force(stage, survivor).await else { return };
        // A member that has joined the survivor may serve before it.
        let joiners = cluster.machines.iter().filter(|other| other.machine != survivor.machine);
        let at = joiners.filter_map(|other| other.first_ready(began)).fold(kept.at, Ord::min);
        stage.recorder.declare_lost(DeclaredLoss { at, ..kept });
        let has_returned = |id: &MemberId| others_return && !old_ids.contains(id);
        let others = member_ids(survivor).iter().filter(|id| !has_returned(id)).count().saturating_sub(1);
        // If the forced start died early, a sole voter serves without it. Its learners then replace their old selves.
        let is_forced = survivor.member().is_some_and(|member| member.config().force_new_cluster);
        if others > 0 && (is_forced || !others_return || sound.len() > 1) {
            stage.cluster.complain(format!("{} was to go on alone, and has {others} other members", survivor.name));
        }
        stage.deeds.note(Deed::DeclareLost(MachineSelector::Machine(survivor.machine)));
        cluster.members().iter().for_each(|machine| _ = stage.act(&Action::Start(machine.machine)));
    }
}

/// The members that `machine` knows of, itself too. None while it is down.
fn member_ids(machine: &MemberMachine) -> Vec<MemberId> {
    machine.member().map_or_else(Vec::new, |member| member.view().members().iter().map(|known| known.id).collect())
}

/// Starts `survivor` as a cluster of its own, and tries again if it does not serve. Goes on after the end of the stage,
/// because no other member could serve. Returns the survivor's revision and the time at which it began to serve alone.
/// Returns `None` if the run has a complaint (see `Cluster::complain`). A survivor that cannot go on causes a
/// complaint.
async fn force(stage: &Arc<Stage>, survivor: &Arc<MemberMachine>) -> Option<DeclaredLoss> {
    let mut flags = vec![Setting { name: FORCE_NEW_CLUSTER, value: "true".to_owned() }];
    // An initial corruption check asks each lost member.
    let checks =
        stage.cluster.machines.len() as u32 * u32::from(stage.cluster.settings(survivor, &[]).initial_corrupt_check);
    let mut tries_in_peace = 0;
    while tries_in_peace < TRIES_IN_PEACE {
        tries_in_peace += u64::from(stage.is_over());
        stage.act(&Action::Kill(survivor.machine));
        // The survivor writes other entries after these, and that is no contradiction.
        let committed = survivor.committed_on_disk(&stage.world);
        judges!("raft_safety: forced starts", committed.is_ok());
        // A tool may be halfway through its work on the files.
        if let Some(error) = committed.as_ref().err().filter(|_| !survivor.has_chores()) {
            stage.cluster.complain(format!("the files of {} cannot be read: {error}", survivor.name));
        }
        let (index, term) = committed.unwrap_or_default();
        stage.recorder.keep_entries(Some(index));
        witness::forget_after(index, term);
        let who = MachineSelector::Machine(survivor.machine);
        let call = TimelineCall::Start(who, flags.clone());
        stage.deeds.note(Deed::Call { call, at: None, user: None, wanted: WantedResult::Anything });
        stage.cluster.start_with(survivor, flags.clone(), false);
        let starts = survivor.starts();
        let gives_up = clock::now().plus(PATIENCE + checks * survivor.request_timeout());
        while clock::now() < gives_up {
            if let Some(kept) = survivor.kept_when_forced() {
                // After a forced start that died early, a sole voter serves without it, and keeps learners that never return.
                let is_plain = survivor.member().is_some_and(|member| !member.config().force_new_cluster);
                if is_plain && !stage.cluster.joins_by_itself() && member_ids(survivor).len() > 1 {
                    break;
                }
                return Some(kept);
            }
            if !stage.cluster.complaints().is_empty() {
                return None;
            }
            clock::sleep(LOOKS_EVERY).await;
        }
        // If it crashes often, the survivor never gets through that check.
        flags.truncate(1);
        if checks > 0 && (survivor.starts() != starts || !survivor.is_running()) && !stage.is_over() {
            flags.push(Setting { name: "experimental-initial-corrupt-check", value: "false".to_owned() });
        }
    }
    stage.cluster.complain(format!("{} could not be made a cluster of its own", survivor.name));
    None
}

impl Fault for QuorumLost {
    fn draw(rng: &mut Rng) -> Self {
        let (happens, after_ms) = (rng.percent(HAPPENS_PERCENT), rng.between(5000, 50_000));
        Self { after: happens.then_some(Duration::from_millis(after_ms)), waits_ms_max: *rng.pick(&[10, 1000, 5000]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        if let Some(after) = self.after
            && stage.pause(after / stage.pace().others).await
        {
            self.strike(stage, &mut rng).await;
        }
    }
}
