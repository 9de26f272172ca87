//! Members that others cannot reach, and whose own log is missing or silent at that time.

use std::collections::{BTreeMap, BTreeSet};

use super::pauses::{self, Silence};
use super::processes::RESTART;
use super::trouble::LAG;
use super::{Cause, Gravity, Trouble, details, measured, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Failure, Kind, Micros, SECOND, runs};
use crate::member::Proof;
use crate::words::span;

/// A time in which one member could not reach another.
#[derive(Clone, Debug)]
pub struct Complaint {
    pub by: usize,
    pub about: usize,
    pub from: Micros,
    /// When it reached the other again, or complained last.
    pub until: Micros,
    pub is_over: bool,
    /// The first line with each kind of failure.
    pub failures: BTreeMap<Failure, Proof>,
}

/// For each member, the times in which it was absent, in order.
pub struct Away(Vec<Vec<(Micros, Micros)>>);

impl Away {
    pub fn of(logs: &ClusterLogs, absences: &[Trouble]) -> Self {
        let mut all = vec![Vec::new(); logs.members.len()];
        for trouble in absences {
            all[trouble.members[0]].push((trouble.from, trouble.end(logs)));
        }
        all.iter_mut().for_each(|times| times.sort());
        Self(all)
    }

    /// True if `member` was absent at this time, or up to `after` before it.
    pub fn has(&self, member: usize, at: Micros, after: Micros) -> bool {
        let times = &self.0[member];
        times[..times.partition_point(|(from, _)| *from <= at)].last().is_some_and(|(_, until)| at <= until + after)
    }
}

/// The complaints that the end of a process does not explain, in the order of their beginning.
fn complaints(logs: &ClusterLogs) -> Vec<Complaint> {
    let mut all = Vec::new();
    for (by, member) in logs.members.iter().enumerate() {
        let mut open = BTreeMap::<usize, Complaint>::new();
        let mut reached = BTreeMap::new();
        for (proof, event) in logs.lines_of(by) {
            if matches!(event.fact.kind, Kind::Stopping | Kind::Boot | Kind::Hole) {
                all.extend(std::mem::take(&mut open).into_values());
            }
            let Some(about) = logs.index_of(event.fact.peer).filter(|about| *about != by) else { continue };
            if event.fact.kind == Kind::Reachable {
                reached.insert(about, event.at);
                all.extend(open.remove(&about).map(|complaint| Complaint {
                    until: event.at,
                    is_over: true,
                    ..complaint
                }));
            }
            let Some(failure) = event.fact.kind.failure() else { continue };
            let other = &logs.members[about];
            let is_stale = matches!(event.fact.kind, Kind::ProbeFailed(_))
                && reached.get(&about).is_some_and(|at| event.at - at < LAG / 2 + SECOND);
            let is_down = other.down_near(event.at, SECOND, if failure == Failure::Silent { 0 } else { LAG }).is_some();
            let has_left = other.left.is_some_and(|left| left <= event.at + 2 * SECOND);
            // A measured silence says more than a connection that fails without a response.
            let is_measured = member.measures && !matches!(failure, Failure::Tls | Failure::Name | Failure::Refused);
            if is_measured || is_stale || is_down || has_left || member.down_near(event.at, 0, -1).is_some() {
                continue;
            }
            // While a peer is away, the prober complains every few seconds.
            all.extend(
                open.extract_if(about..=about, |_, old| event.at - old.until > 10 * RESTART)
                    .map(|(_, old)| Complaint { is_over: true, ..old }),
            );
            let new =
                || Complaint { by, about, from: event.at, until: event.at, is_over: false, failures: BTreeMap::new() };
            let complaint = open.entry(about).or_insert_with(new);
            complaint.until = complaint.until.max(event.until);
            complaint.failures.entry(failure).or_insert(proof);
        }
        // A link whose probes fail only for a while is not logged as working again.
        let end = member.log_end().unwrap_or(0);
        all.extend(open.into_values().map(|last| Complaint { is_over: end - last.until > RESTART, ..last }));
    }
    all.sort_by_key(|complaint| complaint.from);
    // A member that wakes up finds its connections timed out, just when the others reach it again.
    let returns: BTreeSet<_> = all
        .iter()
        .filter(|complaint| complaint.is_over && complaint.until - complaint.from > SECOND)
        .map(|complaint| (complaint.about, complaint.until))
        .collect();
    all.retain(|complaint| {
        let is_brief = complaint.is_over && complaint.until - complaint.from < 2 * SECOND;
        !is_brief
            || returns
                .range((complaint.by, complaint.from - 2 * SECOND)..(complaint.by, complaint.from + 2 * SECOND))
                .next()
                .is_none()
    });
    all
}

