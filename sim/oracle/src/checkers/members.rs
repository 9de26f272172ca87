//! The checker `members`: a linearizable list of members contains every change that was served before the call began.
//! An added member is in it, a removed one is not, a promoted learner votes, and each member has the URLs that it was
//! given last. A learner becomes a voter only by a promotion, and no member stops as removed unless it is. Only a member
//! whose log has met a mishap may go without a call, until its machine has a sound one again.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::mishap::LogLoss;

use super::{Case, judges};
use crate::history::Outcome;
use crate::history::operator::{OperatorCall, OperatorRequest, OperatorResponse};

/// The calls that changed one member. Refused calls are left out.
#[derive(Default)]
struct MemberCalls<'a> {
    /// The first call whose response lists this member.
    seen: Option<&'a OperatorCall>,
    /// The first call whose response lists it as a learner, unless it promotes itself. A standby never does.
    learned: Option<&'a OperatorCall>,
    /// When it has lost its log.
    forgot_at: Option<SimTime>,
    removed: Vec<&'a OperatorCall>,
    promoted: Vec<&'a OperatorCall>,
    updated: Vec<(&'a OperatorCall, &'a [String])>,
}

/// Checks that lists of members contain all earlier changes.
pub fn check(case: &Case) -> Result<(), String> {
    let mut changes: BTreeMap<u64, MemberCalls> = BTreeMap::new();
    let calls = &case.evidence.operators;
    for call in calls.iter().filter(|call| !matches!(call.outcome, Outcome::Refused { .. })) {
        match &call.request.request {
            OperatorRequest::Remove(asked) => changes.entry(asked.id).or_default().removed.push(call),
            OperatorRequest::Promote(asked) => changes.entry(asked.id).or_default().promoted.push(call),
            OperatorRequest::Update(asked) => {
                changes.entry(asked.id).or_default().updated.push((call, &asked.peer_ur_ls));
            }
            _ => {}
        }
        for member in listed(call) {
            let MemberCalls { seen, learned, forgot_at, .. } = changes.entry(member.id).or_default();
            let is_standby = member.peer_ur_ls.iter().any(|url| case.evidence.standbys.contains(url));
            let stays = is_standby || !case.evidence.learners_promote_themselves;
            *learned = learned.or((member.is_learner && stays).then_some(call));
            let first = *seen.insert(seen.filter(|seen| seen.end <= call.end).unwrap_or(call));
            let is_struck = |loss: &&LogLoss| {
                member.peer_ur_ls.contains(&loss.peer_url) && first.start <= loss.to && loss.sound_id != Some(member.id)
            };
            *forgot_at = case.evidence.log_losses.iter().find(is_struck).map(|loss| loss.from);
        }
    }
    for (peer_url, id, at) in &case.evidence.stops_as_removed {
        let is_asked = changes.get(id).is_some_and(|calls| calls.removed.iter().any(|call| call.start <= *at));
        let is_struck = |loss: &LogLoss| {
            loss.peer_url == *peer_url && (loss.from..=loss.to).contains(at) && loss.sound_id != Some(*id)
        };
        if !is_asked && !case.evidence.log_losses.iter().any(is_struck) {
            return Err(format!("at {at} member {id:x} stops as removed, and no call has removed it"));
        }
    }
    for call in calls {
        if !matches!(call.response(), Some(OperatorResponse::Members(_))) {
            continue;
        }
        for (id, changes) in &changes {
            let member = listed(call).iter().find(|member| member.id == *id);
            changes.judge(call, member).map_err(|what| format!("of member {id:x} {what}; yet {}", call.describe()))?;
        }
    }
    Ok(())
}

fn listed(call: &OperatorCall) -> &[pb::Member] {
    match call.response() {
        Some(OperatorResponse::Members(members)) => members,
        _ => &[],
    }
}

