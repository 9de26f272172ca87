//! The checker `member_health`: a member starts after every crash, and stops only if it is asked to or killed. A member
//! whose disk has returned an injected error may stop by itself. The cluster judges each failed start and each
//! stop, and records a complaint if it has no such cause. This checker reports the complaints.
//! So it is for a repair of files that no fault has harmed since the run last saw the member sound.
//! A database file with a flipped bit counts as harmed until it is replaced.

use super::Case;

/// Checks that no member failed without an injected fault.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    match evidence.complaints.as_slice() {
        [] => Ok(()),
        complaints => Err(complaints.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::*;

    #[test]
    fn one_complaint_is_enough() {
        let mut evidence = Evidence::default();
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        evidence.complaints.push("m1 stopped by itself: no idea".to_owned());
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("no idea"));
    }
}
