//! Aligns the clocks of the members by their elections.
//!
//! A message arrives after it was sent. So each vote, and each news of a leader, limits how far two clocks can differ.
//! Times are changed only where the logs contradict that, or where a difference is that of two time zones.

use std::collections::BTreeMap;

use crate::event::{Event, Id, Kind, Micros, Role, SECOND};
use crate::member::{Member, Standing};
use crate::order::nearest_zone;
use crate::words::span;

/// When a member first logged each step of each election: by term, kind and peer.
type Steps = BTreeMap<u64, BTreeMap<(Kind, Id), Micros>>;

/// From which time in a member's log on its clock is ahead by how much.
type Offsets = Vec<(Micros, Micros)>;

/// What one election shows about how far a clock is ahead of the reference.
struct Bounds {
    /// The time of the election, by that clock.
    at: Micros,
    least: Option<Micros>,
    most: Option<Micros>,
    /// The difference between the times at which both learnt of a third member's win.
    hint: Option<Micros>,
}

fn steps(member: &Member) -> Steps {
    let mut steps = Steps::new();
    for event in &member.events {
        let fact = &event.fact;
        let is_role = matches!(fact.kind, Kind::Became(Role::Candidate | Role::Leader));
        if is_role || matches!(fact.kind, Kind::Leader | Kind::Voted | Kind::VoteCounted) {
            steps.entry(fact.term).or_default().entry((fact.kind, fact.peer)).or_insert(event.at);
        }
    }
    steps
}

/// The times of sending and of arrival of the messages from one member to another.
fn messages(
    sender: (Id, &BTreeMap<(Kind, Id), Micros>),
    receiver: (Id, &BTreeMap<(Kind, Id), Micros>),
) -> Vec<(Micros, Micros)> {
    let pairs = [
        ((Kind::Became(Role::Candidate), 0), (Kind::Voted, sender.0)),
        ((Kind::Became(Role::Leader), 0), (Kind::Leader, sender.0)),
        ((Kind::Leader, sender.0), (Kind::Leader, sender.0)),
        ((Kind::Voted, receiver.0), (Kind::VoteCounted, sender.0)),
    ];
    pairs.iter().filter_map(|(sent, arrived)| Some((*sender.1.get(sent)?, *receiver.1.get(arrived)?))).collect()
}

fn bounds(own: (Id, &Steps), reference: (Id, &Steps)) -> Vec<Bounds> {
    let mut all = Vec::new();
    for (term, ours) in own.1 {
        let Some(theirs) = reference.1.get(term) else { continue };
        let (us, them) = ((own.0, ours), (reference.0, theirs));
        let mut most = messages(them, us).iter().map(|(sent, arrived)| arrived - sent).min();
        let mut least = messages(us, them).iter().map(|(sent, arrived)| sent - arrived).max();
        let both = |kind| ours.iter().find_map(|(key, at)| Some(at - theirs.get(key).filter(|_| key.0 == kind)?));
        // Two members get a candidate's request at nearly the same time, unless one of them is stalled.
        if let Some(vote) = both(Kind::Voted).filter(|vote| vote.abs() > 60 * SECOND) {
            (least, most) = (least.or(Some(vote)), most.or(Some(vote)));
        }
        let hint = both(Kind::Leader);
        if least.or(most).or(hint).is_some() {
            all.push(Bounds { at: ours.values().copied().min().unwrap_or_default(), least, most, hint });
        }
    }
    all.sort_by_key(|bounds| bounds.at);
    all
}

fn stepped(member: &Member) -> impl Iterator<Item = &Event> {
    member.events.iter().filter(|event| event.fact.kind == Kind::ClockStepped)
}

/// The differences between two clocks of which the members themselves have warned since their last steps.
fn warned(member: &Member, reference: &Member) -> Vec<Micros> {
    let since = stepped(member).chain(stepped(reference)).map(|event| event.at).max().unwrap_or(Micros::MIN);
    let ahead = |one: &Member, other: &Member| {
        let is_warning = |it: &&Event| (it.fact.kind, it.fact.peer) == (Kind::ClockAhead, other.id) && it.at > since;
        Vec::from_iter(one.events.iter().filter(is_warning).map(|event| event.fact.value).take(8))
    };
    ahead(member, reference).into_iter().chain(ahead(reference, member).into_iter().map(|by| -by)).collect()
}

