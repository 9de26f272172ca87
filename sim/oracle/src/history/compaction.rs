//! Lists every compaction that may have happened, whether a client asked for it or a member began it by itself. The
//! checkers need the list to judge refusals and missing rows.

use quorate_sim_world::clock::SimTime;

use super::{KvRequest, Operation, Outcome};

/// A compaction that a member began by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberCompaction {
    /// When the member decided on it.
    pub at: SimTime,
    /// Everything up to this revision is compacted.
    pub revision: i64,
    /// True if history has filled a quota, and false if the retention is the reason.
    pub is_for_a_quota: bool,
    /// True if that is the quota of a prefix.
    pub is_for_a_prefix: bool,
}

/// A compaction that may have happened.
#[derive(Clone, Copy)]
pub struct PossibleCompaction<'a> {
    /// Everything up to this revision is compacted.
    pub revision: i64,
    /// The compaction cannot have happened before this time.
    pub start: SimTime,
    /// The client's call, or `None` if a member decided by itself.
    pub asked: Option<&'a Operation>,
}

/// Every compaction that may have happened: those that clients asked for and that were not refused, and those that
/// members began by themselves.
pub fn all<'a>(
    operations: &'a [Operation],
    by_themselves: &'a [MemberCompaction],
) -> impl Iterator<Item = PossibleCompaction<'a>> {
    let asked = operations.iter().filter_map(|operation| match &operation.request {
        KvRequest::Compact(compact) if !matches!(operation.outcome, Outcome::Refused { .. }) => {
            Some(PossibleCompaction { revision: compact.revision, start: operation.start, asked: Some(operation) })
        }
        _ => None,
    });
    let own = by_themselves.iter().map(|own| PossibleCompaction { revision: own.revision, start: own.at, asked: None });
    asked.chain(own)
}
