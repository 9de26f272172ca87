//! Pages for an operator who looks for the cause of a problem: `/debug/vars`, and a way to change the log's level at
//! run time.
//!
//! The program supplies the variables and sets the level (`process`).

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quorate_http_server::pages::{pprof, response};
use quorate_runtime::net::ClientCertificate;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::body::ApiBody;
use crate::calls::request_body::RequestBody;
use crate::limits::arrival;
use crate::pages::recent_calls;
use crate::state::Api;

/// The path at which an operator sets the log's level. etcd had it up to 3.4.
pub const LOG_LEVEL: &str = "/config/local/log";

/// The largest body of a request that sets the level.
const LEVEL_BYTES_MAX: usize = 4 << 10;

const VARS_CONTENT_TYPE: &str = "application/json; charset=utf-8";

/// The refusal of a request for profiles or recent calls, unless the client is root. These pages show the command line,
/// and what other clients ask.
pub async fn refuse_all_but_root(
    api: &Api,
    certificate: &ClientCertificate,
    parts: &Parts,
) -> Option<Response<ApiBody>> {
    let path = parts.uri.path();
    let needs_root = (api.process.profiler.is_some() && path.starts_with(pprof::PREFIX))
        || (api.recent_calls.is_some() && path == recent_calls::page::PATH);
    let is_refused = needs_root && Box::pin(api.root_of_page(&parts.headers, api.name_in(certificate))).await.is_none();
    is_refused
        .then(|| response::error(StatusCode::UNAUTHORIZED, "Insufficient credentials: this page needs the role root"))
}

/// Responds to `/debug/vars`.
pub fn variables(api: &Api) -> Response<ApiBody> {
    let mut variables = api.process.variables.as_ref().map(|tell| tell()).unwrap_or_default();
    variables.insert("raft.status".to_owned(), raft_status(api));
    response::respond(StatusCode::OK, VARS_CONTENT_TYPE, Bytes::from(Value::from(variables).to_string()))
}

/// Raft's status with the names of etcd's raft. Values that only the raft loop knows are left out.
fn raft_status(api: &Api) -> Value {
    let (id, raft) = (api.member.id(), api.member.raft_status());
    let is_leader = raft.leader == Some(id);
    json!({
        "id": id.to_string(),
        "term": raft.term.0,
        "commit": raft.committed.0,
        "lead": raft.leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string()),
        "raftState": if is_leader { "StateLeader" } else { "StateFollower" },
        "applied": raft.applied.0,
    })
}

/// The body of a request to set the log's level. Go accepts any case of the field's name.
#[derive(Deserialize)]
struct LogLevelRequest {
    #[serde(rename = "Level", alias = "level")]
    level: String,
}

/// Sets the log's level. Only root may, because a high level hides failed logins.
pub async fn set_log_level(
    api: &Api,
    certificate: &ClientCertificate,
    parts: &Parts,
    body: RequestBody,
) -> Response<ApiBody> {
    let Some(set) = &api.process.set_log_level else {
        return response::error(StatusCode::NOT_FOUND, "404 page not found");
    };
    if parts.method != Method::PUT {
        return response::refuse_method("PUT");
    }
    let respond = |status, message: &str| {
        response::respond(status, response::JSON, Bytes::from(json!({ "message": message }).to_string()))
    };
    if api.root_of_page(&parts.headers, api.name_in(certificate)).await.is_none() {
        return respond(StatusCode::UNAUTHORIZED, "Insufficient credentials: the level of the log needs the role root");
    }
    let refuse = |message: String| respond(StatusCode::BAD_REQUEST, &message);
    let (body, _) = arrival::whole(&api.requests, body, LEVEL_BYTES_MAX).await.unwrap_or_default();
    let Ok(LogLevelRequest { level }) = serde_json::from_slice(&body) else {
        return refuse("Invalid json body".to_owned());
    };
    if !set(&level) {
        return refuse(format!("Invalid log level {level}"));
    }
    let mut response = Response::new(ApiBody::Empty);
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
