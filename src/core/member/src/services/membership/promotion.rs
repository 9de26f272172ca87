//! Asks the leader to promote a learner, because only the leader knows how much of the log a learner has.
//!
//! The request is `POST /members/promote/<id>` at one of the leader's peer URLs. If clients must log in, the request
//! carries the client's token. Refusals arrive as texts.
//!
//! Source: etcd `server/etcdserver/server.go` (`PromoteMember`), `cluster_util.go` (`promoteMemberHTTP`).

use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use quorate_raft::transport::CallError;
use quorate_runtime::Rt;
use quorate_store::Member as StoredMember;
use quorate_types::{Error, MemberId};

use crate::peers::peer_http::{self, PeerHttpCause};

/// Marks the response of a leader that does not know the client's token. A simple token expires at each member that
/// does not see it in use. The client must then log in again; etcd's response does not tell that.
pub const UNKNOWN_TOKEN: HeaderName = HeaderName::from_static("x-quorate-unknown-token");

/// The text of a refusal between members, which is also its label in the metric of failed promotions. For errors of the
/// membership itself, clients see another text.
pub fn refusal_text(error: Error) -> &'static str {
    match error {
        Error::MemberNotFound => "membership: ID not found",
        Error::MemberNotLearner => "membership: can only promote a learner member",
        other => other.message(),
    }
}

/// A try that says nothing about the promotion. Another try may help.
pub enum NoResponse {
    /// No connection was made, so nothing has changed.
    NotSent,
    /// The leader may have got the request.
    Sent,
}

/// Asks the leader at the peer URL `url` to promote the learner `id`. Passes the client's `token` on, and waits for at
/// most `limit`.
pub async fn ask_to_promote(
    rt: &Rt,
    url: &str,
    token: Option<&str>,
    id: MemberId,
    limit: Duration,
) -> Result<Result<Vec<StoredMember>, Error>, NoResponse> {
    let path = format!("/members/promote/{}", id.0);
    let token = token.and_then(|token| HeaderValue::from_str(token).ok());
    let headers: HeaderMap = token.map(|token| (AUTHORIZATION, token)).into_iter().collect();
    let response = peer_http::call(rt, url, Method::POST, &path, headers, Bytes::new(), limit).await;
    let (status, body) = match response {
        Ok((_, headers, _)) if headers.contains_key(UNKNOWN_TOKEN) => return Ok(Err(Error::InvalidAuthToken)),
        Ok((status, _, body)) => (status, body),
        Err(error) => {
            tracing::warn!(error = %error, "the leader cannot be asked for a promotion; trying again");
            let is_unsent = matches!(error.cause, PeerHttpCause::Call(CallError::Connect { .. }));
            return Err(if is_unsent { NoResponse::NotSent } else { NoResponse::Sent });
        }
    };
    let understood = understand(status, &body);
    if understood.is_none() {
        tracing::warn!(
            address = url,
            status = status.as_u16(),
            answer = %String::from_utf8_lossy(&body).trim(),
            "the leader did not promote; trying again"
        );
    }
    understood.ok_or(NoResponse::Sent)
}

/// Reads the leader's response. Returns `None` if it says nothing about the promotion.
fn understand(status: StatusCode, body: &[u8]) -> Option<Result<Vec<StoredMember>, Error>> {
    match status {
        StatusCode::OK => serde_json::from_slice(body).ok().map(Ok),
        StatusCode::NOT_FOUND => Some(Err(Error::MemberNotFound)),
        StatusCode::PRECONDITION_FAILED => {
            let text = String::from_utf8_lossy(body);
            let refusals = [Error::LearnerNotReady, Error::MemberNotLearner];
            refusals.into_iter().find(|error| text.contains(refusal_text(*error))).map(Err)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_of_the_leader_are_understood() {
        let error = |status: u16, body: &str| {
            understand(StatusCode::from_u16(status).unwrap(), body.as_bytes()).map(|response| response.unwrap_err())
        };
        assert_eq!(error(404, "membership: ID not found\n"), Some(Error::MemberNotFound));
        assert_eq!(error(412, "membership: can only promote a learner member\n"), Some(Error::MemberNotLearner));
        let not_ready = "etcdserver: can only promote a learner member which is in sync with leader\n";
        assert_eq!(error(412, not_ready), Some(Error::LearnerNotReady));
        assert_eq!(error(412, "cluster ID mismatch\n"), None);
        assert_eq!(error(408, ""), None);
        assert_eq!(error(500, "{\"message\":\"Internal Server Error\"}"), None);
        assert_eq!(error(200, "no json"), None);
        let members =
            understand(StatusCode::OK, br#"[{"id":7,"peerURLs":["http://a:1"],"name":"m"}]"#).unwrap().unwrap();
        assert_eq!((members.len(), members[0].id, members[0].is_learner), (1, MemberId(7), false));
    }
}
