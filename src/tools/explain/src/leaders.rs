//! Works out who led when, and when the cluster had no leader.

use std::collections::BTreeMap;

use crate::cluster_logs::ClusterLogs;
use crate::event::{Failure, Id, Kind, Micros, Role, SECOND, joined};
use crate::member::{Exit, Member, Proof, Standing};

/// A member begins to lead.
#[derive(Clone, Copy, Debug)]
pub struct Election {
    /// When the first member logged it.
    pub at: Micros,
    /// The term.
    pub term: u64,
    /// The index of the leader.
    pub leader: usize,
    /// The leader before, if it is known.
    pub(crate) previous: Option<usize>,
    /// True for the first leader, and after a transfer, a stop or a start.
    pub is_planned: bool,
    /// From when on the leader before was missed.
    pub missed: Micros,
    /// The line that shows the new leader.
    pub proof: Proof,
    /// The line in which a member gives up the leader before.
    pub loss: Option<Proof>,
}

/// What a member knows about the leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum View {
    Unknown,
    Follows(usize),
    /// It has just started, and waits for the leader's first message.
    Waits,
    Lacks,
    Away,
}

/// All lines of the members in the order of time.
fn all_lines(logs: &ClusterLogs) -> Vec<(Micros, Proof)> {
    let mut lines: Vec<_> = logs.lines().map(|(proof, event)| (event.at, proof)).collect();
    lines.sort();
    lines
}

/// The elections, in order.
pub fn elections(logs: &ClusterLogs) -> Vec<Election> {
    let mut elections = Vec::<Election>::new();
    let (mut term, mut leader) = (0, None);
    // For each member: its term, its last loss of a leader, and whether it has known none since its start.
    let mut states = vec![(0, None::<Proof>, false); logs.members.len()];
    let mut clusters = vec![None; logs.members.len()];
    for (at, proof) in all_lines(logs) {
        let (fact, state) = (&logs.event(proof).fact, &mut states[proof.member]);
        clusters[proof.member] = fact.cluster().or(clusters[proof.member]);
        if matches!(fact.kind, Kind::Became(_) | Kind::Leader)
            && has_left_for_another(logs, &clusters, proof.member, at)
        {
            continue;
        }
        // A cluster that was restored or made anew counts its terms from the beginning.
        if fact.kind == Kind::Became(Role::Follower) && fact.term < state.0 && state.2 {
            term = term.min(fact.term);
        }
        state.0 = if fact.term > 0 { fact.term } else { state.0 };
        let winner = match fact.kind {
            Kind::Started(_) => {
                *state = (state.0, None, true);
                continue;
            }
            Kind::Hole => {
                leader = None;
                continue;
            }
            Kind::LostLeader => {
                leader = leader.or(logs.index_of(fact.peer));
                state.1 = Some(proof);
                continue;
            }
            Kind::Became(Role::Leader) => Some(proof.member),
            Kind::Leader => logs.index_of(fact.peer),
            _ => None,
        };
        let Some(winner) = winner else { continue };
        let (loss, is_new) = (state.1.take(), std::mem::take(&mut state.2));
        let is_known = elections.last().is_some_and(|last| (last.term, last.leader) == (fact.term, winner));
        if fact.term <= term || is_known {
            term = term.max(fact.term);
            continue;
        }
        let previous = leader.or(logs.index_of(fact.value.cast_unsigned()));
        let since = elections.last().map_or(logs.begin, |last| last.at);
        // With whole seconds, another member's line may be sorted before the winner's own.
        let mut of_winner = logs.lines_between(winner, (at - 3 * logs.election_timeout).max(since + 1), at + SECOND);
        let loss = loss.or_else(|| {
            of_winner
                .find(|(_, event)| event.fact.kind == Kind::LostLeader && event.fact.term <= fact.term)
                .map(|(proof, _)| proof)
        });
        let told = told_by_winner(logs, winner, at);
        let missed = told.or(loss.map(|loss| missed_since(logs, loss))).unwrap_or(at).max(since).min(at);
        let is_planned = previous.is_none_or(|previous| is_planned(logs, previous, since, at, is_new));
        elections.push(Election { at, term: fact.term, leader: winner, previous, is_planned, missed, proof, loss });
        (term, leader) = (fact.term, Some(winner));
    }
    elections
}

