//! Divides the troubles into incidents, and finds the worst trouble of each.

use std::collections::BTreeMap;

use super::{Cause, Finding, Gravity, Incident, Reason, Trouble, Verdict};
use crate::event::{Micros, SECOND};

/// Troubles with a longer pause between them belong to two incidents.
const PAUSE: Micros = 300 * SECOND;

/// A trouble that lasts joins only those that begin within this time, so that it cannot hide all later ones.
const REACH: Micros = 1800 * SECOND;

/// An incident that is this much older than the last fault is not the likely cause.
const NIGHT: Micros = 12 * 3600 * SECOND;

/// The incidents with the newest first, and the verdict on all of them. `troubles` are in the order of their beginning.
pub fn find(troubles: &[Trouble]) -> (Vec<Incident>, Verdict) {
    let key = |finding: Finding| (troubles[finding.worst].cause, &troubles[finding.worst].members);
    let mut groups = close_in_time(troubles);
    groups.dedup_by(|next, earlier| {
        let is_same = key(findings(troubles, next)[0].1)
            == key(findings(troubles, &earlier[earlier.len().saturating_sub(256)..])[0].1);
        if is_same {
            earlier.append(next);
        }
        is_same
    });
    let mut rest = Vec::from_iter((0..troubles.len()).filter(|&at| troubles[at].gravity == Gravity::Slight));
    let mut incidents = Vec::new();
    for group in groups.iter().rev() {
        let findings = findings(troubles, group);
        let (weight, cause) = findings[0];
        // Large reads may have slowed the member down or filled its memory, whatever else went wrong.
        let counts = |finding: &Finding| {
            let (trouble, blamed) = (&troubles[finding.worst], &troubles[cause.worst]);
            // The same warning at other members is no less a cause.
            let is_alike =
                (trouble.cause, trouble.reason, trouble.gravity) == (blamed.cause, blamed.reason, blamed.gravity);
            trouble.gravity >= Gravity::Fault || trouble.cause == Cause::LargeReads || is_alike
        };
        let also: Vec<Finding> = findings[1..].iter().map(|(_, finding)| *finding).filter(counts).collect();
        let is_named = |at: usize| {
            also.iter().chain([&cause]).any(|named| key(*named) == (troubles[at].cause, &troubles[at].members))
        };
        rest.extend(group.iter().filter(|&&at| !is_named(at)));
        let until = group.iter().map(|&at| troubles[at].until).max().unwrap_or_default();
        let last = group.iter().map(|&at| troubles[at].from).max().unwrap_or_default();
        incidents.push(Incident { from: troubles[group[0]].from, until, cause, also, weight, last });
    }
    let is_fault = |incident: &&Incident| troubles[incident.cause.worst].gravity >= Gravity::Fault;
    let newest = incidents.iter().find(is_fault).or(incidents.first());
    let is_recent = |incident: &&Incident| {
        let cause = &troubles[incident.cause.worst];
        newest.is_some_and(|newest| {
            // A long trouble beside the cause, such as days without power, does not make the cause recent.
            let end = if cause.is_over { cause.until.max(incident.last) } else { incident.from };
            newest.cause.worst == incident.cause.worst || end > newest.from - NIGHT
        })
    };
    // A fault that goes on at the end of the logs is what the reader has come for.
    let goes_on = |incident: &&Incident| is_fault(incident) && !troubles[incident.cause.worst].is_over;
    let main = newest.filter(goes_on).or(incidents.iter().filter(is_recent).max_by_key(|incident| incident.weight));
    let cause = main.map(|incident| incident.cause);
    let faults = incidents.iter().flat_map(|incident| {
        is_fault(&incident).then_some(incident.cause).into_iter().chain(incident.also.iter().copied())
    });
    let also = faults.filter(|finding| cause.is_none_or(|cause| cause.worst != finding.worst)).collect();
    // Raft does not use the time of day. Certificates and tokens do.
    let has_refusals =
        troubles.iter().any(|it| it.cause == Cause::TlsFailure || it.reason == Some(Reason::Authentication));
    let is_harmless = |it: &Finding| troubles[it.worst].cause == Cause::ClockDrift && !has_refusals;
    let (harmless, mut not_judged): (Vec<_>, _) =
        findings(troubles, &rest).into_iter().map(|it| it.1).partition(is_harmless);
    not_judged.sort_by_key(|finding| troubles[finding.worst].is_symptom());
    (incidents, Verdict { cause, also, harmless, not_judged })
}

