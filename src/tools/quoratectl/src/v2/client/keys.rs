//! The v2 client's calls for keys and directories, and their responses. The v2 commands that read, write or watch keys
//! make them.

use bytes::Bytes;
use serde::{Deserialize, Deserializer};

use super::V2HttpClient;
use super::error::V2CallError;
use super::exchange::V2HttpResponse;
use super::request::{Request, V2RequestBody};

const KEYS: &str = "/v2/keys";

const NOT_JSON: &str = "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";

/// A key or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Node {
    /// The full name; empty for the root.
    #[serde(deserialize_with = "or_default")]
    pub key: String,
    /// True for a directory.
    pub dir: bool,
    /// The value of a key.
    #[serde(deserialize_with = "or_default")]
    pub value: String,
    /// The content of a directory, if the request has asked for it.
    pub nodes: Option<Vec<Node>>,
    /// The index of the change that created the key or directory.
    pub created_index: u64,
    /// The index of the last change.
    pub modified_index: u64,
    /// When the key or directory expires; `None` if it does not.
    pub expiration: Option<String>,
    /// The remaining seconds until the expiration.
    pub ttl: i64,
}

/// The result of a call, or a change of a watched key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    /// The name of the operation, such as `get`, `set` or `delete`.
    pub action: String,
    /// The state afterwards.
    pub node: Node,
    /// The state before, if there was one.
    pub prev_node: Option<Node>,
    /// The index of the store when it responded.
    #[serde(skip)]
    pub index: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KeyErrorBody {
    error_code: i64,
    message: String,
    cause: String,
    index: u64,
}

fn or_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Starts a request for a key. A missing slash at its beginning is added.
pub fn request(method: &'static str, key: &Bytes) -> Request {
    let slash: &[u8] = if key.first().is_none_or(|first| *first == b'/') { b"" } else { b"/" };
    Request::new(method, [KEYS.as_bytes(), slash, &key[..]].concat())
}

/// The condition that a key must meet before a write (`prevExist`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCondition {
    /// The key may exist or not.
    Any,
    /// The key must exist.
    Exists,
    /// The key must not exist.
    Missing,
}

impl KeyCondition {
    /// Adds the condition to a request.
    pub fn on(self, request: Request) -> Request {
        match self {
            KeyCondition::Any => request,
            KeyCondition::Exists => request.with("prevExist", true),
            KeyCondition::Missing => Request { only_once: true, ..request.with("prevExist", false) },
        }
    }
}

impl Request {
    /// Sets the body to the value of a key (`None` for a directory), and its time to live in seconds.
    pub fn with_value(self, value: Option<Bytes>, ttl_secs: i64) -> Self {
        let mut form = Vec::new();
        if let Some(value) = value {
            form.push(("value", value.to_vec()));
        }
        if ttl_secs > 0 {
            form.push(("ttl", ttl_secs.to_string().into_bytes()));
        }
        Self { body: V2RequestBody::Form(form), ..self }
    }
}

impl V2HttpClient {
    /// Sends a request for a key.
    pub async fn event(&mut self, request: &Request) -> Result<Event, V2CallError> {
        read(&self.send(request).await?)
    }

    /// Waits for the next change of a key, from the index `from` on (0: from now on).
    pub async fn next_event(&mut self, key: &Bytes, recursive: bool, from: u64) -> Result<Event, V2CallError> {
        let request = request("GET", key).with("recursive", recursive).with("wait", true).with("waitIndex", from);
        let request = Request { waits: true, ..request };
        loop {
            let response = self.send(&request).await?;
            // A server that shuts down ends the response without an event. The request is then repeated.
            if response.status != 200 || !response.body.is_empty() {
                return read(&response);
            }
        }
    }
}

fn read(response: &V2HttpResponse) -> Result<Event, V2CallError> {
    let not_json = |_| V2CallError::Response(NOT_JSON.into());
    if matches!(response.status, 200 | 201) {
        if response.body.is_empty() {
            return Err(V2CallError::Response("client: response body is empty".into()));
        }
        let event: Event = serde_json::from_slice(&response.body).map_err(not_json)?;
        return Ok(Event { index: response.index, ..event });
    }
    let KeyErrorBody { error_code, message, cause, index } =
        serde_json::from_slice(&response.body).map_err(not_json)?;
    Err(V2CallError::Response(format!("{error_code}: {message} ({cause}) [{index}]")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &str) -> V2HttpResponse {
        V2HttpResponse { status, index: 7, body: Bytes::copy_from_slice(body.as_bytes()), ..V2HttpResponse::default() }
    }

    #[test]
    fn responses_may_leave_out_fields() {
        let event = read(&response(200, r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":null}]}}"#));
        let inside = Node { key: "/a".into(), ..Node::default() };
        let node = Node { dir: true, nodes: Some(vec![inside]), ..Node::default() };
        assert_eq!(event, Ok(Event { action: "get".into(), node, prev_node: None, index: 7 }));
    }

    #[test]
    fn refusals_have_their_code_and_cause() {
        let body = r#"{"errorCode":100,"message":"Key not found","cause":"/none","index":5}"#;
        assert_eq!(read(&response(404, body)).unwrap_err().to_string(), "100: Key not found (/none) [5]");
        for (status, body) in [(404, "404 page not found"), (200, "<html>"), (200, "{}")] {
            assert_eq!(read(&response(status, body)).unwrap_err().to_string(), NOT_JSON, "{body}");
        }
    }

    #[test]
    fn keys_begin_with_a_slash() {
        for (key, path) in [("", "/v2/keys"), ("a/", "/v2/keys/a/"), ("/a", "/v2/keys/a")] {
            assert_eq!(request("GET", &Bytes::from(key)).path, path.as_bytes());
        }
    }
}
