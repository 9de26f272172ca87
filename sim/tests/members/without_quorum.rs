//! A member that restarts without a quorum answers operators, and lets all other calls wait until it is ready.

use std::time::Duration;

use futures_util::future::join;
use quorate_api::{ApiOptions, PeerPort, ServerOptions, serve, serve_member};
use quorate_client::Connection;
use quorate_member::{Member, MemberConfig};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{InternalRaftRequest, MemberListRequest, PutRequest, RangeRequest, StatusRequest};
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::sync::watch;
use quorate_sim::run::in_world;
use quorate_sim::world::cluster::client_runtime;
use quorate_types::Error;
use tonic::Request;

use super::founders::{any_port, founders};

const SOON: Duration = Duration::from_secs(20);

/// A member with its servers, as the program starts them.
struct Running {
    member: Member,
    clients: Address,
    shutdown: watch::Sender<bool>,
}

impl Running {
    async fn start((rt, peers, config): &(Rt, Address, MemberConfig)) -> Self {
        let (shutdown, asked) = watch::channel(false);
        let peer_listener = rt.listen(peers.clone(), ListenOptions::default()).await.unwrap();
        let listener = rt.listen(any_port(), ListenOptions::default()).await.unwrap();
        let member = Member::start(rt.clone(), config.clone()).await.unwrap();
        let api = quorate_api::service(rt.clone(), member.clone(), ApiOptions::default());
        rt.spawn(Box::pin(serve(rt.clone(), peer_listener, PeerPort::new(api.clone(), member.clone()), asked.clone())));
        let (clients, own, clock) = (listener.local_address(), member.clone(), rt.clone());
        rt.spawn(Box::pin(async move {
            own.ready_or_without_quorum().await;
            serve_member(clock, listener, api.holding_until_ready(), asked, ServerOptions::default()).await;
        }));
        Self { member, clients, shutdown }
    }

    async fn stop(self) {
        self.shutdown.send_replace(true);
        self.member.stop();
        self.member.stopped().await;
    }
}

#[test]
fn a_member_that_restarts_alone_tells_its_status_and_holds_other_calls() {
    for seed in 0..3 {
        in_world(seed, |world| async move {
            let machines = founders(&world, 3, Duration::from_millis(200), |_| {}).await;
            let machines: Vec<_> =
                machines.into_iter().map(|it| (it.rt, it.listener.local_address(), it.config)).collect();
            let rt = client_runtime(&world, 0);
            let [one, two] =
                [Box::pin(Running::start(&machines[0])).await, Box::pin(Running::start(&machines[1])).await];
            timeout(&*rt, SOON, one.member.ready()).await.expect("two of three are a quorum");
            let put = Some(PutRequest { key: "a".into(), ..PutRequest::default() });
            one.member.propose(InternalRaftRequest { put, ..InternalRaftRequest::default() }).await.unwrap();
            join(one.stop(), two.stop()).await;
            rt.sleep(SOON).await;

            let one = Box::pin(Running::start(&machines[0])).await;
            let connection = Connection::connect(&rt, one.clients.clone()).await.unwrap();
            let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
            let status = timeout(&*rt, Duration::from_secs(1), maintenance.status(StatusRequest {})).await;
            let status = status.expect("an answer after two election timeouts").unwrap().into_inner();
            assert_eq!((status.leader, status.header.unwrap().revision), (0, 2));
            assert_eq!(status.errors, [Error::NoLeader.message()]);
            let mut cluster = ClusterClient::with_origin(connection.clone(), connection.origin());
            assert_eq!(cluster.member_list(MemberListRequest::default()).await.unwrap().into_inner().members.len(), 3);

            let mut kv = KvClient::with_origin(connection.clone(), connection.origin());
            let local = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
            let mut impatient = Request::new(local.clone());
            impatient.metadata_mut().insert("hasleader", "true".parse().unwrap());
            assert_eq!(kv.range(impatient).await.unwrap_err().message(), Error::NoLeader.message());
            // Even a read of its own state waits, for longer than a request's time limit.
            let mut held = Box::pin(kv.range(local));
            assert!(timeout(&*rt, SOON, &mut held).await.is_err() && !one.member.is_ready());
            let two = Box::pin(Running::start(&machines[1])).await;
            let led = async { while maintenance.status(StatusRequest {}).await.unwrap().into_inner().leader == 0 {} };
            timeout(&*rt, SOON, led).await.expect("an election");
            assert!(one.member.is_ready(), "its status has named a leader before it had caught up");
            assert_eq!(timeout(&*rt, SOON, held).await.expect("the quorum is back").unwrap().into_inner().count, 1);
            join(one.stop(), two.stop()).await;
            world.shut_down().await;
        });
    }
}
