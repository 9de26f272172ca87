//! What the entries that are not applied yet will do to leases. The leader counts by the entries that it has applied, so it
//! must look ahead in two cases:
//!
//! - A renewal can get a response at once, unless a revocation of its lease waits ([`Revocations`]).
//! - A revocation or a checkpoint that the leader decides on names only an id. It must not strike a later lease with that
//!   id, so the raft loop looks for a revocation and a new grant just before it appends the decision ([`regranted`]).

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::raftpb;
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

/// The revocations that were appended to the log, and were not applied at the last tick.
#[derive(Debug, Default)]
pub struct Revocations(Mutex<BTreeSet<(LeaseId, LogIndex)>>);

impl Revocations {
    pub(crate) fn on_appended(&self, entries: &[raftpb::Entry]) {
        for entry in entries.iter().filter(|entry| entry.r#type() == raftpb::EntryType::EntryNormal) {
            if let Some(revoke) = entry.data.as_ref().and_then(about_a_lease).and_then(|request| request.lease_revoke) {
                self.lock().insert((LeaseId(revoke.id), LogIndex(entry.index())));
            }
        }
    }

    pub fn on_applied(&self, applied: LogIndex) {
        self.lock().retain(|(_, index)| *index > applied);
    }

    /// False if each revocation of the lease that this member has appended is applied.
    pub(crate) fn may_wait_for(&self, id: LeaseId) -> bool {
        self.lock().range((id, LogIndex(0))..=(id, LogIndex(u64::MAX))).next().is_some()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<(LeaseId, LogIndex)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decodes the data of an entry if it may be a grant or a revocation.
fn about_a_lease(data: &Bytes) -> Option<InternalRaftRequest> {
    data.first().filter(|byte| FIRST_BYTES.contains(byte))?;
    InternalRaftRequest::decode(data.clone()).ok()
}

/// The ids that are revoked and then granted in `requests`, which are the data of entries.
pub fn regranted(requests: impl Iterator<Item = Bytes>) -> BTreeSet<LeaseId> {
    let (mut revoked, mut granted) = (BTreeSet::new(), BTreeSet::new());
    for request in requests.filter_map(|data| about_a_lease(&data)) {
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
