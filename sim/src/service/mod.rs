//! Service runs check that nobody waits for somebody else.
//!
//! Random runs let faults strike anywhere, so they can demand service only afterwards. In this preset a healthy majority exists
//! all the time, and service is checked *during* the troubles. The seed draws the size of the cluster, its distances and
//! its volumes (`plan`), what heavy clients ask (`heavy`), and what the minority suffers (`troubles`). `bystander`,
//! `streams` and `watchman` judge. Then comes a trial without a sick minority (`overload`, `leases`). Some runs end with
//! the emptying of a full cluster (`space`), or with erasing (`secret`).
//!
//! All sizes of the members are a sixty-fourth of those in production, so a few megabytes are a large store.

mod bystander;
mod calls;
mod heavy;
mod leases;
mod overload;
mod plan;
mod scene;
mod secret;
mod space;
mod streams;
mod troubles;
mod watchman;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_sim_oracle::checkers::Violation;
use quorate_sim_world::rng::Rng;
use quorate_sim_world::{World, clock};

use self::plan::{Heavy, Load, ServicePlan, Trial, Trouble};
use self::scene::Scene;
use crate::faults::Stage;
use crate::preset::{Script, Setup};

/// A small call at a healthy member is served in bounded time.
pub(crate) const BYSTANDER: &str = "bystander";
/// A lease that is renewed lives, and one that is not ends in bounded time.
pub(crate) const LEASE_TIMES: &str = "lease_times";
/// Leadership does not change again and again.
pub(crate) const TRANSFERS: &str = "hand_overs";
/// What a member has committed and not applied is bounded.
pub(crate) const MEMORY: &str = "memory";
/// A full member can be emptied, and occupies no more than the manual says.
pub(crate) const SPACE: &str = "space";
/// No file has a value that its member has erased.
pub(crate) const ERASED: &str = "erased";

/// An open stream gets each commit in bounded time, or ends.
pub(crate) const STREAMS: &str = "streams";
/// An overloaded cluster serves at least half as many calls as it can, serves a quiet client, and keeps its leader.
pub(crate) const OVERLOAD: &str = "overload";

/// The names under which a service run reports violations.
pub(crate) const CHECKS: [&str; 8] = [BYSTANDER, LEASE_TIMES, TRANSFERS, MEMORY, SPACE, ERASED, STREAMS, OVERLOAD];

const PLAN_RNG: &str = "service plan";

/// True if the run of this seed has what the seeded bug of `check` needs. A run takes seconds, so a search skips the others.
pub(crate) fn suits_a_search(seed: u64, check: &str) -> bool {
    let plan = ServicePlan::draw(&mut Rng::new(seed, PLAN_RNG));
    match check {
        // With this bug writes lose their cost, and a flood of three times the capacity would take minutes to simulate.
        BYSTANDER if matches!(plan.trial, Trial::Overload(Load::Writes)) => false,
        BYSTANDER => plan.read > plan.round_trip && plan.heavy.iter().any(|kind| matches!(kind, Heavy::List)),
        LEASE_TIMES | TRANSFERS => plan.troubles.contains(&Trouble::SyncsSlowInTurn),
        MEMORY | STREAMS => plan.troubles.contains(&Trouble::DatabaseHangs),
        SPACE => plan.empties,
        ERASED => plan.erases,
        OVERLOAD => matches!(plan.trial, Trial::Overload(Load::Writes)),
        // The checker of another kind of run.
        _ => true,
    }
}

pub(crate) fn preset(world: &Arc<World>) -> (Setup, Script) {
    let plan = ServicePlan::draw(&mut world.rng(PLAN_RNG));
    (plan.setup(), Box::new(|stage, _| Box::pin(script(stage, plan))))
}

async fn script(stage: Arc<Stage>, plan: ServicePlan) -> Vec<Violation> {
    stage.world.tell(format!("{plan:?}"));
    let scene = Scene::new(&stage, plan);
    match clock::by(clock::now().plus(Duration::from_secs(60)), scene.prepare()).await {
        Some(()) => Box::pin(serve(&scene)).await,
        None => scene.violate(BYSTANDER, "the cluster did not begin to serve".to_owned()),
    }
    if scene.is_good() {
        Box::pin(try_out(&scene)).await;
    }
    if scene.is_good() {
        Box::pin(space::check(&scene)).await;
    }
    if scene.is_good() && scene.plan.erases {
        Box::pin(secret::check(&scene)).await;
    }
    scene.violations()
}

async fn serve(scene: &Scene) {
    let bystanders = join_all(scene.voters().map(|machine| Box::pin(bystander::call(scene, machine))));
    let heavy =
        join_all(scene.plan.heavy.iter().zip(0..).map(|(kind, number)| Box::pin(heavy::ask(scene, *kind, number))));
    let streams = join_all(scene.voters().map(|machine| Box::pin(streams::follow(scene, machine))));
    let others = async {
        quorate_runtime::join!(bystanders, streams, heavy, Box::pin(heavy::write(scene)), watchman::watch(scene));
    };
    quorate_runtime::select! {
        biased;
        () = troubles::strike(scene) => {}
        () = scene.until_violated() => {}
        () = others => unreachable!("clients go on until they are dropped"),
    }
}

async fn try_out(scene: &Scene) {
    // A heavy call may still be under way.
    scene.set_reads(|_| Duration::from_micros(20));
    scene::wait(2000).await;
    match scene.plan.trial {
        Trial::Overload(load) => Box::pin(overload::overload(scene, load)).await,
        Trial::AllHang => Box::pin(overload::hang_alike(scene)).await,
        Trial::Fleet => {
            Box::pin(leases::renew_a_fleet(scene)).await;
            Box::pin(leases::renew_at_a_hanging_follower(scene)).await;
        }
        Trial::IdGrantedAgain => {
            Box::pin(leases::grant_an_id_again(scene)).await;
            Box::pin(streams::watch_at_a_hanging_member(scene)).await;
        }
    }
    scene.set_reads(|_| scene.plan.read);
    scene.world.net.tune(|knobs| knobs.latency = scene::steady(scene.plan.round_trip / 2));
}
