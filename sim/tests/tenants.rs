//! A tenant whose history fills its quota pays for that itself.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::Connection;
use quorate_member::{MemberConfig, PrefixRules, PrefixRulesSource};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, client_runtime};
use quorate_sim_world::clock::{now, sleep};
use quorate_sim_world::in_world;
use quorate_types::AutoCompaction;

#[derive(Debug)]
struct Tenants;

impl PrefixRulesSource for Tenants {
    fn first(&self) -> PrefixRules {
        self.read().unwrap()
    }

    fn read(&self) -> Result<PrefixRules, String> {
        PrefixRules::parse("/t/* bytes=100kB")
    }
}

#[test]
fn a_full_tenant_is_refused_at_once_until_the_history_of_the_others_is_old() {
    let hour = Duration::from_secs(3600);
    for (auto_compaction, kept) in [(None, hour / 12), (Some(AutoCompaction::Periodic(hour / 6)), hour / 6)] {
        in_world(1, move |world| async move {
            let prefix_rules = Some(Arc::new(Tenants) as _);
            let settings = MemberConfig { prefix_rules, auto_compaction, compacts_when_full: true, ..defaults() };
            let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
            let cluster = Cluster::new(&world, 1, 0, &limits);
            let machine = &cluster.machines[0];
            cluster.start(machine);
            sleep(Duration::from_secs(10)).await;
            let connection = Connection::connect(&client_runtime(&world, 0), machine.client_address()).await.unwrap();
            let mut kv = KvClient::with_origin(connection.clone(), connection.origin());
            let mut put = async |key: &'static str| {
                let request = PutRequest { key: key.into(), value: vec![1; 9_000].into(), ..PutRequest::default() };
                kv.put(request).await.map(|response| response.into_inner().header.unwrap().revision)
            };
            let (began_at, of_neighbour) = (now(), put("/t/quiet/k").await.unwrap());
            for _ in 0..11 {
                put("/t/busy/k").await.unwrap();
            }
            while now() < began_at.plus(kept - Duration::from_secs(15)) {
                let deadline = now().plus(Duration::from_secs(1));
                assert_eq!(put("/t/busy/k").await.unwrap_err().code(), tonic::Code::ResourceExhausted);
                assert!(now() < deadline && machine.member().unwrap().view().compact_revision().0 < of_neighbour);
                sleep(Duration::from_secs(10)).await;
            }
            sleep(Duration::from_secs(15) + kept / 10).await;
            put("/t/busy/k").await.unwrap();
            world.shut_down().await;
        });
    }
}
