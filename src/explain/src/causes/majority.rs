//! Times in which too few members were there to elect a leader, and elections that nothing explains.

use std::collections::BTreeSet;

use super::absences::Away;
use super::processes::RESTART;
use super::trouble::LAG;
use super::{Cause, ELECTION_HARM, Gravity, Trouble, changes, names};
use crate::event::{Calendar, Kind, Micros, SECOND};
use crate::leaders::Election;
use crate::member::{Exit, Proof, Standing};
use crate::night::Night;
use crate::words::span;

/// A majority that is still lost at the end of the logs outweighs the troubles that are over.
const LASTING_HARM: Micros = 86_400 * SECOND;

/// A line of a member that has no leader, and cannot get one.
struct Lack {
    at: Micros,
    proof: Proof,
    missing: Vec<usize>,
    /// True if the member has had no leader since it started.
    is_starting: bool,
}

pub fn find(night: &Night, away: &Away) -> Vec<Trouble> {
    let mut lacks: Vec<Lack> = (0..night.members.len()).flat_map(|member| lacks(night, member, away)).collect();
    lacks.sort_by_key(|lack| lack.at);
    let has_leader_between =
        |one: &Lack, next: &Lack| night.members[next.proof.member].logged(Kind::Leader, one.at, next.at);
    let runs = lacks.chunk_by(|one, next| next.at - one.at < RESTART && !has_leader_between(one, next));
    runs.filter_map(|run| judge(night, run)).collect()
}

fn lacks(night: &Night, member: usize, away: &Away) -> Vec<Lack> {
    let (own, mut lacks) = (&night.members[member], Vec::new());
    let (mut has_leader, mut is_starting) = (false, false);
    // Without times each line is near all others, so the work for a line grows with the log.
    let most = if night.calendar == Calendar::NoTimes { 64 } else { usize::MAX };
    for (proof, event) in night.lines_of(member).take(most).filter(|_| own.standing == Standing::Member) {
        let (kind, at) = (event.fact.kind, event.at);
        match kind {
            Kind::Leader => (has_leader, is_starting) = (true, false),
            Kind::Started(_) => (has_leader, is_starting) = (false, true),
            Kind::LostLeader | Kind::Campaign | Kind::QuorumLost => has_leader = false,
            _ => {}
        }
        let suffers =
            matches!(kind, Kind::Campaign | Kind::QuorumLost | Kind::NoLeader | Kind::TimedOut | Kind::ProbeFailed(_));
        if has_leader || !suffers || own.down_near(at, 0, -1).is_some() {
            continue;
        }
        let near = 2 * night.election_timeout;
        let is_there = |other: usize| {
            let peer = &night.members[other];
            let is_gone = peer.down_near(at, 0, 0).is_some() || away.has(other, at, 0);
            let has_log = peer.events.first().is_some_and(|first| first.at <= at);
            other == member
                || own.heard(peer, at - near, at + near / 4)
                || (!is_gone && (has_log || kind != Kind::Campaign))
        };
        let voters = (0..night.members.len()).filter(|&other| night.members[other].votes_at(at));
        let (there, missing): (Vec<usize>, Vec<usize>) = voters.partition(|&other| is_there(other));
        let (voters, quorum) = night.voters_and_quorum(at);
        let unseen = if kind == Kind::Campaign { 0 } else { voters.saturating_sub(there.len() + missing.len()) };
        if there.len() + unseen < quorum {
            lacks.push(Lack { at, proof, missing, is_starting });
        }
    }
    lacks
}

