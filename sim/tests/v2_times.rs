//! The time to live of a v2 key that is written at a member which is behind, and does not know it.

use std::time::Duration;

use quorate_proto::etcdserverpb::Request;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, MemberMachine};
use quorate_sim_world::clock::sleep;
use quorate_sim_world::in_world;

async fn put(machine: &MemberMachine, path: &str, ttl_secs: i64) {
    let expiration = machine.server().unwrap().rt.wall_now().unix_nanos().cast_signed() + ttl_secs * 1_000_000_000;
    let request = Request { method: "PUT".into(), path: path.into(), expiration, ..Request::default() };
    machine.member().unwrap().v2_do(request).await.unwrap();
}

/// True if a key of 2 s exists after 4 s. Its member was paused while the cluster's time stood still for 3 s.
fn outlives_its_time(pauses_the_leader: bool) -> bool {
    in_world(1, move |world| async move {
        let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings: defaults() };
        let cluster = Cluster::new(&world, 3, 0, &limits);
        cluster.machines.iter().for_each(|machine| _ = cluster.start(machine));
        sleep(Duration::from_secs(5)).await;
        let leader = cluster.leader().unwrap();
        let paused = if pauses_the_leader { leader } else { leader % 3 + 1 };
        let (paused, other) = (cluster.machine(paused), cluster.machine(paused % 3 + 1));
        put(paused, "/1/first", 1).await;
        sleep(Duration::from_millis(700)).await;
        // After 5 s its peers would close their connections.
        cluster.pause(paused);
        sleep(Duration::from_secs(4)).await;
        put(other, "/1/restarts-the-time", 100).await;
        cluster.resume(paused);
        put(paused, "/1/key", 2).await;
        let exists = || other.member().unwrap().v2_get("/1/key", false, false).is_ok();
        sleep(Duration::from_secs(1)).await;
        assert!(exists());
        sleep(Duration::from_secs(3)).await;
        let outlives = exists();
        world.shut_down().await;
        outlives
    })
}

#[test]
fn a_member_catches_up_before_it_times_a_key() {
    assert!(!outlives_its_time(false), "at a follower");
    assert!(!outlives_its_time(true), "at a deposed leader");
}
