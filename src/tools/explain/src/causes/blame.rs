//! Gives each interval of harm its cause.
//!
//! A trouble can harm the cluster while it strikes the leader, or a part of the quorum that no other voter replaces. It is
//! a cause only if it does so at the beginning of the harm, and for most of it. Of a chain of troubles, the earliest is the cause.

use std::collections::BTreeSet;

use super::trouble::{Harm, LAG, Reach, STALL};
use super::{Cause, Gravity, Trouble, harm, majority, stalls};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Delay, Kind, Micros, SECOND};
use crate::member::Proof;

/// An interval is looked at in so many moments.
const MOMENTS: Micros = 16;

/// Only so many troubles are compared with one interval, the latest ones.
const NEAR_MAX: usize = 64;

/// Returns the harm in the order of its beginning. `troubles` gets one for each interval without a cause.
pub fn find(logs: &ClusterLogs, troubles: &mut Vec<Trouble>) -> Vec<Harm> {
    troubles.sort_by_key(|trouble| trouble.from);
    let (mut left, mut done) = (harm::measure(logs), Vec::new());
    let measured = left.len();
    for (at, trouble) in troubles.iter_mut().enumerate() {
        let times = (trouble.from, trouble.end(logs));
        if trouble.is_alarm {
            trouble.harmed[Reach::Cluster as usize] += times.1 - times.0;
            done.push(Harm { trouble: at, ..Harm::new(Reach::Cluster, None, times) });
        } else if stalls::is_slowness(logs, trouble) && trouble.matters() {
            let (from, until) = (trouble.from, trouble.until);
            // Slow requests around a stall or an outage are its effect.
            let others = left[..measured].iter().filter(|it| it.from <= until && from <= it.until && !it.is_slight());
            match others.map(Harm::length).sum::<Micros>() {
                0 => left.push(Harm {
                    trouble: at,
                    ..Harm::new(Reach::Slowness, trouble.members.first().copied(), (from, until))
                }),
                shared if until - from < shared + 2 * LAG => trouble.gravity = Gravity::Normal,
                _ => {}
            }
        }
    }
    left.sort_by_key(|harm| -harm.from);
    let (known, mut next, mut near) = (troubles.len(), 0, Vec::new());
    while let Some(mut harm) = left.pop() {
        let begun = troubles[..known].partition_point(|it| it.from <= harm.until + LAG).max(next);
        near.extend(std::mem::replace(&mut next, begun)..begun);
        near.retain(|&at| troubles[at].end(logs) + 2 * LAG + 2 * logs.election_timeout >= harm.from - LAG);
        let near = Vec::from_iter(
            near.iter().rev().copied().filter(|&at| troubles[at].from <= harm.until + LAG).take(NEAR_MAX),
        );
        let chain = chain(logs, troubles, &near, &harm);
        // A later trouble may explain the rest.
        let starts = near.iter().map(|&at| &troubles[at]).filter(|it| it.strikes() && it.gravity >= Gravity::Fault);
        let inside = harm.from + STALL.max(logs.election_timeout)..harm.until - STALL;
        let split = starts.map(|it| it.from).filter(|from| inside.contains(from)).min();
        if let Some(split) = split.filter(|_| chain.is_empty() && harm.reach == Reach::Cluster) {
            for mut part in [Harm { from: split, ..harm }, Harm { until: split, ..harm }] {
                part.count(logs);
                left.push(part);
            }
            continue;
        }
        if let Some(at) = trouble_of(logs, troubles, &near, &chain, &harm) {
            harm.trouble = at;
            charge(logs, &mut troubles[at], &harm);
            done.push(harm);
        }
    }
    done.sort_by_key(|harm| harm.from);
    done
}

