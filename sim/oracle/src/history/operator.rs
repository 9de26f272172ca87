//! Recorded calls of operators, for the checkers `operators`, `members` and `versions`.

use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::net::MachineId;
use quorate_types::Error;

use super::{Operation, RecordedHistory, Service};

/// A request to the maintenance service or the cluster service.
#[derive(Clone, Debug, PartialEq)]
pub enum OperatorRequest {
    /// Maintenance.Status.
    Status,
    /// Maintenance.HashKV.
    HashKv(pb::HashKvRequest),
    /// Maintenance.MoveLeader.
    MoveLeader(pb::MoveLeaderRequest),
    /// Maintenance.Downgrade.
    Downgrade(pb::DowngradeRequest),
    /// Cluster.MemberList.
    List(pb::MemberListRequest),
    /// Cluster.MemberAdd.
    Add(pb::MemberAddRequest),
    /// Cluster.MemberRemove.
    Remove(pb::MemberRemoveRequest),
    /// Cluster.MemberUpdate.
    Update(pb::MemberUpdateRequest),
    /// Cluster.MemberPromote.
    Promote(pb::MemberPromoteRequest),
}

/// A request, and the machine whose member was asked.
#[derive(Clone, Debug, PartialEq)]
pub struct AddressedRequest {
    /// The machine of the called member.
    pub machine: MachineId,
    /// The request.
    pub request: OperatorRequest,
}

/// A response of the maintenance service or the cluster service.
#[derive(Clone, Debug, PartialEq)]
pub enum OperatorResponse {
    /// The response to a Status.
    Status(Box<pb::StatusResponse>),
    /// The response to a HashKV.
    HashKv(pb::HashKvResponse),
    /// The response to a MoveLeader is empty, so this records the leaders of all terms from the called member's term at
    /// the start of the call until the response.
    MoveLeader(Vec<u64>),
    /// The response to a Downgrade.
    Downgrade(pb::DowngradeResponse),
    /// The response to any call of the cluster service: the list of members.
    Members(Vec<pb::Member>),
}

/// A call of an operator with its outcome.
pub type OperatorCall = Operation<AddressedRequest, OperatorResponse>;

impl Service for AddressedRequest {
    type Response = OperatorResponse;
    const NUMBER: u64 = 7;
    const REFUSALS: &'static [Error] = REFUSALS;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<OperatorCall> {
        &mut recorded.operators
    }

    fn encoded(response: &OperatorResponse) -> Vec<u8> {
        match response {
            OperatorResponse::Status(response) => response.encode_to_vec(),
            OperatorResponse::HashKv(response) => response.encode_to_vec(),
            OperatorResponse::MoveLeader(led) => led.iter().flat_map(|id| id.to_le_bytes()).collect(),
            OperatorResponse::Downgrade(response) => response.encode_to_vec(),
            OperatorResponse::Members(members) => members.iter().flat_map(Message::encode_to_vec).collect(),
        }
    }
}

/// Errors that promise that the call has changed nothing.
const REFUSALS: &[Error] = &[
    Error::NotLeader,
    Error::BadLeaderTransferee,
    Error::NotSupportedForLearner,
    Error::WrongDowngradeVersionFormat,
    Error::ClusterVersionUnavailable,
    Error::InvalidDowngradeTargetVersion,
    Error::DowngradeInProcess,
    Error::MemberExist,
    Error::MemberNotFound,
    Error::MemberNotLearner,
    Error::LearnerNotReady,
    Error::MemberNotEnoughStarted,
    Error::PeerUrlExist,
    Error::TooManyLearners,
    Error::Unhealthy,
    Error::Compacted,
    Error::FutureRev,
];
