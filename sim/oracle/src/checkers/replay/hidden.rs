//! Derives the changes of a hidden revision: no served write claims it, and an automatic compaction removed it before
//! the harness could read it.
//!
//! Members report the request that made a revision when they apply it ([`Evidence::committed`]). The model says what
//! that request changes. So if the store applied it differently, later reads contradict the model.

use prost::Message as _;
use quorate_proto::etcdserverpb::InternalRaftRequest;

use super::Evidence;
use crate::history::{KvRequest, Operation, RevisionDiff};
use crate::model::Model;

/// The changes of `revision`, as the model derives them from the committed request. `model` is at the previous
/// revision.
pub(super) fn diff(model: &Model, revision: i64, evidence: &Evidence) -> Result<RevisionDiff, String> {
    let unread = || format!("no response claims revision {revision}, and it was not read before it was compacted");
    // To read the changes of a revision, the harness also needs the state before it. So a compaction at the revision
    // itself hides them, too.
    // A response from before the declaration of a loss stops counting, perhaps after a client has decided to compact.
    // That can only be the client's first compaction since the declaration.
    let compactions = || evidence.operations.iter().filter(|call| matches!(call.request, KvRequest::Compact(_)));
    let hides = |call: &Operation| matches!(&call.request, KvRequest::Compact(asked) if asked.revision >= revision);
    let is_doubted = evidence.losses.iter().filter(|loss| revision > loss.revision).any(|loss| {
        compactions().filter(|call| hides(call)).any(|call| {
            !compactions().any(|other| other.client == call.client && (loss.at..call.start).contains(&other.start))
        })
    });
    let may_be_hidden = is_doubted
        || evidence.is_untapped
        || evidence.raises().values().any(|to| *to > revision)
        || revision <= evidence.untapped_until
        || evidence.auto_compactions.iter().any(|compaction| compaction.revision >= revision);
    let encoded = evidence.committed.get(&revision).filter(|_| may_be_hidden).ok_or_else(unread)?;
    let committed = InternalRaftRequest::decode(&encoded[..])
        .map_err(|error| format!("the request that made revision {revision} does not decode: {error}"))?;
    if let Some(revocation) = committed.lease_revoke {
        let keys = model.keys_of_lease(revocation.id, revision - 1);
        return Ok(keys.into_iter().map(|key| (key, None)).collect());
    }
    let request =
        write_of(committed).ok_or_else(|| format!("revision {revision} was made by a request that changes nothing"))?;
    let (_, changes) = model.try_at(&request, revision - 1);
    Ok(model.effect(revision - 1, &changes))
}

/// The call of the KV service that an entry carries, if it can make a revision.
pub(in crate::checkers) fn write_of(entry: InternalRaftRequest) -> Option<KvRequest> {
    entry.put.map(KvRequest::Put).or(entry.delete_range.map(KvRequest::Delete)).or(entry.txn.map(KvRequest::Txn))
}
