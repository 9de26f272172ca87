//! Reads the delays that a Quorate member measures: its pauses, its writes of the WAL, silent peers and round trips.
//! Nothing is inferred for such a member from what its log lacks.

use std::collections::{BTreeMap, BTreeSet};

use super::trouble::{LAG, STALL};
use super::{Cause, Gravity, Trouble, links, names, pauses};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Delay, Failure, Kind, Micros, Role, SECOND, joined, runs, shared};
use crate::member::Proof;
use crate::words::{count, span};

/// Members that do not lead each other send something within this time. A stream ends after the longer silence.
const LINK_HEARTBEAT: Micros = 2 * SECOND;
const STREAM_LIMIT: Micros = 5 * SECOND;

/// One delay. The line that shows it is in the log of the member that has measured it.
#[derive(Clone, Copy)]
pub struct Span {
    pub from: Micros,
    pub until: Micros,
    pub proof: Proof,
    peer: Option<usize>,
}

impl Span {
    fn times(&self) -> (Micros, Micros) {
        (self.from, self.until)
    }

    fn length(&self) -> Micros {
        self.until - self.from
    }

    /// Who sent, and who waited.
    fn link(&self) -> (usize, usize) {
        (self.peer.unwrap_or(self.proof.member), self.proof.member)
    }

    /// How much of it lies in `times`, which are in order and apart.
    fn within(&self, times: &[(Micros, Micros)]) -> Micros {
        let near = times[times.partition_point(|(_, until)| *until < self.from)..].iter();
        near.take_while(|(from, _)| *from < self.until).map(|other| shared(*other, self.times())).sum()
    }
}

/// The delays of one kind that `member` has measured, in the order of their beginning.
pub fn spans(logs: &ClusterLogs, member: usize, kind: Delay) -> Vec<Span> {
    let (own, mut all, mut open) = (&logs.members[member], Vec::<Span>::new(), BTreeMap::new());
    for (proof, event) in logs.lines_of(member).filter(|(_, event)| event.fact.kind == Kind::Delay(kind)) {
        let (from, peer) = (event.at - event.fact.value, logs.index_of(event.fact.peer));
        // A delay that goes on is logged again when it has doubled, unless its member has ended.
        let gone = own.downs.get(own.downs.partition_point(|down| down.from < event.at)).map_or(logs.end, |it| it.from);
        let until = if event.fact.is_ongoing { (event.at + event.fact.value + SECOND).min(gone) } else { event.at };
        let at = open.remove(&event.fact.peer).filter(|&at: &usize| from < all[at].until).unwrap_or_else(|| {
            all.push(Span { from, until, proof, peer });
            all.len() - 1
        });
        (all[at].until, all[at].proof) = (until, proof);
        open.extend(event.fact.is_ongoing.then_some((event.fact.peer, at)));
    }
    all.sort_by_key(|span| span.from);
    all
}

pub fn of_all(logs: &ClusterLogs, kind: Delay) -> Vec<Span> {
    let mut all = Vec::from_iter((0..logs.members.len()).flat_map(|member| spans(logs, member, kind)));
    all.sort_by_key(|span| span.from);
    all
}

/// Groups `spans` where they follow each other within `gap`. Each group comes with its time.
fn groups(spans: &[Span], gap: Micros) -> impl Iterator<Item = (&[Span], (Micros, Micros))> {
    let groups = runs(spans, gap, Span::times);
    groups.map(|all| (all, (all[0].from, all.iter().map(|span| span.until).max().unwrap_or(0))))
}

pub fn pauses(logs: &ClusterLogs, member: usize) -> Vec<Trouble> {
    let judge = |(all, times): (&[Span], (Micros, Micros))| {
        let gravity = if times.1 - times.0 < SECOND { Gravity::Slight } else { Gravity::Fault };
        Trouble { gravity, ..pauses::paused(logs, vec![member], times).shown_by([all[0].proof]) }
    };
    groups(&spans(logs, member, Delay::Pause), SECOND / 2).map(judge).collect()
}

pub fn disks(logs: &ClusterLogs, member: usize) -> Vec<Trouble> {
    let mut writes = spans(logs, member, Delay::Wal);
    // A write also waits for room.
    writes.retain(|write| !logs.members[member].logged(Kind::DiskFull, write.from - SECOND, write.until));
    let judge = |(all, times): (&[Span], (Micros, Micros))| {
        let longest = all.iter().max_by_key(|write| write.length()).unwrap_or(&all[0]);
        let (name, took) = (logs.name(member), span(longest.length()));
        let what = format!("The disk of {name} was slow: {} of the WAL took up to {took}.", count(all.len(), "write"));
        let gravity = if all.len() >= 5 || longest.length() >= SECOND { Gravity::Warning } else { Gravity::Slight };
        let trouble = Trouble::new(Cause::SlowDisk, vec![member], times, gravity, what).shown_by([longest.proof]);
        let amount = all.iter().map(Span::length).sum::<Micros>() / all.len() as Micros;
        let trouble = trouble.doubting("Whether the disk itself is slow, or other programs keep it busy.");
        Trouble { amount, is_over: logs.end - times.1 > amount, ..trouble }
    };
    groups(&writes, LAG / 2).map(judge).collect()
}

