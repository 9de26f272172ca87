//! The checker `auto_compaction`: a member that compacts by itself keeps as much history as the operator wants.
//!
//! If the retention is a number of revisions, at least that many exist after the compacted revision. If it is a period
//! of time, the compacted revision is at least that old, by what members' clocks can have counted
//! since. For the store's quota that period is three seconds, and the quota of a prefix never shortens the retention. A
//! member without such a setting never compacts by itself.
//!
//! After the loss of a majority, revisions that the survivor does not hold are unknown. A compaction that depends on
//! them is not judged.

use std::time::Duration;

use super::replay::RevisionTimes;
use super::{Case, judges};
use crate::history::compaction::MemberCompaction;
use quorate_types::AutoCompaction as Kept;

/// The history that the manual promises to keep from a compaction for a full quota.
const KEPT_WHEN_FULL: Duration = Duration::from_secs(3);

/// The history that the manual promises to keep from a compaction for a prefix; `None` if there is no such compaction.
pub fn kept_from_prefixes(retention: Option<Kept>) -> Option<Duration> {
    match retention {
        None => Some(Duration::from_secs(300)),
        Some(Kept::Periodic(period)) => Some(period.max(KEPT_WHEN_FULL)),
        Some(Kept::Revision { .. }) => None,
    }
}

/// Checks that members keep as much history as they were told to.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    for compaction in &evidence.auto_compactions {
        let period = if compaction.is_for_a_prefix { kept_from_prefixes(evidence.kept) } else { Some(KEPT_WHEN_FULL) };
        let when_full = period.filter(|_| evidence.compacts_when_full).map(Kept::Periodic);
        let Some(kept) = (if compaction.is_for_a_quota { when_full } else { evidence.kept }) else {
            return Err(format!("members were not told to compact by themselves, but one did: {compaction:?}"));
        };
        let Ok(truth) = case.truth() else { continue };
        let existence = &truth.existence;
        let is_lost = |revision| evidence.losses.iter().any(|loss| loss.may_have_lost(compaction.at, revision));
        let needed = if let Kept::Revision { kept, .. } = kept { kept } else { 0 };
        match kept {
            _ if !judges!("auto_compaction: compactions", !is_lost(compaction.revision + needed)) => Ok(()),
            Kept::Revision { kept, .. } => by_number(compaction, kept, existence),
            Kept::Periodic(period) => {
                let begun = existence.begun(compaction.revision);
                let is_old = evidence.counted(begun, compaction.at) >= period;
                if is_old { Ok(()) } else { Err(format!("it was made no earlier than {begun}")) }
            }
        }
        .map_err(|what| format!("{what}: {compaction:?}, {kept:?} wanted"))?;
    }
    Ok(())
}

