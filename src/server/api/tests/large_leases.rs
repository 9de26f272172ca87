//! Tests that calls about leases with many keys let the other tasks of Raft's reactor run, such as heartbeats.

use futures_util::future::join_all;
use quorate_api::ApiOptions;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest};
use quorate_runtime::{Rt, select, spawn};
use quorate_store::{AuthInfo, KeyAccess};
use quorate_types::{Error, LeaseId};

use super::auth::{cheap, enable};
use super::served::{ServedMember, with_member};

/// Grants the leases 1 to `leases`, and puts `keys` keys. They take the leases in turn.
async fn fill(served: &ServedMember, leases: i64, keys: i64) {
    let grant =
        |id| InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl: 600 }), ..Default::default() };
    for ids in Vec::from_iter(1..=leases).chunks(250) {
        let grants = join_all(ids.iter().map(|id| served.member.propose(Box::new(grant(*id))))).await;
        assert_eq!(grants.into_iter().find_map(Result::err), None);
    }
    let put = |number: &i64| {
        let put = PutRequest { key: format!("b{number:07}").into(), lease: 1 + number % leases, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    for numbers in Vec::from_iter(0..keys).chunks(500) {
        let txn = TxnRequest { success: numbers.iter().map(put).collect(), ..Default::default() };
        served.member.propose(Box::new(InternalRaftRequest { txn: Some(txn), ..Default::default() })).await.unwrap();
    }
}

/// The result of `work`, and how many turns another task of the only reactor has got meanwhile.
async fn with_turns<T: Send + 'static>(rt: &Rt, work: impl Future<Output = T> + Send + 'static) -> (T, usize) {
    // The test's own future is no task, and gets fewer turns than one.
    let counting = async move {
        let (mut work, mut turns) = (Box::pin(work), 0);
        loop {
            select! {
                biased;
                result = &mut work => return (result, turns),
                () = spawn::yield_once() => turns += 1,
            }
        }
    };
    spawn::spawn_with_result(&**rt, counting).await.unwrap()
}

fn unsynced(config: &mut MemberConfig, options: &mut ApiOptions) {
    cheap(config, options);
    config.unsafe_no_fsync = true;
    // This lengthens the request timeout, for a busy machine.
    config.election_ms = 20_000;
}

#[test]
fn other_tasks_run_while_the_keys_of_a_lease_are_listed() {
    with_member(unsynced, 1, async |served| {
        fill(served, 1, 10_000).await;
        let member = served.member.clone();
        let listing = async move { member.lease_time_to_live(LeaseId(1), true).await };
        let (left, turns) = with_turns(&served.rt, listing).await;
        let wanted = (0..10_000).map(|number| format!("b{number:07}"));
        assert!(left.unwrap().keys.into_iter().eq(wanted));
        assert!(turns >= 10, "{turns} turns");
    });
}

#[test]
fn other_tasks_run_while_the_rights_to_all_leases_are_checked() {
    with_member(unsynced, 1, async |served| {
        fill(served, 4000, 4000).await;
        let root = enable(served).await;
        let alice = AuthInfo { username: "alice".to_owned(), revision: served.member.auth().revision() };
        let check = || {
            let (member, alice) = (served.member.clone(), alice.clone());
            async move { member.check_lease_keys(alice, KeyAccess::Read, None).await }
        };
        let (verdict, turns) = with_turns(&served.rt, check()).await;
        assert_eq!(verdict, Ok(()));
        assert!(turns >= 4, "{turns} turns");
        root.put("d", 4000).await.unwrap();
        assert_eq!(check().await, Err(Error::PermissionDenied));
    });
}