/// The troubles of the network: what remains of silences and long round trips after the `known` troubles of members.
pub fn network(logs: &ClusterLogs, known: &[Trouble]) -> Vec<Trouble> {
    let out = Vec::from_iter(logs.members.iter().enumerate().map(|(member, own)| {
        let troubles = known.iter().filter(|it| it.members.contains(&member) && it.strikes() && it.links.is_empty());
        let downs = own.downs.iter().map(|down| (down.from, down.until.unwrap_or(logs.end)));
        let begin =
            own.events.iter().take(64).find(|event| event.fact.kind.is_start() && event.at < own.events[0].at + LAG);
        let strange = [
            (logs.begin, own.joined.max(begin.map(|it| it.at)).unwrap_or(logs.begin)),
            (own.left.unwrap_or(logs.end).max(logs.begin), logs.end),
        ];
        // A peer that is back needs a moment to connect again.
        let times = troubles.map(|it| (it.from, it.end(logs))).chain(downs).chain(strange);
        joined(
            times
                .filter(|(from, until)| from < until)
                .map(|(from, until)| (from - LINK_HEARTBEAT, until + LINK_HEARTBEAT))
                .collect(),
            0,
        )
    }));
    let is_of_member = |it: &Span| it.peer.is_none_or(|peer| 2 * it.within(&out[peer]) > it.length());
    let all = of_all(logs, Delay::Silence);
    // A short silence is one of heartbeats. They also end when a role changes, and wait for either member.
    let is_of_raft = |it: &Span| {
        let (from, until, (peer, own)) = (it.from - SECOND / 2, it.from + SECOND / 2, it.link());
        let changes = |at: usize| logs.members[at].logged(Kind::Became(Role::Follower), from, until);
        it.length() < LINK_HEARTBEAT
            && (changes(peer) || changes(own) || it.within(&out[own]) + it.within(&out[peer]) > 0)
    };
    let mut silences = Vec::from_iter(all.iter().copied().filter(|it| !is_of_member(it) && !is_of_raft(it)));
    let mut quiet = BTreeMap::<_, Vec<_>>::new();
    all.iter().for_each(|it| quiet.entry(it.link()).or_default().push(it.times()));
    let quiet_in = |it: &Span, link| quiet.get(&link).map_or(0, |times| it.within(times));

    // A probe that has waited for a cut link says nothing about its speed.
    let mut trips = of_all(logs, Delay::RoundTrip);
    trips.retain(|it| {
        let (peer, own) = it.link();
        let waited =
            [quiet_in(it, (peer, own)), quiet_in(it, (own, peer)), it.within(&out[own]), it.within(&out[peer])];
        waited.into_iter().all(|time| 3 * time < 2 * it.length())
    });
    // Releases before 0.5.0 log their round trips seldom.
    let gap = if logs.members.iter().any(|own| own.measures) { LAG / 2 } else { 4 * LAG };
    // Probes that were under way at the same time may only have waited for the end of a short cut.
    let lasting = groups(&trips, gap).filter(|(all, _)| all.iter().any(|it| it.from >= all[0].until));
    let mut troubles = Vec::from_iter(lasting.map(|(all, times)| slow(logs, all, times, &mut silences)));

    let (heard, unheard): (Vec<_>, Vec<_>) = silences.into_iter().partition(|it| has_run(logs, it));
    troubles.extend(groups(&heard, SECOND).map(|(all, times)| cut(logs, all, times)));
    for member in 0..logs.members.len() {
        let own = Vec::from_iter(unheard.iter().copied().filter(|it| it.peer == Some(member)));
        troubles.extend(groups(&own, SECOND).map(|(all, times)| {
            let (name, (from, until)) = (logs.name(member), narrowed(all, times));
            let what = format!(
                "Nothing arrived from {name} for {}, and its log has no line of that time.",
                span(until - from)
            );
            let trouble = Trouble::new(Cause::MemberUnreachable, vec![member], (from, until), Gravity::Fault, what);
            let trouble = trouble.doubting(format!("Whether {name} was down, frozen or partitioned."));
            Trouble { is_over: times.1 < logs.end, ..trouble.shown_by([all[0].proof]) }
        }));
    }

    let lost = logs.lines().filter(|(_, event)| event.fact.kind == Kind::Unreachable(Failure::Silent));
    let lost = lost.map(|(proof, it)| Span {
        from: it.at - STREAM_LIMIT,
        until: it.at,
        proof,
        peer: logs.index_of(it.fact.peer),
    });
    let mut stuck = Vec::from_iter(lost.filter(|it| {
        let (peer, own) = it.link();
        let near = troubles.iter().rev().take(64).filter(|other| other.involves(own)).map(|it| (it.from, it.end(logs)));
        let waited = [
            quiet_in(it, (peer, own)),
            it.within(&out[own]),
            it.within(&out[peer]),
            it.within(&joined(near.collect(), 0)),
        ];
        logs.members[own].measures && waited.into_iter().all(|time| 2 * time < it.length())
    }));
    stuck.sort_by_key(|it| it.from);
    let stuck = Vec::from_iter(groups(&stuck, LAG / 2).map(|(all, times)| {
        let links = BTreeSet::from_iter(all.iter().map(Span::link));
        links::stuck(logs, &links, times).shown_by(all.iter().take(2).map(|it| it.proof))
    }));
    [troubles, stuck].concat()
}