/// The troubles that cover `harm` and belong to the newest of them. The cause is first.
fn chain(logs: &ClusterLogs, troubles: &[Trouble], near: &[usize], harm: &Harm) -> Vec<usize> {
    let able = Vec::from_iter(near.iter().copied().filter(|&at| is_able(logs, &troubles[at], harm)));
    let moments = (0..MOMENTS).map(|step| harm.from + harm.length() / MOMENTS * step);
    let active = |at| Vec::from_iter(able.iter().copied().filter(|&it| is_active(logs, &troubles[it], harm, at)));
    let moments = Vec::from_iter(moments.map(|at| (at, active(at))));
    let covering = |strikes: &dyn Fn(usize, Micros, &[usize]) -> bool| {
        let is_at = |it: usize, (at, active): &(Micros, Vec<usize>)| active.contains(&it) && strikes(it, *at, active);
        let share = |it: usize| moments.iter().filter(|moment| is_at(it, moment)).count() as Micros;
        Vec::from_iter(moments[0].1.iter().copied().filter(|&it| 2 * share(it) > MOMENTS))
    };
    let of_member = |it: usize, _, _: &[usize]| harm.member.is_some_and(|member| troubles[it].involves(member));
    // A member that is back no longer lacks in the quorum.
    let has_ended = |it: usize| troubles[it].end(logs) + SECOND < harm.from;
    let of_cluster = |it, at, active: &[usize]| {
        let active = Vec::from_iter(active.iter().copied().filter(|&of| !has_ended(of)));
        !has_ended(it) && stops_cluster(logs, troubles, it, at, &active)
    };
    // A member that has missed its leader can depose it.
    let disturbs = |it: usize, _, _: &[usize]| {
        let (from, until) = (harm.from - 3 * logs.election_timeout, harm.from + 2 * logs.election_timeout);
        harm.elections > 0
            && troubles[it].members.iter().any(|&at| logs.members[at].logged(Kind::Campaign, from, until))
    };
    let mut all = [covering(&of_member), covering(&of_cluster), covering(&disturbs)].into_iter();
    let mut chain = all.find(|found| !found.is_empty()).unwrap_or_default();
    // A member that was away for long did no harm until another one failed.
    let newest = chain.iter().map(|&at| &troubles[at]).max_by_key(|it| it.from);
    chain.sort_by_key(|&at| {
        let it = &troubles[at];
        let is_apart = newest.is_some_and(|newest| {
            it.from < newest.from - LAG / 2 && !newest.members.iter().any(|member| it.involves(*member))
        });
        (is_apart, has_ended(at), it.is_symptom(), it.from, at)
    });
    chain
}

/// False if `trouble` cannot do this kind of harm, wherever it strikes.
fn is_able(logs: &ClusterLogs, trouble: &Trouble, harm: &Harm) -> bool {
    let lines = |from| logs.members[trouble.members[0]].between(from, harm.until + STALL);
    match trouble.cause {
        // A slow disk spans the pauses between its lines, so one of its syncs must fall into the harm.
        Cause::SlowDisk => !trouble.is_over || lines(harm.from).any(|(_, event)| event.fact.kind.is_sync()),
        Cause::LargeReads => {
            let wait = harm.wait.map(|proof| logs.event(proof)).filter(|_| 2 * harm.leaderless < harm.length());
            wait.is_some_and(|wait| stalls::reads_explain(logs, trouble.members[0], wait))
        }
        Cause::Compaction => harm.elections == 0 && 2 * harm.length() >= trouble.until - trouble.from,
        _ => trouble.strikes(),
    }
}

/// The times in logs are estimates, and a cluster needs a while to recover: for its queues, and for an election.
fn is_active(logs: &ClusterLogs, trouble: &Trouble, harm: &Harm, at: Micros) -> bool {
    let (end, timeout) = (trouble.end(logs), logs.election_timeout);
    let after = (end - trouble.from).clamp(SECOND / 2, LAG / 2) + if harm.elections > 0 { 2 * timeout } else { 0 };
    let before = match trouble.cause {
        // Only a prober may have missed it.
        Cause::MemberDown | Cause::MemberUnreachable if !logs.members[trouble.members[0]].has_log() => LAG,
        // etcd does not log the syncs of its database, which may have come first.
        Cause::SlowDisk if !logs.members[trouble.members[0]].measures => (2 * trouble.amount).min(LAG / 2),
        _ => 0,
    };
    // A member that was away may call an election when it is back.
    let last = end + SECOND + if trouble.cause.is_slowness() { 0 } else { 2 * timeout };
    harm.from < last && (trouble.from - before.max(timeout).max(SECOND)..=end + after).contains(&at)
}

