//! Sends clients to another member while this one is cut off or far behind.
//!
//! etcd's Go client uses its members in turn, and keeps using one that answers pings. But it repeats any call, also a write,
//! at the next member if it gets [`NOT_SENT`]. Other clients have no such rule, so their calls wait as in etcd.
//!
//! A call that waits for commits has no timeout, and its client would take the silence for "nothing has changed". So a
//! stale member ends these calls for all clients.

use std::time::Duration;

use http::HeaderMap;
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, TxnRequest, request_op};
use quorate_runtime::bug;
use quorate_serve::Method;
use tonic::Status;

use crate::calls::admission::CLIENT_API_VERSION;
use crate::state::Api;

/// The text by which etcd's Go client knows that a call has had no effect (`client/v3/retry.go`).
const NOT_SENT: &str = "there is no connection available";

/// The text with which a stale member ends a call that waits for commits.
pub const STALE: &str = "etcdserver: this member is out of touch with its cluster; use another one";

/// The wait before a refusal. The client tries a hundred times, so one that knows no other member waits longer than the
/// request timeout, and is served if this member recovers.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns the refusal if the client should make the call at another member. `request` is the encoded request.
pub async fn refusal(api: &Api, method: Method, headers: &HeaderMap, request: &[u8]) -> Option<Status> {
    if !headers.contains_key(CLIENT_API_VERSION) || !needs_quorum(method, request) {
        return None;
    }
    api.rt.sleep(PAUSE).await;
    api.member.is_out_of_touch().then(|| Status::unavailable(NOT_SENT))
}

/// Completes with the refusal of a gRPC call that waits for this member to become ready, once it is better made elsewhere.
pub async fn when_held_in_vain(api: &Api, method: Option<Method>, is_of_go: bool) -> Status {
    match method.filter(|_| !bug!("calls-held-at-a-cut-off-member")) {
        Some(Method::Watch | Method::LeaseKeepAlive | Method::Observe) => when_stale(api).await,
        Some(method) if is_of_go && (method == Method::Txn || needs_quorum(method, &[])) => loop {
            api.rt.sleep(PAUSE).await;
            if api.member.is_out_of_touch() {
                return Status::unavailable(NOT_SENT);
            }
        },
        _ => std::future::pending().await,
    }
}

/// Completes with the error for a call that waits for commits, once this member cannot deliver them.
pub async fn when_stale(api: &Api) -> Status {
    if bug!("streams-stay-at-a-stale-member") {
        std::future::pending::<()>().await;
    }
    api.member.until_stale().await;
    Status::unavailable(STALE)
}

/// Completes with the error for a stream of renewals, once this member is stale and cannot pass them on. A member that
/// only applies late still can, and its client may know no other one.
pub async fn when_renewals_fail(api: &Api) -> Status {
    loop {
        let status = when_stale(api).await;
        let has_leader = api.member.raft_status().leader.is_some() && api.member.stepped_aside().is_none();
        if !has_leader || bug!("renewals-end-at-a-lagging-follower") {
            return status;
        }
        api.rt.sleep(PAUSE).await;
    }
}

/// True for the calls of applications that need a quorum. An operator's calls mean this very member.
fn needs_quorum(method: Method, request: &[u8]) -> bool {
    match method {
        Method::Range => RangeRequest::decode(request).is_ok_and(|range| !range.serializable),
        Method::Txn => TxnRequest::decode(request).is_ok_and(|txn| {
            let mut operations = txn.success.iter().chain(&txn.failure).map(|operation| &operation.request);
            !operations.all(|of| matches!(of, Some(request_op::Request::RequestRange(range)) if range.serializable))
        }),
        Method::Put | Method::DeleteRange | Method::LeaseGrant | Method::LeaseRevoke | Method::LeaseTimeToLive => true,
        Method::Lock | Method::Unlock | Method::Authenticate => true,
        Method::Campaign | Method::Proclaim | Method::Leader | Method::Resign => true,
        _ => false,
    }
}
