//! Compares a directory that has no lineage ID with peers that have one. Only its data can tell it from a later bootstrap
//! with the same flags.

use quorate_member::inner::ask::{self, HashError, HashReport, HashSource};
use quorate_runtime::Rt;
use quorate_store::HashKv;
use quorate_types::{ClusterId, MemberId};

use super::Own;
use super::peers::Around;
use crate::decide::{Activity, PeerResponse, Told};

/// The serving voters that have an ID, and no request in common with `own`.
pub fn in_doubt(own: Own<'_>, around: &Around) -> Vec<usize> {
    let is_in_doubt = |index: &usize| {
        matches!(
            around.peers[*index].response,
            PeerResponse::Member(Told { activity: Activity::Serves, conflicts: false, has_that_seat: true, .. })
        ) && around.lineage(*index).is_some_and(|theirs| theirs.id() != 0 && own.lineage.common_end(&theirs).is_none())
    };
    (0..around.peers.len()).filter(is_in_doubt).collect()
}

/// True if a peer's `response` shows that it lacks the revision of the `own` hash, or has other data there.
fn differs(own: HashKv, response: &Result<HashReport, HashError>) -> bool {
    match response {
        Ok(its) => its.compact_revision == own.compact_revision.0 && its.hash != own.hash,
        Err(why) => matches!(why, HashError::FutureRevision),
    }
}

/// Sets [`Told::lacks_data`]. A member of the same log that serves is behind only for a moment.
pub async fn compare(rt: &Rt, own: Own<'_>, (cluster, hash): (ClusterId, HashKv), around: &mut Around) {
    let limit = own.config.request_timeout();
    for index in in_doubt(own, around) {
        let source = [HashSource { id: MemberId(0), urls: vec![around.responses[index].0.clone()] }];
        let lacks_data = around.lineage(index).is_some_and(|theirs| theirs.end() < own.lineage.end())
            || differs(hash, &ask::ask_all(rt, cluster, &source, hash.hash_revision, limit).await[0].response);
        if let PeerResponse::Member(told) = &mut around.peers[index].response {
            told.lacks_data = lacks_data;
        }
    }
}
