//! The checker `alarms`: every listing of alarms shows an alarm from its activation (*raised*) until its deactivation
//! (*taken back*). While a NOSPACE alarm is active, no put succeeds.
//!
//! Raising an alarm, taking it back, listing alarms and putting keys all go through the log. So a call that begins
//! after an alarm was raised must see it, unless another call may have taken it back since. A call that begins after an
//! alarm was taken back must not see it, unless another call may have raised it again.
//!
//! Members also raise alarms by themselves at any time. Once a client has seen such an alarm, it must stay active until a
//! client or a member takes it back. A member may do that only while a quarter of a small quota is free. The alarm of a full
//! disk may go from the first limit of that disk until a client has seen it gone after the last one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_sim_world::clock::SimTime;

use super::{Case, Evidence, judges};
use crate::history::alarm::AlarmCall;
use crate::history::{KvRequest, Operation, Outcome};

/// An alarm for a disk may still be on its way for this long after the disk has room again.
const RAISED_WITHIN: Duration = Duration::from_secs(10);

/// Identifies an alarm by its member id and its type.
type AlarmKey = (u64, i32);

/// Checks that all clients see an alarm while it is active, and no longer.
pub fn check(case: &Case) -> Result<(), String> {
    let quota_bytes = case.evidence.quota_bytes.filter(|_| case.evidence.has_small_quota).unwrap_or(u64::MAX);
    if let Some(disarm) = case.evidence.disarms.iter().find(|it| it.in_use_bytes > quota_bytes - quota_bytes / 4) {
        return Err(format!("a member takes an alarm back without room in its quota of {quota_bytes}: {disarm:?}"));
    }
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
    // A recovery takes back the NOSPACE alarms of members that are gone.
    for (_, calls) in changes.iter_mut().filter(|(name, _)| name.1 == AlarmType::Nospace as i32) {
        let losses = case.evidence.losses.iter().map(|loss| loss.at);
        let later = losses.filter(|at| calls.raised.iter().any(|call| call.start < *at));
        calls.disarmed_from = later.chain(calls.disarmed_from).min();
    }
    for call in &case.evidence.alarms {
        let (Some(response), AlarmAction::Get) = (call.response(), call.request.action()) else { continue };
        let is_asked_for = |name: &AlarmKey| [AlarmType::None as i32, name.1].contains(&call.request.alarm);
        for (name, changes) in changes.iter().filter(|(name, _)| is_asked_for(name)) {
            let stands = response.alarms.iter().any(|alarm| (alarm.member_id, alarm.alarm) == *name);
            changes.judge(stands, call.start, call.end).map_err(|what| format!("{what}; yet {}", call.describe()))?;
        }
    }
    let of_space = || changes.iter().filter(|(name, _)| name.1 == AlarmType::Nospace as i32);
    for put in case.evidence.operations.iter().filter(|operation| is_served_put(operation)) {
        for (_, changes) in of_space() {
            changes.judge(false, put.start, put.end).map_err(|what| format!("{what}; yet {}", put.describe()))?;
        }
    }
    Ok(())
}

