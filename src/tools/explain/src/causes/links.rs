//! Links that fail between members that run: in both directions, or in one.

use std::collections::{BTreeMap, BTreeSet};

use super::absences::{Away, Complaint};
use super::stalls::is_late;
use super::trouble::{LAG, STALL};
use super::{Cause, Gravity, Reason, Trouble, details, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Failure, Kind, Micros, Role, SECOND, runs};
use crate::leaders::Election;
use crate::member::Proof;
use crate::words::span;

/// So many campaigns in a row without an effect show that messages are lost.
const CAMPAIGNS: usize = 3;

const WHERE: &str = "Where between the machines the messages were lost, and whether the link was down or saturated.";

/// A sign that the messages of one member did not reach another.
struct Sign {
    sender: usize,
    receiver: usize,
    from: Micros,
    until: Micros,
    is_over: bool,
    strength: Strength,
    proof: Proof,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Strength {
    /// A connection or a probe has failed. That needs both directions.
    Either,
    /// The receiver has missed the sender's messages.
    Certain,
}

pub fn find(logs: &ClusterLogs, complaints: &[Complaint], away: &Away, warnings: &[Trouble]) -> Vec<Trouble> {
    let (mut signs, mut troubles) = (Vec::new(), Vec::new());
    // A handshake fails in both directions. The member with the odd certificate fails with more peers than they do.
    let refused = complaints.iter().filter(|complaint| complaint.failures.contains_key(&Failure::Tls));
    let refused = BTreeSet::from_iter(refused.flat_map(|one| [(one.by, one.about), (one.about, one.by)]));
    let partners = |member: usize| refused.range((member, 0)..(member + 1, 0)).count();
    for complaint in complaints {
        let Complaint { by, about, from, until, is_over, .. } = *complaint;
        // A member that wakes up finds its connections timed out.
        if away.has(by, from, LAG) || away.has(about, from, LAG) {
            continue;
        }
        let proof = |failure| complaint.failures.get(&failure).copied();
        let sign = |strength, proof, from| Sign { sender: about, receiver: by, from, until, is_over, strength, proof };
        let text = |proof| &*logs.event(proof).text;
        let tls = proof(Failure::Tls).map(|proof| (Cause::TlsFailure, proof, details::certificate(text(proof))));
        // The name of a pod appears some seconds after its start.
        let name = proof(Failure::Name).filter(|_| !is_over || until - from > LAG);
        // A member that is cut off does not reach its DNS server either.
        let name = name.filter(|named| text(*named).contains("no such host") || proof(Failure::Silent).is_none());
        let name = name.map(|proof| (Cause::UnresolvedName, proof, details::name(text(proof))));
        if let Some((cause, proof, detail)) = tls.or(name) {
            let is_own = cause == Cause::TlsFailure && partners(by) > partners(about) && partners(about) == 1;
            let about = if is_own && logs.members[about].has_log() { by } else { about };
            let what = match cause {
                Cause::TlsFailure => format!("The TLS handshake with {} failed.", logs.name(about)),
                _ => format!("{} could not connect to {}.", logs.name(by), logs.name(about)),
            };
            let trouble = Trouble::new(cause, vec![about], (from, until), Gravity::Fault, what).detailed(detail);
            troubles.push(Trouble { is_over, ..trouble.shown_by([proof]) });
        } else if let Some(proof) = proof(Failure::Silent) {
            signs.push(sign(Strength::Certain, proof, logs.event(proof).at - 4 * SECOND));
        } else if let Some(proof) =
            [Failure::NoResponse, Failure::Refused, Failure::Unserved, Failure::Closed].into_iter().find_map(proof)
        {
            signs.push(sign(Strength::Either, proof, from));
        }
    }
    let of_campaigns = (0..logs.members.len())
        .filter(|&member| !logs.members[member].measures)
        .flat_map(|member| campaigns_in_vain(logs, member, away));
    // No message reaches a member whose name or certificate fails, that accepts no connection, or that has stepped aside.
    let shuts_out = |trouble: &&Trouble| {
        matches!(trouble.cause, Cause::DiskFull | Cause::FileLimit | Cause::ForeignCluster)
            && trouble.gravity >= Gravity::Fault
    };
    let full: Vec<_> = warnings.iter().filter(shuts_out).collect();
    let is_told = |sign: &Sign| {
        troubles.iter().rev().take(256).chain(full.iter().copied()).any(|trouble| {
            let is_near = trouble.from <= sign.until + LAG && sign.from <= trouble.until + LAG;
            is_near && [sign.sender, sign.receiver].iter().any(|member| trouble.members.contains(member))
        })
    };
    signs.extend(of_campaigns);
    signs.retain(|sign| !is_told(sign));
    let slow = slow_network(logs, away);
    signs.retain(|sign| !slow.iter().any(|slow| sign.from <= slow.until + LAG && slow.from - LAG <= sign.until));
    troubles.extend(slow);
    signs.sort_by_key(|sign| sign.from);
    signs.extend(missed_leaders(logs, away, &signs));
    signs.sort_by_key(|sign| sign.from);
    let episodes = runs(&signs, LAG / 2, |sign| (sign.from, sign.until));
    troubles.extend(episodes.filter_map(|signs| judge(logs, signs)));
    troubles.extend(stalled(logs, &troubles));
    troubles
}

/// Elections in which the leader and a follower missed each other, although both ran at full speed. A stall of the network
/// that is too short to fail a connection leaves no other sign.
fn stalled(logs: &ClusterLogs, known: &[Trouble]) -> Vec<Trouble> {
    let judge = |election: &Election| {
        let (leader, from, timeout) = (election.previous?, election.missed, logs.election_timeout);
        let first =
            |member, kind| logs.lines_between(member, from, from + 3 * timeout).find(|(_, it)| it.fact.kind == kind);
        let (fall, fell) = first(leader, Kind::QuorumLost).filter(|_| !logs.members[leader].measures)?;
        let others = (0..logs.members.len()).filter(|&member| member != leader);
        let campaigns = others.clone().filter_map(|member| first(member, Kind::Campaign));
        let (campaign, _) = campaigns.filter(|(_, it)| it.at < fell.at + timeout / 2).min_by_key(|(_, it)| it.at)?;
        // A member whose disk hangs is not heard either, until it logs its slow sync.
        let heard = others.clone().flat_map(|member| logs.members[member].between(fell.at, fell.at + LAG));
        let heard = heard.filter(|(_, it)| it.fact.kind.is_from_peer() && it.fact.peer == logs.members[leader].id);
        let until = heard.map(|(_, it)| it.at).min()?;
        let is_known =
            known.iter().rev().take(256).any(|it| it.strikes() && it.from <= from + timeout && from <= it.until);
        let is_busy = (0..logs.members.len()).any(|member| is_late(logs, member, from - STALL, until + LAG / 2));
        let links = Links::from_iter(others.flat_map(|other| [(leader, other), (other, leader)]));
        (!is_known && !is_busy).then(|| brief(logs, &links, (from, until)).shown_by([campaign, fall]))
    };
    logs.elections.iter().filter(|election| !election.is_planned).filter_map(judge).collect()
}

/// A silent connection is noticed many seconds after a silent leader. So where `signs` follow the fall of a leader, the
/// fall is their beginning.
fn missed_leaders(logs: &ClusterLogs, away: &Away, signs: &[Sign]) -> Vec<Sign> {
    let mut seeds = Vec::new();
    for election in logs.elections.iter().filter(|election| !election.is_planned) {
        let Some(leader) = election.previous else { continue };
        let (own, from) = (&logs.members[leader], election.missed);
        let mut later = signs[signs.partition_point(|sign| sign.from < from)..]
            .iter()
            .take_while(|sign| sign.from < from + 2 * LAG);
        let next = later.find(|sign| sign.sender == leader || sign.receiver == leader);
        let earlier = &signs[..signs.partition_point(|sign| sign.from < from - LAG / 2)];
        let is_within = earlier.iter().rev().take(8).any(|sign| sign.until + LAG / 2 > from);
        let Some(next) = next.filter(|_| !is_within && own.runs_at(election.at) && !away.has(leader, election.at, 0))
        else {
            continue;
        };
        // A leader that steps down first stops its heartbeats by itself.
        let has_stepped_down = own.is_coarse
            || own.logged(Kind::QuorumLost, from - logs.election_timeout, from + logs.election_timeout / 8);
        let strength = if has_stepped_down { Strength::Either } else { Strength::Certain };
        for receiver in (0..logs.members.len()).filter(|receiver| *receiver != leader) {
            let loss = logs
                .lines_between(receiver, from, election.at + SECOND)
                .find(|(_, event)| event.fact.kind == Kind::LostLeader);
            let (sender, until) = (leader, next.from);
            seeds.extend(loss.map(|(proof, _)| Sign {
                sender,
                receiver,
                from,
                until,
                is_over: false,
                strength,
                proof,
            }));
        }
    }
    seeds
}

/// The times in which the requests of several candidates arrive, but late.
fn slow_network(logs: &ClusterLogs, away: &Away) -> Vec<Trouble> {
    let (mut late, mut prompt) = (Vec::new(), BTreeSet::new());
    for (sender, own) in logs.members.iter().enumerate() {
        let peers = logs.members.iter().enumerate().filter(|(_, peer)| peer.has_log() && !peer.measures);
        for (receiver, peer) in peers.filter(|(receiver, _)| *receiver != sender) {
            let step = if own.is_coarse || peer.is_coarse { SECOND } else { 1 };
            let mut last = None;
            for (campaign, event) in logs.campaigns(sender) {
                let (from, timeout) = (event.at - event.at.rem_euclid(step), logs.election_timeout);
                let lines = logs.lines_between(receiver, from - timeout / 10, from + 3 * timeout);
                let mut heard = lines.filter(|(_, it)| it.fact.kind.is_from_peer() && it.fact.peer == own.id);
                // A response, or the request before this one, may arrive at this moment by chance. The term tells them
                // from a request for a vote, but not from a pre-vote.
                let term =
                    own.events.get(campaign.event + 1).filter(|it| it.fact.kind == Kind::Became(Role::Candidate));
                let arrival = heard.find(|(_, it)| term.is_none_or(|next| next.fact.term == it.fact.term));
                let Some((proof, arrival)) = arrival else { continue };
                let until = arrival.at - arrival.at.rem_euclid(step);
                let sign = Sign { sender, receiver, from, until, is_over: true, strength: Strength::Either, proof };
                let is_its =
                    last.replace(proof) != Some(proof) && matches!(arrival.fact.kind, Kind::Asked | Kind::Voted);
                if is_its && until - from <= timeout / 10 {
                    prompt.insert((sender.min(receiver), sender.max(receiver), from));
                }
                if until - from > timeout / 3
                    && peer.runs_at(from)
                    && !away.has(receiver, from, 0)
                    && !(0..logs.members.len()).any(|member| is_late(logs, member, from - STALL, until + STALL))
                {
                    late.push((sign, campaign));
                }
            }
        }
    }
    late.sort_by_key(|(sign, _)| sign.from);
    let times = late.chunk_by(|(one, _), (next, _)| next.from - one.from < LAG);
    // A slow link delays each request. A link that fails for moments delivers some at once, and the others in a burst.
    let is_steady = |late: &&[(Sign, Proof)]| {
        let (from, until) = (late[0].0.from, late[late.len() - 1].0.from);
        // With whole seconds, one steady delay is measured as 0 s or as 1 s.
        let sure = late.iter().map(|(sign, _)| sign).filter(|sign| sign.until - sign.from != SECOND);
        let links =
            BTreeSet::from_iter(sure.map(|sign| (sign.sender.min(sign.receiver), sign.sender.max(sign.receiver))));
        let at_once = links.iter().flat_map(|&(one, other)| prompt.range((one, other, from)..=(one, other, until)));
        let arrivals = || late.iter().map(|(sign, _)| sign.until);
        let spread = arrivals().max().unwrap_or(0) - arrivals().min().unwrap_or(0);
        2 * at_once.count() < late.len() && 3 * spread >= 2 * (until - from)
    };
    let is_general =
        |late: &&[(Sign, Proof)]| late.len() >= 4 && late.iter().any(|(sign, _)| sign.sender != late[0].0.sender);
    let judge = |late: &[(Sign, Proof)]| {
        let mut delays: Vec<_> =
            late.iter().map(|(sign, campaign)| (sign.until - sign.from, *campaign, sign.proof)).collect();
        delays.sort();
        let (amount, campaign, arrival) = delays[delays.len() / 2];
        let what = format!(
            "Requests for votes took about {} to arrive; the election timeout is {}.",
            span(amount),
            span(logs.election_timeout)
        );
        let times = (late[0].0.from - logs.election_timeout, late[late.len() - 1].0.until);
        let trouble =
            Trouble::new(Cause::SlowNetwork, Vec::new(), times, Gravity::Fault, what).shown_by([campaign, arrival]);
        Trouble { amount, ..trouble.doubting("Whether the network was slow, or all machines were overloaded.") }
    };
    times.filter(is_general).filter(is_steady).map(judge).collect()
}

/// What the campaigns of `member` show: who does not log its requests, and which leader it does not hear.
fn campaigns_in_vain(logs: &ClusterLogs, member: usize, away: &Away) -> Vec<Sign> {
    let (own, mut signs) = (&logs.members[member], Vec::new());
    for (other, peer) in logs.members.iter().enumerate().filter(|(other, peer)| *other != member && peer.id != 0) {
        let slack = if own.is_coarse || peer.is_coarse { 5 * SECOND / 4 } else { SECOND / 2 };
        let end = peer.log_end().unwrap_or(Micros::MIN);
        // What a log lacks proves something only if the log is whole, and has lines of that time.
        let is_covered = |at: Micros| peer.shows_raft && peer.between(at - 6 * LAG, at + 6 * LAG).next().is_some();
        let takes_part = |at: Micros| {
            is_covered(at) && peer.runs_at(at) && own.runs_at(at) && !away.has(other, at, 0) && peer.votes_at(at)
        };
        let is_unheard = |at: Micros| takes_part(at) && at <= end + LAG && !peer.heard(own, at - slack, at + slack);
        let is_deaf = |at: Micros| {
            let has_responded = logs
                .lines_between(other, at - slack, at + slack)
                .any(|(_, event)| event.fact.kind == Kind::Voted && event.fact.peer == own.id);
            let leads =
                logs.leader_at(at) == Some(other) && !peer.logged(Kind::Campaign, at - 3 * logs.election_timeout, at);
            takes_part(at) && at <= end + LAG && (leads || has_responded) && !own.heard(peer, at - slack, at + slack)
        };
        let tests = [(&is_unheard as &dyn Fn(Micros) -> bool, member, other), (&is_deaf, other, member)];
        for (is_vain, sender, receiver) in tests {
            let marked: Vec<_> =
                logs.campaigns(member).map(|(proof, event)| (proof, event.at, is_vain(event.at))).collect();
            let runs =
                marked.chunk_by(|one, next| one.2 == next.2 && next.1 - one.1 < 4 * logs.election_timeout + SECOND);
            for run in runs.filter(|run| run[0].2 && run.len() >= CAMPAIGNS) {
                let (from, until) =
                    (run[0].1 - logs.election_timeout, run[run.len() - 1].1 + logs.election_timeout / 2);
                let is_over = own.logged(Kind::Leader, until - logs.election_timeout, until + 6 * LAG);
                let proof = run[CAMPAIGNS - 1].0;
                signs.push(Sign { sender, receiver, from, until, is_over, strength: Strength::Certain, proof });
            }
        }
    }
    signs
}

/// True if a connection failed between two members that both ran at full speed.
fn blames_network(logs: &ClusterLogs, signs: &[Sign]) -> bool {
    let (from, until) = (signs[0].from, signs.iter().map(|sign| sign.until).max().unwrap_or(0));
    let kind = |sign: &Sign| logs.event(sign.proof).fact.kind;
    let has_lost_votes = signs.iter().any(|sign| kind(sign) == Kind::Campaign);
    let has_lost_leader = signs.iter().any(|sign| kind(sign) == Kind::LostLeader);
    signs.iter().any(|sign| {
        let at = logs.event(sign.proof).at;
        let has_logged = |member: usize| logs.members[member].between(from - SECOND, until + LAG).next().is_some();
        let runs = |member: usize| has_logged(member) && !is_late(logs, member, at - STALL, at + STALL);
        let is_of_link = match kind(sign).failure() {
            // A process may close a connection itself.
            None | Some(Failure::Closed) => false,
            // A member whose disk hangs does not respond either, and says so only when the sync has ended.
            Some(Failure::Unserved) => {
                has_lost_votes
                    || (has_lost_leader && until + LAG < logs.end && !is_late(logs, sign.sender, from, until + LAG))
            }
            // A log that was filtered for warnings does not show that its member was stopped.
            Some(Failure::Refused) => logs.members[sign.sender].shows_raft,
            Some(_) => true,
        };
        is_of_link && runs(sign.sender) && runs(sign.receiver)
    })
}

/// True if the logs show that messages of `peer` reached `member` in this time.
fn hears(logs: &ClusterLogs, member: usize, peer: usize, (from, until): (Micros, Micros)) -> bool {
    let (own, other) = (&logs.members[member], &logs.members[peer]);
    let slack = if own.is_coarse || other.is_coarse { 5 * SECOND / 4 } else { SECOND / 2 };
    // Messages that waited behind a cut link arrive too, but late.
    let arrives = |at: Micros| own.heard(other, at - slack, at + slack);
    let mut campaigns = other.between(from, until - SECOND).filter(|(_, event)| event.fact.kind == Kind::Campaign);
    let follows = [from, until].iter().all(|at| logs.leader_at(*at) == Some(peer))
        && own.shows_raft
        && !own.logged(Kind::Campaign, from, until);
    follows || campaigns.any(|(_, campaign)| arrives(campaign.at))
}

/// The trouble that some signs show together, if they are more than a connection that was made anew.
fn judge(logs: &ClusterLogs, signs: &[Sign]) -> Option<Trouble> {
    let (from, until) = (signs[0].from, signs.iter().map(|sign| sign.until).max()?);
    let mut links = BTreeMap::<(usize, usize), &Sign>::new();
    for sign in signs {
        let best = links.entry((sign.sender, sign.receiver)).or_insert(sign);
        *best = if sign.strength > best.strength { sign } else { best };
    }
    let strongest = signs.iter().map(|sign| sign.strength).max()?;
    if strongest == Strength::Either && until - from < 3 * SECOND {
        return None;
    }
    links.retain(|_, sign| sign.strength == strongest);
    let is_mutual = |&(sender, receiver): &(usize, usize)| links.contains_key(&(receiver, sender));
    let is_one_way = |&(sender, receiver): &(usize, usize)| hears(logs, sender, receiver, (from, until));
    let pairs = BTreeSet::from_iter(links.keys().copied());
    let time = span(until - from);
    let is_over = signs.iter().any(|sign| sign.is_over && sign.until > until - LAG);
    let proofs = || links.values().map(|sign| sign.proof).take(3);
    let all = names(logs, &ends(&pairs));
    let is_of_network = blames_network(logs, signs);
    if !is_of_network && strongest == Strength::Certain {
        let what = format!("For about {time}, messages between {all} had no effect, for an unknown reason.");
        let trouble = Trouble::new(Cause::Unknown, named(&pairs), (from, until), Gravity::Fault, what);
        let trouble = trouble.doubting("Whether the network lost them, or a member did not handle them.");
        return Some(Trouble { is_over, ..trouble.shown_by(proofs()) });
    }
    let is_cut = links.keys().any(is_mutual) || (strongest == Strength::Certain && !links.keys().any(is_one_way));
    // The sender gives up a connection that takes its data too slowly. If that news arrives, the link is not cut.
    let is_only_slow = |&(sender, receiver): &(usize, usize)| {
        let lines = logs.lines_between(receiver, from, until + SECOND);
        let of_sender = lines.filter(|(_, event)| event.fact.peer == logs.members[sender].id);
        let failures = BTreeSet::from_iter(of_sender.filter_map(|(_, event)| event.fact.kind.failure()));
        failures.into_iter().eq([Failure::Closed])
    };
    let mut trouble = match strongest {
        Strength::Certain if !is_cut && links.keys().all(is_only_slow) => stuck(logs, &pairs, (from, until)),
        // A failed connection does not show which direction was at fault.
        Strength::Either if !(is_of_network && is_cut) => {
            let (senders, receivers) = (side(&pairs, |link| link.0), names(logs, &side(&pairs, |link| link.1)));
            let what = format!("For about {time}, {receivers} could not reach {}.", names(logs, &senders));
            Trouble::new(Cause::MemberUnreachable, senders, (from, until), Gravity::Fault, what).doubting(WHERE)
        }
        _ => cut(logs, &pairs, (from, until), !is_cut),
    };
    // A refusal is a response, so the machines reach each other.
    let failure = |sign: &&Sign| logs.event(sign.proof).fact.kind.failure();
    let refusals = || signs.iter().filter(|sign| failure(sign) == Some(Failure::Refused));
    let is_refused = |ends: &(usize, usize)| {
        refusals().any(|sign| [(sign.sender, sign.receiver), (sign.receiver, sign.sender)].contains(ends))
    };
    let refusal = refusals().next().filter(|_| links.keys().all(is_refused));
    let has_lost_some = signs
        .iter()
        .any(|sign| matches!(failure(&sign), Some(Failure::Silent | Failure::NoResponse | Failure::Unserved)));
    if let Some(refusal) = refusal.filter(|_| trouble.cause == Cause::Partition && !has_lost_some) {
        let sides = match trouble.members[..] {
            [one] => format!("between {} and its peers", logs.name(one)),
            _ => format!("between {all}"),
        };
        let what = format!("For about {time}, connections {sides} were refused. The processes kept running.");
        trouble = Trouble { reason: Some(Reason::RefusedConnections), what, ..trouble.shown_by([refusal.proof]) };
        trouble =
            trouble.doubting("Whether nothing listened at the peer URLs, or a firewall rejected the connections.");
    }
    Some(Trouble { is_over, ..trouble.shown_by(proofs()) })
}

/// Links that have failed: who sent, and who did not hear it.
pub type Links = BTreeSet<(usize, usize)>;

fn side(links: &Links, end: fn(&(usize, usize)) -> usize) -> Vec<usize> {
    Vec::from_iter(BTreeSet::from_iter(links.iter().map(end)))
}

fn ends(links: &Links) -> Vec<usize> {
    Vec::from_iter(BTreeSet::from_iter(links.iter().flat_map(|link| [link.0, link.1])))
}

/// The members that are an end of each link.
pub fn centre(links: &Links) -> Vec<usize> {
    ends(links).into_iter().filter(|end| links.iter().all(|link| [link.0, link.1].contains(end))).collect()
}

fn named(links: &Links) -> Vec<usize> {
    Some(centre(links)).filter(|centre| !centre.is_empty()).unwrap_or_else(|| ends(links))
}

/// Links that deliver nothing, although their members run.
pub fn cut(logs: &ClusterLogs, links: &Links, (from, until): (Micros, Micros), is_one_way: bool) -> Trouble {
    let (time, names) = (span(until - from), |members: Vec<usize>| names(logs, &members));
    let what = match centre(links)[..] {
        _ if is_one_way => {
            let (senders, receivers) = (names(side(links, |link| link.0)), names(side(links, |link| link.1)));
            format!("For about {time}, messages from {senders} did not reach {receivers}. The other direction worked.")
        }
        [one] => {
            let others = names(ends(links).into_iter().filter(|end| *end != one).collect());
            format!("{} was partitioned from {others} for about {time}.", logs.name(one))
        }
        _ => format!("The network was partitioned between {} for about {time}.", names(ends(links))),
    };
    let back = links.iter().filter(|_| !is_one_way).map(|&(sender, receiver)| (receiver, sender));
    let cause = if is_one_way { Cause::OneWayLink } else { Cause::Partition };
    let trouble = Trouble::new(cause, named(links), (from, until), Gravity::Fault, what).doubting(WHERE);
    Trouble { links: Vec::from_iter(links | &back.collect()), ..trouble }
}

/// Links that deliver nothing, for too short a time to tell a cut from a delay.
pub fn brief(logs: &ClusterLogs, links: &Links, (from, until): (Micros, Micros)) -> Trouble {
    let (time, all) = (span(until - from), names(logs, &ends(links)));
    let what = format!("For {time}, messages between {all} were late or lost. The processes kept running.");
    let gravity = if until - from < SECOND { Gravity::Slight } else { Gravity::Fault };
    Trouble { reason: Some(Reason::NetworkStall), what, gravity, ..cut(logs, links, (from, until), false) }
}

/// Links on which a stream delivers nothing, while other packets arrive.
pub fn stuck(logs: &ClusterLogs, links: &Links, (from, until): (Micros, Micros)) -> Trouble {
    let (time, all) = (span(until - from), names(logs, &ends(links)));
    let what = format!("For about {time}, streams between {all} stalled, although other packets arrived.");
    let trouble = Trouble { reason: Some(Reason::StuckStreams), what, ..cut(logs, links, (from, until), false) };
    let trouble = trouble
        .doubting("Whether large packets were lost, the links were saturated, or a proxy held the messages back.");
    Trouble { is_over: logs.end - until > LAG / 2, ..trouble }
}
