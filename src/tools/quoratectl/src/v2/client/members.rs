//! The v2 client's calls for the members of a cluster and their health.

use quorate_runtime::clock::{Elapsed, timeout};
use quorate_types::Quoted;
use serde::Deserialize;

use super::V2HttpClient;
use super::error::V2CallError;
use super::exchange::V2HttpResponse;
use super::json::read;
use super::request::Request;
use super::url::ServerUrl;

/// The path of the members.
pub const MEMBERS: &str = "/v2/members";

/// A member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Member {
    /// The id in hex.
    pub id: String,
    /// The name; empty until the member has started once.
    pub name: String,
    /// The URLs for other members.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// The URLs for clients.
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    members: Vec<Member>,
}

impl V2HttpClient {
    /// All members, sorted by id.
    pub async fn members(&mut self) -> Result<Vec<Member>, V2CallError> {
        let response = self.send(&Request::new("GET", MEMBERS)).await?;
        Ok(read::<Members>(&expect(response, &[200])?.body)?.members)
    }

    /// The member that leads the cluster.
    pub async fn leader(&mut self) -> Result<Member, V2CallError> {
        let response = self.send(&Request::new("GET", format!("{MEMBERS}/leader"))).await?;
        read(&expect(response, &[200])?.body)
    }

    /// Asks the member at `url` whether it is healthy. The error has Go's text.
    pub async fn health(&self, url: &str) -> Result<bool, String> {
        let server = ServerUrl::parse(url)?;
        let request = Request::new("GET", "/health");
        let asked = async {
            let target = server.target(&request.path, &[]);
            self.begin(None, &server, &request, &target, None).await?.finish().await
        };
        let response = match timeout(&*self.rt, self.options.total_limit, asked).await {
            Ok(response) => response.map_err(|attempt| attempt.text),
            Err(Elapsed) => Err("context deadline exceeded".into()),
        };
        let response = response.map_err(|text| format!("Get {}: {text}", Quoted(&format!("{url}/health"))))?;
        read::<Health>(&response.0.body).map(|health| health.is_good()).map_err(|error| error.to_string())
    }
}

/// A member's response to `/health`. Old versions send a boolean, others a text.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Health {
    health: Word,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
enum Word {
    Text(String),
    Boolean(bool),
}

impl Default for Word {
    fn default() -> Self {
        Word::Boolean(false)
    }
}

impl Health {
    fn is_good(&self) -> bool {
        match &self.health {
            Word::Text(text) => text == "true",
            Word::Boolean(is_good) => *is_good,
        }
    }
}

/// Returns the response if its HTTP status is one of `statuses`, and an error otherwise.
pub fn expect(response: V2HttpResponse, statuses: &[u16]) -> Result<V2HttpResponse, V2CallError> {
    match statuses.contains(&response.status) {
        true => Ok(response),
        false => Err(V2CallError::Response(format!("unexpected status code {}", response.status))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_a_text_or_a_boolean() {
        for (body, is_good) in [
            (r#"{"health":"true"}"#, true),
            (r#"{"health":true}"#, true),
            (r#"{"health":"false","reason":"RAFT NO LEADER"}"#, false),
            (r#"{"health":false}"#, false),
            ("{}", false),
        ] {
            assert_eq!(serde_json::from_str::<Health>(body).unwrap().is_good(), is_good, "{body}");
        }
    }
}