fn judge(night: &Night, run: &[Lack]) -> Option<Trouble> {
    let (first, last) = (&run[0], &run[run.len() - 1]);
    let missing = Vec::from_iter(run.iter().flat_map(|lack| lack.missing.iter().copied()).collect::<BTreeSet<_>>());
    let own = &night.members[last.proof.member];
    let back = own
        .between(last.at, last.at + RESTART)
        .find(|(_, event)| event.fact.kind == Kind::Leader)
        .map(|(_, event)| event.at);
    let downs: Vec<_> = missing.iter().filter_map(|&member| night.members[member].down_near(first.at, 0, 0)).collect();
    let is_shut_down = own.down_near(last.at, LAG, 0).is_some_and(|down| down.exit == Exit::Stopped);
    let are_stopped = !downs.is_empty() && downs.iter().all(|down| down.exit == Exit::Stopped);
    // The members of a cluster are never started or stopped at the same instant.
    let least = match () {
        () if first.is_starting && (back.is_some() || is_shut_down) => RESTART,
        () if are_stopped && is_shut_down => LAG / 2,
        () if downs.is_empty() && back.is_some() => 3 * night.election_timeout,
        () => 0,
    };
    if run.len() < 2 || last.at - first.at < least {
        return None;
    }
    let began = downs.iter().map(|down| down.from).max().unwrap_or(first.at).max(first.at - 2 * LAG).min(first.at);
    let until = back.unwrap_or(last.at);
    let (voters, name) = (night.voters_and_quorum(first.at).0, &own.name);
    let time = format!("{}{}", if back.is_some() { "" } else { "at least " }, span(until - began));
    let is_known = |member: &usize| night.members[*member].has_log();
    let trouble = if missing.iter().any(is_known) {
        let what = format!(
            "Of the {voters} voters, {} took no part. For {time} there was no quorum to elect a leader.",
            names(night, &missing)
        );
        let advice = advice(night, &missing, last.proof.member, back.is_some());
        Trouble::new(Cause::LostMajority, missing, (began, until), Gravity::Fault, what).advising(advice)
    } else {
        let silent = if missing.is_empty() { "the others".to_owned() } else { names(night, &missing) };
        let what = format!("For {time}, {name} found no quorum: it heard nothing from {silent}.");
        let doubt = format!(
            "Whether the others were down, or {name} was partitioned from them: their logs of that time are missing."
        );
        Trouble::new(Cause::LostMajority, missing, (began, until), Gravity::Fault, what).doubting(doubt)
    };
    let campaign = run.iter().rev().find(|lack| night.event(lack.proof).fact.kind == Kind::Campaign).unwrap_or(last);
    let probes = trouble.members.iter().filter_map(|&member| {
        let mut lines = night.lines_between(last.proof.member, began - LAG, until);
        lines
            .find(|(_, event)| {
                event.fact.peer == night.members[member].id && matches!(event.fact.kind, Kind::ProbeFailed(_))
            })
            .map(|(proof, _)| proof)
    });
    let proofs: Vec<Proof> =
        downs.iter().map(|down| down.proof).chain(probes).take(2).chain([first.proof, campaign.proof]).collect();
    let lasts = back.is_none() && !is_shut_down && night.end - last.at < LAG;
    let harm = until - began + if lasts { LASTING_HARM } else { ELECTION_HARM };
    let trouble = Trouble { is_over: back.is_some(), harm, ..trouble };
    Some(changes::of_voters(night, trouble, first.at).shown_by(proofs))
}

/// A forced start beside members that still run splits the cluster. So it is named only if their logs show their end.
fn advice(night: &Night, missing: &[usize], survivor: usize, is_over: bool) -> String {
    let (gone, own) = (names(night, missing), &night.members[survivor]);
    let has_ended = |member: &usize| night.members[*member].downs.last().is_some_and(|down| down.until.is_none());
    let has_failed = |at: &usize| night.members[*at].downs.iter().any(|down| matches!(down.exit, Exit::Failed(_)));
    let is_last = missing.len() + 1 == night.voters_and_quorum(night.end).0 && missing.iter().all(has_ended);
    match (is_over, is_last && own.id != 0 && !has_ended(&survivor)) {
        (true, _) if missing.len() == 1 || missing.iter().all(has_failed) => {
            format!("Find out why {gone} took no part: begin with the last lines before each exit.")
        }
        (true, _) => {
            format!("Find out what {gone} have in common: a host, a rack, a zone, or a job that restarts them.")
        }
        (false, false) => format!("Bring {gone} back, with their data."),
        (false, true) => format!(
            "Bring {gone} back, with their data. Only if those are lost for good, copy the directory of {0}, and start {0} with \
             --force-new-cluster: that drops each write that {0} lacks.",
            own.name
        ),
    }
}

/// Gives the harm of each lost majority to the troubles that say why its members were missing. Troubles that only say
/// that they were missing become a part of it.
pub fn take_over_harm(troubles: &mut [Trouble]) {
    troubles.sort_by_key(|trouble| trouble.from);
    let losses: Vec<usize> = (0..troubles.len()).filter(|&at| troubles[at].cause == Cause::LostMajority).collect();
    for at in 0..troubles.len() {
        let first = losses.partition_point(|&loss| troubles[loss].until < troubles[at].from - LAG);
        for &loss in losses[first..].iter().take(64).filter(|loss| **loss != at) {
            let Ok([loss, trouble]) = troubles.get_disjoint_mut([loss, at]) else { continue };
            let is_at_once = trouble.from <= loss.until && (loss.from <= trouble.until + LAG || !trouble.is_over);
            if !is_at_once
                || !trouble.members.iter().any(|member| loss.members.contains(member))
                    && trouble.gravity < Gravity::Lasting
            {
                continue;
            }
            let is_symptom = trouble.is_absence() && trouble.cause != Cause::FrozenMember;
            if is_symptom || (trouble.cause == Cause::MemberCrashed && trouble.gravity < Gravity::Lasting) {
                trouble.gravity = Gravity::Normal;
                loss.doubt = loss.doubt.take().or(trouble.doubt.clone());
            } else if trouble.gravity >= Gravity::Lasting
                || (trouble.gravity == Gravity::Fault && trouble.cause.keeps_away())
            {
                trouble.harm += loss.harm;
            }
        }
    }
}

