//! Initial members find each other at a discovery server that dies and comes back.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::Connection;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_runtime::Rt;
use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_sim::cluster::discovery::DiscoveryMachine;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, client_runtime};
use quorate_sim_world::disk::Death;
use quorate_sim_world::{World, clock, in_world};

const SEEDS: u64 = 20;

/// Asks the server for a token until it responds, and returns its URL.
async fn new_token(rt: &Rt, size: usize) -> String {
    let address = DiscoveryMachine::url().strip_prefix("http://").unwrap().parse().unwrap();
    loop {
        if let Ok(mut stream) = rt.connect(quorate_runtime::net::Address::Tcp(address)).await {
            let request = format!("GET /new?size={size} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            let mut response = String::new();
            if stream.write_all(request.as_bytes()).await.is_ok() && stream.read_to_string(&mut response).await.is_ok()
            {
                return response.rsplit("\r\n\r\n").next().unwrap().to_owned();
            }
        }
        clock::sleep(Duration::from_millis(100)).await;
    }
}

async fn bootstrap_together(world: Arc<World>) {
    let mut rng = world.rng("discovery test");
    let discovery = DiscoveryMachine::new(&world);
    discovery.start();
    let rt = client_runtime(&world, 0);
    let url = new_token(&rt, 3).await;

    let settings = MemberConfig { heartbeat_ms: 100, election_ms: 1000, ..defaults() };
    let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
    let cluster = Cluster::new(&world, 3, 0, &limits);
    cluster.discover_at(url);
    for machine in &cluster.machines {
        cluster.start(machine);
        // Often the server dies between two steps of a registration.
        clock::sleep(Duration::from_micros(rng.between(0, 100_000))).await;
        discovery.end(if rng.percent(50) { Death::PowerFailure } else { Death::Kill });
        clock::sleep(Duration::from_millis(rng.between(0, 5_000))).await;
        discovery.start();
    }
    // A member waits at most four minutes between two attempts.
    for _ in 0..6000 {
        if cluster.machines.iter().all(|machine| machine.server().is_some()) {
            break;
        }
        clock::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(cluster.complaints(), Vec::<String>::new());
    for machine in &cluster.machines {
        let member = machine.member().unwrap_or_else(|| panic!("{} has not found the others", machine.name));
        assert_eq!(member.view().members().len(), 3);
    }
    let connection = Connection::connect(&rt, cluster.machines[0].client_address()).await.expect("it listens");
    let request = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    KvClient::with_origin(connection.clone(), connection.origin()).put(request).await.expect("the cluster serves");
    drop(cluster);
    world.shut_down().await;
}

#[test]
fn three_members_find_each_other_while_the_discovery_server_dies() {
    for seed in 1..=crate::share_of(SEEDS) {
        in_world(seed, bootstrap_together);
    }
}
