//! Tests locks and elections on a real member: what happens to calls that wait when their client leaves or the server
//! drains.

use quorate_client::Connection;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_runtime::select;
use quorate_types::Error;
use tonic::Code;

use super::served::{ServedMember, WATCHERS, plain, with_member};

impl ServedMember {
    fn locks(&self) -> LockClient<Connection> {
        LockClient::with_origin(self.connection.clone(), self.connection.origin())
    }

    fn elections(&self) -> ElectionClient<Connection> {
        ElectionClient::with_origin(self.connection.clone(), self.connection.origin())
    }

    async fn grant(&self, id: i64) {
        let mut leases = LeaseClient::with_origin(self.connection.clone(), self.connection.origin());
        leases.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
    }
}

fn ask(lease: i64) -> LockRequest {
    LockRequest { name: "door".into(), lease }
}

#[test]
fn a_client_that_leaves_while_it_waits_for_a_lock_leaves_no_key() {
    with_member(plain, 2, async |served| {
        served.grant(1).await;
        served.grant(2).await;
        let owned = served.locks().lock(ask(1)).await.unwrap().into_inner();
        assert_eq!(owned.key, "door/1");
        let other = Connection::connect(&served.rt, served.address.clone()).await.unwrap();
        let mut locks = LockClient::with_origin(other.clone(), other.origin());
        select! {
            biased;
            response = locks.lock(ask(2)) => panic!("the lock is taken, and yet: {response:?}"),
            // The call watches the key before its own.
            () = served.until("a call that waits", async || served.metric(WATCHERS) == 1.0) => {}
        }
        drop((locks, other));
        served.expect_queued("door", 1).await;
    });
}

#[test]
fn a_server_that_drains_ends_calls_that_wait_for_a_lock_or_a_leader() {
    with_member(plain, 2, async |served| {
        served.grant(1).await;
        served.grant(2).await;
        served.locks().lock(ask(1)).await.unwrap();
        let mut leaders = served.elections().observe(LeaderRequest { name: "post".into() }).await.unwrap().into_inner();
        let campaign = CampaignRequest { name: "post".into(), lease: 1, value: "a".into() };
        served.elections().campaign(campaign).await.unwrap();
        leaders.message().await.unwrap().expect("the election has a leader");

        let (mut locks, drain) = (served.locks(), async {
            served.expect_queued("door", 2).await;
            served.service.drain();
        });
        let (waited, ()) = quorate_runtime::join!(locks.lock(ask(2)), drain);
        let status = waited.expect_err("it does not own the lock");
        assert_eq!((status.code(), status.message()), (Code::Unavailable, Error::Stopped.message()));
        let status = leaders.message().await.expect_err("the stream ends");
        assert_eq!((status.code(), status.message()), (Code::Unavailable, Error::Stopped.message()));
        served.expect_queued("door", 1).await;
    });
}

#[test]
fn a_candidate_has_left_the_queue_when_a_server_that_drains_responds() {
    with_member(plain, 2, async |served| {
        served.grant(1).await;
        served.grant(2).await;
        let campaign = |lease| CampaignRequest { name: "post".into(), lease, value: "a".into() };
        served.elections().campaign(campaign(1)).await.unwrap();
        let (mut elections, drain) = (served.elections(), async {
            served.expect_queued("post", 2).await;
            served.service.drain();
        });
        let (waited, ()) = quorate_runtime::join!(elections.campaign(campaign(2)), drain);
        let queue = RangeRequest { key: "post/".into(), range_end: "post0".into(), ..Default::default() };
        assert_eq!(served.member.view().range(&queue).unwrap().count, 1);
        assert_eq!(waited.expect_err("it does not lead").code(), Code::Unavailable);
    });
}
