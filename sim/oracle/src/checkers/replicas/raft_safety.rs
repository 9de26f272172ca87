//! The checker `raft_safety`: Raft's safety properties hold at every step. For example, a term has one leader and an
//! index has one entry. Members report their steps to `quorate_runtime::witness`, which finds the contradictions.

use crate::checkers::Case;

/// Checks that members did not contradict each other about Raft's history.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    match evidence.contradictions.as_slice() {
        [] => Ok(()),
        [first] => Err(first.clone()),
        [first, rest @ ..] => Err(format!("{first}; and {} more", rest.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Evidence;

    #[test]
    fn one_contradiction_is_enough() {
        let mut evidence = Evidence::default();
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        evidence.contradictions.push("1 and 2 both lead in term 7".to_owned());
        assert_eq!(check(&Case::of(&evidence)), Err("1 and 2 both lead in term 7".to_owned()));
        evidence.contradictions.push("and in term 8".to_owned());
        assert_eq!(check(&Case::of(&evidence)), Err("1 and 2 both lead in term 7; and 1 more".to_owned()));
    }
}
