//! Finds the handler of a gRPC call.
//!
//! A call comes from a listener's `service` ([`handle`]) or from the JSON gateway ([`dispatch`]). `handle_method` has a
//! line for each [`Method`], with its handler and whether a learner may serve it. `call` then runs the handler.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, Request, Response};
use quorate_http_server::grpc::compression::Encoding;
use quorate_http_server::grpc::respond;
use quorate_http_server::{CallKind, Method, knows_service};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, DefragmentRequest, RangeRequest, SnapshotRequest};
use tonic::Status;

use crate::body::ApiBody;
use crate::calls::call::{GrpcCall, ResponseFuture, bidi, now, of_keys, server_stream, unary};
use crate::calls::call_span::CallSpan;
use crate::calls::deadline;
use crate::calls::request_body::RequestBody;
use crate::grpc::pack::pack_within;
use crate::limits::stream_pieces::BodyInPieces;
use crate::services::snapshot::{SNAPSHOT, WantedState};
use crate::state::{Api, ClientAddress};

/// With this header a defragmentation also erases the log. The response repeats it, because etcd ignores it.
const ERASE: HeaderName = HeaderName::from_static("quorate-erase");

/// Responds to a gRPC call from a listener.
pub fn handle(api: Arc<Api>, remote: ClientAddress, request: Request<RequestBody>) -> ResponseFuture {
    if request.method() != http::Method::POST {
        return now(respond::refuse_method(request.method()));
    }
    let time_limit = match deadline::time_limit(request.headers()) {
        Ok(limit) => limit,
        Err(status) => return now(respond::refuse_headers(status)),
    };
    let path = request.uri().path();
    let Some(method) = Method::from_path(path) else { return now(respond::refuse_path(path, knows_service)) };
    let encoding = match Encoding::of(request.headers()) {
        Ok(encoding) => encoding,
        Err(status) => return now(respond::refuse(status)),
    };
    let deadline = time_limit.map(|limit| api.deadline(method, limit));
    let streams = (method.kind() != CallKind::Unary).then(|| api.streams.clone());
    let call = GrpcCall { api, method, remote, deadline, request };
    let response = match encoding {
        Encoding::Identity => handle_traced(call),
        Encoding::Gzip => {
            let (budget, response) = (call.api.responses.clone(), handle_traced(call));
            Box::pin(async move { Ok(pack_within(&budget, response.await?).await) })
        }
    };
    let Some(streams) = streams else { return response };
    Box::pin(async move { Ok(response.await?.map(|body| BodyInPieces::of(&streams, body))) })
}