/// True if the peer ran during this silence. A member that measures would have logged a pause with its next line.
fn has_run(logs: &ClusterLogs, silence: &Span) -> bool {
    let peer = &logs.members[silence.link().0];
    let since = silence.from + silence.length().min(2 * LINK_HEARTBEAT) / 2;
    let until = if peer.measures { Micros::MAX } else { silence.until - SECOND / 2 };
    peer.events.first().is_some_and(|first| first.at < since) && peer.between(since, until).next().is_some()
}

/// The time that silences with one reason have in common. Each begins at the last message before, and ends at the next.
fn narrowed(all: &[Span], (from, until): (Micros, Micros)) -> (Micros, Micros) {
    let starts = all.iter().map(|it| it.from).filter(|start| *start <= from + LINK_HEARTBEAT);
    let from = starts.max().unwrap_or(from).min(all.iter().map(|it| it.until).min().unwrap_or(from));
    let long = all.iter().filter(|it| 2 * it.length() >= until - from && it.until >= until - STREAM_LIMIT);
    (from, long.map(|it| it.until).min().unwrap_or(until))
}

/// A time of long round trips. It takes the `silences` that they explain: the first slow message leaves a gap.
fn slow(logs: &ClusterLogs, trips: &[Span], (mut from, until): (Micros, Micros), silences: &mut Vec<Span>) -> Trouble {
    let mut sorted = trips.to_vec();
    sorted.sort_by_key(Span::length);
    let (usual, longest) = (sorted[sorted.len() / 2], sorted[sorted.len() - 1].length());
    // The first slow probe finds its connection closed, so only the second one is logged.
    let near = silences.partition_point(|it| it.from < from - LAG)..silences.partition_point(|it| it.from < until);
    let gaps = Vec::from_iter(silences.extract_if(near, |it| it.length() < longest + LINK_HEARTBEAT));
    from = gaps.first().map_or(from, |first| from.min(narrowed(&gaps, (first.from, until)).0));
    let links = BTreeSet::from_iter(trips.iter().map(Span::link));
    let members = Some(links::centre(&links)).filter(|centre| centre.len() == 1 && trips.len() > 5).unwrap_or_default();
    let whose =
        if members.is_empty() { "between the members".to_owned() } else { format!("to {}", names(logs, &members)) };
    let what = format!(
        "Round trips {whose} took about {}; the election timeout is {}.",
        span(usual.length()),
        span(logs.election_timeout)
    );
    let gravity = if trips.len() < 3 { Gravity::Slight } else { Gravity::Warning };
    let trouble = Trouble::new(Cause::SlowNetwork, members, (from, until), gravity, what).shown_by([usual.proof]);
    let trouble = trouble.doubting("Whether the links were slow, saturated, or lost packets.");
    // A probe that timed out shows too little. The first slow message is late by the whole latency.
    let amount = gaps.iter().map(Span::length).min().unwrap_or(0).max(usual.length() / 2);
    Trouble { amount, is_over: logs.end - until > STALL, ..trouble }
}

/// Silences between members that ran.
fn cut(logs: &ClusterLogs, all: &[Span], whole: (Micros, Micros)) -> Trouble {
    let times = narrowed(all, whole);
    // Responses are missed for a moment if only the other direction is cut.
    let longest = all.iter().map(Span::length).max().unwrap_or(0);
    let (is_brief, moment) = (longest < STREAM_LIMIT, (2 * LINK_HEARTBEAT).min(longest / 2));
    let sure = Vec::from_iter(all.iter().filter(|it| is_brief || it.length() > moment));
    let links = BTreeSet::from_iter(sure.iter().map(|it| it.link()));
    let is_mutual = links.iter().any(|&(sender, receiver)| links.contains(&(receiver, sender)));
    let are_logged = links.iter().all(|(sender, _)| logs.members[*sender].measures);
    let trouble = if is_brief {
        links::brief(logs, &links, times)
    } else {
        links::cut(logs, &links, times, !is_mutual && are_logged)
    };
    Trouble { is_over: whole.1 < logs.end, ..trouble.shown_by(sure.iter().take(3).map(|it| it.proof)) }
}