/// True if `member` has an ID of its own among `clusters`, while a quorum runs with the ID that they all had.
fn has_left_for_another(logs: &ClusterLogs, clusters: &[Option<Id>], member: usize, at: Micros) -> bool {
    let stays = |(own, cluster): &(&Member, &Option<Id>)| {
        **cluster == logs.cluster && own.down_near(at, 0, 0).is_none() && own.log_end().is_some_and(|end| end > at)
    };
    clusters[member].is_some_and(|cluster| Some(cluster) != logs.cluster)
        && logs.members.iter().zip(clusters).filter(stays).count() >= logs.voters_and_quorum(at).1
}

/// Since when the leader was missed, if the member that won at `at` has logged that.
fn told_by_winner(logs: &ClusterLogs, winner: usize, at: Micros) -> Option<Micros> {
    let mut later = logs.members[winner].between(at - SECOND / 10, at + logs.election_timeout);
    let (_, won) = later.find(|(_, event)| event.fact.kind == Kind::Won)?;
    Some(won.at - won.fact.value)
}

/// A member that gives up its leader by a campaign has not heard from it for an election timeout.
fn missed_since(logs: &ClusterLogs, loss: Proof) -> Micros {
    let at = logs.event(loss).at;
    let has_timed_out = logs.members[loss.member].logged(Kind::Campaign, at - SECOND / 10, at);
    at - if has_timed_out { logs.timeout_of(loss.member, at) } else { 0 }
}

/// True if the leader `previous`, elected at `since`, was replaced at `at` on purpose. `is_new` is true if the member
/// that reports it has known no leader since its start.
fn is_planned(logs: &ClusterLogs, previous: usize, since: Micros, at: Micros, is_new: bool) -> bool {
    let (old, near) = (&logs.members[previous], (at - 2 * logs.election_timeout).max(since));
    let is_transferred = logs.members.iter().any(|member| member.logged(Kind::Transfer, near, at + SECOND));
    let first_down = old.downs.get(old.downs.partition_point(|down| down.from < since));
    let has_stopped = first_down.is_some_and(|down| down.exit == Exit::Stopped && down.from <= at + SECOND);
    let has_left = old.left.is_some_and(|left| left <= at + SECOND);
    // Whoever wins after a crash of the leader, even that member itself.
    let has_crashed = first_down.is_some_and(|down| down.exit != Exit::Stopped && down.from < at);
    if has_crashed && !is_transferred && !has_left {
        return false;
    }
    // Without pre-vote, a member that starts may call an election before it hears the leader.
    let has_disturbed = |member: &Member| {
        let startup = member.startups[..member.startups.partition_point(|(from, _)| *from <= at)].last();
        let is_recent = |(_, until): &&(Micros, Micros)| at - until < 5 * logs.election_timeout;
        startup
            .filter(is_recent)
            .is_some_and(|(_, until)| member.logged(Kind::Became(Role::Candidate), *until, (until + SECOND).min(at)))
    };
    if old.runs_at(since.max(at - 5 * logs.election_timeout))
        && old.runs_at(at)
        && logs.members.iter().any(has_disturbed)
        && !old.logged(Kind::QuorumLost, since, at)
    {
        return true;
    }
    // A stopped leader steps down first, and closes its connections then. Only the successor logs the transfer.
    let is_closed = |from, until| {
        let mut lines = logs.members.iter().flat_map(|member| member.between(from, until));
        lines.any(|(_, event)| (event.fact.kind, event.fact.peer) == (Kind::Unreachable(Failure::Closed), old.id))
    };
    if !old.has_log() && is_closed(at + 1, at + 3 * SECOND) && !is_closed(near - logs.election_timeout, at) {
        return true;
    }
    // Quorate transfers leadership by itself when its disk hangs or is full.
    let is_forced = [Kind::SlowSync, Kind::DiskFull].into_iter().any(|kind| old.logged(kind, near, at + SECOND));
    (is_transferred && !is_forced) || has_stopped || has_left || (is_new && !old.runs_at(at))
}

