//! Divides the troubles into incidents, and finds the one that has done the most harm.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::trouble::{Damage, LAG, Reach, STALL};
use super::{Cause, Finding, Gravity, Incident, Reason, Trouble, Verdict};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Micros, SECOND};

/// Troubles with a longer pause between them belong to two incidents.
const PAUSE: Micros = 300 * SECOND;

/// A trouble that lasts joins only those that begin within this time, so that it cannot hide all later ones.
const REACH: Micros = 1800 * SECOND;

/// An incident that is this much older than the last fault is not the likely cause.
const LOGS: Micros = 12 * 3600 * SECOND;

/// The incidents with the newest first, and the verdict on all of them.
pub fn find(logs: &ClusterLogs) -> (Vec<Incident>, Verdict) {
    let troubles = &logs.troubles;
    let key = |finding: Finding| (troubles[finding.worst].cause, &troubles[finding.worst].members);
    let mut groups = close_in_time(troubles);
    groups.dedup_by(|next, earlier| {
        let is_same =
            key(findings(logs, next)[0].1) == key(findings(logs, &earlier[earlier.len().saturating_sub(256)..])[0].1);
        if is_same {
            earlier.append(next);
        }
        is_same
    });
    let mut rest = Vec::from_iter((0..troubles.len()).filter(|&at| troubles[at].gravity == Gravity::Slight));
    let mut incidents = Vec::new();
    for group in groups.iter().rev() {
        let findings = findings(logs, group);
        let (damage, cause) = findings[0];
        // Large reads may have slowed the member down or filled its memory, whatever else went wrong.
        let counts = |finding: &Finding| {
            let (trouble, blamed) = (&troubles[finding.worst], &troubles[cause.worst]);
            // The same warning at other members is no less a cause.
            let is_alike = (trouble.cause, trouble.reason) == (blamed.cause, blamed.reason) && !trouble.is_symptom();
            trouble.gravity >= Gravity::Fault || trouble.cause == Cause::LargeReads || is_alike
        };
        let also: Vec<Finding> = findings[1..].iter().map(|(_, finding)| *finding).filter(counts).collect();
        let is_named = |at: usize| {
            also.iter().chain([&cause]).any(|named| key(*named) == (troubles[at].cause, &troubles[at].members))
        };
        rest.extend(group.iter().filter(|&&at| !is_named(at)));
        let times = |time: fn(&Trouble) -> Micros| group.iter().map(move |&at| time(&troubles[at]));
        let (from, until) = (times(|it| it.from).min().unwrap_or(0), times(|it| it.until).max().unwrap_or(0));
        incidents.push(Incident { from, until, cause, also, damage, last: times(|it| it.from).max().unwrap_or(0) });
    }
    let is_fault = |incident: &&Incident| incident.damage.is_fault;
    let newest = incidents.iter().find(is_fault).or(incidents.first());
    let is_recent = |incident: &&Incident| {
        let cause = &troubles[incident.cause.worst];
        newest.is_some_and(|newest| {
            // A long trouble beside the cause, such as days without power, does not make the cause recent.
            let end = if cause.is_over { cause.until.max(incident.last) } else { incident.from };
            newest.cause.worst == incident.cause.worst || end > newest.from - LOGS
        })
    };
    // A fault that goes on at the end of the logs is what the reader has come for.
    let goes_on = |incident: &&Incident| is_fault(incident) && !troubles[incident.cause.worst].is_over;
    let main = newest.filter(goes_on).or(incidents.iter().filter(is_recent).max_by_key(|incident| incident.damage));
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
        findings(logs, &rest).into_iter().map(|it| it.1).partition(is_harmless);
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

/// What the troubles with these indexes have done together.
fn damage(logs: &ClusterLogs, group: &[usize]) -> Damage {
    let mut sum = Damage::default();
    for &at in group {
        let trouble = &logs.troubles[at];
        // An error that keeps a member from running also stands for the absence that it follows or is a part of.
        let is_absence = |other: &&Trouble| {
            let is_near = other.from - LAG <= trouble.from && trouble.from <= other.end(logs) + LAG;
            other.is_symptom()
                && !other.is_open()
                && is_near
                && other.members.iter().any(|it| trouble.members.contains(it))
        };
        let near = logs.troubles[at.saturating_sub(16)..].iter().take(32);
        for it in near.filter(|_| trouble.cause.keeps_away() && trouble.strikes()).filter(is_absence).chain([trouble]) {
            let is_out = it.gravity >= Gravity::Fault && it.strikes() && !it.cause.is_slowness();
            let own = it.harmed[Reach::Member as usize].max(it.harmed[Reach::Cluster as usize]);
            sum.away += own.max(if is_out { it.end(logs) - it.from } else { 0 }) / SECOND;
            // Members that die together leave no line, so such an outage is longer than the logs show.
            let least = if it.cause == Cause::LostMajority { STALL } else { 0 };
            sum.of_cluster += it.harmed[Reach::Cluster as usize].max(least);
            // A busy machine has short stalls without a cause.
            sum.of_members += if it.is_open() && own < LAG { 0 } else { own };
            sum.is_slow |= it.harmed[Reach::Slowness as usize] > 0;
            let is_last = |harm: &super::Harm| std::ptr::eq(&logs.troubles[harm.trouble], it) && harm.until == logs.end;
            sum.stops_cluster_at_the_end |= !it.is_over
                && logs.harms.iter().rev().take(64).any(|harm| harm.reach == Reach::Cluster && is_last(harm));
        }
        sum.is_violation |= trouble.gravity == Gravity::Violation;
        sum.has_lost_data |= trouble.gravity == Gravity::Grave;
        sum.lacks_data_at_the_end |= trouble.gravity == Gravity::Grave && !trouble.is_over;
        sum.is_fault |= trouble.gravity >= Gravity::Fault;
        sum.is_named = !trouble.is_symptom();
        sum.is_no_skew = trouble.cause != Cause::ClockDrift;
        sum.is_large_skew |= !sum.is_no_skew && trouble.amount.abs() > 60 * SECOND;
    }
    let of_cluster = if sum.of_cluster < STALL { 0 } else { sum.of_cluster / SECOND };
    Damage { of_cluster, of_members: sum.of_members / SECOND, ..sum }
}

/// The troubles with these indexes by their kinds and members, with the damage of each finding. The worst is first.
fn findings(logs: &ClusterLogs, indexes: &[usize]) -> Vec<(Damage, Finding)> {
    let (troubles, mut groups) = (&logs.troubles, BTreeMap::<_, Vec<usize>>::new());
    for &at in indexes {
        groups.entry((troubles[at].cause, troubles[at].reason, &troubles[at].members)).or_default().push(at);
    }
    let mut findings = Vec::from_iter(groups.into_values().map(|group| {
        let own = |&at: &usize| {
            let goes_on = !troubles[at].is_over && troubles[at].gravity >= Gravity::Fault;
            (goes_on, damage(logs, &[at]), troubles[at].amount.abs(), Reverse(at))
        };
        let worst = group.iter().copied().max_by_key(own).expect("a group has a trouble");
        let elections = group.iter().map(|&at| troubles[at].elections).sum();
        (damage(logs, &group), Finding { worst, times: group.len(), elections })
    }));
    findings.sort_by_key(|(damage, it)| (Reverse(*damage), troubles[it.worst].cause, troubles[it.worst].from));
    findings
}
