//! The checker `alarms`: every listing of alarms shows an alarm from its activation (*raised*) until its deactivation
//! (*taken back*). While a NOSPACE alarm is active, no put succeeds.
//!
//! Raising an alarm, taking it back, listing alarms and putting keys all go through the log. So a call that begins
//! after an alarm was raised must see it, unless another call may have taken it back since. A call that begins after an
//! alarm was taken back must not see it, unless another call may have raised it again.
//!
//! Members also raise alarms by themselves at any time. Once a client has seen such an alarm, it must stay active until a
//! client takes it back, or the member's disk first gets a limit: members clear the alarm of a full disk, and may mistake
//! any later one for it.
//!
//! `checkers::judge` runs this checker on the evidence of each run.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use super::{Case, Checker, Evidence, judges};
use crate::history::alarm::AlarmCall;
use crate::history::{KvRequest, Operation, Outcome};
use crate::world::clock::SimTime;

/// Checks that all clients see an alarm while it is active, and no longer.
pub struct AlarmsChecker;

/// Identifies an alarm by its member id and its type.
type AlarmKey = (u64, i32);

impl Checker for AlarmsChecker {
    fn name(&self) -> &'static str {
        "alarms"
    }

    fn check(&self, case: &Case) -> Result<(), String> {
        let mut changes: BTreeMap<AlarmKey, AlarmCalls> = BTreeMap::new();
        for call in &case.evidence.alarms {
            let of_name = || (call.request.member_id, call.request.alarm);
            match call.request.action() {
                _ if matches!(call.outcome, Outcome::Refused { .. }) => {}
                AlarmAction::Activate => changes.entry(of_name()).or_default().raised.push(call),
                AlarmAction::Deactivate => changes.entry(of_name()).or_default().taken_back.push(call),
                AlarmAction::Get => {}
            }
        }
        changes.retain(|_, changes| !changes.raised.is_empty());
        add_members_own(case.evidence, &mut changes);
        for call in &case.evidence.alarms {
            let (Some(answer), AlarmAction::Get) = (call.answer(), call.request.action()) else { continue };
            let is_asked_for = |name: &AlarmKey| [AlarmType::None as i32, name.1].contains(&call.request.alarm);
            for (name, changes) in changes.iter().filter(|(name, _)| is_asked_for(name)) {
                let stands = answer.alarms.iter().any(|alarm| (alarm.member_id, alarm.alarm) == *name);
                changes
                    .judge(stands, call.start, call.end)
                    .map_err(|what| format!("{what}; yet {}", call.describe()))?;
            }
        }
        let of_space = || changes.iter().filter(|(name, _)| name.1 == AlarmType::Nospace as i32);
        for put in case.evidence.operations.iter().filter(|operation| is_answered_put(operation)) {
            for (_, changes) in of_space() {
                changes.judge(false, put.start, put.end).map_err(|what| format!("{what}; yet {}", put.describe()))?;
            }
        }
        Ok(())
    }
}

/// Adds the alarms that no client has raised. Such an alarm counts as raised by the first client that saw it.
fn add_members_own<'a>(evidence: &'a Evidence, changes: &mut BTreeMap<AlarmKey, AlarmCalls<'a>>) {
    let calls = &evidence.alarms;
    let mut own: BTreeMap<AlarmKey, AlarmCalls> = BTreeMap::new();
    for call in calls.iter().filter(|call| call.request.action() == AlarmAction::Get) {
        for alarm in call.answer().into_iter().flat_map(|answer| &answer.alarms) {
            let name = (alarm.member_id, alarm.alarm);
            let kept_until = evidence.keep_their_alarms.get(&name.0).copied().unwrap_or_default();
            let may_clear_from = (!evidence.leaves_alarms_to_clients).then_some(kept_until);
            if !changes.contains_key(&name) {
                // Without a small quota it is a disk's alarm, which need not stay.
                if evidence.has_small_quota {
                    judges!("alarms: of the quota", may_clear_from.is_none_or(|from| call.end < from));
                }
                own.entry(name).or_insert(AlarmCalls { may_clear_from, ..AlarmCalls::default() }).raised.push(call);
            }
        }
    }
    for call in calls.iter().filter(|call| call.request.action() == AlarmAction::Deactivate) {
        if let Some(changes) = own.get_mut(&(call.request.member_id, call.request.alarm))
            && !matches!(call.outcome, Outcome::Refused { .. })
        {
            changes.taken_back.push(call);
        }
    }
    changes.extend(own);
}

fn is_answered_put(operation: &Operation) -> bool {
    matches!((&operation.request, &operation.outcome), (KvRequest::Put(_), Outcome::Answered(_)))
}

/// The calls that raised one alarm or took it back. Refused calls are left out.
#[derive(Default)]
struct AlarmCalls<'a> {
    raised: Vec<&'a AlarmCall>,
    taken_back: Vec<&'a AlarmCall>,
    /// From this time on members may take the alarm back by themselves.
    may_clear_from: Option<SimTime>,
}

