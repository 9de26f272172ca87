//! Leases in situations that other clients do not reach: hundreds of them at one follower, one at a follower that does not
//! apply, and an id that is granted again while a leader applies late.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::Connection;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::net::MachineId;
use quorate_types::LeaseId;

use super::calls::RecordedRenewals;
use super::overload::slow_txn;
use super::scene::{SMALL_KEYS, Scene, steady, wait};
use super::{BYSTANDER, LEASE_TIMES, bystander};
use crate::actions::Action;

/// Many times the connections that a follower has to its leader.
const FLEET: i64 = 600;
const FIRST_ID: i64 = 1000;

async fn grant(scene: &Scene, connection: &Connection, id: i64, ttl: i64) -> bool {
    scene.client(connection).lease_grant(pb::LeaseGrantRequest { ttl, id }).await.is_ok()
}

/// The leader, and a voter that follows it.
fn leader_and_follower(scene: &Scene) -> (MachineId, MachineId) {
    let leader = scene.cluster.leader().unwrap_or(1);
    (leader, leader % scene.plan.voters + 1)
}

/// Renewing all leases of a fleet takes no longer than a bystander may wait for one.
pub async fn renew_a_fleet(scene: &Scene) {
    let connection = scene.connect(leader_and_follower(scene).1).await;
    let ids = FIRST_ID..FIRST_ID + FLEET;
    join_all(ids.clone().map(|id| grant(scene, &connection, id, 600))).await;
    let renewing = async {
        let mut stream = RecordedRenewals::open(&connection, &scene.recorder).await.ok()?;
        // The first renewal tells the follower what its leader can do.
        for ids in [FIRST_ID..FIRST_ID + 1, ids] {
            let began = clock::now();
            ids.clone().for_each(|id| stream.renew(id));
            for id in ids {
                stream.next().await.ok().filter(|response| (response.id, response.ttl) == (id, 600))?;
            }
            let took = clock::now().since(began);
            if took > bystander::bound(scene, began) {
                scene.violate(BYSTANDER, format!("the renewals of {FLEET} leases at a follower have taken {took:?}"));
            }
        }
        Some(())
    };
    if by(clock::now().plus(Duration::from_secs(60)), renewing).await.flatten().is_none() {
        scene.violate(LEASE_TIMES, "a lease of a fleet was not renewed".to_owned());
    }
}

/// A holder that knows only one follower keeps its lease while that follower's database hangs.
pub async fn renew_at_a_hanging_follower(scene: &Scene) {
    const HANG: Duration = Duration::from_secs(12);
    scene.world.net.tune(|knobs| knobs.latency = steady(Duration::from_micros(500)));
    let (leader, follower) = leader_and_follower(scene);
    let hanging = async {
        wait(2000).await;
        Action::DatabaseHangs(follower, HANG).perform(&scene.world, &scene.cluster);
        _ = scene.kv(leader).await.txn(slow_txn(0, SMALL_KEYS)).await;
        clock::sleep(HANG + Duration::from_secs(1)).await;
    };
    quorate_runtime::select! {
        biased;
        () = Box::pin(hanging) => {}
        () = Box::pin(bystander::hold(scene, follower)) => {}
    }
}

/// Revokes a short lease, and grants its id for long: during a leadership transfer to a member that applies late, or when
/// the leader applies late and the short lease has just ended. The long lease must live.
pub async fn grant_an_id_again(scene: &Scene) {
    scene.world.net.tune(|knobs| knobs.latency = steady(Duration::from_micros(500)));
    let mut rng = scene.world.rng("ids granted again");
    for (id, transfers) in [(FIRST_ID, true), (FIRST_ID + 1, false)] {
        let (leader, follower) = leader_and_follower(scene);
        let (late, prompt) = if transfers { (follower, leader) } else { (leader, follower) };
        scene.set_reads(|machine| Duration::from_micros(if machine == late { 5000 } else { 20 }));
        let (connection, mut kv) = (scene.connect(prompt).await, scene.kv(prompt).await);
        let mut hold_up = async || _ = kv.txn(slow_txn(rng.below(1300), 160)).await;
        let member = |machine| scene.cluster.machine(machine).member().expect("no member stops in a service run");
        grant(scene, &connection, id, 3).await;
        if transfers {
            hold_up().await;
            _ = member(leader).move_leader(member(follower).id(), None).await;
        } else {
            wait(2950).await;
            hold_up().await;
            wait(550).await;
            hold_up().await;
        }
        _ = scene.client(&connection).lease_revoke(pb::LeaseRevokeRequest { id }).await;
        let is_granted = grant(scene, &connection, id, 600).await;
        wait(6000).await;
        if is_granted && !member(prompt).view().lease_exists(LeaseId(id)) {
            scene.violate(LEASE_TIMES, "a lease of 600 s has ended with an earlier lease of the same id".to_owned());
        }
    }
}