/// The absences, and the complaints about members that ran and logged.
pub fn find(logs: &ClusterLogs) -> (Vec<Trouble>, Vec<Complaint>) {
    let all = complaints(logs);
    let (mut troubles, mut rest) = (Vec::new(), Vec::new());
    let mut paused = pauses::find(logs);
    for about in 0..logs.members.len() {
        let mut frozen = Vec::from_iter(paused.extract_if(.., |trouble| trouble.members == [about]));
        frozen.extend(measured::pauses(logs, about));
        let own: Vec<&Complaint> = all.iter().filter(|complaint| complaint.about == about).collect();
        for group in runs(&own, LAG / 2, |complaint| (complaint.from, complaint.until)) {
            let (member, from) = (&logs.members[about], group[0].from);
            let was_back_unlogged = member.log_end().is_some_and(|end| end < from)
                && group.iter().any(|complaint| complaint.failures.contains_key(&Failure::Refused));
            if !member.runs_at(from) || was_back_unlogged {
                troubles.push(unlogged(logs, group));
            } else if let Some(trouble) = frozen_while_missed(logs, group) {
                frozen.push(trouble);
            } else {
                rest.extend(group.iter().copied().cloned());
            }
        }
        frozen.sort_by_key(|trouble| trouble.from);
        frozen.dedup_by(|next, earlier| {
            let is_same = next.from <= earlier.until;
            if is_same {
                if next.cause == Cause::FrozenMember && earlier.cause != next.cause {
                    std::mem::swap(earlier, next);
                }
                *earlier = earlier.clone().shown_by(next.proofs.iter().copied());
            }
            is_same
        });
        troubles.extend(frozen);
    }
    (troubles, rest)
}