fn by_number(compaction: &MemberCompaction, kept: i64, existence: &RevisionTimes) -> Result<(), String> {
    let newest = existence.newest(compaction.at);
    if compaction.revision + kept > newest { Err(format!("revision {newest} was the newest")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::super::doctored::*;
    use super::*;
    use crate::checkers;
    use quorate_sim_world::clock::ClockGain;
    use quorate_sim_world::clock::SimTime;
    use quorate_sim_world::loss::DeclaredLoss;

    /// Revision `2 + n` is made from `2n` to `2n + 1` ms. Then nothing happens for a second.
    fn evidence(kept: Option<Kept>, compacted: &[(u64, i64)]) -> Evidence {
        let mut history = DoctoredHistory::default();
        for number in 0..10 {
            history.put("k", &number.to_string());
        }
        history.wait_ms(1000).read_all();
        let compaction = |&(ms, revision)| MemberCompaction {
            at: SimTime::from_nanos(ms * 1_000_000),
            revision,
            is_for_a_quota: false,
            is_for_a_prefix: false,
        };
        Evidence { kept, auto_compactions: compacted.iter().map(compaction).collect(), ..history.evidence() }
    }

    fn verdict(kept: Option<Kept>, compacted: &[(u64, i64)]) -> Result<(), String> {
        check(&Case::of(&evidence(kept, compacted)))
    }

    #[test]
    fn a_compaction_by_a_member_without_that_setting_is_reported() {
        assert_eq!(verdict(None, &[]), Ok(()));
        assert!(verdict(None, &[(500, 3)]).unwrap_err().contains("were not told"));
    }

    #[test]
    fn a_compaction_for_a_quota_needs_its_setting_and_keeps_three_seconds() {
        let judged = |compacts_when_full, ms| {
            let mut evidence = Evidence { compacts_when_full, ..evidence(None, &[(ms, 2)]) };
            evidence.auto_compactions[0].is_for_a_quota = true;
            check(&Case::of(&evidence))
        };
        assert_eq!(judged(true, 3000), Ok(()));
        assert!(judged(true, 2999).unwrap_err().contains("made no earlier than"));
        assert!(judged(false, 3000).unwrap_err().contains("were not told"));
    }

    #[test]
    fn a_compaction_for_a_prefix_keeps_the_retention() {
        let is_accepted = |kept, ms| {
            let mut evidence = Evidence { compacts_when_full: true, ..evidence(kept, &[(ms, 2)]) };
            let compaction = &mut evidence.auto_compactions[0];
            (compaction.is_for_a_quota, compaction.is_for_a_prefix) = (true, true);
            check(&Case::of(&evidence)).is_ok()
        };
        for (kept, ms) in [(None, 300_000), (Some(Kept::Periodic(Duration::from_secs(3600))), 3_600_000)] {
            assert!(is_accepted(kept, ms) && !is_accepted(kept, ms - 1), "{kept:?}");
        }
    }

    #[test]
    fn a_compaction_that_keeps_too_few_revisions_is_reported() {
        let kept = Some(Kept::Revision { kept: 3, interval: Duration::from_secs(1) });
        assert_eq!(checkers::judge(&evidence(kept, &[(7, 2), (100, 8)])), []);
        assert!(verdict(kept, &[(100, 9)]).unwrap_err().contains("revision 11 was the newest"));
        assert!(verdict(kept, &[(5, 2)]).unwrap_err().contains("revision 4 was the newest"));
    }

    #[test]
    fn a_compaction_is_not_judged_by_lost_revisions() {
        let at = |ms: u64| SimTime::from_nanos(ms * 1_000_000);
        let by_number = Some(Kept::Revision { kept: 3, interval: Duration::from_secs(1) });
        let by_age = Some(Kept::Periodic(Duration::from_millis(12)));
        let cases = [
            (by_number, (6, 3), 5, 6, "revision 5 was the newest"),
            (by_age, (12, 3), 2, 3, "it was made no earlier than"),
        ];
        for (kept, compacted, hides, does_not, why) in cases {
            let mut lost = evidence(kept, &[compacted]);
            let is_reported = |lost: &Evidence| check(&Case::of(lost)).unwrap_err().contains(why);
            assert!(is_reported(&lost), "{kept:?}");
            lost.losses = vec![DeclaredLoss::unraised(at(500), hides)];
            assert_eq!(check(&Case::of(&lost)), Ok(()), "{kept:?}");
            lost.losses = vec![DeclaredLoss::unraised(at(500), does_not)];
            assert!(is_reported(&lost), "the survivor held that: {kept:?}");
            lost.losses = vec![DeclaredLoss::unraised(at(1), hides)];
            assert!(is_reported(&lost), "it was decided afterwards: {kept:?}");
        }
    }

    #[test]
    fn a_compaction_that_keeps_too_short_a_time_is_reported() {
        let kept = Some(Kept::Periodic(Duration::from_millis(12)));
        assert_eq!(checkers::judge(&evidence(kept, &[(12, 2), (30, 11)])), []);
        assert!(verdict(kept, &[(29, 11)]).unwrap_err().contains("made no earlier than"));
        let mut fast = evidence(kept, &[(28, 11)]);
        fast.clock_gains = vec![ClockGain { to: SimTime::NEVER, rate_ppm: 200_000, ..Default::default() }];
        assert_eq!(check(&Case::of(&fast)), Ok(()), "12 ms are shown after 10");
        fast.auto_compactions[0].at = SimTime::from_nanos(27_000_000);
        assert!(check(&Case::of(&fast)).unwrap_err().contains("made no earlier than"));
        fast.clock_gains = vec![ClockGain { leap: Duration::from_secs(1), ..Default::default() }];
        assert!(check(&Case::of(&fast)).is_err(), "the leap came before the revision");
        fast.clock_gains[0].to = SimTime::NEVER;
        assert_eq!(check(&Case::of(&fast)), Ok(()));
    }

    #[test]
    fn a_revision_that_was_compacted_unread_has_the_changes_of_its_committed_request() {
        use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest};

        use crate::history::{KvRequest, Outcome};

        let kept = Some(Kept::Revision { kept: 3, interval: Duration::from_secs(1) });
        let mut hidden = evidence(kept, &[(100, 8)]);
        hidden.operations[1].outcome = Outcome::Unknown;
        let found = checkers::judge(&hidden);
        assert!(found[0].what.contains("no response claims revision 3"), "{found:?}");
        let KvRequest::Put(put) = hidden.operations[1].request.clone() else { panic!("not a put") };
        let request = |put: PutRequest| {
            let request = InternalRaftRequest { put: Some(put), ..Default::default() };
            prost::Message::encode_to_vec(&request)
        };
        hidden.committed.insert(3, request(put.clone()));
        assert_eq!(checkers::judge(&hidden), []);
        hidden.committed.insert(3, request(PutRequest { value: "other".into(), ..put.clone() }));
        let found = checkers::judge(&hidden);
        assert!(found[0].what.contains("no requested write made revision 3"), "{found:?}");
        hidden.committed.insert(3, request(put));
        hidden.auto_compactions[0].revision = 2;
        let found = checkers::judge(&hidden);
        assert!(found[0].what.contains("no response claims revision 3"), "it could be read: {found:?}");
    }
}
