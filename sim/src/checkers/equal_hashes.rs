//! The checker `equal_hashes`: at the end of a run all members hold the same rows. Their hashes at the same revision,
//! with the same compaction, are equal.
//!
//! `checkers::judge` runs this checker on the evidence of each run.

use super::{Case, Checker};

/// Checks that all members have the same hash at the end.
pub struct EqualHashesChecker;

impl Checker for EqualHashesChecker {
    fn name(&self) -> &'static str {
        "equal_hashes"
    }

    fn check(&self, case: &Case) -> Result<(), String> {
        let evidence = case.evidence;
        let Some(first) = evidence.hashes.first() else { return Ok(()) };
        let comparable = evidence.hashes.iter().filter(|hash| hash.compact_revision == first.compact_revision);
        match comparable.into_iter().find(|hash| (hash.revision, hash.hash) != (first.revision, first.hash)) {
            None => Ok(()),
            Some(other) => Err(format!("members differ: {first:?}, but {other:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::*;
    use crate::checkers::MemberHash;

    fn hash(member: &str, compact_revision: i64, hash: u32) -> MemberHash {
        MemberHash { member: member.to_owned(), revision: 9, compact_revision, hash }
    }

    fn verdict(hashes: Vec<MemberHash>) -> Result<(), String> {
        EqualHashesChecker.check(&Case::of(&Evidence { hashes, ..Evidence::default() }))
    }

    #[test]
    fn different_hashes_are_reported_unless_the_compactions_differ() {
        assert_eq!(verdict(vec![]), Ok(()));
        assert_eq!(verdict(vec![hash("m1", 3, 7), hash("m2", 3, 7), hash("m3", 2, 8)]), Ok(()));
        let found = verdict(vec![hash("m1", 3, 7), hash("m2", 3, 8)]).unwrap_err();
        assert!(found.contains("m1") && found.contains("m2"), "{found}");
    }
}
