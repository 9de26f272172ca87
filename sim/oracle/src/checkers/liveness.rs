//! The checker `liveness`: when all faults are over, the cluster serves every client again within a limited time, every
//! member catches up, and no learner is left.

use super::Case;
use crate::history::KvRequest;

/// Checks that a healed cluster serves all its clients in time.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.unsettled {
        return Err("the membership did not settle: a change was refused, or a learner was not promoted".to_owned());
    }
    if evidence.straggling {
        let standing = |(name, revision): &(String, Option<i64>)| match revision {
            Some(revision) => format!("{name} was at revision {revision}"),
            None => format!("{name} did not respond"),
        };
        return Err(format!(
            "a member did not catch up with the others, or did not run, though all faults were over: {}. A member that \
             is left behind on purpose needs a line with `lose`",
            Vec::from_iter(evidence.revisions.iter().map(standing)).join(", ")
        ));
    }
    let by = evidence.healed_at.plus_nanos(evidence.recovery_limit_ns);
    for &client in &evidence.clients {
        let mut after = evidence.operations.iter().filter(|operation| {
            operation.client == client && operation.start >= evidence.healed_at && operation.response().is_some()
        });
        let (mut wrote, mut read) = (false, false);
        for operation in after.by_ref().filter(|operation| operation.end <= by) {
            wrote |= matches!(operation.request, KvRequest::Put(_));
            read |= matches!(&operation.request, KvRequest::Range(range) if !range.serializable);
        }
        if !(wrote && read) {
            let missing = if wrote { "linearizable read" } else { "put" };
            return Err(format!(
                "client {client} had no {missing} served between {} (all faults over) and {by}",
                evidence.healed_at
            ));
        }
    }
    match evidence.unwatched.first() {
        Some(client) => {
            Err(format!("client {client} could not open a watch that requires a leader, although there is one"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::doctored::*;
    use super::*;

    #[test]
    fn a_client_that_is_not_served_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").read_all();
        let mut evidence = history.evidence();
        evidence.clients = vec![CLIENT];
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        evidence.unwatched = vec![CLIENT];
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("not open a watch"));
        evidence.recovery_limit_ns = 1;
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("no put served"));
        evidence.recovery_limit_ns = u64::MAX;
        evidence.operations.pop();
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("no linearizable read"));
        (evidence.straggling, evidence.revisions) = (true, vec![("m2".to_owned(), None)]);
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("m2 did not respond"));
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("catch up"));
        evidence.unsettled = true;
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("membership"));
    }
}
