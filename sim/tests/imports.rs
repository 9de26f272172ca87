//! An import reports what a client changes between its plan and its writes.

use std::io::Cursor;
use std::time::Duration;

use quorate_client::Connection;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use quorate_runtime::Rt;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, client_runtime};
use quorate_sim_world::clock::sleep;
use quorate_sim_world::in_world;
use quorate_undelete::{ExportFile, ExportHead, Import, Imported, KeyRange, Live, Rules, Server, export};
use tonic::{Response, Status};

struct OneMember(Rt, Connection);

impl Server for OneMember {
    fn rt(&self) -> &Rt {
        &self.0
    }

    async fn call<T>(&self, call: impl AsyncFn(Connection) -> Result<Response<T>, Status>) -> Result<T, Status> {
        call(self.1.clone()).await.map(Response::into_inner)
    }

    fn reconnect(&self) {}
}

#[test]
fn a_deleted_key_has_not_expired_with_a_lease_that_was_never_granted() {
    in_world(1, |world| async move {
        let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings: defaults() };
        let (cluster, rt) = (Cluster::new(&world, 1, 0, &limits), client_runtime(&world, 0));
        cluster.start(&cluster.machines[0]);
        sleep(Duration::from_secs(10)).await;
        let link = Connection::connect(&rt, cluster.machines[0].client_address()).await.unwrap();
        let mut leases = LeaseClient::with_origin(link.clone(), link.origin());
        leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 1000 }).await.unwrap();
        let mut kv = KvClient::with_origin(link.clone(), link.origin());
        for (key, lease) in [("a/k", 1), ("b/k", 0)] {
            kv.put(PutRequest { key: key.into(), value: key.into(), lease, ..Default::default() }).await.unwrap();
        }
        let keys = |name: &str| KeyRange { key: format!("{name}/").into(), end: format!("{name}0").into() };
        let (live, from, to, mut bytes) = (Live(OneMember(rt.clone(), link)), keys("a"), keys("b"), Vec::new());
        let head = ExportHead { prefix: from.key.clone(), revision: 3, cluster_id: 0 };
        Box::pin(export(&rt, &live, &from, &head, &mut bytes, &())).await.unwrap();
        let file = ExportFile::open(Cursor::new(bytes), "the export").unwrap();
        let import = Import::new(&file, &live, &to, Rules { overwrites: true, ..Rules::default() }, &()).await.unwrap();
        let plan = Box::pin(import.plan(&|_, _| {})).await.unwrap();

        kv.delete_range(DeleteRangeRequest { key: "b/k".into(), ..Default::default() }).await.unwrap();
        let left = Box::pin(import.carry_out(&plan, &Imported::default())).await.unwrap();
        assert_eq!((left.missing.count, left.lease_ended), (1, 0));
        world.shut_down().await;
    });
}