/// The times without a leader that a majority follows, in order. `absences` are those of members whose process was not
/// seen to end.
pub fn outages(logs: &ClusterLogs, absences: &[(usize, Micros, Option<Micros>)]) -> Vec<(Micros, Micros)> {
    let mut changes = Vec::new();
    for (proof, event) in logs.lines().filter(|(proof, _)| logs.members[proof.member].standing == Standing::Member) {
        let view = match event.fact.kind {
            Kind::Leader => logs.index_of(event.fact.peer).map_or(View::Unknown, View::Follows),
            Kind::Became(Role::Leader) => View::Follows(proof.member),
            Kind::LostLeader | Kind::Campaign | Kind::NoLeader | Kind::QuorumLost => View::Lacks,
            Kind::Hole => View::Unknown,
            kind if kind.is_start() => View::Waits,
            _ => continue,
        };
        if view != View::Lacks || logs.members[proof.member].down_near(event.at, 0, -1).is_none() {
            changes.push((event.at, proof.member, view));
        }
    }
    for (at, member) in logs.members.iter().enumerate() {
        changes.extend(member.downs.iter().map(|down| (down.from, at, View::Away)));
        let end = member.log_end().filter(|end| member.down_near(Micros::MAX / 2, 0, 0).is_none() && *end < logs.end);
        changes.extend(end.map(|end| (end + 2 * logs.election_timeout, at, View::Unknown)));
    }
    for &(member, from, until) in absences {
        changes.push((from, member, View::Away));
        changes.extend(until.map(|until| (until - 1, member, View::Unknown)));
    }
    changes.sort_by_key(|(at, ..)| *at);

    let mut views = vec![View::Unknown; logs.members.len()];
    let (mut outages, mut since, mut is_felt) = (Vec::new(), None, false);
    for (at, member, view) in changes.into_iter().filter(|(at, ..)| *at <= logs.end) {
        views[member] = view;
        if has_leader(logs, &views, at) {
            outages.extend(since.take().map(|since| (since, at)));
        } else {
            is_felt = (is_felt && since.is_some()) || view == View::Lacks;
            since = since.or(Some(at));
        }
    }
    // A cluster that is shut down, or that is just being bootstrapped, is not missing its leader.
    outages.extend(since.filter(|_| is_felt).map(|since| (since, logs.end)));
    let began = logs.elections.first().filter(|first| first.previous.is_none()).map(|first| first.at);
    outages.retain(|(from, until)| began.is_none_or(|began| *from > began || until - from > 60 * SECOND));
    outages.extend(
        logs.elections.iter().filter(|election| !election.is_planned).map(|election| (election.missed, election.at)),
    );
    outages.retain(|(from, until)| from < until || *until == logs.end);
    joined(outages, 0)
}

fn has_leader(logs: &ClusterLogs, views: &[View], at: Micros) -> bool {
    let mut counts = BTreeMap::<View, usize>::new();
    for (member, view) in logs.members.iter().zip(views) {
        *counts.entry(*view).or_default() += usize::from(member.votes_at(at));
    }
    let count = |view| counts.get(&view).copied().unwrap_or(0);
    let (voters, quorum) = logs.voters_and_quorum(at);
    let unknown = count(View::Unknown) + voters.saturating_sub(counts.values().sum());
    let is_followed = |(view, followers): (&View, &usize)| match *view {
        View::Follows(leader) => {
            (views[leader] == *view || views[leader] == View::Unknown) && followers + unknown >= quorum
        }
        _ => false,
    };
    counts.iter().any(is_followed) || (count(View::Lacks) == 0 && unknown >= quorum)
}