/// True if the trouble with the index `it` stops the cluster at this time, alone or with the others that are `active`.
fn stops_cluster(logs: &ClusterLogs, troubles: &[Trouble], it: usize, at: Micros, active: &[usize]) -> bool {
    let (trouble, timeout, (voters, quorum)) = (&troubles[it], logs.election_timeout, logs.voters_and_quorum(at));
    let stops = |leader: Option<usize>| {
        let takes = |other: &Trouble, voter: usize| match (&other.links[..], leader) {
            ([], _) | (_, None) => other.members.contains(&voter),
            (links, Some(leader)) => links.contains(&(leader, voter)) || links.contains(&(voter, leader)),
        };
        let all = (0..logs.members.len()).filter(|&voter| logs.members[voter].votes_at(at));
        let lacking = BTreeSet::from_iter(all.filter(|&voter| active.iter().any(|&of| takes(&troubles[of], voter))));
        // A leader that is gone is replaced within a few timeouts.
        let is_missed = trouble.cause.is_slowness() || at < trouble.from + 6 * timeout + STALL;
        (trouble.links.is_empty() && is_missed && leader.is_some_and(|leader| trouble.members.contains(&leader)))
            || (voters < lacking.len() + quorum && lacking.iter().any(|&voter| takes(trouble, voter)))
    };
    trouble.members.is_empty() || [at, at - timeout - SECOND].into_iter().any(|at| stops(logs.leader_at(at)))
}

/// The index of the cause, or of a trouble that only describes `harm`. `None` if the harm is no incident.
fn trouble_of(
    logs: &ClusterLogs,
    troubles: &mut Vec<Trouble>,
    near: &[usize],
    chain: &[usize],
    harm: &Harm,
) -> Option<usize> {
    let is_stop = |&at: &usize| (troubles[at].cause, troubles[at].gravity) == (Cause::MemberDown, Gravity::Normal);
    let new = match chain.first() {
        // The members of a cluster are never started or stopped at the same instant.
        Some(_) if chain.iter().all(is_stop) && harm.elections == 0 && harm.length() < 5 * logs.election_timeout => {
            return None;
        }
        Some(_) if harm.reach == Reach::Slowness && chain.iter().all(|&at| !troubles[at].cause.is_slowness()) => {
            troubles[harm.trouble].gravity = Gravity::Normal;
            return None;
        }
        Some(&cause) => match majority::lost(logs, troubles, chain, harm) {
            Some(loss) => loss,
            None => return Some(cause),
        },
        None if harm.reach == Reach::Slowness => return Some(harm.trouble),
        None if harm.is_slight() && (harm.until < logs.end || harm.leaderless == 0 && harm.wait.is_some()) => {
            return None;
        }
        None => {
            let member = harm.member.or(logs.leader_at(harm.from));
            let describes = |&at: &usize| {
                let it = &troubles[at];
                let is_late = |&of: &usize| logs.members[of].logged(Kind::LateHeartbeat, harm.from, harm.until + STALL);
                let is_slow = stalls::is_slowness(logs, it)
                    && (2 * harm.leaderless < harm.length() || it.members.iter().any(is_late));
                let is_open = it.cause == Cause::Unknown && it.gravity == Gravity::Fault;
                (is_slow || is_open) && it.from <= harm.until + STALL && harm.from <= it.until
            };
            let is_its = |&at: &usize| {
                (!stalls::is_slowness(logs, &troubles[at]), member.is_some_and(|it| troubles[at].members.contains(&it)))
            };
            match near.iter().copied().filter(describes).max_by_key(is_its) {
                Some(at) => return Some(at),
                None => majority::unexplained(logs, harm),
            }
        }
    };
    troubles.push(new);
    Some(troubles.len() - 1)
}

/// Adds `harm` to what `trouble` has done.
fn charge(logs: &ClusterLogs, trouble: &mut Trouble, harm: &Harm) {
    let least = if harm.reach == Reach::Slowness { Gravity::Warning } else { Gravity::Fault };
    trouble.gravity = trouble.gravity.max(least);
    trouble.harmed[harm.reach as usize] += harm.length().max(1);
    let election = logs.elections_between(harm.from, harm.until).iter().find(|election| !election.is_planned);
    if let Some(election) = election.filter(|_| trouble.elections == 0) {
        trouble.proofs.truncate(3);
        *trouble = trouble.clone().shown_by(election.loss.into_iter().chain([election.proof]));
    }
    trouble.elections += harm.elections;
    let is_request = |wait: &Proof| logs.event(*wait).fact.kind != Kind::Delay(Delay::Pause);
    if let Some(wait) = harm.wait.filter(is_request).filter(|_| 2 * harm.leaderless < harm.length()) {
        *trouble = trouble.clone().shown_by((trouble.waited == 0).then_some(wait));
        trouble.waited = trouble.waited.max(logs.event(wait).fact.value);
    }
}
