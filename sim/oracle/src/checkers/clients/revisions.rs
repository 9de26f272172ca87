//! The checker `revisions`: the revision never goes back, the term of a member never goes back, and no two writes get
//! the same revision. That holds across a loss of writes, too, after which the revision still fits into 31 bits.
//!
//! It works without the model. If a linearizable call begins after another one has ended, its response does not contain
//! a smaller revision. Terms are compared for each member separately, because a member that campaigns without success
//! can have a higher term than a leader that has not heard of the campaign.

use std::collections::BTreeMap;

use crate::checkers::Case;
use crate::checkers::monotonic::never_falls;
use crate::history::Operation;

/// What one recovery may add to the revision: the manual promises 31 bits through fifteen of them.
const MARGIN_MAX: i64 = i32::MAX as i64 / 15;

/// Checks that revisions and terms never go back.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    for (loss, &told) in evidence.losses.iter().zip(&evidence.told_before_losses) {
        if told > loss.revision && loss.raised_to.is_none_or(|to| to <= told) {
            return Err(format!("a client was told of revision {told}, which is used again after {loss:?}"));
        }
        if loss.raised_to > Some(loss.revision + MARGIN_MAX) {
            return Err(format!("some clients keep a revision in 31 bits, which {loss:?} uses up too fast"));
        }
    }
    let mut writers: BTreeMap<i64, &Operation> = BTreeMap::new();
    for operation in &evidence.operations {
        let Some(revision) = operation.written_revision() else { continue };
        if let Some(other) = writers.insert(revision, operation) {
            return Err(format!(
                "revision {revision} was given out twice: {} and {}",
                other.describe(),
                operation.describe()
            ));
        }
    }
    let served = || evidence.operations.iter().filter_map(|operation| Some((operation, operation.response()?)));
    let mut terms: BTreeMap<u64, Vec<(&Operation, u64)>> = BTreeMap::new();
    for (operation, response) in served() {
        let (member, term) = response.header().map_or((0, 0), |header| (header.member_id, header.raft_term));
        terms.entry(member).or_default().push((operation, term));
    }
    terms.into_values().try_for_each(|terms| never_falls("raft_term", terms.into_iter()))?;
    let linearizable = served().filter(|(operation, _)| !operation.request.is_serializable());
    never_falls("revision", linearizable.map(|(operation, response)| (operation, response.revision())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::doctored::*;

    #[test]
    fn a_revision_that_goes_back_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("a", "2").read_all();
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()));
        history.doctor_last(|response| response.header_mut().as_mut().unwrap().revision -= 1);
        assert!(check(&Case::of(&history.evidence())).unwrap_err().contains("revision went back"));
    }

    #[test]
    fn a_lost_revision_that_is_used_again_is_reported() {
        use crate::checkers::Evidence;
        use quorate_sim_world::loss::DeclaredLoss;
        let verdict = |raised_to| {
            let losses = vec![DeclaredLoss { at: Default::default(), revision: 1, raised_to }];
            check(&Case::of(&Evidence { losses, told_before_losses: vec![9], ..Evidence::default() }))
        };
        assert_eq!([None, Some(9), Some(10), Some(1 << 31)].map(|to| verdict(to).is_ok()), [false, false, true, false]);
    }

    #[test]
    fn a_term_that_goes_back_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("a", "2");
        history.doctor_last(|response| response.header_mut().as_mut().unwrap().raft_term = 1);
        assert!(check(&Case::of(&history.evidence())).unwrap_err().contains("raft_term went back"));
    }

    #[test]
    fn a_revision_given_out_twice_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("b", "2");
        history.doctor_last(|response| response.header_mut().as_mut().unwrap().revision = 2);
        assert!(check(&Case::of(&history.evidence())).unwrap_err().contains("given out twice"));
    }
}
