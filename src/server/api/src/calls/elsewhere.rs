//! Sends clients to another member while this one is cut off or far behind.
//!
//! etcd's Go client uses its members in turn, and keeps using one that responds to pings. But it repeats any call, also a
//! write, at the next member if it gets [`NOT_SENT`]. Other clients have no such rule, so their calls wait as in etcd.
//!
//! A call that waits for commits has no timeout, and its client takes silence for "nothing has changed". But many clients
//! never repeat such a call. So it ends, or is refused, only while a peer proves that the cluster goes on without this
//! member ([`quorate_member::Member::ends_streams`]). The client then also gets GOAWAY, or behind a load balancer it would
//! come back on the same connection.

use std::time::Duration;

use http::{HeaderMap, Response};
use prost::Message as _;
use quorate_http_server::grpc::respond;
use quorate_http_server::{GoAway, Method, Unprocessed};
use quorate_proto::etcdserverpb::{RangeRequest, TxnRequest, request_op};
use quorate_runtime::bug;
use quorate_runtime::clock::MonoTime;
use tonic::Status;

use crate::body::ApiBody;
use crate::calls::admission::CLIENT_API_VERSION;
use crate::state::Api;

/// The text by which etcd's Go client knows that a call has had no effect (`client/v3/retry.go`).
const NOT_SENT: &str = "there is no connection available";

/// The text with which a member ends a call that waits for commits, because its cluster goes on without it.
pub const STALE: &str = "etcdserver: this member is out of touch with its cluster; use another one";

/// The wait before a refusal. The Go client tries a hundred times, so one that knows no other member waits longer than the
/// request timeout, and is served if this member recovers. It repeats a stream without a pause of its own.
const PAUSE: Duration = Duration::from_millis(100);

/// The connection on which a call has come.
#[derive(Clone)]
pub struct ClientConnection {
    pub go_away: GoAway,
    pub opened_at: MonoTime,
}

/// True for etcd's Go client. It resumes its watches and renewals by itself.
pub fn is_of_go(headers: &HeaderMap) -> bool {
    headers.contains_key(CLIENT_API_VERSION)
}

/// False if [`refusal`] would find none.
pub fn may_refuse(api: &Api) -> bool {
    api.member.is_out_of_touch() || api.member.is_bypassed()
}

/// True if this member has been out of touch for the request timeout, so that a read would most probably wait in vain.
pub fn is_long_out_of_touch(api: &Api) -> bool {
    // Health and age are measured at ticks, so a member that has just become ready may have neither yet.
    let is_long =
        api.member.read_age().map_or(!api.member.is_ready(), |age| age > api.member.config().request_timeout());
    api.member.is_out_of_touch() && is_long
}

/// Returns the refusal if the client should make a new call at another member. `request` is the encoded request.
pub async fn refusal(api: &Api, method: Method, headers: &HeaderMap, request: &[u8]) -> Option<Status> {
    let (member, is_of_go) = (&api.member, is_of_go(headers));
    let is_repeated = is_of_go && needs_quorum(method, request);
    if is_repeated && method == Method::RangeStream {
        return refusal_of_a_streamed_list(api).await;
    }
    let reason = || match method {
        Method::Watch => ends_streams(api, is_of_go).then_some(STALE),
        Method::LeaseKeepAlive if passes_renewals_on(api) => None,
        Method::LeaseKeepAlive if is_of_go => member.is_out_of_touch().then_some(NOT_SENT),
        _ if is_repeated && member.is_out_of_touch() => Some(NOT_SENT),
        Method::LeaseKeepAlive | Method::Observe | Method::Lock | Method::Campaign => {
            ends_streams(api, false).then_some(STALE)
        }
        _ => None,
    };
    reason()?;
    api.rt.sleep(PAUSE).await;
    reason().map(|text| send_on(api, text))
}

/// The Go client does not repeat RangeStream, and gRPC does so only once ([`refuse`]). So the call waits for this member
/// to recover as long as that is likely, because its client may know no other one.
async fn refusal_of_a_streamed_list(api: &Api) -> Option<Status> {
    while api.member.is_out_of_touch() {
        api.rt.sleep(PAUSE).await;
        if is_long_out_of_touch(api) || api.member.is_bypassed() {
            // GOAWAY comes first, and also on a young connection, so that the one repetition cannot pick it.
            api.connection.iter().filter(|_| api.member.is_bypassed()).for_each(|connection| connection.go_away.send());
            api.rt.yield_now().await;
            return Some(Status::unavailable(NOT_SENT));
        }
    }
    None
}