/// A member that is missed at a time that its log does not cover.
fn unlogged(logs: &ClusterLogs, group: &[&Complaint]) -> Trouble {
    let (about, from) = (group[0].about, group[0].from);
    let until = group.iter().map(|complaint| complaint.until).max().unwrap_or(from);
    let proof = |failure| group.iter().find_map(|complaint| complaint.failures.get(&failure).copied());
    let by = Vec::from_iter(BTreeSet::from_iter(group.iter().map(|complaint| complaint.by)));
    let (name, by) = (logs.name(about), names(logs, &by));
    let time = if until - from >= SECOND { format!(" for {}", span(until - from)) } else { String::new() };
    use Failure::{Closed, Name, NoResponse, Refused, Silent, Tls, Unserved};
    let kinds = [Tls, Refused, Name, NoResponse, Unserved, Silent, Closed];
    let (cause, what) = match kinds.into_iter().find(|failure| proof(*failure).is_some()) {
        Some(Failure::Tls) => {
            (Cause::TlsFailure, format!("{by} could not connect to {name}{time}, because the TLS handshake failed."))
        }
        Some(Failure::Refused) => {
            (Cause::MemberDown, format!("{by} found no process at the peer URL of {name}{time}."))
        }
        // The name of a pod goes with the pod.
        Some(Failure::Name) if proof(Failure::Closed).is_some_and(|closed| logs.event(closed).at < from + SECOND) => {
            (Cause::MemberUnreachable, format!("{by} lost the connection to {name}{time}, and then its name was gone."))
        }
        Some(Failure::Name) => (Cause::UnresolvedName, format!("{by} could not connect to {name}{time}.")),
        Some(Failure::Closed) => (Cause::MemberUnreachable, format!("{by} lost the connection to {name}{time}.")),
        _ => (Cause::MemberUnreachable, format!("{by} got no response from {name}{time}.")),
    };
    let member = &logs.members[about];
    let began = member.events.first().map(|first| first.at).filter(|first| *first > from - 2 * SECOND);
    let is_over = began.is_some() || group.iter().any(|complaint| complaint.is_over && complaint.until == until);
    let is_shut_down = group.iter().all(|complaint| logs.members[complaint.by].down_near(until, LAG, 0).is_some());
    let is_like_a_restart = [Failure::Tls, Failure::Silent].into_iter().all(|failure| proof(failure).is_none());
    let is_restart = (is_over || is_shut_down) && is_like_a_restart && until - from < RESTART;
    let gravity = if is_restart { Gravity::Normal } else { Gravity::Fault };
    let trouble =
        Trouble::new(cause, vec![about], (from, began.map_or(until, |began| until.min(began))), gravity, what);
    let why = match member.may_be_among(&logs.members) {
        true => "no log shows that id as its own",
        false if member.startups.iter().any(|(begun, ready)| (*begun..=*ready).contains(&from)) => "it was starting",
        false => "its log of that time is missing",
    };
    let doubt = match cause {
        Cause::MemberUnreachable => format!("Whether {name} was down, frozen or partitioned: {why}."),
        Cause::UnresolvedName => format!("Whether the name is gone because {name} does not run: {why}."),
        _ => format!("What {name} did: {why}."),
    };
    let text = |failure| proof(failure).map(|proof| &*logs.event(proof).text);
    let trouble = trouble.detailed(match cause {
        Cause::TlsFailure => text(Failure::Tls).and_then(details::certificate),
        Cause::UnresolvedName => text(Failure::Name).and_then(details::name),
        _ => None,
    });
    Trouble { is_over, ..trouble.shown_by(kinds.into_iter().filter_map(proof)).doubting(doubt) }
}

/// A member that others miss, while it logs nothing.
fn frozen_while_missed(logs: &ClusterLogs, group: &[&Complaint]) -> Option<Trouble> {
    let (about, from) = (group[0].about, group[0].from);
    let has = |failure| group.iter().any(|complaint| complaint.failures.contains_key(&failure));
    let last = group.iter().map(|complaint| complaint.until).max()?;
    let back = group.iter().filter(|complaint| complaint.is_over).map(|complaint| complaint.until).min();
    let is_missed =
        has(Failure::Silent) || has(Failure::Unserved) || (has(Failure::NoResponse) && last - from > 3 * SECOND);
    if !is_missed {
        return None;
    }
    // It takes some seconds until a silent connection is given up.
    let began = from - if has(Failure::Silent) { 4 * SECOND } else { 2 * SECOND };
    // A leader that logs its own replacement was not heard although it ran.
    let deposed = logs.elections.iter().filter(|election| !election.is_planned && election.previous == Some(about));
    let saw_it = |silence: &Silence| deposed.clone().any(|it| (silence.from - it.at).abs() < SECOND / 2);
    let silence = Silence::at(logs, about, began + SECOND).filter(|silence| !saw_it(silence))?;
    let lasts = silence.until >= back.unwrap_or(last - LAG / 2).max(from) - 3 * SECOND / 2;
    let is_silent = silence.wake.is_none() || (lasts && silence.outlasts_timer(logs, began));
    // A member whose database is blocked does not respond either. It logs the timeouts of its requests meanwhile.
    let is_blocked = !has(Failure::Silent)
        && !has(Failure::NoResponse)
        && (silence.until < last || silence.until - silence.from < LAG);
    // etcd 3.6 does not log that a peer responds again, and an idle member may log nothing for hours.
    let back = back.or((!has(Failure::Silent) && silence.until > last + 2 * LAG).then_some(last));
    let proofs = group.iter().filter_map(|complaint| {
        [Failure::Silent, Failure::NoResponse, Failure::Unserved].iter().find_map(|how| complaint.failures.get(how))
    });
    (is_silent && !is_blocked).then(|| silence.judge(logs, began, back).shown_by(proofs.copied().take(2)))
}
