//! Responds to other members that ask the leader about leases: renews a lease (`/leases`), and tells its remaining time
//! (`/leases/internal`).
//!
//! Source: etcd `server/lease/leasehttp/http.go`.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::LengthLimitError;
use prost::Message;
use quorate_http_server::pages::response::{error, respond};
use quorate_http_server::pages::whole_body;
use quorate_member::{HAND_OVER_PATH, LeaseRefusal, Member};
use quorate_proto::etcdserverpb::{LeaseTimeToLiveResponse, ResponseHeader};
use quorate_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use quorate_runtime::bug;
use quorate_types::{Error, LeaseId};

use super::QUESTION_BYTES_MAX;
use crate::ApiBody;

/// The path at which a member asks the leader to renew a lease.
pub const RENEW: &str = "/leases";
/// The path at which a member asks the leader for the remaining time of a lease.
pub const WHAT_IS_LEFT: &str = "/leases/internal";

const PROTOBUF: &str = "application/protobuf";

/// Responds to a request at `path`, which is [`RENEW`], [`WHAT_IS_LEFT`] or [`HAND_OVER_PATH`].
pub async fn handle<B>(member: &Member, path: &str, request: Request<B>) -> Response<ApiBody>
where
    B: Body<Data = Bytes, Error: Display>,
{
    if request.method() != Method::POST {
        return error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    let limit_bytes = if bug!("leases-of-peers-without-a-limit") { usize::MAX } else { QUESTION_BYTES_MAX };
    let body = match whole_body::read(request.into_body(), limit_bytes).await {
        Ok(body) => body,
        Err(failure) if failure.is::<LengthLimitError>() => {
            return error(StatusCode::PAYLOAD_TOO_LARGE, "request body too large");
        }
        Err(_) => return error(StatusCode::BAD_REQUEST, "error reading body"),
    };
    let handled = match path {
        RENEW => renew(member, body).await,
        HAND_OVER_PATH if member.take_over_leases(body.clone()).await => Ok(Vec::new()),
        HAND_OVER_PATH => Err(error(StatusCode::CONFLICT, "this member does not lead in the following term")),
        _ => what_is_left(member, body).await,
    };
    match handled {
        Ok(response) => respond(StatusCode::OK, PROTOBUF, response.into()),
        Err(refusal) => refusal,
    }
}

async fn renew(member: &Member, question: Bytes) -> Result<Vec<u8>, Response<ApiBody>> {
    let renewed = member.renew_for_peer(question, limit(member)).await.ok_or_else(not_understood)?;
    renewed.map_err(|failure| refuse(failure, StatusCode::BAD_REQUEST))
}

async fn what_is_left(member: &Member, question: Bytes) -> Result<Vec<u8>, Response<ApiBody>> {
    let question = LeaseInternalRequest::decode(question).map_err(|_| not_understood())?;
    let question = question.lease_time_to_live_request.unwrap_or_default();
    let left = member.lease_time_to_live_here(LeaseId(question.id), question.keys, limit(member)).await;
    let left = left.map_err(|failure| refuse(failure, StatusCode::INTERNAL_SERVER_ERROR))?;
    let response = LeaseTimeToLiveResponse {
        header: Some(ResponseHeader::default()),
        id: question.id,
        ttl: left.left_secs,
        granted_ttl: left.granted_secs,
        keys: left.keys,
    };
    Ok(LeaseInternalResponse { lease_time_to_live_response: Some(response) }.encode_to_vec())
}

/// The time that the quorum has to respond. Distant members have a longer election timeout.
fn limit(member: &Member) -> Duration {
    LeaseRefusal::LIMIT.max(member.config().election_timeout())
}

fn not_understood() -> Response<ApiBody> {
    error(StatusCode::BAD_REQUEST, "error unmarshalling request")
}

/// The response for `failure`. `otherwise` is the status for errors that have no specific status in etcd.
fn refuse(failure: Error, otherwise: StatusCode) -> Response<ApiBody> {
    match failure {
        Error::LeaseNotFound => error(StatusCode::NOT_FOUND, LeaseRefusal::NOT_FOUND),
        Error::TimeoutWaitAppliedIndex => error(StatusCode::REQUEST_TIMEOUT, LeaseRefusal::BEHIND),
        other => error(otherwise, other.message()),
    }
}
