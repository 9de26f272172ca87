//! Reads a key of the v2 API for a `get` of the v3 API that has found nothing.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Place, Secure};

use super::client::V2HttpClient;
use super::client::exchange::BasicAuth;
use super::client::keys::request;
use super::client::url::ServerUrl;
use super::options::V2GlobalOptions;
use crate::client::GrpcClient;
use crate::options::{GlobalOptions, LoginMethod};

/// The longest wait for the answer. The server has just answered another call.
const LIMIT: Duration = Duration::from_secs(1);

/// The value of the v2 key `key` at the server to which `client` is connected. `None`, without any output, if there is
/// no such key, or if the server does not serve the v2 API to this user.
pub async fn value_of(client: &GrpcClient, options: &GlobalOptions, key: &Bytes) -> Option<String> {
    let endpoint = client.endpoint()?;
    let secure = if endpoint.secure == Secure::Always { "s" } else { "" };
    let url = match &endpoint.place {
        Place::Unix(path) => format!("unix{secure}://{}", path.display()),
        Place::Tcp(host, port) if host.contains(':') => format!("http{secure}://[{host}]:{port}"),
        Place::Tcp(host, port) => format!("http{secure}://{host}:{port}"),
    };
    let options = V2GlobalOptions {
        endpoints: vec![ServerUrl::parse(&url).ok()?],
        security: options.security.clone(),
        server_name: Some(options.security.server_name.clone()).filter(|name| !name.is_empty()),
        login: match &options.login {
            LoginMethod::Password { name, password } => {
                Some(BasicAuth { name: name.clone(), password: password.clone() })
            }
            LoginMethod::Anonymous | LoginMethod::Token(_) => None,
        },
        request_limit: None,
        total_limit: LIMIT,
        syncs: false,
        debug: false,
    };
    let node = V2HttpClient::new(client.rt(), options).ok()?.event(&request("GET", key)).await.ok()?.node;
    // The v2 API cleans paths, so for a key such as `a/../b` it answers about another one.
    let is_same = node.key.as_bytes().strip_prefix(b"/") == Some(key.strip_prefix(b"/").unwrap_or(key));
    (is_same && !node.dir).then_some(node.value)
}