/// Serves a call from the JSON gateway.
pub async fn dispatch(call: GrpcCall) -> Response<ApiBody> {
    match handle_traced(call).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// Runs a call, in a span if it is traced. The span of a stream ends with the stream.
fn handle_traced(mut call: GrpcCall) -> ResponseFuture {
    let Some(span) = call.api.begin_span(call.method.path(), &call.request) else { return handle_method(call) };
    call.api = call.api.with_span(span.clone());
    let (span, response) = (CallSpan(span), handle_method(call));
    Box::pin(async move {
        let mut response = response.await?;
        if let ApiBody::Stream(stream) = response.body_mut() {
            stream.span = Some(span);
        } else {
            span.end(Status::from_header_map(response.headers()).as_ref());
        }
        Ok(response)
    })
}

/// A learner erases too, because it has the same values.
fn erase(call: GrpcCall) -> ResponseFuture {
    let response = unary(call, |_| true, |api, _: DefragmentRequest| api.defragment_or_erase(true));
    Box::pin(async move {
        let mut response = response.await?;
        response.headers_mut().insert(ERASE, HeaderValue::from_static("true"));
        Ok(response)
    })
}

/// A learner sends snapshots too.
fn snapshot(call: GrpcCall) -> ResponseFuture {
    let wanted = WantedState::of(call.request.headers());
    let lineage = (wanted != WantedState::Unsaid).then(|| format!("{:x}", call.api.member.lineage_id()));
    let response = server_stream(call, |_| true, move |api, _: SnapshotRequest| api.snapshot(wanted));
    Box::pin(async move {
        let mut response = response.await?;
        response.headers_mut().extend(lineage.and_then(|id| HeaderValue::try_from(id).ok()).map(|id| (SNAPSHOT, id)));
        Ok(response)
    })
}

/// Runs the handler of the method that is called.
fn handle_method(mut call: GrpcCall) -> ResponseFuture {
    // A standby serves what `etcdctl endpoint health` asks.
    let is_standby = call.api.member.config().is_standby;
    match call.method {
        Method::Range => {
            of_keys(call, if is_standby { always } else { |range: &RangeRequest| range.serializable }, Api::range_for)
        }
        Method::RangeStream => {
            let client = call.client();
            server_stream(call, never, |api, request| api.range_stream_for(client, request))
        }
        Method::Put => of_keys(call, never, Api::put_for),
        Method::DeleteRange => of_keys(call, never, Api::delete_range_for),
        Method::Txn => of_keys(call, never, Api::txn_for),
        Method::Compact => unary(call, never, Api::compact),
        Method::Watch => bidi(call, Api::watch),
        Method::LeaseGrant => unary(call, never, Api::lease_grant),
        Method::LeaseRevoke => unary(call, never, Api::lease_revoke),
        Method::LeaseKeepAlive => bidi(call, Api::lease_keep_alive),
        Method::LeaseTimeToLive => unary(call, never, Api::lease_time_to_live),
        Method::LeaseLeases => unary(call, never, Api::lease_leases),
        Method::MemberAdd => unary(call, never, Api::member_add),
        Method::MemberRemove => unary(call, never, Api::member_remove),
        Method::MemberUpdate => unary(call, never, Api::member_update),
        Method::MemberList => unary(call, if is_standby { always } else { never }, Api::member_list),
        Method::MemberPromote => unary(call, never, Api::member_promote),
        Method::Alarm => unary(call, if is_standby { only_lists } else { never }, Api::alarm),
        Method::Status => unary(call, |_| true, Api::status),
        Method::MoveLeader => {
            // The handler itself returns an error at the deadline.
            let limit = call.deadline.take().map(|deadline| deadline.remaining());
            unary(call, never, move |api, request| api.move_leader(request, limit))
        }
        Method::HashKv => unary(call, never, Api::hash_kv),
        Method::Hash => unary(call, never, Api::hash),
        Method::Snapshot => snapshot(call),
        Method::Defragment if call.request.headers().contains_key(ERASE) => erase(call),
        Method::Defragment => unary(call, never, Api::defragment),
        Method::Downgrade => unary(call, never, Api::downgrade),
        Method::AuthEnable => unary(call, never, Api::auth_enable),
        Method::AuthDisable => unary(call, never, Api::auth_disable),
        Method::AuthStatus => unary(call, never, Api::auth_status),
        Method::Authenticate => unary(call, if is_standby { always } else { never }, Api::authenticate),
        Method::UserAdd => unary(call, never, Api::user_add),
        Method::UserGet => unary(call, never, Api::user_get),
        Method::UserList => unary(call, never, Api::user_list),
        Method::UserDelete => unary(call, never, Api::user_delete),
        Method::UserChangePassword => unary(call, never, Api::user_change_password),
        Method::UserGrantRole => unary(call, never, Api::user_grant_role),
        Method::UserRevokeRole => unary(call, never, Api::user_revoke_role),
        Method::RoleAdd => unary(call, never, Api::role_add),
        Method::RoleGet => unary(call, never, Api::role_get),
        Method::RoleList => unary(call, never, Api::role_list),
        Method::RoleDelete => unary(call, never, Api::role_delete),
        Method::RoleGrantPermission => unary(call, never, Api::role_grant_permission),
        Method::RoleRevokePermission => unary(call, never, Api::role_revoke_permission),
        Method::Lock => unary(call, never, Api::lock),
        Method::Unlock => unary(call, never, Api::unlock),
        Method::Campaign => unary(call, never, Api::campaign),
        Method::Proclaim => unary(call, never, Api::proclaim),
        Method::Leader => unary(call, never, Api::leader),
        Method::Observe => server_stream(call, never, Api::observe),
        Method::Resign => unary(call, never, Api::resign),
        Method::HealthCheck => unary(call, never, Api::health_check),
        Method::HealthList => unary(call, never, Api::health_list),
        Method::HealthWatch => server_stream(call, never, Api::health_watch),
        Method::Reflection | Method::ReflectionAlpha => bidi(call, Api::reflection),
    }
}

/// The `learner_may` argument for methods that a learner must never serve.
fn never<Q>(_: &Q) -> bool {
    false
}

fn always<Q>(_: &Q) -> bool {
    true
}

fn only_lists(request: &AlarmRequest) -> bool {
    request.action == AlarmAction::Get as i32
}
