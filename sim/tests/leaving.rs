//! A leader that must leave waits until another member can take over, and is asked to stop meanwhile.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::Connection;
use quorate_member::{Member, MemberConfig};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{MemberRemoveRequest, PutRequest};
use quorate_runtime::Rt;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, MemberMachine, client_runtime};
use quorate_sim_world::disk::Death;
use quorate_sim_world::{World, clock, in_world};

/// Waits up to ten simulated seconds until `is_true`. Returns false if that does not happen.
async fn comes(mut is_true: impl FnMut() -> bool) -> bool {
    for _ in 0..2000 {
        if is_true() {
            return true;
        }
        clock::sleep(Duration::from_millis(5)).await;
    }
    false
}

fn started(machine: &MemberMachine) -> Member {
    machine.member().expect("it runs")
}

fn leads(machine: &MemberMachine) -> bool {
    machine.member().is_some_and(|member| member.raft_status().leader == Some(member.id()))
}

async fn connect(rt: &Rt, machine: &MemberMachine) -> Connection {
    Connection::connect(rt, machine.client_address()).await.expect("it listens")
}

/// Several events must meet, and at least one of the seeds does it.
#[test]
fn a_leader_that_waits_to_leave_stops_when_asked() {
    assert!((1..=40).any(|seed| in_world(seed, stop_while_waiting)), "no leader ever waited to leave");
}

/// A cluster of three: its leader first, then the others.
async fn bootstrapped(world: &Arc<World>) -> (Arc<Cluster>, [Arc<MemberMachine>; 3]) {
    let settings = MemberConfig { heartbeat_ms: 100, election_ms: 1000, strict_reconfig_check: false, ..defaults() };
    let cluster = Cluster::new(
        world,
        3,
        0,
        &Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings },
    );
    for machine in &cluster.machines {
        cluster.start(machine);
    }
    assert!(comes(|| cluster.machines.iter().any(|machine| leads(machine))).await);
    clock::sleep(Duration::from_secs(2)).await;
    let mut machines = cluster.machines.clone();
    machines.sort_by_key(|machine| !leads(machine));
    let machines = machines.try_into().unwrap_or_else(|_| panic!("there are three"));
    (cluster, machines)
}

/// Two of three voters remain. One of them has committed its own removal, which both have in their logs. It leads, and
/// still gets puts that the other lacks. Returns false if this seed does not lead to that state.
async fn stop_while_waiting(world: Arc<World>) -> bool {
    let (cluster, machines) = bootstrapped(&world).await;
    let [old_leader, leaver, stayer] = &machines;

    // The removal reaches the log of the leaving member, but its response reaches no other member.
    let rt = client_runtime(&world, 0);
    let (client, id) = (connect(&rt, old_leader).await, started(leaver).id().0);
    for (from, to) in [(old_leader, stayer), (stayer, old_leader), (leaver, old_leader)] {
        world.net.cut(from.machine, to.machine);
    }
    let asking = world.new_node("operator").spawn(async move {
        let mut members = ClusterClient::with_origin(client.clone(), client.origin());
        drop(members.member_remove(MemberRemoveRequest { id }).await);
    });
    clock::sleep(Duration::from_millis(300)).await;
    cluster.kill(old_leader, Death::Kill);
    asking.await.unwrap();
    world.net.heal_all();
    world.net.tune(|knobs| knobs.latency.base_ns = 100_000_000);

    if !comes(|| leads(leaver)).await {
        return false;
    }
    let connection = connect(&rt, leaver).await;
    let writers = world.new_node("writers");
    let each_writer = writers.clone();
    writers.spawn(async move {
        loop {
            let mut kv = KvClient::with_origin(connection.clone(), connection.origin());
            each_writer.spawn(async move {
                let request = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
                drop(kv.put(request).await);
            });
            clock::sleep(Duration::from_millis(10)).await;
        }
    });
    let waits_to_leave = || {
        let status = started(leaver).raft_status();
        status.applied < status.committed
    };
    if !comes(|| waits_to_leave() && started(leaver).view().members().len() == 3).await {
        return false;
    }
    clock::sleep(Duration::from_millis(20)).await;
    if !(waits_to_leave() && leads(leaver)) {
        return false;
    }
    assert!(cluster.stop(leaver).await);
    assert_eq!(cluster.complaints(), Vec::<String>::new());
    drop(cluster);
    world.shut_down().await;
    true
}
