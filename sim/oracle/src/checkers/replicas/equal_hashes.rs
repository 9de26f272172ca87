//! The checker `equal_hashes`: at the end of a run all members hold the same rows. Their hashes at the same revision,
//! with the same compaction, are equal.

use crate::checkers::{Case, judges};

/// Checks that all members have the same hash at the end.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    for (place, hash) in evidence.hashes.iter().enumerate().skip(1) {
        let earlier = evidence.hashes[..place].iter().find(|other| other.compact_revision == hash.compact_revision);
        judges!("equal_hashes: members", earlier.is_some());
        if let Some(other) = earlier.filter(|other| (other.revision, other.hash) != (hash.revision, hash.hash)) {
            return Err(format!("members differ: {other:?}, but {hash:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Evidence;
    use crate::checkers::MemberHash;

    fn hash(member: &str, compact_revision: i64, hash: u32) -> MemberHash {
        MemberHash { member: member.to_owned(), revision: 9, compact_revision, hash }
    }

    fn verdict(hashes: Vec<MemberHash>) -> Result<(), String> {
        check(&Case::of(&Evidence { hashes, ..Evidence::default() }))
    }

    #[test]
    fn different_hashes_are_reported_unless_the_compactions_differ() {
        assert_eq!(verdict(vec![]), Ok(()));
        assert_eq!(verdict(vec![hash("m1", 3, 7), hash("m2", 3, 7), hash("m3", 2, 8)]), Ok(()));
        let found = verdict(vec![hash("m1", 3, 7), hash("m2", 3, 8)]).unwrap_err();
        assert!(found.contains("m1") && found.contains("m2"), "{found}");
    }
}
