//! Tests that clients of the gRPC proxy share the renewals of a lease.

use futures_util::future::join_all;
use quorate_client::KeepAliveStream;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};

use super::served::{options, with_proxy};

/// The member's metric that counts renewals.
const RENEWED: &str = "etcd_debugging_lease_renewed_total";

#[test]
fn clients_share_the_renewals_of_a_lease() {
    with_proxy(options(), 1, async |served, _| {
        let mut leases = LeaseClient::with_origin(served.connection.clone(), served.connection.origin());
        for (id, ttl) in [(1, 60), (2, 5)] {
            leases.lease_grant(LeaseGrantRequest { ttl, id }).await.unwrap();
        }
        let renew = async |id: i64| {
            let mut stream = KeepAliveStream::with_lease(&served.connection, id).await.unwrap();
            stream.next().await.unwrap().unwrap().ttl
        };
        let ttls = join_all((0..100).map(|_| renew(1))).await;
        assert!(ttls.iter().all(|ttl| [59, 60].contains(ttl)), "{ttls:?}");
        let renewals = served.metric(RENEWED);
        assert!((1.0..10.0).contains(&renewals), "{renewals} renewals");
        for _ in 0..3 {
            assert_eq!(renew(2).await, 5, "responses with short TTLs are not used again");
        }
        leases.lease_revoke(LeaseRevokeRequest { id: 1 }).await.unwrap();
        assert_eq!(renew(1).await, 0);
    });
}
