//! Keeps the leader's decision about a lease from striking a later lease with the same id.
//!
//! The leader decides on revocations and checkpoints by the entries that it has applied. Its log may already have a
//! revocation of that lease, and a new grant of its id. Entries name only the id, so the raft loop looks for such a pair
//! just before it appends the decision.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_types::{LeaseId, LogIndex, Term};

/// Each member writes the fields of a request in the order of their numbers. These are the keys of the field `ID`, of a
/// grant and of a revocation.
const FIRST_BYTES: [u8; 3] = [0x08, 0x42, 0x4a];

/// What a leader has decided about leases.
#[derive(Clone, Debug)]
pub struct LeaseDecision {
    pub term: Term,
    /// The leader had applied at least this entry.
    pub applied: LogIndex,
    pub ids: Vec<LeaseId>,
}

/// The ids that are revoked and then granted in `requests`, which are the data of entries.
pub fn regranted(requests: impl Iterator<Item = Bytes>) -> BTreeSet<LeaseId> {
    let (mut revoked, mut granted) = (BTreeSet::new(), BTreeSet::new());
    let of_leases = requests.filter(|data| data.first().is_some_and(|byte| FIRST_BYTES.contains(byte)));
    for request in of_leases.filter_map(|data| InternalRaftRequest::decode(data).ok()) {
        revoked.extend(request.lease_revoke.map(|revoke| revoke.id));
        granted.extend(request.lease_grant.filter(|grant| revoked.contains(&grant.id)).map(|grant| LeaseId(grant.id)));
    }
    granted
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RequestHeader};

    use super::*;

    #[test]
    fn only_a_grant_after_a_revocation_makes_another_lease() {
        let empty = || InternalRaftRequest { header: Some(RequestHeader::default()), ..Default::default() };
        let grant = |id| InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl: 5 }), ..empty() };
        let revoke = |id| InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id }), ..empty() };
        let log = [grant(1), revoke(1), revoke(2), empty(), grant(3), grant(2)];
        assert_eq!(regranted(log.iter().map(|request| request.encode_to_vec().into())), [LeaseId(2)].into());
    }
}