impl MemberCalls<'_> {
    /// Checks the response to `call` for this member. `member` is its entry in the list, if the list has one.
    fn judge(&self, call: &OperatorCall, member: Option<&pb::Member>) -> Result<(), String> {
        let was_before = |change: &&OperatorCall| change.effective_end() < call.start;
        let Some(member) = member else {
            let may_be_gone = self.removed.iter().any(|removal| removal.start <= call.end)
                || !judges!("members: entries", self.forgot_at.is_none_or(|at| at > call.end));
            return match self.seen.filter(was_before).filter(|_| !may_be_gone) {
                Some(seen) => Err(format!("it was listed in {}, and no call has removed it", seen.describe())),
                None => Ok(()),
            };
        };
        judges!("members: entries", true);
        if let Some(removal) = self.removed.iter().copied().find(was_before) {
            return Err(format!("it was removed in {}", removal.describe()));
        }
        if let Some(promotion) = self.promoted.iter().copied().find(was_before).filter(|_| member.is_learner) {
            return Err(format!("it was promoted in {}", promotion.describe()));
        }
        let may_vote = self.promoted.iter().any(|promotion| promotion.start <= call.end);
        if let Some(learned) = self.learned.filter(was_before).filter(|_| !member.is_learner && !may_vote) {
            return Err(format!("it was a learner in {}, and no call has promoted it", learned.describe()));
        }
        let is_told = |urls: &[String]| urls == member.peer_ur_ls;
        // The last update that was served before the call began. The list may also show the URLs of any update that
        // may have taken effect after it.
        let last = self.updated.iter().filter(|(update, _)| was_before(update)).max_by_key(|(update, _)| update.start);
        let may_be = |(update, urls): &(&OperatorCall, &[String])| {
            is_told(urls)
                && update.start <= call.end
                && last.is_none_or(|(last, _)| update.effective_end() >= last.start)
        };
        match last {
            Some((last, _)) if !self.updated.iter().any(may_be) => {
                Err(format!("it got other URLs in {}", last.describe()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::*;
    use crate::history::operator::AddressedRequest;

    fn member(id: u64, url: &str, is_learner: bool) -> pb::Member {
        pb::Member { id, peer_ur_ls: vec![url.to_owned()], is_learner, ..Default::default() }
    }

    /// Makes one call after the other, with these responses.
    fn judged(calls: Vec<(OperatorRequest, Option<Vec<pb::Member>>)>) -> Result<(), String> {
        let at = |ms: usize| SimTime::from_nanos(ms as u64 * 1_000_000);
        let call = |(number, (request, members)): (usize, (_, Option<_>))| OperatorCall {
            client: 1,
            start: at(2 * number),
            end: at(2 * number + 1),
            request: AddressedRequest { machine: 1, request },
            outcome: members.map_or(Outcome::Unknown, |members| Outcome::Served(OperatorResponse::Members(members))),
        };
        let operators = calls.into_iter().enumerate().map(call).collect();
        check(&Case::of(&Evidence { operators, ..Evidence::default() }))
    }

    fn list() -> OperatorRequest {
        OperatorRequest::List(pb::MemberListRequest { linearizable: true })
    }

    fn update(url: &str) -> OperatorRequest {
        OperatorRequest::Update(pb::MemberUpdateRequest { id: 2, peer_ur_ls: vec![url.to_owned()] })
    }

    #[test]
    fn a_list_that_lacks_an_earlier_change_is_reported() {
        let (one, two) = (|| member(1, "a", false), |url| member(2, url, false));
        let remove = || OperatorRequest::Remove(pb::MemberRemoveRequest { id: 2 });
        let all = |url| Some(vec![one(), two(url)]);
        let begin = || vec![(list(), all("b")), (update("c"), all("c")), (list(), all("c"))];
        assert_eq!(judged(begin()), Ok(()));
        let then = |more: Vec<_>| judged(begin().into_iter().chain(more).collect());
        assert!(then(vec![(list(), all("b"))]).unwrap_err().contains("it got other URLs"));
        assert!(then(vec![(list(), Some(vec![one()]))]).unwrap_err().contains("no call has removed it"));
        assert_eq!(then(vec![(remove(), Some(vec![one()])), (list(), Some(vec![one()]))]), Ok(()));
        let said = then(vec![(remove(), Some(vec![one()])), (list(), all("c"))]).unwrap_err();
        assert!(said.contains("it was removed"), "{said}");
    }

    #[test]
    fn a_change_with_an_unknown_outcome_may_have_happened() {
        let all = |url| Some(vec![member(2, url, false)]);
        let unknown = vec![(update("c"), all("c")), (update("d"), None), (list(), all("c")), (list(), all("d"))];
        assert_eq!(judged(unknown), Ok(()));
        let never = vec![(update("c"), all("c")), (update("d"), None), (list(), all("e"))];
        assert!(judged(never).unwrap_err().contains("it got other URLs"));
    }

    #[test]
    fn a_promoted_member_that_is_still_listed_as_a_learner_is_reported() {
        let promote = OperatorRequest::Promote(pb::MemberPromoteRequest { id: 2 });
        let told = |is_learner| Some(vec![member(2, "b", is_learner)]);
        let said = judged(vec![(list(), told(true)), (promote, told(false)), (list(), told(true))]).unwrap_err();
        assert!(said.contains("it was promoted"), "{said}");
        assert!(
            judged(vec![(list(), told(true)), (list(), told(false))]).unwrap_err().contains("no call has promoted")
        );
    }
}