impl AlarmCalls<'_> {
    /// Checks that a call from `start` to `end` may have seen the alarm (if `stands`), or may have missed it (if not).
    fn judge(&self, stands: bool, start: SimTime, end: SimTime) -> Result<(), String> {
        if !stands && self.may_clear_from.is_some_and(|from| from <= end) {
            return Ok(());
        }
        let (same, opposite) = if stands { (&self.raised, &self.taken_back) } else { (&self.taken_back, &self.raised) };
        // True if a call that explains the observation may have taken effect between `since` and `end`.
        let may_be = |since: SimTime| same.iter().any(|call| call.start <= end && call.effective_end() >= since);
        if stands && !may_be(SimTime::default()) {
            return Err("no call had raised the alarm".to_owned());
        }
        let contradicts = |call: &&&AlarmCall| call.effective_end() < start && !may_be(call.start);
        match opposite.iter().find(contradicts) {
            None => Ok(()),
            Some(call) if stands => Err(format!("no call has raised the alarm again since {}", call.describe())),
            Some(call) => Err(format!("no call has taken the alarm back since {}", call.describe())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::doctored::*;
    use super::*;
    use crate::checkers;

    const ONE: u64 = 1;
    const OTHER: u64 = 2;

    /// Two alarms are raised and taken back in turn. Then keys can be put again.
    fn history() -> DoctoredHistory {
        let mut history = DoctoredHistory::default();
        history.put("k", "1").list_alarms(&[]).raise(ONE).list_alarms(&[ONE]).raise(OTHER).list_alarms(&[ONE, OTHER]);
        history.take_back(ONE).list_alarms(&[OTHER]).take_back(OTHER).list_alarms(&[]).put("k", "2").read_all();
        history
    }

    fn judged(history: &DoctoredHistory) -> Result<(), String> {
        AlarmsChecker.check(&Case::of(&history.evidence()))
    }

    #[test]
    fn a_true_history_passes_every_checker() {
        assert_eq!(checkers::judge(&history().evidence()), []);
    }

    #[test]
    fn a_put_that_is_answered_while_an_alarm_stands_is_reported() {
        let mut history = DoctoredHistory::default();
        history.raise(ONE).raise(OTHER).take_back(ONE).put("k", "1");
        let said = judged(&history).unwrap_err();
        assert!(said.contains("no call has taken the alarm back since") && said.contains("Put"), "{said}");
        // The call may have taken effect before its client had the answer.
        history.take_back(OTHER);
        history.alarms.last_mut().unwrap().start = SimTime::default();
        assert_eq!(judged(&history), Ok(()));
    }

    #[test]
    fn lists_that_lack_an_alarm_or_have_one_too_many_are_reported() {
        let lacking = |list: &[u64]| {
            let mut history = DoctoredHistory::default();
            history.raise(ONE).raise(OTHER).take_back(OTHER).list_alarms(list);
            judged(&history)
        };
        assert_eq!(lacking(&[ONE]), Ok(()));
        assert!(lacking(&[]).unwrap_err().contains("no call has taken the alarm back since"));
        assert!(lacking(&[ONE, OTHER]).unwrap_err().contains("no call has raised the alarm again since"));
        let mut early = DoctoredHistory::default();
        early.list_alarms(&[ONE]).raise(ONE);
        assert!(judged(&early).unwrap_err().contains("no call had raised the alarm"));
    }

    #[test]
    fn a_members_own_alarm_that_was_seen_stands_until_a_client_takes_it_back() {
        let mut history = DoctoredHistory::default();
        history.list_alarms(&[]).list_alarms(&[ONE]).put("k", "1");
        assert_eq!(judged(&history), Ok(()), "the member may have taken it back");
        let put = history.evidence().operations.last().unwrap().end;
        for (keeper, until, is_good) in
            [(OTHER, SimTime::NEVER, true), (ONE, put, true), (ONE, put.plus_nanos(1), false)]
        {
            let evidence = Evidence { keep_their_alarms: [(keeper, until)].into(), ..history.evidence() };
            assert_eq!(AlarmsChecker.check(&Case::of(&evidence)).is_ok(), is_good);
        }
        let judged = |history: &DoctoredHistory| {
            let evidence = Evidence { leaves_alarms_to_clients: true, ..history.evidence() };
            AlarmsChecker.check(&Case::of(&evidence))
        };
        let said = judged(&history).unwrap_err();
        assert!(said.contains("no call has taken the alarm back since") && said.contains("Put"), "{said}");
        let mut history = DoctoredHistory::default();
        history.list_alarms(&[ONE]).list_alarms(&[]);
        assert!(judged(&history).unwrap_err().contains("no call has taken the alarm back since"));
        let mut history = DoctoredHistory::default();
        history.list_alarms(&[ONE]).take_back(ONE).put("k", "1").list_alarms(&[ONE]).list_alarms(&[ONE]);
        assert_eq!(judged(&history), Ok(()), "it may raise it again");
    }

    #[test]
    fn a_call_with_an_unknown_outcome_explains_both_results() {
        let mut history = DoctoredHistory::default();
        history.raise(ONE).take_back(ONE).list_alarms(&[]).list_alarms(&[ONE]);
        assert!(judged(&history).unwrap_err().contains("no call has raised the alarm again since"));
        history.alarms[0].outcome = Outcome::Unknown;
        assert_eq!(judged(&history), Ok(()), "it may have been raised after it was taken back");
        history.alarms[0].outcome = Outcome::Refused { code: 14, message: "no".to_owned() };
        assert_eq!(judged(&history), Ok(()), "then no client raised it, and a member may raise and drop its own");
    }
}
