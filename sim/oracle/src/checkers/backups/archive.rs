//! The checker `archive`: a restore to a revision has the keys and the hash that the cluster had then, and a restore to an
//! entry also has its leases, users and alarms. `archive verify` calls exactly those entries whole that can be restored.
//! Members remove no revision that is younger than the retention. The healed cluster archives its last revision.
//! A failed call leaves no needless name of an empty series, over which tools would refuse. `run::archive` collects the evidence.

use std::ops::RangeInclusive;

use quorate_sim_world::clock::SimTime;

use crate::checkers::{ArchiveClaims, Case};

/// What was found out about the archive of a run.
#[derive(Clone, Debug, Default)]
pub struct ArchiveEvidence {
    /// A revision that the healed cluster has not made restorable in time.
    pub lacking: Option<i64>,
    /// Each wrong verdict of `archive verify`.
    pub faults: Vec<String>,
    /// The restores.
    pub restores: Vec<Restore>,
    /// What members have removed.
    pub prunings: Vec<Pruning>,
    /// The names of series that a member has put in vain, and then neither put again nor removed.
    pub abandoned: Vec<String>,
    /// What members and tools have said of the archive.
    pub claims: ArchiveClaims,
}

/// A removal of snapshots from the archive.
#[derive(Clone, Debug)]
pub struct Pruning {
    /// When it was seen.
    pub at: SimTime,
    /// All later revisions are younger than the retention.
    pub promised_after: i64,
    /// The revisions that could be restored from the removed snapshots.
    pub gone: Vec<RangeInclusive<i64>>,
    /// The revisions that can still be restored.
    pub left: Vec<RangeInclusive<i64>>,
}

/// A restore to a state that a member had.
#[derive(Clone, Debug)]
pub struct Restore {
    /// Its target, in words.
    pub what: String,
    /// True for a restore to an entry. One to a revision may include later entries that made no revision.
    pub is_exact: bool,
    /// The member's state.
    pub expected: ArchivedState,
    /// The restored state, or the error.
    pub found: Result<ArchivedState, String>,
}

/// The parts of a state that a restore keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedState {
    /// The revision.
    pub revision: i64,
    /// A checksum of all living keys with their values, revisions and leases.
    pub keys: u32,
    /// The compacted revision.
    pub compact_revision: i64,
    /// The HashKV, unless everything is compacted.
    pub hash: Option<u32>,
    /// Leases, users, roles, alarms and the number of v2 keys.
    pub rest: String,
}

/// Checks the archive.
pub fn check(case: &Case) -> Result<(), String> {
    let ArchiveEvidence { lacking, faults, restores, prunings, abandoned, .. } = &case.evidence.archive;
    for Pruning { at, promised_after, gone, left } in prunings {
        let is_lost = |revision: &i64| revision > promised_after && !left.iter().any(|range| range.contains(revision));
        // A raise of the revision makes a range too long to walk. Its first lost revision is one of these.
        let edges = gone.iter().map(|range| *range.start()).chain([promised_after + 1]);
        let edges = edges.chain(left.iter().map(|range| range.end() + 1));
        if let Some(lost) = edges.filter(|edge| gone.iter().any(|range| range.contains(edge))).filter(is_lost).min() {
            return Err(format!(
                "at {at} revision {lost} was removed, although all after {promised_after} are within the retention"
            ));
        }
    }
    for Restore { what, is_exact, expected, found } in restores {
        let is_right = |found: &ArchivedState| {
            let has_hash = found.compact_revision > expected.compact_revision || found.hash == expected.hash;
            (found.revision, found.keys) == (expected.revision, expected.keys)
                && has_hash
                && (!is_exact || found == expected)
        };
        match found {
            Ok(found) if !is_right(found) => {
                return Err(format!("a restore {what} has {found:?}, but the cluster had {expected:?}"));
            }
            Err(error) => return Err(format!("a restore {what} fails: {error}")),
            Ok(_) => {}
        }
    }
    if let Some(fault) = faults.first() {
        return Err(format!("archive verify is wrong {fault}"));
    }
    if let Some(name) = abandoned.first() {
        return Err(format!("a member gave up {name} after a failed call, which may have stored it"));
    }
    lacking.map_or(Ok(()), |revision| Err(format!("the healed cluster has not archived revision {revision}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Evidence;

    #[test]
    fn a_restore_may_differ_only_by_later_entries_of_its_revision() {
        let expected = ArchivedState { revision: 9, keys: 1, compact_revision: 3, hash: Some(7), rest: "a".to_owned() };
        let passes = |is_exact, found| {
            let restores = vec![Restore { what: String::new(), is_exact, expected: expected.clone(), found }];
            let archive = ArchiveEvidence { restores, ..ArchiveEvidence::default() };
            check(&Case::of(&Evidence { archive, ..Evidence::default() })).is_ok()
        };
        let later = ArchivedState { compact_revision: 5, hash: Some(8), rest: "b".to_owned(), ..expected.clone() };
        assert!(passes(true, Ok(expected.clone())) && passes(false, Ok(later.clone())));
        assert!(!passes(true, Ok(later.clone())) && !passes(false, Ok(ArchivedState { keys: 2, ..later })));
        assert!(!passes(false, Ok(ArchivedState { hash: Some(8), ..expected.clone() })));
        assert!(!passes(false, Err("two clusters have written to one series".to_owned())));
    }

    #[test]
    fn only_revisions_from_before_the_retention_may_be_removed() {
        let passes = |first_left| {
            let (gone, left) = (vec![2..=20], vec![first_left..=20]);
            let prunings = vec![Pruning { at: SimTime::default(), promised_after: 7, gone, left }];
            let archive = ArchiveEvidence { prunings, ..ArchiveEvidence::default() };
            check(&Case::of(&Evidence { archive, ..Evidence::default() })).is_ok()
        };
        assert!(passes(8) && !passes(9));
    }
}