/// The indexes of the troubles that matter, in groups. A warning joins a fault that it is near, and never joins two.
fn close_in_time(troubles: &[Trouble]) -> Vec<Vec<usize>> {
    let chains = |indexes: Vec<usize>| {
        let mut chains = Vec::<(Micros, Micros, Vec<usize>)>::new();
        for at in indexes {
            let (from, until) = (troubles[at].from, troubles[at].until.min(troubles[at].from + REACH));
            match chains.last_mut().filter(|(_, end, _)| from <= end + PAUSE) {
                Some((_, end, chain)) => {
                    *end = until.max(*end);
                    chain.push(at);
                }
                None => chains.push((from, until, vec![at])),
            }
        }
        chains
    };
    let all = (0..troubles.len()).filter(|&at| troubles[at].matters());
    let (faults, mut warnings): (Vec<_>, Vec<_>) = all.partition(|&at| troubles[at].gravity >= Gravity::Fault);
    let mut groups = chains(faults);
    warnings.retain(|&at| {
        let begun = groups.partition_point(|(from, ..)| from - PAUSE <= troubles[at].until);
        let near = groups[..begun].last_mut().filter(|(_, until, _)| troubles[at].from <= until + PAUSE);
        near.map(|(.., group)| group.push(at)).is_none()
    });
    groups.extend(chains(warnings));
    groups.sort_by_key(|(from, ..)| *from);
    groups.into_iter().map(|(.., group)| group).collect()
}

/// How many more exits the member of `group` had around that time. They have become a part of a lost majority.
fn exits_beside(troubles: &[Trouble], group: &[usize]) -> usize {
    let (first, last) = (&troubles[group[0]], &troubles[group[group.len() - 1]]);
    if first.cause != Cause::MemberCrashed {
        return 0;
    }
    let later = &troubles[troubles.partition_point(|it| it.from < first.from - PAUSE)..];
    let near = later.iter().take_while(|it| it.from <= last.from + PAUSE);
    near.filter(|it| it.gravity == Gravity::Normal && (it.cause, &it.members) == (first.cause, &first.members)).count()
}

/// The troubles with these indexes by their kinds and members, with the weight of each finding. The heaviest is first.
fn findings(troubles: &[Trouble], indexes: &[usize]) -> Vec<(Micros, Finding)> {
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for &at in indexes {
        groups.entry((troubles[at].cause, troubles[at].reason, &troubles[at].members)).or_default().push(at);
    }
    let weight = |trouble: &Trouble, harm: Micros| {
        harm.saturating_add(match trouble.gravity {
            Gravity::Normal | Gravity::Slight => 0,
            Gravity::Warning => 1,
            Gravity::Lasting if !trouble.is_over => 60 * SECOND,
            Gravity::Fault | Gravity::Lasting => SECOND,
            Gravity::Grave => 600 * SECOND,
            Gravity::Violation => Micros::MAX / 2,
        })
    };
    let mut findings = Vec::new();
    for group in groups.into_values() {
        let own_weight = |&at: &usize| {
            let trouble = &troubles[at];
            let goes_on = !trouble.is_over && trouble.gravity >= Gravity::Fault;
            (goes_on, weight(trouble, trouble.harm), trouble.amount.abs(), usize::MAX - at)
        };
        let worst = group.iter().copied().max_by_key(own_weight).expect("a group has a trouble");
        let harm = group.iter().fold(0, |sum: Micros, &at| sum.saturating_add(troubles[at].harm));
        let elections = group.iter().map(|&at| troubles[at].elections).sum();
        let heaviest = group.iter().map(|&at| weight(&troubles[at], harm)).max().unwrap_or(0);
        findings.push((heaviest, Finding { worst, times: group.len() + exits_beside(troubles, &group), elections }));
    }
    findings.sort_by_key(|(weight, finding)| (-weight, troubles[finding.worst].cause, troubles[finding.worst].from));
    findings
}