/// How far the clock of `member` is ahead of that of `reference`. `None` if the logs do not show it.
fn offsets(member: &Member, reference: &Member, bounds: &[Bounds], set_back: &[Micros]) -> Option<Offsets> {
    let slack = if member.is_coarse || reference.is_coarse { 3 * SECOND / 2 } else { SECOND / 2 };
    let mut warned = warned(member, reference);
    if bounds.is_empty() {
        return warned.first().filter(|by| by.abs() > 30 * SECOND).map(|by| vec![(Micros::MIN, *by)]);
    }
    // A step may have made a clock wrong.
    warned.extend(stepped(member).map(|it| it.fact.value).chain(stepped(reference).map(|it| -it.fact.value)));
    let (mut offsets, mut offset, mut certain_at) = (Offsets::new(), 0, None);
    for Bounds { at, least, most, hint } in bounds {
        let fits =
            |by: Micros| least.is_none_or(|least| by >= least - slack) && most.is_none_or(|most| by <= most + slack);
        let is_zone = |by: &Micros| nearest_zone(*by) != 0 && (by - nearest_zone(*by)).abs() < 3 * SECOND;
        let is_likely = |by: &Micros| is_zone(by) || warned.iter().any(|warned| (by - warned).abs() < slack);
        let found = match fits(offset) {
            false => least.filter(|least| offset < *least).or(*most),
            true if offsets.is_empty() && certain_at.is_none() => {
                [most, least, hint].into_iter().flatten().copied().find(|by| is_likely(by) && fits(*by))
            }
            true => None,
        };
        if let Some(found) = found {
            let zone = nearest_zone(found);
            offset = if (found - zone).abs() < slack { zone } else { found };
            offsets.push((certain_at.map_or(Micros::MIN, |since| jump(member, since, *at, set_back)), offset));
        }
        if [least, most, hint].into_iter().flatten().any(|by| (by - offset).abs() < 3 * SECOND) {
            certain_at = Some(*at);
        }
    }
    Some(offsets)
}

/// Where the clock of `member` has most likely jumped, between two times of its log.
fn jump(member: &Member, since: Micros, until: Micros, set_back: &[Micros]) -> Micros {
    let times: Vec<Micros> = member.between(since, until).map(|(_, event)| event.at).collect();
    let longest_pause = times.windows(2).max_by_key(|pair| pair[1] - pair[0]).map_or(until, |pair| pair[1]);
    set_back.iter().copied().find(|at| (since..=until).contains(at)).unwrap_or(longest_pause)
}

/// Moves the times of all members to the clock with which most of them agree. `set_back` has, for each member, the
/// times at which its clock was set back.
pub fn align(members: &mut [Member], set_back: &[Vec<Micros>], remarks: &mut Vec<String>, doubts: &mut Vec<String>) {
    let logged: Vec<usize> =
        (0..members.len()).filter(|&at| members[at].has_log() && members[at].standing == Standing::Member).collect();
    let steps: Vec<Steps> = members.iter().map(steps).collect();
    let against = |reference: usize| -> Vec<(usize, Option<Offsets>)> {
        let of = |at: usize| {
            let bounds = bounds((members[at].id, &steps[at]), (members[reference].id, &steps[reference]));
            (at, offsets(&members[at], &members[reference], &bounds, &set_back[at]))
        };
        logged.iter().copied().filter(|at| *at != reference).map(of).collect()
    };
    let best = logged.iter().map(|&reference| (reference, against(reference))).min_by_key(|(reference, others)| {
        let disagreeing =
            others.iter().filter(|(_, offsets)| offsets.as_ref().is_none_or(|offsets| !offsets.is_empty()));
        (disagreeing.count(), set_back[*reference].len(), members[*reference].lacks_zone)
    });
    let Some((reference, others)) = best else { return };
    let (reference_name, reference_lacks_zone) = (members[reference].name.clone(), members[reference].lacks_zone);
    let times = |member: &Member| member.events[0].at..=member.log_end().unwrap_or_default();
    let reference_times = times(&members[reference]);
    for (at, offsets) in others {
        let member = &mut members[at];
        let Some(offsets) = offsets else {
            let own = times(member);
            if (own.start() - reference_times.end()).max(reference_times.start() - own.end()) > 600 * SECOND {
                let both = format!("{} and {reference_name}", member.name);
                doubts.push(format!("Whether the clocks of {both} agree: their logs share no time and no election."));
            }
            continue;
        };
        for event in &mut member.events {
            let last = offsets[..offsets.partition_point(|(from, _)| *from <= event.at)].last();
            event.shift(-last.map_or(0, |(_, by)| *by));
        }
        member.events.sort_by_key(|event| event.at);
        let is_own = |(from, _): &&(Micros, Micros)| !set_back[at].contains(from);
        member.clock_offset = offsets.iter().filter(is_own).map(|(_, by)| *by).max_by_key(|by| by.abs()).unwrap_or(0);
        if member.clock_offset != 0 {
            let is_zone =
                (member.lacks_zone || reference_lacks_zone) && nearest_zone(member.clock_offset) == member.clock_offset;
            remarks.push(format!(
                "The times of {} are {} {} those of {reference_name}{}; they are corrected here.",
                member.name,
                span(member.clock_offset),
                if member.clock_offset > 0 { "ahead of" } else { "behind" },
                if is_zone { ", perhaps by a time zone" } else { "" },
            ));
        }
    }
}