/// The response for a call that was not admitted.
pub fn refuse(method: Option<Method>, status: Status) -> Response<ApiBody> {
    let is_repeated_by_grpc = method == Some(Method::RangeStream) && status.message() == NOT_SENT;
    let mut response = respond::refuse(status);
    if is_repeated_by_grpc {
        response.extensions_mut().insert(Unprocessed);
    }
    response
}

/// Completes with the refusal of a gRPC call that waits for this member to become ready, once it is better made elsewhere.
pub async fn when_held_in_vain(api: &Api, method: Option<Method>, is_of_go: bool) -> Status {
    match method {
        Some(Method::RangeStream) if is_of_go => {
            when_streams_end(api, true).await;
            send_on(api, NOT_SENT)
        }
        // The client has lost no stream, and would not have got this far with an etcd that is not ready.
        Some(method)
            if is_of_go
                && (matches!(method, Method::Txn | Method::Watch | Method::LeaseKeepAlive)
                    || needs_quorum(method, &[])) =>
        {
            loop {
                api.rt.sleep(PAUSE).await;
                if api.member.is_out_of_touch() {
                    return send_on(api, NOT_SENT);
                }
            }
        }
        Some(Method::Watch | Method::LeaseKeepAlive | Method::Observe) => {
            when_streams_end(api, false).await;
            turn_away(api).await
        }
        _ => std::future::pending().await,
    }
}

/// True while a call that waits for commits must end.
pub fn ends_streams(api: &Api, client_resumes: bool) -> bool {
    api.member.ends_streams(client_resumes) && !bug!("streams-stay-at-a-stale-member")
}

/// Completes once a call that waits for commits must end.
pub async fn when_streams_end(api: &Api, client_resumes: bool) {
    if bug!("streams-stay-at-a-stale-member") {
        std::future::pending::<()>().await;
    }
    api.member.until_streams_end(client_resumes).await;
}

/// Completes once a stream of watches must end. Watches that no peer could resume stay at a member that is only cut off:
/// there they get their events when the cut ends.
pub async fn when_watches_end(api: &Api, client_resumes: bool) {
    loop {
        when_streams_end(api, client_resumes).await;
        if ends_streams(api, false) || api.member.peers_have_next_revision() {
            return;
        }
        api.rt.sleep(api.member.config().election_timeout()).await;
    }
}

/// Completes with the error for a stream of renewals, once streams end and this member cannot pass renewals on.
pub async fn when_renewals_fail(api: &Api, client_resumes: bool) -> Status {
    loop {
        when_streams_end(api, client_resumes).await;
        if !passes_renewals_on(api) {
            return send_on(api, STALE);
        }
        api.rt.sleep(PAUSE).await;
    }
}

/// A member that only applies late still renews leases, and its client may know no other one.
fn passes_renewals_on(api: &Api) -> bool {
    api.member.raft_status().leader.is_some() && api.member.stepped_aside().is_none()
}

/// Waits before a refusal, and returns its error.
pub async fn turn_away(api: &Api) -> Status {
    api.rt.sleep(PAUSE).await;
    send_on(api, STALE)
}

/// Returns the error with `text`, and sends GOAWAY if a peer proves that another member is better. Without that proof a
/// load balancer may have no member left for a new connection.
pub fn send_on(api: &Api, text: &'static str) -> Status {
    // A client that knows only this member connects again at once, so each connection may stay for a while.
    let is_old = |it: &&ClientConnection| api.rt.mono_now() - it.opened_at >= api.member.config().election_timeout();
    if let Some(connection) = api.connection.as_ref().filter(is_old).filter(|_| api.member.is_bypassed()) {
        connection.go_away.send();
    }
    Status::unavailable(text)
}

/// True for the calls of applications that need a quorum. An operator's calls mean this very member.
fn needs_quorum(method: Method, request: &[u8]) -> bool {
    match method {
        Method::Range | Method::RangeStream => RangeRequest::decode(request).is_ok_and(|range| !range.serializable),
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
