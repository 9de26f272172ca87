//! etcd's v2 API over HTTP, as etcd 3.4 serves it with `--enable-v2`.
//!
//! 1. `path` finds out whether a request is for this API, and redirects paths such as `/v2//keys`. `auth`
//!    keeps clients without a login out while v3 authentication is on.
//! 2. `keys` serves `/v2/keys`: `form` reads the parameters, `key_request` checks them, `auth` checks the client's
//!    rights, and the member executes the request. `watch` sends changes to clients that wait for them.
//! 3. `members`, `machines`, `stats` and `auth` serve the other pages.
//!
//! `request_head`, `json` and `error` write responses. Texts, headers and the
//! order of checks are etcd's (`etcdserver/api/v2http`). docs/v2.md has the differences.

mod auth;
mod error;
mod form;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod json;
mod key_request;
mod keys;
mod loose_json;
mod machines;
mod members;
mod path;
mod read;
mod request_head;
mod stats;
mod watch;

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode};
use quorate_http_server::pages::response::{self, respond};
use quorate_runtime::net::ClientCertificate;
use quorate_store::v2::ErrorCode;

use self::auth::access;
use self::error::ApiError;
pub use self::error::invalid;
pub use self::path::V2Path;
use self::request_head::{RequestHead, refuse_method, with_cluster_id};
use crate::body::ApiBody;
use crate::calls::request_body::RequestBody;
use crate::state::{Api, ClientAddress};
use crate::top::viewers;

/// Responds to a request for `path`. The futures of rare pages are boxed, so that the future of a read stays small.
pub async fn handle(
    api: &Api,
    remote: ClientAddress,
    certificate: &ClientCertificate,
    path: V2Path,
    parts: Parts,
    body: RequestBody,
) -> Response<ApiBody> {
    let path = match path {
        V2Path::Clean(path) => path,
        V2Path::Elsewhere(path) => return path::redirect(&parts.method, &path, &parts.uri),
        V2Path::Malformed => {
            let mut refused = respond(StatusCode::BAD_REQUEST, response::TEXT, Bytes::from_static(b"400 Bad Request"));
            refused.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            return refused;
        }
        V2Path::NoText => return invalid(ErrorCode::InvalidForm, "the path is no UTF-8").response(),
    };
    let mut head = RequestHead { parts, common_name: api.name_in(certificate), v3_root: None, v2_user: None };
    let below = |folder| path.strip_prefix(folder).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    if access::needs_login(api) && !Box::pin(access::log_in(api, &mut head)).await {
        return match below("/v2/keys") {
            Some(_) => with_cluster_id(api, invalid(ErrorCode::Unauthorized, access::NO_LOGIN).response()),
            None => ApiError::Refused(StatusCode::UNAUTHORIZED, access::NO_LOGIN.to_owned()).response(),
        };
    }
    if let Some(rest) = below("/v2/keys") {
        let refused = refuse_method(&head.parts.method, keys::METHODS);
        return match refused {
            Some(refused) => refused,
            None => with_cluster_id(api, keys::handle(api, &head, rest, body, viewers::client(&remote)).await),
        };
    }
    if let Some(rest) = below("/v2/members") {
        return Box::pin(members::handle(api, &head, rest, body)).await;
    }
    let response = match path.as_str() {
        "/v2/machines" => Some(Box::pin(machines::handle(api, &head)).await),
        _ => match below("/v2/stats") {
            Some(page) => stats::handle(api, &head.parts.method, page),
            None => match below("/v2/auth") {
                Some(rest) => Box::pin(auth::handle(api, &head, rest, body)).await,
                None => None,
            },
        },
    };
    response.unwrap_or_else(|| response::error(StatusCode::NOT_FOUND, "404 page not found"))
}
