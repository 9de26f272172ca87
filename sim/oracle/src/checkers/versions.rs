//! The checker `versions`: the cluster version (the version that the cluster *speaks*) is right. The checker judges
//! each decision about this version, and the final state:
//!
//! - The version is never higher than that of the member with the oldest release.
//! - It becomes lower only if an operator has enabled a downgrade to exactly that version.
//! - In the end it is the version of the member with the oldest release.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::release::{Decision, Installed, Minor};

use super::{Case, Evidence, judges};
use crate::history::Outcome;
use crate::history::operator::OperatorRequest;

/// Checks the versions that the cluster decides to speak.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    for decision in &evidence.decisions {
        if let Some(member) = members(evidence, decision).find(|member| speaks(member) < Some(decision.to)) {
            return Err(format!("{decision:?}, although a member is older: {member:?}"));
        }
        if decision.from.is_some_and(|from| decision.to < from) && !was_asked_for(evidence, decision) {
            return Err(format!("{decision:?}, which no operator requested"));
        }
    }
    evidence.version_unsettled.clone().map_or(Ok(()), Err)
}

fn speaks(member: &Installed) -> Option<Minor> {
    Minor::of(member.release?)
}

/// The members at the time of `decision`, each with its release.
///
/// The simulator records a removal only once an operator knows of it. Meanwhile the process of the removed member may
/// have been started again. So a member is also left out if the next record of its machine says that it was removed, or
/// if the cluster had applied a removal that is recorded later.
fn members<'a>(evidence: &'a Evidence, decision: &Decision) -> impl Iterator<Item = &'a Installed> {
    let (mut members, mut has_later_news) = (BTreeMap::new(), BTreeSet::new());
    // When each machine was last without a member.
    let mut free_at = BTreeMap::new();
    for news in &evidence.installed {
        let is_free = news.release.is_none();
        if news.at <= decision.at {
            members.insert(news.machine, news);
            if is_free {
                free_at.insert(news.machine, news.at);
            }
        } else if has_later_news.insert(news.machine) && is_free {
            members.remove(&news.machine);
        }
    }
    members.into_values().filter(move |member| {
        let [mut additions, mut removals] =
            [&evidence.additions, &evidence.removals].map(|times| times.get(&member.machine).into_iter().flatten());
        let is_done = |at: &SimTime| *at <= decision.at && free_at.get(&member.machine).is_none_or(|free| at > free);
        // With `--auto-join` a process runs before it is a member.
        let waits = additions.clone().any(|at| *at > decision.at) && !additions.any(is_done);
        member.release.is_some() && !removals.any(is_done) && judges!("versions: members", !waits)
    })
}

fn was_asked_for(evidence: &Evidence, decision: &Decision) -> bool {
    evidence.operators.iter().any(|call| match &call.request.request {
        OperatorRequest::Downgrade(asked) => {
            asked.action() == DowngradeAction::Enable
                && Minor::of(&asked.version) == Some(decision.to)
                && call.start <= decision.at
                && !matches!(call.outcome, Outcome::Refused { .. })
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;
    use crate::history::operator::{AddressedRequest, OperatorCall, OperatorResponse};
    use quorate_sim_world::net::MachineId;

    fn at(ms: u64) -> SimTime {
        SimTime::from_nanos(ms * 1_000_000)
    }

    fn decided(at_ms: u64, from: &str, to: &str) -> Decision {
        Decision { at: at(at_ms), from: Minor::of(from), to: Minor::of(to).unwrap() }
    }

    /// Judges `decision` in this history: machine 1 goes from 3.6 to 3.7 at 10 ms. Machine 2 has release 3.6, and no
    /// member from 20 ms on.
    fn judged(decision: Decision, operators: Vec<OperatorCall>) -> Result<(), String> {
        judged_after(BTreeMap::new(), decision, operators)
    }

    fn judged_after(
        removals: BTreeMap<MachineId, Vec<SimTime>>,
        decision: Decision,
        operators: Vec<OperatorCall>,
    ) -> Result<(), String> {
        let is = |at_ms, machine, release| Installed { at: at(at_ms), machine, release };
        let installed = vec![
            is(0, 1, Some("3.6.12")),
            is(0, 2, Some("3.6.12")),
            is(10, 1, Some("3.7.1")),
            is(15, 2, Some("3.6.12")),
            is(20, 2, None),
        ];
        let evidence = Evidence { installed, decisions: vec![decision], removals, operators, ..Evidence::default() };
        check(&Case::of(&evidence))
    }

    #[test]
    fn a_process_that_is_not_added_yet_is_no_member() {
        let judge = |added_ms| {
            let installed = vec![Installed { at: at(0), machine: 1, release: Some("3.6.12") }];
            let (decisions, additions) = (vec![decided(10, "3.6", "3.7")], [(1, vec![at(added_ms)])].into());
            check(&Case::of(&Evidence { installed, decisions, additions, ..Evidence::default() }))
        };
        assert!(judge(9).is_err() && judge(11).is_ok());
    }

    #[test]
    fn a_version_above_the_lowest_members_is_reported() {
        assert_eq!(judged(decided(5, "", "3.6"), Vec::new()), Ok(()));
        assert!(judged(decided(12, "3.6", "3.7"), Vec::new()).unwrap_err().contains("machine: 2"));
        assert_eq!(judged(decided(16, "3.6", "3.7"), Vec::new()), Ok(()), "it may have left already");
        assert!(judged(decided(25, "3.7", "3.8"), Vec::new()).unwrap_err().contains("machine: 1"));
    }

    #[test]
    fn a_removed_member_does_not_count_although_its_process_starts_again() {
        let decision = decided(12, "3.6", "3.7");
        let removed_at = |ms| judged_after(BTreeMap::from([(2, vec![at(ms)])]), decision, Vec::new());
        assert_eq!(removed_at(11), Ok(()));
        assert!(removed_at(13).unwrap_err().contains("machine: 2"), "it was still a member");
    }

    #[test]
    fn a_version_goes_down_only_if_an_operator_asks_for_it() {
        let lower = decided(25, "3.7", "3.6");
        assert!(judged(lower, Vec::new()).unwrap_err().contains("no operator requested"));
        let asked = |outcome| {
            let action = DowngradeAction::Enable.into();
            let request = OperatorRequest::Downgrade(pb::DowngradeRequest { action, version: "3.6.0".to_owned() });
            let request = AddressedRequest { machine: 1, request };
            judged(lower, vec![OperatorCall { client: 1, start: at(20), end: at(24), request, outcome }])
        };
        assert_eq!(asked(Outcome::Served(OperatorResponse::Downgrade(Default::default()))), Ok(()));
        assert_eq!(asked(Outcome::Unknown), Ok(()));
        let refused = asked(Outcome::Refused { code: 9, message: String::new() });
        assert!(refused.unwrap_err().contains("no operator requested"));
    }

    #[test]
    fn a_version_that_does_not_rise_in_the_end_is_reported() {
        let evidence = Evidence { version_unsettled: Some("it stays".to_owned()), ..Evidence::default() };
        assert_eq!(check(&Case::of(&evidence)), Err("it stays".to_owned()));
    }
}
