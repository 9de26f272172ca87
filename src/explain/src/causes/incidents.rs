//! Divides the troubles into incidents, and finds the worst trouble of each.

use std::collections::BTreeMap;

use super::{Cause, Finding, Gravity, Incident, Trouble, Verdict, stalls};
use crate::event::{Micros, SECOND};
use crate::night::Night;

/// Troubles with a longer pause between them belong to two incidents.
const PAUSE: Micros = 300 * SECOND;

/// A trouble that lasts joins only those that begin within this time, so that it cannot hide all later ones.
const REACH: Micros = 1800 * SECOND;

/// An incident that is this much older than the last fault is not the likely cause.
const NIGHT: Micros = 12 * 3600 * SECOND;

/// The incidents with the newest first, and the verdict on all of them. `troubles` are in the order of their beginning.
pub fn find(night: &Night, troubles: &[Trouble]) -> (Vec<Incident>, Verdict) {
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
    let mut harmless = Vec::from_iter((0..troubles.len()).filter(|&at| troubles[at].gravity == Gravity::Slight));
    let mut incidents = Vec::new();
    for group in groups.iter().rev() {
        let findings = findings(troubles, group);
        let (weight, cause) = findings[0];
        // Large reads may have slowed the member down or filled its memory, whatever else went wrong.
        let counts = |finding: &Finding| {
            troubles[finding.worst].gravity >= Gravity::Fault || troubles[finding.worst].cause == Cause::LargeReads
        };
        let also: Vec<Finding> = findings[1..].iter().map(|(_, finding)| *finding).filter(counts).collect();
        let is_named = |at: usize| {
            also.iter().chain([&cause]).any(|named| key(*named) == (troubles[at].cause, &troubles[at].members))
        };
        harmless.extend(group.iter().filter(|&&at| !is_named(at)));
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
    let doubt = |at: usize| stalls::doubt(night, &troubles[at]);
    let (harmless, open): (Vec<_>, Vec<_>) = harmless.into_iter().partition(|&at| doubt(at).is_none());
    let grouped = |indexes: &[usize]| findings(troubles, indexes).into_iter().map(|(_, finding)| finding);
    let not_judged = grouped(&open).filter_map(|finding| Some((finding, doubt(finding.worst)?))).collect();
    (incidents, Verdict { cause, also, harmless: grouped(&harmless).collect(), not_judged })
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

/// The troubles with these indexes by their kinds and members, with the weight of each finding. The heaviest is first.
fn findings(troubles: &[Trouble], indexes: &[usize]) -> Vec<(Micros, Finding)> {
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for &at in indexes {
        groups.entry((troubles[at].cause, troubles[at].reason, &troubles[at].members)).or_default().push(at);
    }
    let weight = |gravity, harm: Micros| {
        harm.saturating_add(match gravity {
            Gravity::Normal | Gravity::Slight => 0,
            Gravity::Warning => 1,
            Gravity::Fault => SECOND,
            Gravity::Lasting => 60 * SECOND,
            Gravity::Grave => 600 * SECOND,
            Gravity::Violation => Micros::MAX / 2,
        })
    };
    let mut findings = Vec::new();
    for group in groups.into_values() {
        let own_weight = |&at: &usize| {
            let trouble = &troubles[at];
            let goes_on = !trouble.is_over && trouble.gravity >= Gravity::Fault;
            (goes_on, weight(trouble.gravity, trouble.harm), trouble.amount.abs(), usize::MAX - at)
        };
        let worst = group.iter().copied().max_by_key(own_weight).expect("a group has a trouble");
        let gravity = group.iter().map(|&at| troubles[at].gravity).max().unwrap_or(Gravity::Normal);
        let harm = group.iter().fold(0, |sum: Micros, &at| sum.saturating_add(troubles[at].harm));
        let elections = group.iter().map(|&at| troubles[at].elections).sum();
        findings.push((weight(gravity, harm), Finding { worst, times: group.len(), elections }));
    }
    findings.sort_by_key(|(weight, finding)| (-weight, troubles[finding.worst].cause, troubles[finding.worst].from));
    findings
}
