//! The requests about self-healing that members send to each other's peer ports. Bodies are JSON. etcd responds with 404.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, StatusCode};
use quorate_member::MemberConfig;
use quorate_member::peer_http;
use quorate_member::{JOIN_PATH, STANDING_PATH};
use quorate_runtime::Rt;
use quorate_store::Member as StoredMember;
use quorate_types::lineage::Lineage;
use quorate_types::{Error, MemberId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::record::Continued;

/// Marks the request of a learner for its own promotion. The value is its proof (`trust`).
pub const OWN_PROMOTION: HeaderName = HeaderName::from_static("x-quorate-own-promotion");

/// The response to [`STANDING_PATH`], or why there is none.
pub type Response = Result<Standing, Refusal>;

/// What the process at a peer URL is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Standing {
    /// It waits. `bootstraps` is the id of the cluster that it would bootstrap; `None` if it bootstraps none.
    Joining {
        volume: u64,
        #[serde(rename = "founds")]
        bootstraps: Option<u64>,
        /// `None` if it has no files.
        waits: Option<Box<Waits>>,
    },
    /// It has the log of this member, and waits for a database.
    Repairing { id: u64 },
    /// It runs as a member.
    Running(Box<Running>),
}

impl Standing {
    /// What it tells of its data.
    pub fn with_data(&self) -> Option<&Running> {
        match self {
            Self::Running(its) => Some(its),
            Self::Joining { waits, .. } => waits.as_ref().map(|waits| &waits.with),
            Self::Repairing { .. } => None,
        }
    }
}

/// What a waiting member tells of its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    /// A random number of its process.
    pub process: u64,
    /// It would run Raft if a quorum were there.
    pub would_vote: bool,
    /// It has `--force-new-cluster`.
    pub forces: bool,
    pub with: Running,
}

/// What a running member tells of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Running {
    #[serde(rename = "founders")]
    pub first_volumes: Vec<u64>,
    /// See `promises::Promises`.
    pub promises: Vec<(u64, (u64, u64))>,
    pub id: u64,
    pub name: String,
    pub members: Vec<StoredMember>,
    /// Its `--initial-cluster`.
    pub flags: Vec<(String, Vec<String>)>,
    /// It has heard from its leader, or from a quorum, within an election timeout.
    pub is_current: bool,
    #[serde(rename = "history")]
    pub lineage: String,
    /// The members of its cluster, if it is ready and has a leader.
    pub serves_with: Vec<u64>,
    /// The leader in which it believes; 0 if it has none.
    pub leader: u64,
    pub is_damaged: bool,
    /// It has no repairs left.
    pub is_spent: bool,
    pub intent: Intent,
}

/// What a member tells of its desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Intent {
    /// Stands for the members and users that it wants; 0 if it has no desired state.
    pub digest: u64,
    /// Stands for the names of the users to whom it gives passwords.
    pub password_holders: u64,
    /// Stand for its passwords that are not in force; see `desired::passwords`.
    pub wanted_passwords: Vec<u64>,
    pub presence: Presence,
    pub continued: Continued,
}

/// Whether a member was asked to stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    #[default]
    Stays,
    /// It stops when the quorum can spare it.
    Waits,
    Goes,
}

impl Running {
    /// What the member `id` tells whether it runs or not.
    pub fn of(config: &MemberConfig, id: u64, lineage: &Lineage, members: &[StoredMember]) -> Self {
        let (name, flags) = (config.name.clone(), config.initial_cluster.clone());
        Self { id, name, members: members.to_vec(), flags, lineage: lineage.encode(), ..Self::default() }
    }

    /// Adds what a member that runs Raft tells of its leader.
    #[must_use]
    pub fn with_leader(self, leader: Option<MemberId>, is_ready: bool, is_current: bool) -> Self {
        let serves_with = self.members.iter().filter(|_| is_ready && leader.is_some()).map(|it| it.id.0).collect();
        Self { serves_with, leader: leader.map_or(0, |leader| leader.0), is_current, ..self }
    }

    /// True if the member `id` leaves before this one when both are damaged. One without repairs left would not come back.
    pub fn leaves_after(&self, id: u64, is_spent: bool) -> bool {
        (is_spent, id) < (self.is_spent, self.id)
    }

    /// `None` if the text is malformed.
    pub fn lineage(&self) -> Option<Lineage> {
        Lineage::decode(&self.lineage)
    }
}

/// Asks to become a learner, in the place of the member with the same peer URL if there is one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub cluster_token: String,
    pub volume: u64,
    /// Check everything, and change nothing.
    pub is_trial: bool,
    /// The member will ask for its promotion.
    pub wants_vote: bool,
    /// See `trust`.
    pub proof: Option<u128>,
}

/// The id for a volume, and the members.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinGrant {
    pub cluster: u64,
    pub id: u64,
    pub members: Vec<StoredMember>,
    pub continued: Continued,
    #[serde(rename = "history")]
    pub lineage: String,
}

