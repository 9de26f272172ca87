//! Recorded calls of the election service, for the checker `elections`.

use bytes::Bytes;
use prost::Message;
use quorate_proto::v3electionpb as pb;
use quorate_sim_world::clock::SimTime;

use super::{KvRequest, Operation, Outcome, RecordedHistory, Service, queue, revision_of};

/// A request to the election service that has one response.
#[derive(Clone, Debug, PartialEq)]
pub enum ElectionRequest {
    /// Campaign.
    Campaign(pb::CampaignRequest),
    /// Proclaim.
    Proclaim(pb::ProclaimRequest),
    /// Leader.
    Leader(pb::LeaderRequest),
    /// Resign.
    Resign(pb::ResignRequest),
}

/// A response of the election service.
#[derive(Clone, Debug, PartialEq)]
pub enum ElectionResponse {
    /// The response to a Campaign.
    Campaign(pb::CampaignResponse),
    /// The response to a Proclaim.
    Proclaim(pb::ProclaimResponse),
    /// The response to a Leader.
    Leader(pb::LeaderResponse),
    /// The response to a Resign.
    Resign(pb::ResignResponse),
}

/// etcd's error for a Leader request if the election has no leader. It promises that nothing was changed.
pub const NO_LEADER: &str = "election: no leader";
/// etcd's error for a Proclaim whose key is gone. It promises that nothing was changed.
pub const NOT_LEADER: &str = "election: not leader";

/// A call of the election service with its outcome.
pub type ElectionCall = Operation<ElectionRequest, ElectionResponse>;

impl ElectionCall {
    /// The writes that the service may have made for this call, each at most once.
    pub fn writes(&self) -> Vec<KvRequest> {
        if matches!(self.outcome, Outcome::Refused { .. }) {
            return Vec::new();
        }
        match &self.request {
            ElectionRequest::Campaign(asked) => {
                let key = queue::key(&asked.name, asked.lease);
                let mut writes = vec![
                    queue::enter(&key, &asked.value, asked.lease),
                    queue::replace(&key, None, &asked.value, asked.lease),
                ];
                if self.response().is_none() {
                    writes.push(queue::leave(&key));
                }
                writes
            }
            ElectionRequest::Proclaim(asked) => {
                let put =
                    |leader: &pb::LeaderKey| queue::replace(&leader.key, Some(leader.rev), &asked.value, leader.lease);
                asked.leader.iter().map(put).collect()
            }
            ElectionRequest::Resign(asked) => asked.leader.iter().map(|leader| queue::leave(&leader.key)).collect(),
            ElectionRequest::Leader(_) => Vec::new(),
        }
    }
}

impl ElectionResponse {
    /// The store's revision in the header, or 0 without a header.
    pub fn revision(&self) -> i64 {
        let header = match self {
            ElectionResponse::Campaign(response) => &response.header,
            ElectionResponse::Proclaim(response) => &response.header,
            ElectionResponse::Leader(response) => &response.header,
            ElectionResponse::Resign(response) => &response.header,
        };
        revision_of(header.as_ref())
    }
}

impl Service for ElectionRequest {
    type Response = ElectionResponse;
    const NUMBER: u64 = 4;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<ElectionCall> {
        &mut recorded.elections
    }

    fn encoded(response: &ElectionResponse) -> Vec<u8> {
        match response {
            ElectionResponse::Campaign(response) => response.encode_to_vec(),
            ElectionResponse::Proclaim(response) => response.encode_to_vec(),
            ElectionResponse::Leader(response) => response.encode_to_vec(),
            ElectionResponse::Resign(response) => response.encode_to_vec(),
        }
    }
}

/// A call of Observe, which gets many responses.
#[derive(Clone, Debug, PartialEq)]
pub struct Observation {
    /// The number of the client.
    pub client: u64,
    /// The name of the election.
    pub name: Bytes,
    /// When the client began to observe.
    pub start: SimTime,
    /// Each response with its time.
    pub told: Vec<(SimTime, pb::LeaderResponse)>,
}
