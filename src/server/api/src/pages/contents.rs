//! Pages about the data of this member that etcd does not have. Both need root, and both read all rows. A learner
//! serves them too.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode, Uri};
use quorate_http_server::pages::{query, response};
use quorate_runtime::net::ClientCertificate;
use quorate_types::Revision;
use quorate_types::usage::UsageQuery;
use serde_json::json;

use crate::body::ApiBody;
use crate::state::Api;

/// Keys, living bytes and history by prefix. Parameters: `prefix` in base64 for URLs, `depth` and `limit`.
pub const USAGE: &str = "/debug/usage";

/// The hash that members compare, which a learner refuses over gRPC. Parameter: `revision`.
pub const HASH: &str = "/debug/hashkv";

/// Responds to a request for one of these pages.
pub async fn handle(api: &Api, certificate: &ClientCertificate, parts: &Parts) -> Response<ApiBody> {
    if parts.method != Method::GET {
        return response::refuse_method("GET");
    }
    if api.root_of_page(&parts.headers, api.name_in(certificate)).await.is_none() {
        return response::error(StatusCode::UNAUTHORIZED, "Insufficient credentials: this page needs the role root");
    }
    let uri = &parts.uri;
    let read = if uri.path() == USAGE {
        let Some(query) = usage_query(uri) else {
            let text = "prefix must be base64 for URLs without padding, and depth and limit must be numbers";
            return response::error(StatusCode::BAD_REQUEST, text);
        };
        api.member.usage(query).await.map(|usage| json!(usage))
    } else {
        let Some(revision) = number(uri, "revision", 0) else {
            return response::error(StatusCode::BAD_REQUEST, "revision must be a number");
        };
        let hashed = api.member.hash_kv(Revision(revision)).await;
        hashed.map(|it| json!({ "hash": it.hash, "compact_revision": it.compact_revision.0, "hash_revision": it.hash_revision.0 }))
    };
    match read {
        Ok(json) => response::respond(StatusCode::OK, response::JSON, Bytes::from(json.to_string())),
        Err(failure) => response::error(StatusCode::CONFLICT, api.read_failed(failure).message()),
    }
}

fn usage_query(uri: &Uri) -> Option<UsageQuery> {
    let prefix = URL_SAFE_NO_PAD.decode(query::values(uri, "prefix").next().unwrap_or_default()).ok()?;
    let size = |name, default| usize::try_from(number(uri, name, default)?).ok();
    Some(UsageQuery { prefix, depth: size("depth", 2)?, limit: size("limit", 20)? })
}

/// The parameter `name`, or `default` if it is missing. `None` if it is no number, or negative.
fn number(uri: &Uri, name: &str, default: i64) -> Option<i64> {
    query::values(uri, name).next().map_or(Some(default), |text| text.parse().ok()).filter(|number| *number >= 0)
}
