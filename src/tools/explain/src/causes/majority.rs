//! Describes harm for which the logs have no reason: members that were only missing, or nothing at all.

use std::collections::BTreeSet;

use super::trouble::{Harm, LAG, Reach};
use super::{Cause, Gravity, Trouble, changes, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Kind, SECOND};
use crate::member::Proof;
use crate::words::span;

/// The loss of the quorum, if the members of `chain` were too many to do without, and the newest has no known reason.
/// Their absences become a part of it.
pub fn lost(logs: &ClusterLogs, troubles: &mut [Trouble], chain: &[usize], harm: &Harm) -> Option<Trouble> {
    let missing = BTreeSet::from_iter(chain.iter().flat_map(|&at| troubles[at].members.iter().copied()));
    let (missing, (voters, quorum)) = (Vec::from_iter(missing), logs.voters_and_quorum(harm.from));
    let is_all = troubles[chain[0]].members.len() > 1 || voters == 1;
    if harm.reach != Reach::Cluster || !troubles[chain[0]].is_symptom() || voters >= missing.len() + quorum || is_all {
        return None;
    }
    let (gone, time) = (names(logs, &missing), time(logs, harm));
    let what =
        format!("Of the {voters} voters, {gone} took no part. For {time} there was no quorum to elect a leader.");
    let mut loss =
        loss(logs, harm, missing, what).shown_by(chain.iter().flat_map(|&at| troubles[at].proofs.first().copied()));
    loss.doubt = loss.doubt.or(troubles[chain[0]].doubt.clone().filter(|_| loss.reason.is_none()));
    for &at in chain {
        troubles[at].gravity = if troubles[at].is_symptom() { Gravity::Normal } else { troubles[at].gravity };
    }
    Some(loss.shown_by(lacks(logs, harm).take(2)))
}

fn time(logs: &ClusterLogs, harm: &Harm) -> String {
    format!("{}{}", if harm.until < logs.end { "" } else { "at least " }, span(harm.length()))
}

fn loss(logs: &ClusterLogs, harm: &Harm, missing: Vec<usize>, what: String) -> Trouble {
    let is_over = harm.until < logs.end;
    let advice = missing.iter().any(|&member| logs.members[member].has_log()).then(|| advice(logs, &missing, is_over));
    let trouble = Trouble::new(Cause::LostMajority, missing, (harm.from, harm.until), Gravity::Fault, what);
    changes::of_voters(logs, Trouble { is_over, advice, ..trouble }, harm.from)
}

/// The lines of members that have no leader in this time.
fn lacks<'a>(logs: &'a ClusterLogs, harm: &'a Harm) -> impl Iterator<Item = Proof> {
    let lines = (0..logs.members.len()).flat_map(|member| logs.lines_between(member, harm.from, harm.until));
    let is_lack = |kind| matches!(kind, Kind::LostLeader | Kind::Campaign | Kind::NoLeader | Kind::QuorumLost);
    lines.filter(move |(_, event)| is_lack(event.fact.kind)).map(|(proof, _)| proof)
}

/// A forced start beside members that still run splits the cluster. So it is named only if their logs show their end.
fn advice(logs: &ClusterLogs, missing: &[usize], is_over: bool) -> String {
    let gone = names(logs, missing);
    let has_ended = |member: &usize| logs.members[*member].downs.last().is_some_and(|down| down.until.is_none());
    let is_last = missing.len() + 1 == logs.voters_and_quorum(logs.end).0 && missing.iter().all(has_ended);
    let mut left =
        logs.members.iter().enumerate().filter(|(at, own)| own.id != 0 && own.votes_at(logs.end) && !has_ended(at));
    match left.next().filter(|_| is_last) {
        _ if is_over => {
            format!("Find out why {gone} took no part: read the last lines, and look for a shared host or job.")
        }
        None => format!("Bring {gone} back, with their data."),
        Some((_, own)) => format!(
            "Bring {gone} back, with their data. Only if those are lost for good, copy the directory of {0}, and start {0} with \
             --force-new-cluster: that drops each write that {0} lacks.",
            own.name
        ),
    }
}

/// The trouble for `harm` that nothing explains.
pub fn unexplained(logs: &ClusterLogs, harm: &Harm) -> Trouble {
    let campaigns = Vec::from_iter(lacks(logs, harm).filter(|proof| logs.event(*proof).fact.kind == Kind::Campaign));
    let is_silent = |&at: &usize| {
        let own = &logs.members[at];
        let is_heard = || logs.members.iter().any(|other| other.heard(own, harm.from + SECOND, harm.until - SECOND));
        own.votes_at(harm.from) && own.between(harm.from - LAG, harm.until).next().is_none() && !is_heard()
    };
    let silent = Vec::from_iter((0..logs.members.len()).filter(is_silent));
    let there = logs.members.iter().filter(|own| own.votes_at(harm.from)).count() - silent.len();
    if let [first, .., last] = campaigns[..]
        && there < logs.voters_and_quorum(harm.from).1
        && (harm.until == logs.end || harm.length() > 4 * logs.election_timeout)
    {
        let (name, others) =
            (logs.name(first.member), if silent.is_empty() { "the others".to_owned() } else { names(logs, &silent) });
        let what = format!("For {}, {name} found no quorum: it heard nothing from {others}.", time(logs, harm));
        let doubt = format!(
            "Whether the others were down, or {name} was partitioned from them: their logs of that time are missing."
        );
        let loss = loss(logs, harm, silent, what).shown_by([first, last]);
        return if loss.reason.is_some() { loss } else { loss.doubting(doubt) };
    }
    let member = harm.member.or(logs.leader_at(harm.from).filter(|_| harm.elections > 0));
    let (what, doubt) = match (member.map(|member| &logs.members[member]), campaigns.first()) {
        _ if 2 * harm.leaderless < harm.length() => (format!("Requests waited for {}", time(logs, harm)), None),
        (Some(leader), _) => {
            let doubt = match leader.has_log() {
                true => "Whether a short stall or a few lost packets made the heartbeats late.".to_owned(),
                false => format!("What {} did: its log is missing.", leader.name),
            };
            (format!("{} lost the leadership", leader.name), Some(doubt))
        }
        (None, Some(first)) => (format!("{} began an election", logs.name(first.member)), None),
        (None, None) => ("No leader was elected".to_owned(), None),
    };
    let (times, what) = ((harm.from, harm.until), what + ", and no line shows a reason.");
    let trouble = Trouble::new(Cause::Unknown, Vec::from_iter(member), times, Gravity::Fault, what);
    Trouble { is_over: harm.until < logs.end, doubt, ..trouble.shown_by(lacks(logs, harm).take(2)) }
}
