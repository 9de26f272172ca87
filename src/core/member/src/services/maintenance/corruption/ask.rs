//! Asks other members for the hash of their rows: `GET /members/hashkv` at the peer port, with a JSON body.
//!
//! Source: etcd `server/etcdserver/corrupt.go` (`HashByRev`).

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, StatusCode};
use quorate_runtime::Rt;
use quorate_store::View;
use quorate_types::{ClusterId, Error, MemberId, Revision};
use serde::Deserialize;

use crate::peers::peer_http;

const PATH: &str = "/members/hashkv";
const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A member's response: the hash, and what it was made from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct HashReport {
    header: Header,
    /// The hash of the rows.
    pub hash: u32,
    /// The revision up to which the member had compacted when it made the hash.
    pub compact_revision: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Header {
    revision: i64,
}

impl HashReport {
    #[cfg(test)]
    pub(crate) fn new(revision: i64, hash: u32, compact_revision: i64) -> Self {
        Self { header: Header { revision }, hash, compact_revision }
    }

    /// The member's own newest revision.
    pub fn current_revision(&self) -> i64 {
        self.header.revision
    }
}

/// Why a member gave no hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashError {
    /// The member has compacted that revision.
    Compacted,
    /// The member has not reached that revision.
    FutureRevision,
    /// The member belongs to another cluster.
    ClusterIdMismatch,
    /// The member could not be reached, or its response could not be understood.
    Failed(String),
}

/// A member that is asked for its hash.
#[derive(Clone, Debug)]
pub struct HashSource {
    /// The member.
    pub id: MemberId,
    /// Its peer URLs.
    pub urls: Vec<String>,
}

/// A member, with its hash or the reason why it gave none.
#[derive(Clone, Debug)]
pub struct PeerHash {
    /// The member.
    pub id: MemberId,
    /// Its peer URLs.
    pub urls: Vec<String>,
    /// Its hash, or why there is none.
    pub response: Result<HashReport, HashError>,
}

/// All members except `own` that have a peer URL.
pub fn peers_of(view: &View, own: MemberId) -> Vec<HashSource> {
    let others = view.members().iter().filter(|member| member.id != own && !member.peer_urls.is_empty());
    others.map(|member| HashSource { id: member.id, urls: member.peer_urls.clone() }).collect()
}

/// Asks all peers at once for the hash at `revision`. Each URL of a peer has `limit` to respond; the first response
/// counts. Members that start together do not respond to each other, so asking one by one would add up their limits.
pub async fn ask_all(
    rt: &Rt,
    cluster: ClusterId,
    peers: &[HashSource],
    revision: Revision,
    limit: Duration,
) -> Vec<PeerHash> {
    let asking = peers.iter().map(|peer| async move {
        let mut response = Err(HashError::Failed("it has no URL".to_owned()));
        for url in &peer.urls {
            response = ask(rt, cluster, url, revision, limit).await;
            match &response {
                Ok(_) => break,
                Err(error) => tracing::warn!(
                    requested_revision = revision.0,
                    remote_peer_endpoint = url,
                    error = ?error,
                    "failed hash kv request"
                ),
            }
        }
        PeerHash { id: peer.id, urls: peer.urls.clone(), response }
    });
    stream::iter(Vec::from_iter(asking)).buffered(peers.len().max(1)).collect().await
}

async fn ask(
    rt: &Rt,
    cluster: ClusterId,
    url: &str,
    revision: Revision,
    limit: Duration,
) -> Result<HashReport, HashError> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let cluster = HeaderValue::from_str(&cluster.to_string()).expect("hexadecimal digits");
    headers.insert(CLUSTER_ID, cluster);
    let body = Bytes::from(serde_json::json!({ "revision": revision.0 }).to_string());
    let (status, _, body) = peer_http::call(rt, url, Method::GET, PATH, headers, body, limit)
        .await
        .map_err(|error| HashError::Failed(error.to_string()))?;
    understand(status, &body)
}

/// Reads a response. Errors arrive as texts, in etcd's words.
fn understand(status: StatusCode, body: &[u8]) -> Result<HashReport, HashError> {
    let text = String::from_utf8_lossy(body);
    let says = |error: Error| text.contains(error.message().trim_start_matches("etcdserver: "));
    match status {
        StatusCode::OK => {
            serde_json::from_slice(body).map_err(|error| HashError::Failed(format!("unreadable response: {error}")))
        }
        StatusCode::BAD_REQUEST if says(Error::Compacted) => Err(HashError::Compacted),
        StatusCode::BAD_REQUEST if says(Error::FutureRev) => Err(HashError::FutureRevision),
        StatusCode::PRECONDITION_FAILED if text.contains("cluster ID mismatch") => Err(HashError::ClusterIdMismatch),
        _ => Err(HashError::Failed(format!("unknown error: {text}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_of_etcd_are_understood() {
        let body = br#"{"header":{"revision":23},"hash":1010568719,"compact_revision":17,"hash_revision":23}"#;
        assert_eq!(understand(StatusCode::OK, body), Ok(HashReport::new(23, 1_010_568_719, 17)));
        // Go leaves zeros out.
        assert_eq!(understand(StatusCode::OK, br#"{"header":{"revision":1}}"#), Ok(HashReport::new(1, 0, 0)));
        assert!(matches!(understand(StatusCode::OK, b"no JSON"), Err(HashError::Failed(_))));
        let bad = |text: &str| understand(StatusCode::BAD_REQUEST, text.as_bytes());
        assert_eq!(bad("mvcc: required revision has been compacted\n"), Err(HashError::Compacted));
        assert_eq!(bad("mvcc: required revision is a future revision\n"), Err(HashError::FutureRevision));
        assert!(matches!(bad("error unmarshalling request\n"), Err(HashError::Failed(_))));
        assert_eq!(
            understand(StatusCode::PRECONDITION_FAILED, b"cluster ID mismatch\n"),
            Err(HashError::ClusterIdMismatch)
        );
    }
}