/// Adds the alarms that no client has raised. Such an alarm counts as raised by the first client that saw it.
fn add_members_own<'a>(evidence: &'a Evidence, changes: &mut BTreeMap<AlarmKey, AlarmCalls<'a>>) {
    let calls = &evidence.alarms;
    let mut own: BTreeMap<AlarmKey, AlarmCalls> = BTreeMap::new();
    for call in calls.iter().filter(|call| call.request.action() == AlarmAction::Get) {
        for alarm in call.response().into_iter().flat_map(|response| &response.alarms) {
            let name = (alarm.member_id, alarm.alarm);
            if !changes.contains_key(&name) {
                let known = own.entry(name).or_insert_with(|| AlarmCalls::of_members_own(evidence, name));
                // Without a small quota it is a disk's alarm, which need not stay.
                if evidence.has_small_quota {
                    judges!("alarms: of the quota", !known.may_be_cleared(call.start, call.end));
                }
                known.raised.push(call);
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

fn is_served_put(operation: &Operation) -> bool {
    matches!((&operation.request, &operation.outcome), (KvRequest::Put(_), Outcome::Served(_)))
}

/// The calls that raised one alarm or took it back. Refused calls are left out.
#[derive(Default)]
struct AlarmCalls<'a> {
    raised: Vec<&'a AlarmCall>,
    taken_back: Vec<&'a AlarmCall>,
    /// In this time members may take the alarm back by themselves.
    may_clear: Option<Range<SimTime>>,
    /// When a member first began to take the alarm back. Like a lost call, that may take effect at any later time.
    disarmed_from: Option<SimTime>,
}

impl<'a> AlarmCalls<'a> {
    fn of_members_own(evidence: &'a Evidence, name: AlarmKey) -> Self {
        if evidence.leaves_alarms_to_clients {
            return Self::default();
        }
        let limited = evidence.disk_limits.get(&name.0).cloned().unwrap_or(SimTime::default()..SimTime::NEVER);
        let sees_it_gone = |call: &&AlarmCall| {
            (call.request.action(), call.request.alarm()) == (AlarmAction::Get, AlarmType::None)
                && call.start > limited.end
                && call.start.since(limited.end) > RAISED_WITHIN
                && call
                    .response()
                    .is_some_and(|all| all.alarms.iter().all(|alarm| (alarm.member_id, alarm.alarm) != name))
        };
        let gone = evidence.alarms.iter().find(sees_it_gone);
        let may_clear = Some(limited.start..gone.map_or(SimTime::NEVER, |call| call.end));
        // Without a small quota the alarm is a disk's, and the limits above say when it may go.
        let mut disarms = evidence.disarms.iter().filter(|it| evidence.has_small_quota && it.accused == name.0);
        let disarmed_from = disarms.next().map(|disarm| disarm.at);
        Self { raised: Vec::new(), taken_back: Vec::from_iter(gone), may_clear, disarmed_from }
    }

    fn may_be_cleared(&self, start: SimTime, end: SimTime) -> bool {
        self.may_clear.as_ref().is_some_and(|time| time.start <= end && start <= time.end)
    }

    /// Checks that a call from `start` to `end` may have seen the alarm (if `stands`), or may have missed it (if not).
    fn judge(&self, stands: bool, start: SimTime, end: SimTime) -> Result<(), String> {
        if !stands && (self.may_be_cleared(start, end) || self.disarmed_from.is_some_and(|at| at <= end)) {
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
        check(&Case::of(&history.evidence()))
    }

    #[test]
    fn a_true_history_passes_every_checker() {
        assert_eq!(checkers::judge(&history().evidence()), []);
    }

    #[test]
    fn a_put_that_succeeds_while_an_alarm_stands_is_reported() {
        let mut history = DoctoredHistory::default();
        history.raise(ONE).raise(OTHER).take_back(ONE).put("k", "1");
        let said = judged(&history).unwrap_err();
        assert!(said.contains("no call has taken the alarm back since") && said.contains("Put"), "{said}");
        // The call may have taken effect before its client had the response.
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
    fn a_full_disk_excuses_no_alarm_that_comes_after_its_own_is_gone() {
        let mut history = DoctoredHistory::default();
        history.list_alarms(&[ONE]).list_alarms(&[]).list_alarms(&[ONE]).list_alarms(&[]);
        for (pause, is_good) in [(Duration::ZERO, true), (2 * RAISED_WITHIN, false)] {
            let mut evidence = history.evidence();
            evidence.disk_limits.insert(ONE, SimTime::default()..evidence.alarms[0].end);
            for call in &mut evidence.alarms[1..] {
                (call.start, call.end) = (call.start.plus(pause), call.end.plus(pause));
                call.request.set_alarm(AlarmType::None);
            }
            assert_eq!(check(&Case::of(&evidence)).is_ok(), is_good);
        }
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
            let evidence = Evidence { disk_limits: [(keeper, until..SimTime::NEVER)].into(), ..history.evidence() };
            assert_eq!(check(&Case::of(&evidence)).is_ok(), is_good);
        }
        let judged = |history: &DoctoredHistory| {
            let evidence = Evidence { leaves_alarms_to_clients: true, ..history.evidence() };
            check(&Case::of(&evidence))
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
    fn a_member_takes_the_alarm_for_its_quota_back_only_with_room() {
        let mut history = DoctoredHistory::default();
        history.list_alarms(&[ONE]).list_alarms(&[]);
        let judged = |accused, in_use_bytes| {
            let disarm = crate::history::alarm::MemberDisarm { at: history.alarms[0].end, accused, in_use_bytes };
            let (disarms, disk_limits) = (vec![disarm], [(ONE, SimTime::NEVER..SimTime::NEVER)].into());
            let quota = Evidence { has_small_quota: true, quota_bytes: Some(100), ..history.evidence() };
            check(&Case::of(&Evidence { disarms, disk_limits, ..quota }))
        };
        assert_eq!(judged(ONE, 75), Ok(()));
        assert!(judged(ONE, 76).unwrap_err().contains("without room"));
        assert!(judged(OTHER, 75).unwrap_err().contains("no call has taken the alarm back since"));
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
