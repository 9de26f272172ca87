//! The requests of etcd's v2 key API that discovery needs, with their responses.
//!
//! Discovery by URL (`url`) reads, creates and waits for the entries of its token through them.

use std::fmt;
use std::time::Duration;

use http::{Method, StatusCode, Uri};
use serde::Deserialize;

use super::requests::{HttpClient, HttpResponse, parse_url};
use crate::form;

/// How long a request may take, as in etcd's client.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// How long a wait for a change may take. Then the list is read again, in case the service has forgotten the wait.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

/// A file or a directory of the service.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct Node {
    pub key: String,
    #[serde(default)]
    pub value: String,
    #[serde(default)]
    pub nodes: Vec<Node>,
    #[serde(rename = "createdIndex", default)]
    pub created_index: u64,
}

#[derive(Deserialize)]
struct Event {
    node: Node,
}

/// An error of the service.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct ServiceErrorBody {
    #[serde(rename = "errorCode")]
    pub code: u32,
    #[serde(default)]
    message: String,
    #[serde(default)]
    cause: String,
    #[serde(default)]
    index: u64,
}

impl fmt::Display for ServiceErrorBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({}) [{}]", self.code, self.message, self.cause, self.index)
    }
}

/// The error code for a missing key.
pub const KEY_NOT_FOUND: u32 = 100;
/// The error code for a key that exists although it must not.
pub const KEY_EXISTS: u32 = 105;

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysError {
    /// The service was not reached, or is not working. Another attempt may succeed.
    Unavailable(String),
    /// The service refuses the request.
    Refused(ServiceErrorBody),
    /// The response does not belong to the protocol.
    NotTheProtocol,
}

/// The directory of one token.
pub struct TokenDirectory {
    http: HttpClient,
    /// The URL of the service, without a path.
    pub service: String,
    /// The path of the directory; empty for the root.
    pub path: String,
}

impl TokenDirectory {
    /// The directory at `url`. Its query is ignored.
    pub fn new(http: HttpClient, url: &str) -> Result<Self, String> {
        let parsed = parse_url(url.trim()).map_err(|error| format!("parse \"{url}\": {error}"))?;
        match (parsed.scheme_str(), parsed.authority()) {
            (Some(scheme @ ("http" | "https")), Some(authority)) => Ok(Self {
                http,
                service: format!("{scheme}://{authority}"),
                path: parsed.path().trim_end_matches('/').to_owned(),
            }),
            _ => Err(format!("parse \"{url}\": a discovery URL begins with http:// or https://")),
        }
    }

    /// Reads an entry; the directory itself if `name` is empty. Also returns the service's index.
    pub async fn get(&self, name: &str) -> Result<(Node, u64), KeysError> {
        let response = self.send(Method::GET, name, "", "", REQUEST_LIMIT).await?;
        let index = response.index.unwrap_or_default();
        Ok((node(&response)?, index))
    }

    /// Creates a file. Fails with [`KEY_EXISTS`] if it exists.
    pub async fn create(&self, name: &str, value: &str) -> Result<(), KeysError> {
        let form = form::encode("value", value);
        let response = self.send(Method::PUT, name, "?prevExist=false", &form, REQUEST_LIMIT).await?;
        node(&response).map(drop)
    }

    /// Waits until an entry changes, from `index` on. It may also return without a change.
    pub async fn wait(&self, index: u64) -> Result<(), KeysError> {
        let query = format!("?recursive=true&wait=true&waitIndex={index}");
        self.send(Method::GET, "", &query, "", WAIT_LIMIT).await.map(drop)
    }

    async fn send(
        &self,
        method: Method,
        name: &str,
        query: &str,
        form: &str,
        limit: Duration,
    ) -> Result<HttpResponse, KeysError> {
        let slash = if name.is_empty() && !self.path.is_empty() { "" } else { "/" };
        let url = format!("{}{}{slash}{name}{query}", self.service, self.path);
        let url: Uri = url.parse().map_err(|_| KeysError::NotTheProtocol)?;
        let response = self.http.send(method, url, form, limit).await.map_err(KeysError::Unavailable)?;
        match response.status {
            status if status.is_server_error() => {
                Err(KeysError::Unavailable(format!("{} returns server error [{status}]", self.service)))
            }
            StatusCode::OK | StatusCode::CREATED => Ok(response),
            _ => Err(serde_json::from_slice(&response.body).map_or(KeysError::NotTheProtocol, KeysError::Refused)),
        }
    }
}

fn node(response: &HttpResponse) -> Result<Node, KeysError> {
    let event: Event = serde_json::from_slice(&response.body).map_err(|_| KeysError::NotTheProtocol)?;
    Ok(event.node)
}
