//! A disk that does not respond for minutes. Its member's callers get an error in time.

use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate_client::Connection;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_runtime::clock::timeout;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, client_runtime};
use quorate_sim_world::{clock, in_world};

/// After so many bytes the member stops applying entries, until its disk has taken the rows.
const PENDING_BYTES_MAX: usize = 64 << 10;

#[test]
fn writes_that_wait_for_a_stalled_disk_time_out() {
    in_world(1, |world| async move {
        let settings = MemberConfig { pending_bytes_max: PENDING_BYTES_MAX, ..defaults() };
        let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
        let cluster = Cluster::new(&world, 3, 0, &limits);
        for machine in &cluster.machines {
            cluster.start(machine);
        }
        let stalled = &cluster.machines[0];
        let rt = client_runtime(&world, 0);
        let connection = loop {
            match Connection::connect(&rt, stalled.client_address()).await {
                Ok(connection) => break connection,
                Err(_starting) => clock::sleep(Duration::from_millis(100)).await,
            }
        };
        let kv = KvClient::with_origin(connection.clone(), connection.origin());
        let put = |number: usize| {
            let request = PutRequest {
                key: number.to_string().into(),
                value: vec![b'x'; PENDING_BYTES_MAX].into(),
                ..Default::default()
            };
            let mut kv = kv.clone();
            let rt = &rt;
            async move { timeout(&**rt, Duration::from_secs(10), kv.put(request)).await.expect("a response in time") }
        };
        put(0).await.unwrap();

        // Raft commits these together. The disk stalls when the first of them are applied, and the others have to wait.
        let stall = async {
            while stalled.member().unwrap().view().revision().0 < 3 {
                clock::sleep(Duration::from_micros(10)).await;
            }
            stalled.disk.tune(|knobs| knobs.slowness_percent = 100_000_000);
        };
        let (responses, ()) = join(join_all((1..50).map(put)), stall).await;
        let refused: Vec<_> = responses.into_iter().filter_map(Result::err).collect();
        assert!(refused.len() > 20, "{} writes had to wait", refused.len());
        for refused in refused {
            assert_eq!(refused.message(), "etcdserver: request timed out");
        }
        drop((kv, connection, cluster));
        world.shut_down().await;
    });
}
