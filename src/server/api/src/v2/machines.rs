//! Lists the client URLs of all members: `/v2/machines`. Old clients find the cluster this way.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use quorate_http_server::pages::response::{TEXT, respond};

use super::auth::access;
use super::error::ApiError;
use super::request_head::{RequestHead, refuse_method};
use crate::body::ApiBody;
use crate::state::Api;

/// Responds to `/v2/machines`.
pub async fn handle(api: &Api, head: &RequestHead) -> Response<ApiBody> {
    if let Some(refused) = refuse_method(&head.parts.method, &[Method::GET, Method::HEAD]) {
        return refused;
    }
    // The page shows URLs of members, so it needs the same right as `/v2/members`.
    if !access::may_use_members(api, head).await {
        return ApiError::unauthorized().response();
    }
    let view = api.member.view();
    let mut urls: Vec<&str> =
        view.members().iter().flat_map(|member| &member.client_urls).map(String::as_str).collect();
    urls.sort_unstable();
    respond(StatusCode::OK, TEXT, Bytes::from(urls.join(", ")))
}