/// The first campaign in logs that show no leader and no other trouble. They may be too short to show an outage.
pub fn open_campaign(night: &Night, troubles: &[Trouble]) -> Option<Trouble> {
    if !night.elections.is_empty() || troubles.iter().any(Trouble::matters) {
        return None;
    }
    let campaigns = night.lines().filter(|(_, event)| event.fact.kind == Kind::Campaign);
    let (proof, first) = campaigns.min_by_key(|(_, event)| event.at)?;
    let what = format!("{} began an election, and no line shows why, or who won it.", night.name(proof.member));
    let trouble = Trouble::new(Cause::Unknown, vec![proof.member], (first.at, night.end), Gravity::Warning, what);
    Some(trouble.shown_by([proof]))
}

/// The troubles for `elections`, and for long times without a leader in which no other trouble is known.
pub fn unexplained(night: &Night, elections: &[Election], troubles: &[Trouble]) -> Vec<Trouble> {
    let mut unknown = Vec::new();
    for election in elections {
        let Some(previous) = election.previous else { continue };
        let name = night.name(previous);
        let what = format!("{name} lost the leadership, and no line shows a reason.");
        let doubt = match night.members[previous].has_log() {
            true => {
                "Whether a short stall or a few lost packets made the heartbeats late: neither is logged.".to_owned()
            }
            false => format!("What {name} did: its log is missing."),
        };
        let trouble =
            Trouble::new(Cause::Unknown, vec![previous], (election.missed, election.at), Gravity::Fault, what);
        let trouble = trouble.shown_by(election.loss.into_iter().chain([election.proof])).doubting(doubt);
        unknown.push(Trouble { elections: 1, harm: (ELECTION_HARM + election.at - election.missed) / 2, ..trouble });
    }
    let mut faults: Vec<_> = troubles
        .iter()
        .chain(&unknown)
        .filter(|trouble| trouble.gravity >= Gravity::Fault)
        .map(|trouble| (trouble.from, trouble.end(night)))
        .collect();
    faults.sort_unstable();
    let (mut faults, mut explained_until) = (faults.into_iter().peekable(), Micros::MIN);
    for &(from, until) in &night.outages {
        while let Some((_, end)) = faults.next_if(|(begin, _)| *begin <= until + LAG) {
            explained_until = explained_until.max(end);
        }
        let is_long = until - from >= 5 * night.election_timeout;
        if explained_until >= from - LAG || !(is_long || until == night.end) {
            continue;
        }
        let down_of = |member: usize| night.members[member].down_near(from, LAG, LAG);
        let stopped: Vec<usize> = (0..night.members.len()).filter(|&member| down_of(member).is_some()).collect();
        let lines = (0..night.members.len()).flat_map(|member| night.lines_between(member, from - SECOND, until));
        let lacks = lines.filter(|(_, event)| {
            matches!(event.fact.kind, Kind::LostLeader | Kind::Campaign | Kind::NoLeader | Kind::QuorumLost)
        });
        let proofs = stopped.iter().filter_map(|&member| down_of(member)).map(|down| down.proof);
        let proofs: Vec<Proof> = proofs.chain(lacks.map(|(proof, _)| proof)).take(3).collect();
        let trouble = if stopped.is_empty() {
            let what = "No leader was elected, and no line shows a reason.".to_owned();
            Trouble::new(Cause::Unknown, Vec::new(), (from, until), Gravity::Fault, what)
        } else if is_long {
            let what =
                format!("After a stop of {} there was no leader for {}.", names(night, &stopped), span(until - from));
            let (voters, quorum) = night.voters_and_quorum(from);
            let cause = if voters < stopped.len() + quorum { Cause::LostMajority } else { Cause::Unknown };
            let trouble = Trouble::new(cause, stopped, (from, until), Gravity::Fault, what);
            trouble
                .doubting("Who sent the signal.")
                .advising("If nobody meant to stop it, read the log of its supervisor (systemd, kubelet).")
        } else {
            continue;
        };
        unknown.push(Trouble { is_over: until < night.end, harm: until - from, ..trouble.shown_by(proofs) });
    }
    unknown
}
