//! Recorded calls of the lease service, for the checker `leases`.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_types::Error;

use super::{KvOp, KvRequest, Operation, Outcome, RecordedHistory, Service, access};

/// A request to the lease service. Each message on a keep-alive stream counts as a request.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaseRequest {
    /// LeaseGrant.
    Grant(pb::LeaseGrantRequest),
    /// One message of LeaseKeepAlive.
    KeepAlive(pb::LeaseKeepAliveRequest),
    /// LeaseRevoke.
    Revoke(pb::LeaseRevokeRequest),
    /// LeaseTimeToLive.
    TimeToLive(pb::LeaseTimeToLiveRequest),
    /// LeaseLeases.
    Leases(pb::LeaseLeasesRequest),
}

/// A response of the lease service.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaseResponse {
    /// The response to a LeaseGrant.
    Grant(pb::LeaseGrantResponse),
    /// The response to a message of LeaseKeepAlive. A TTL of 0 says that the lease does not exist.
    KeepAlive(pb::LeaseKeepAliveResponse),
    /// The response to a LeaseRevoke.
    Revoke(pb::LeaseRevokeResponse),
    /// The response to a LeaseTimeToLive. A TTL of -1 says that the lease does not exist.
    TimeToLive(pb::LeaseTimeToLiveResponse),
    /// The response to a LeaseLeases.
    Leases(pb::LeaseLeasesResponse),
}

impl LeaseResponse {
    /// The names of keys in the response. A member shows them only to users who may read the keys.
    pub fn shown_keys(&self) -> impl Iterator<Item = &Bytes> {
        let keys = match self {
            LeaseResponse::TimeToLive(response) => response.keys.as_slice(),
            _ => &[],
        };
        keys.iter()
    }
}

/// A call of the lease service with its outcome.
pub type LeaseCall = Operation<LeaseRequest, LeaseResponse>;

impl LeaseCall {
    /// The lease that the call is about. If the server chose the id of a grant, it is known from the response.
    pub fn lease(&self) -> Option<i64> {
        match (&self.request, self.response()) {
            (LeaseRequest::Grant(_), Some(LeaseResponse::Grant(response))) => Some(response.id),
            (LeaseRequest::Grant(grant), _) => Some(grant.id).filter(|&id| id != 0),
            (LeaseRequest::KeepAlive(call), _) => Some(call.id),
            (LeaseRequest::Revoke(call), _) => Some(call.id),
            (LeaseRequest::TimeToLive(call), _) => Some(call.id),
            (LeaseRequest::Leases(_), _) => None,
        }
    }

    /// Returns this call as the checkers must see it after a declared loss (see `DeclaredLoss`): its outcome becomes
    /// unknown, but the id of a granted lease stays known.
    pub(crate) fn perhaps_lost(mut self) -> Self {
        let lease = self.lease();
        match &mut self.request {
            LeaseRequest::Grant(grant) => grant.id = lease.unwrap_or(grant.id),
            LeaseRequest::Revoke(_) => {}
            LeaseRequest::KeepAlive(_) | LeaseRequest::TimeToLive(_) | LeaseRequest::Leases(_) => return self,
        }
        if self.response().is_some() {
            self.outcome = Outcome::Unknown;
        }
        self
    }

    /// True for a grant that may have happened.
    pub(crate) fn may_have_granted(&self) -> bool {
        matches!(self.request, LeaseRequest::Grant(_)) && !matches!(self.outcome, Outcome::Refused { .. })
    }
}

/// The ids of all leases that may have been granted, once for each grant.
pub fn grants(calls: &[LeaseCall]) -> impl Iterator<Item = i64> {
    calls.iter().filter(|call| call.may_have_granted()).filter_map(LeaseCall::lease)
}

/// The ids of all leases that may have been granted.
pub fn granted(calls: &[LeaseCall]) -> BTreeSet<i64> {
    grants(calls).collect()
}

/// The leases to which a KV request may attach keys, in either branch of a transaction.
pub(crate) fn attached_to(request: &KvRequest) -> BTreeSet<i64> {
    let lease = |op: KvOp| match op {
        KvOp::Put(put) if put.lease != 0 => Some(put.lease),
        _ => None,
    };
    request.ops().filter_map(lease).collect()
}

impl Service for LeaseRequest {
    type Response = LeaseResponse;
    const NUMBER: u64 = 1;
    const REFUSALS: &'static [Error] = access::REFUSALS;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<LeaseCall> {
        &mut recorded.leases
    }

    fn encoded(response: &LeaseResponse) -> Vec<u8> {
        match response {
            LeaseResponse::Grant(response) => response.encode_to_vec(),
            LeaseResponse::KeepAlive(response) => response.encode_to_vec(),
            LeaseResponse::Revoke(response) => response.encode_to_vec(),
            LeaseResponse::TimeToLive(response) => response.encode_to_vec(),
            LeaseResponse::Leases(response) => response.encode_to_vec(),
        }
    }
}
