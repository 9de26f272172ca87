//! The checker `carried_over`: a conversion, a backup and a restore keep the keys, leases, users and alarms. If the member
//! stays the same one, they also keep the members, its vote and its log. An interrupted command leaves nothing on which a
//! member would start with less.

use crate::checkers::Case;
use crate::history::holdings::Comparison;

/// Checks that the tools lose and change nothing.
pub fn check(case: &Case) -> Result<(), String> {
    for Comparison { chore, before, after } in &case.evidence.comparisons {
        for (part, was) in &before.0 {
            match after.0.get(part) {
                None => return Err(format!("{chore}: a member would start on a directory without data")),
                Some(is) if is != was => return Err(format!("{chore}: the {part} were {was}, and are {is}")),
                Some(_) => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Evidence;
    use crate::history::holdings::Holdings;

    #[test]
    fn a_changed_part_and_an_empty_directory_are_reported() {
        let holdings = |leases: &str| Holdings([("keys", "3".to_owned()), ("leases", leases.to_owned())].into());
        let verdict = |after| {
            let comparisons = vec![Comparison { chore: "a chore".to_owned(), before: holdings("[7]"), after }];
            check(&Case::of(&Evidence { comparisons, ..Evidence::default() }))
        };
        assert_eq!(verdict(holdings("[7]")), Ok(()));
        assert_eq!(verdict(holdings("[]")).unwrap_err(), "a chore: the leases were [7], and are []");
        assert!(verdict(Holdings::default()).unwrap_err().contains("without data"));
    }
}
