//! The head of a request to the v2 API, and two helpers for responses: the refusal of a method, and the header with the
//! cluster's id.

use http::header::{ALLOW, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quorate_http_server::pages::response;

use super::auth::user::User;
use crate::body::ApiBody;
use crate::state::Api;

/// The header with the id of the cluster.
const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A request without its body.
pub struct RequestHead {
    pub parts: Parts,
    /// The name in the client's certificate, if certificates count as logins.
    pub common_name: Option<String>,
    /// The name of the client, if `access::log_in` has found it to be a v3 user with the role `root`.
    pub v3_root: Option<String>,
    /// The client, if `access::log_in` has found it to be a v2 user.
    pub v2_user: Option<User>,
}

/// The refusal of a method that is not in `allowed`.
pub fn refuse_method(method: &Method, allowed: &[Method]) -> Option<Response<ApiBody>> {
    if allowed.contains(method) {
        return None;
    }
    let names: Vec<_> = allowed.iter().map(Method::as_str).collect();
    let mut refused = response::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    refused.headers_mut().insert(ALLOW, HeaderValue::try_from(names.join(",")).expect("names of methods are valid"));
    Some(refused)
}

/// Adds the header with the id of the cluster to a response.
pub fn with_cluster_id(api: &Api, mut response: Response<ApiBody>) -> Response<ApiBody> {
    response.headers_mut().insert(CLUSTER_ID, api.cluster_id_header.clone());
    response
}
