//! Asks a running cluster for its members, its version, and whether it is being downgraded.
//!
//! The requests have none of the headers that Raft's requests have, because the starting member has no identity yet.
//!
//! Source: etcd `server/etcdserver/cluster_util.go`.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, StatusCode};
use quorate_runtime::Rt;
use quorate_store::Member as StoredMember;
use quorate_types::{ClusterId, MemberId};

use crate::config::version::VersionResponse;
use crate::peers::peer_http;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// A cluster as one of its members knows it.
#[derive(Debug)]
pub struct ClusterListing {
    pub id: ClusterId,
    /// The members, in ascending order of their ids. Never empty.
    pub members: Vec<StoredMember>,
}

impl ClusterListing {
    /// The member with that id.
    pub fn get(&self, id: MemberId) -> Option<&StoredMember> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// Prints the cluster as Go prints etcd's structure with field names: etcd's errors show it that way.
impl fmt::Display for ClusterListing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members: Vec<String> = self
            .members
            .iter()
            .map(|member| {
                format!(
                    "&{{ID:{} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
                    member.id,
                    member.peer_urls.join(" "),
                    member.is_learner,
                    member.name,
                    member.client_urls.join(" ")
                )
            })
            .collect();
        write!(f, "{{ClusterID:{} Members:[{}] RemovedMemberIDs:[]}}", self.id, members.join(" "))
    }
}

async fn get(rt: &Rt, url: &str, path: &str, limit: Duration) -> Result<(StatusCode, HeaderMap, Bytes), String> {
    let response = peer_http::call(rt, url, Method::GET, path, HeaderMap::new(), Bytes::new(), limit).await;
    response.map_err(|error| error.to_string())
}

/// Asks the member at `url` for the list of members (`GET /members`). The error names the URL and says what was wrong
/// with the response.
pub async fn members(rt: &Rt, url: &str, limit: Duration) -> Result<ClusterListing, String> {
    let (status, headers, body) = get(rt, url, "/members", limit).await?;
    let strange = |why: &str| format!("GET {url}/members: {why} (status {status})");
    let mut members: Vec<StoredMember> = serde_json::from_slice(&body)
        .map_err(|error| strange(&format!("the response is no list of members: {error}")))?;
    let id = headers.get(CLUSTER_ID).and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
    let id = ClusterId(id.ok_or_else(|| strange("the response names no cluster"))?);
    members.sort_by_key(|member| member.id);
    members.dedup_by_key(|member| member.id);
    if members.is_empty() {
        return Err(strange("it knows no member"));
    }
    Ok(ClusterListing { id, members })
}

/// Asks `member` for its own and the cluster's version (`GET /version`), at the first of its URLs that responds. Returns `None`,
/// and warns, if none does.
pub async fn versions(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<VersionResponse> {
    first_response(rt, member, "/version", limit, |body| {
        serde_json::from_slice::<VersionResponse>(body).map_err(|error| error.to_string())
    })
    .await
}

/// Asks `member` whether the cluster is being downgraded (`GET /downgrade/enabled`). Returns `None`, and warns, if it
/// does not respond.
pub async fn is_downgrading(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<bool> {
    first_response(rt, member, "/downgrade/enabled", limit, |body| match body.trim_ascii() {
        b"true" => Ok(true),
        b"false" => Ok(false),
        other => Err(format!("neither true nor false: {}", String::from_utf8_lossy(other))),
    })
    .await
}

/// The first response from one of `member`'s URLs that `read` understands.
async fn first_response<T>(
    rt: &Rt,
    member: &StoredMember,
    path: &str,
    limit: Duration,
    read: impl Fn(&[u8]) -> Result<T, String>,
) -> Option<T> {
    for url in &member.peer_urls {
        let response = match get(rt, url, path, limit).await {
            Ok((_, _, body)) => read(&body),
            Err(error) => Err(error),
        };
        match response {
            Ok(response) => return Some(response),
            Err(error) => {
                let address = format!("{url}{path}");
                tracing::warn!(address, remote_member_id = %member.id, error, "failed to reach the peer URL");
            }
        }
    }
    None
}
