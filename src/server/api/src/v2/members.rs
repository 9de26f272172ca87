//! Lists, adds, changes and removes the members of the cluster: `/v2/members`.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, Response, StatusCode};
use quorate_http_server::pages::response::{self, JSON, respond};
use quorate_store::Member;
use quorate_types::{Error, MemberId, Url};
use serde::de::IgnoredAny;

use super::auth::access;
use super::error::ApiError;
use super::json::Json;
use super::loose_json::Loose;
use super::request_head::{RequestHead, refuse_method, with_cluster_id};
use crate::body::ApiBody;
use crate::calls::request_body::RequestBody;
use crate::limits::arrival;
use crate::state::Api;

/// The largest request with a member's URLs.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Responds to a request for `path`, which is the part after `/v2/members`.
pub async fn handle(api: &Api, head: &RequestHead, path: &str, body: RequestBody) -> Response<ApiBody> {
    let method = &head.parts.method;
    if let Some(refused) = refuse_method(method, &[Method::GET, Method::POST, Method::DELETE, Method::PUT]) {
        return refused;
    }
    if !access::may_use_members(api, head).await {
        return ApiError::unauthorized().response();
    }
    let name = path.strip_prefix('/').unwrap_or(path);
    let response = match *method {
        Method::GET => show(api, name),
        Method::POST => add(api, &head.parts.headers, body).await,
        // Only one member can be changed or removed at a time.
        _ if name.is_empty() => Ok(response::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")),
        _ => change(api, head, name, body).await,
    };
    with_cluster_id(api, response.unwrap_or_else(|error| error.response()))
}

/// Shows all members, or the leader.
fn show(api: &Api, name: &str) -> Result<Response<ApiBody>, ApiError> {
    let view = api.member.view();
    let mut json = Json::default();
    match name {
        "" => {
            json.raw("{\"members\":").list(view.members(), write).raw("}");
        }
        "leader" => {
            let leader = api.member.raft_status().leader;
            let leader = leader.and_then(|id| view.members().iter().find(|member| member.id == id));
            let election = || refuse(StatusCode::SERVICE_UNAVAILABLE, "During election");
            write(&mut json, leader.ok_or_else(election)?);
        }
        _ => return Err(refuse(StatusCode::NOT_FOUND, "Not found")),
    }
    json.raw("\n");
    Ok(respond(StatusCode::OK, JSON, Bytes::from(json.into_text())))
}

fn write(json: &mut Json, member: &Member) {
    json.raw("{\"id\":").string(&member.id.to_string()).raw(",\"name\":").string(&member.name);
    json.raw(",\"peerURLs\":").strings(Some(&member.peer_urls));
    json.raw(",\"clientURLs\":").strings(Some(&member.client_urls)).raw("}");
}

async fn add(api: &Api, headers: &HeaderMap, body: RequestBody) -> Result<Response<ApiBody>, ApiError> {
    let urls = read_urls(api, headers, body).await?;
    let (member, _) = api.member.add_member(urls, false).await.map_err(|error| match error {
        Error::PeerUrlExist => refuse(StatusCode::CONFLICT, "membership: peerURL exists"),
        Error::MemberExist => refuse(StatusCode::CONFLICT, "membership: ID exists"),
        other => ApiError::internal(other),
    })?;
    let mut json = Json::default();
    write(&mut json, &member);
    json.raw("\n");
    Ok(respond(StatusCode::CREATED, JSON, Bytes::from(json.into_text())))
}

/// Changes the URLs of a member, or removes it.
async fn change(api: &Api, head: &RequestHead, name: &str, body: RequestBody) -> Result<Response<ApiBody>, ApiError> {
    let unknown = || refuse(StatusCode::NOT_FOUND, format!("No such member: {name}"));
    // `from_str_radix` accepts a sign.
    let id = u64::from_str_radix(name, 16).ok().filter(|_| !name.starts_with('+')).map(MemberId).ok_or_else(unknown)?;
    let unknown = || refuse(StatusCode::NOT_FOUND, format!("No such member: {id}"));
    let changed = if head.parts.method == Method::PUT {
        let urls = read_urls(api, &head.parts.headers, body).await?;
        api.member.update_member(id, urls).await
    } else {
        api.member.remove_member(id).await
    };
    match changed {
        Ok(_members) => {
            let mut response = Response::new(ApiBody::Empty);
            *response.status_mut() = StatusCode::NO_CONTENT;
            Ok(response)
        }
        Err(Error::MemberNotFound)
            if head.parts.method == Method::DELETE && api.member.view().removed().contains(&id) =>
        {
            Err(refuse(StatusCode::GONE, format!("Member permanently removed: {id}")))
        }
        Err(Error::MemberNotFound) => Err(unknown()),
        Err(Error::PeerUrlExist) => Err(refuse(StatusCode::CONFLICT, "membership: peerURL exists")),
        Err(other) => Err(ApiError::internal(other)),
    }
}

/// Reads the peer URLs of a member from a request. They are sorted.
async fn read_urls(api: &Api, headers: &HeaderMap, body: RequestBody) -> Result<Vec<String>, ApiError> {
    let given = headers.get(CONTENT_TYPE).map(|kind| String::from_utf8_lossy(kind.as_bytes())).unwrap_or_default();
    let kind = given.split_once(';').map_or_else(|| given.clone().into_owned(), |(kind, _)| kind.trim().to_lowercase());
    if kind != JSON {
        let text = format!("Bad Content-Type {kind}, accept {JSON}");
        return Err(refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let bad_request = |error: String| refuse(StatusCode::BAD_REQUEST, error);
    let body = arrival::whole(&api.requests, body, BODY_BYTES_MAX).await;
    let (body, _reservation) = body.map_err(|error| bad_request(error.to_string()))?;
    let urls = Url::parse_all(&peer_urls(&body).map_err(bad_request)?).map_err(bad_request)?;
    Ok(urls.iter().map(Url::to_string).collect())
}

/// The field `peerURLs` of a JSON object.
pub fn peer_urls(text: &[u8]) -> Result<Vec<String>, String> {
    const FIELD: &str = "peerURLs";
    // `Loose` ignores what follows the first value.
    let read = serde_json::from_slice::<IgnoredAny>(text).and_then(|_| Loose::read(text, &[FIELD]));
    let urls = match read.map_err(|error| format!("invalid JSON: {error}"))? {
        Loose::Object(mut fields) => fields.remove(FIELD).unwrap_or(Loose::Null),
        Loose::Null => Loose::Null,
        _ => Loose::Other,
    };
    match urls {
        Loose::Null => Ok(Vec::new()),
        Loose::List(urls) => Ok(urls),
        _ => Err(format!("invalid JSON: expected an object whose {FIELD} is a list of strings")),
    }
}

fn refuse(status: StatusCode, text: impl Into<String>) -> ApiError {
    ApiError::Refused(status, text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_from_json() {
        let read = |text: &str| peer_urls(text.as_bytes());
        assert_eq!(read(r#"{"PEERurls":["a","b"],"name":7}"#), Ok(vec!["a".to_owned(), "b".to_owned()]));
        assert_eq!(read(r#"{"peerURLs":null}"#), Ok(Vec::new()));
        for text in ["{", "{} x", "[]", r#"{"peerURLs":"a"}"#, r#"{"peerURLs":[1]}"#] {
            assert!(read(text).unwrap_err().starts_with("invalid JSON: "), "{text}");
        }
    }
}
