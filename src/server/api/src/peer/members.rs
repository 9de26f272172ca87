//! Lists the members for other members, and promotes a learner. Only the leader can promote.
//!
//! Source: etcd `server/etcdserver/api/etcdhttp/peer.go`.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use quorate_http_server::pages::response::{JSON, error, respond};
use quorate_member::{Credentials, Member, UNKNOWN_TOKEN, refusal_text};
use quorate_runtime::bug;
use quorate_store::Member as StoredMember;
use quorate_types::{Error, MemberId};
use serde::Serialize;

use crate::ApiBody;

/// The id of the learner follows this path.
pub const PROMOTE: &str = "/members/promote/";

/// A member in the response of `/members`. As in etcd, empty fields are left out.
#[derive(Serialize)]
struct MemberJson<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

/// Lists `members`. Ids are decimal numbers.
pub fn handle(members: &[StoredMember]) -> Response<ApiBody> {
    let members: Vec<_> = members
        .iter()
        .map(|member| MemberJson {
            id: member.id.0,
            peer_urls: &member.peer_urls,
            is_learner: member.is_learner,
            name: &member.name,
            client_urls: &member.client_urls,
        })
        .collect();
    let members = serde_json::to_string(&members).expect("plain texts and numbers");
    respond(StatusCode::OK, JSON, Bytes::from(format!("{members}\n")))
}

/// Promotes the learner `id`, which is the rest of the path. If clients must log in, `token` is the client's token,
/// forwarded by the member that the client has asked. A learner that may ask for itself (`is_own`) has none.
pub async fn promote(member: &Member, token: Option<String>, is_own: bool, id: &str) -> Response<ApiBody> {
    // Rust would accept a plus sign, but Go's `ParseUint` does not.
    let Some(id) = id.parse().ok().filter(|_| !id.starts_with('+')).map(MemberId) else {
        return error(StatusCode::NOT_FOUND, &format!("member {id} not found in cluster"));
    };
    let credentials = Credentials { token, common_name: None };
    let allowed = if is_own { Ok(()) } else { check_admin(member, &credentials).await };
    let promoted = match allowed {
        Ok(()) => member.promote_member(&credentials, id).await,
        Err(refused) => Err(refused),
    };
    // Each member records the promotion itself. This line tells who has asked.
    let (by, failed) =
        (if is_own { "a learner" } else { "a peer" }, promoted.as_ref().err().map(|error| ("Failed", error)));
    member.config().audit_outcome(member.runtime(), "PeerPromote", format_args!("ID:{id} asked by {by}"), failed);
    let failure = match promoted {
        Ok(members) => return handle(&members),
        Err(failure) => failure,
    };
    tracing::warn!(member_id = %id, error = %failure, "failed to promote a member");
    match failure {
        Error::MemberNotFound => error(StatusCode::NOT_FOUND, refusal_text(failure)),
        Error::MemberNotLearner | Error::LearnerNotReady => {
            error(StatusCode::PRECONDITION_FAILED, refusal_text(failure))
        }
        _ => {
            let body = br#"{"message":"Internal Server Error"}"#;
            let mut response = respond(StatusCode::INTERNAL_SERVER_ERROR, JSON, Bytes::from_static(body));
            if matches!(failure, Error::InvalidAuthToken | Error::AuthOldRevision) {
                response.headers_mut().insert(UNKNOWN_TOKEN, HeaderValue::from_static("1"));
            }
            response
        }
    }
}

/// Returns an error if clients must log in and `credentials` do not belong to an administrator.
async fn check_admin(member: &Member, credentials: &Credentials) -> Result<(), Error> {
    if bug!("promotions-without-a-login") {
        return Ok(());
    }
    let check = || async {
        let caller = member.auth_info(credentials).await?;
        member.auth().check_admin(&caller.unwrap_or_default())
    };
    if check().await.is_ok() {
        return Ok(());
    }
    // The member that forwards the call may have applied a change of the rights that this one has not applied yet.
    member.linearize().await?;
    check().await
}