/// Asks for a state on which a majority agrees.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct RepairRequest {
    pub cluster: u64,
    pub id: u64,
    /// If false, only the [`Confirmation`] is wanted.
    pub wants_state: bool,
    /// Release 0.5.0 gives a packed snapshot only if this is set. This release always does.
    #[serde(skip_deserializing)]
    pub reads_packed: bool,
    /// The member that asks knows that its database is damaged, so its state is no opinion.
    pub is_damaged: bool,
    /// The member that asks has no repairs left, and only wants to know that the quorum can spare it.
    pub is_spent: bool,
    /// If set, only the receiver's own hashes at this barrier are wanted. It expects the barrier once it begins to respond.
    pub barrier: Option<u64>,
    /// The barrier is that of a routine comparison (`divergence`), which is in no hurry and needs no credential.
    pub is_routine: bool,
    /// See `trust`.
    pub proof: Option<u128>,
}

/// A state that was verified and compared; see `give`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
    /// See `quorate_store::StateHashes::rest`.
    pub hash_of_rest: u32,
    #[serde(rename = "history")]
    pub lineage: String,
    /// The size of the snapshot; 0 if none follows.
    pub len_bytes: u64,
}

/// Why a request was not granted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// A later try may succeed.
    #[error("{0}")]
    NotNow(String),
    /// Only another member could grant it.
    #[error("{0}")]
    NotHere(String),
    /// No member will grant it.
    #[error("{0}")]
    Never(String),
    /// The member that asks was removed.
    #[error("the member was removed from the cluster")]
    Removed,
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::NotNow(error.to_string())
    }
}

impl Refusal {
    /// The refusal of a member that could not confirm its leader.
    pub(crate) fn no_majority(error: Error) -> Self {
        Self::NotNow(format!("it reaches no majority ({error})"))
    }

    /// The meaning of an HTTP status other than OK.
    pub fn of_status(status: StatusCode) -> Self {
        match status {
            StatusCode::NOT_FOUND => Self::NotHere("it is an etcd".to_owned()),
            StatusCode::SERVICE_UNAVAILABLE => Self::NotNow("it has no data itself".to_owned()),
            other => Self::NotNow(format!("it responds with {other}")),
        }
    }
}

/// A body with `value`.
pub fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("texts and numbers").into()
}

/// Reads a body.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    serde_json::from_slice(body).map_err(|error| Refusal::NotNow(format!("unreadable message: {error}")))
}

/// Asks the process at `url` what it is.
pub async fn standing(rt: &Rt, url: &str, limit: Duration) -> Response {
    call(rt, url, Method::GET, STANDING_PATH, Bytes::new(), limit).await
}

/// Asks at all `urls` of one process. Returns the first response with its URL, or else the first refusal.
pub async fn standing_at(rt: &Rt, urls: &[String], limit: Duration) -> (String, Response) {
    let responses = futures_util::future::join_all(urls.iter().map(|url| standing(rt, url, limit))).await;
    let first = urls.iter().cloned().zip(responses).min_by_key(|(_, response)| response.is_err());
    first.unwrap_or_else(|| (String::new(), Err(Refusal::NotNow("it has no peer URL".to_owned()))))
}

/// Asks the processes at `urls` what they are. Returns those that run as members.
pub async fn running<'a>(rt: &Rt, urls: &'a [String], limit: Duration) -> Vec<(&'a String, Running)> {
    let responses = futures_util::future::join_all(urls.iter().map(|url| standing(rt, url, limit))).await;
    let running =
        |(url, response)| if let Ok(Standing::Running(running)) = response { Some((url, *running)) } else { None };
    urls.iter().zip(responses).filter_map(running).collect()
}

/// Asks the member at `url` for an ID.
pub async fn join(rt: &Rt, url: &str, request: &JoinRequest, limit: Duration) -> Result<JoinGrant, Refusal> {
    call(rt, url, Method::POST, JOIN_PATH, encode(request), limit).await?
}

async fn call<T: DeserializeOwned>(
    rt: &Rt,
    url: &str,
    method: Method,
    path: &str,
    body: Bytes,
    limit: Duration,
) -> Result<T, Refusal> {
    match peer_http::call(rt, url, method, path, HeaderMap::new(), body, limit).await {
        Ok((StatusCode::OK, _, body)) => decode(&body),
        Ok((status, ..)) => Err(Refusal::of_status(status)),
        Err(error) => Err(Refusal::NotNow(error.cause.to_string())),
    }
}

/// Checks that the process which has sent a request is the one that the cluster reaches at `urls`, and no other.
pub async fn call_back(
    rt: &Rt,
    urls: &[String],
    limit: Duration,
    is_it: impl Fn(&Standing) -> bool,
) -> Result<(), Refusal> {
    let responses = futures_util::future::join_all(urls.iter().map(|url| standing(rt, url, limit))).await;
    let mut found = Err(Refusal::NotNow("the member has no peer URL".to_owned()));
    for (url, response) in urls.iter().zip(responses) {
        match response {
            Ok(standing) if is_it(&standing) => found = Ok(()),
            Ok(_) | Err(Refusal::NotHere(_)) => {
                return Err(Refusal::NotNow(format!("another process responds at {url}")));
            }
            Err(why) => found = found.map_err(|_| Refusal::NotNow(format!("it cannot call back {url}: {why}"))),
        }
    }
    found
}
