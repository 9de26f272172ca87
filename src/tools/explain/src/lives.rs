//! Works out when each member belonged to the cluster, and when its process ran.

use crate::event::{Delay, Ending, Event, Failure, Kind, Micros, SECOND, Start, Step};
use crate::member::{Down, Exit, Member, Proof, Standing};
use crate::read::phrases::ending_in;

/// A member that starts logs old changes of members again, within about this time.
const REPLAY: Micros = 3 * SECOND;

/// Sets when each member was added, promoted and removed.
pub fn find_changes(members: &mut [Member]) {
    let mut changes = Vec::new();
    for member in members.iter() {
        let (mut started, mut is_forced) = (None, false);
        for event in &member.events {
            match event.fact.kind {
                Kind::Started(start) => (started, is_forced) = (Some(event.at), is_forced || start == Start::Forced),
                // A forced member removes all others. That is true only for those that do not run on.
                Kind::Removed if is_forced => {
                    let runs_on = |other: &Member| {
                        other.id == event.fact.peer
                            && other.log_end().is_some_and(|end| end > event.at - REPLAY)
                            && !other.logged(Kind::Ended(Ending::Removed), event.at, Micros::MAX)
                    };
                    changes.extend((!members.iter().any(runs_on)).then_some((
                        event.at,
                        Kind::Removed,
                        event.fact.peer,
                        0,
                        false,
                    )));
                }
                // An excerpt may lack the start at which a member logs its own addition again.
                Kind::Added if member.may_have_id(event.fact.peer) => {}
                Kind::Added | Kind::Promoted | Kind::Removed => {
                    let is_old = started.is_some_and(|started| event.at - started < REPLAY);
                    changes.push((event.at, event.fact.kind, event.fact.peer, event.fact.value, is_old));
                }
                _ => {}
            }
        }
    }
    changes.sort();
    for member in members.iter_mut().filter(|member| member.id != 0) {
        let first = |wanted| changes.iter().find(|(_, kind, peer, ..)| (*kind, *peer) == (wanted, member.id));
        let time = |&(at, .., is_old): &(Micros, Kind, u64, i64, bool)| if is_old { Micros::MIN } else { at };
        let begin = member.events.first().map_or(Micros::MAX, |event| event.at);
        member.joined = first(Kind::Added).map(time).filter(|at| *at != Micros::MIN && *at - REPLAY < begin);
        member.left = first(Kind::Removed).map(time);
        let promoted = first(Kind::Promoted).map(time);
        member.learner_until = promoted.or(first(Kind::Added).filter(|added| added.3 == 1).map(|_| Micros::MAX));
    }
}

/// Sets the times in which each member was down.
pub fn find_downs(members: &mut [Member]) {
    for at in 0..members.len() {
        if members[at].standing == Standing::Member {
            drop_outlived_ends(&mut members[at].events);
            members[at].downs = downs(members, at);
            members[at].blind = members[at].downs.iter().filter_map(|down| blind(members, at, down)).collect();
            members[at].startups = startups(&members[at].events);
        }
    }
}

/// Turns an error into a warning if its process keeps logging. The next process writes a few lines before its start.
fn drop_outlived_ends(events: &mut [Event]) {
    let (mut next, mut alive) = (Micros::MAX, Micros::MIN);
    for Event { fact, at, until, .. } in events.iter_mut().rev() {
        let is_sure = matches!(fact.kind, Kind::Ended(Ending::Killed | Ending::OutOfMemory | Ending::Removed));
        match fact.kind {
            Kind::Ended(_) if !fact.is_fatal && !is_sure && alive > *at + 5 * SECOND => fact.kind = Kind::Warning,
            Kind::Ended(_) | Kind::Hole | Kind::Boot | Kind::Started(_) => (next, alive) = (*at, Micros::MIN),
            _ if *until < next - 5 * SECOND => alive = alive.max(*until),
            _ => {}
        }
    }
}

/// The time in which the process of `own` may have ended, if no running member saw it go.
fn blind(members: &[Member], own: usize, down: &Down) -> Option<(Micros, Micros)> {
    let back = down.back.filter(|_| down.exit == Exit::Vanished)?;
    let before = &members[own].events[..back.event];
    let last = last_sign(before, down.until?);
    let last =
        before.iter().rev().take(64).filter(|event| event.at <= last).map(|event| event.until).max()?.min(down.from);
    let mut lines = members[down.proof.member].between(last.max(down.from - 30 * SECOND), down.from);
    lines.any(|(_, event)| event.fact.kind.is_start()).then_some((last, down.from))
}

fn startups(events: &[Event]) -> Vec<(Micros, Micros)> {
    let (mut startups, mut from) = (Vec::new(), None);
    for event in events {
        match event.fact.kind {
            kind if kind.is_start() => from = from.or(Some(event.at - SECOND)),
            Kind::Leader | Kind::Campaign | Kind::Voted | Kind::Asked | Kind::Hole => {
                startups.extend(from.take().map(|from| (from, event.at)))
            }
            _ => {}
        }
    }
    startups.extend(from.zip(events.last().map(|last| last.until)));
    startups
}

fn downs(members: &[Member], own: usize) -> Vec<Down> {
    let events = &members[own].events;
    let proof = |event| Proof { member: own, event };
    let (mut downs, mut current, mut has_run) = (Vec::new(), None::<Down>, false);
    for (index, event) in events.iter().enumerate() {
        let begun = |exit| Down { from: event.at, until: None, exit, proof: proof(index), back: None };
        let over = |down| Down { until: Some(event.at), back: Some(proof(index)), ..down };
        match event.fact.kind {
            Kind::Stopping => current = current.or(Some(begun(Exit::Stopped))),
            // Whatever it has logged before, this end is on purpose.
            Kind::Healing(Step::Again) => {
                current = Some(Down { from: current.map_or(event.at, |down| down.from), ..begun(Exit::Stopped) });
            }
            Kind::Ended(ending) => {
                let (index, ending) = last_error(&events[..=index]).unwrap_or((index, ending));
                let is_vague = matches!(ending, Ending::Other | Ending::Killed);
                let says_more = |down: &Down| match down.exit {
                    // etcd also closes its server when a start fails, and logs the reason afterwards.
                    Exit::Stopped if event.fact.is_fatal && !events[down.proof.event].text.contains("signal") => true,
                    Exit::Stopped => !is_vague || !has_run,
                    exit => !is_vague && matches!(exit, Exit::Failed(Ending::Other | Ending::Killed)),
                };
                if current.as_ref().is_none_or(says_more) {
                    let from = current.map_or(event.at, |down| down.from);
                    current = Some(Down { from, proof: proof(index), ..begun(Exit::Failed(ending)) });
                }
            }
            kind if kind.is_start() => {
                let vanished = || {
                    let last = last_sign(&events[..index], event.at);
                    let missed = first_missed(members, own, last, event.at);
                    let (from, proof) = missed.unwrap_or((event.at, proof(index)));
                    Down { from, proof, ..begun(Exit::Vanished) }
                };
                downs.extend(current.take().or_else(|| has_run.then(vanished)).map(over));
                has_run = kind != Kind::Boot;
            }
            Kind::Hole => {
                // The member may have come back in the gap.
                downs.extend(current.take().map(over));
                has_run = false;
            }
            Kind::Leader
            | Kind::Campaign
            | Kind::SlowRequest
            | Kind::SlowSync
            | Kind::LateHeartbeat
            | Kind::Reachable => {
                // An excerpt may lack the lines of the start.
                downs.extend(current.take_if(|down| event.at - down.from > 30 * SECOND).map(over));
                has_run = true;
            }
            _ => {}
        }
    }
    downs.extend(current.or_else(|| {
        gone_for_good(members, own).filter(|_| has_run || !events.iter().any(|event| event.fact.kind == Kind::Boot))
    }));
    downs
}

/// If `events` end with systemd's line about an error status: the line just before it, if that states an ending.
/// journald does not show a line's level, so only that status tells that the error was fatal.
fn last_error(events: &[Event]) -> Option<(usize, Ending)> {
    let (exit, before) = events.split_last().filter(|(exit, _)| exit.text.contains("code=exited"))?;
    let (index, last) = before.iter().enumerate().rev().take(64).max_by_key(|(_, event)| (event.until, event.line))?;
    let is_last_word = last.fact.kind.is_plain() && exit.at - last.until <= 2 * SECOND;
    Some((index, ending_in(&last.text).filter(|_| is_last_word)?))
}

/// The time of the last line before a start at `start`. The new process writes a few lines before that.
fn last_sign(before: &[Event], start: Micros) -> Micros {
    let is_old = |event: &&Event| !event.fact.kind.is_plain() || start - event.at > 2 * SECOND;
    before.iter().rev().find(is_old).map_or(start, |event| event.at)
}

/// The first line in this time in which another member misses the member `own`, and after which it does not reach it.
fn first_missed(members: &[Member], own: usize, from: Micros, until: Micros) -> Option<(Micros, Proof)> {
    let id = members[own].id;
    let of = |(member, other): (usize, &Member)| {
        // All peers close their streams to a removed member.
        let until = other.left.map_or(until, |left| left.min(until));
        let about = other.between(from - SECOND, until).rev().filter(|(_, event)| event.fact.peer == id && id != 0);
        let since =
            about.take_while(|(_, event)| event.fact.kind != Kind::Reachable && !event.fact.kind.is_from_peer());
        let misses = |(event, line): (usize, &Event)| {
            let (proof, kind) = (Proof { member, event }, line.fact.kind);
            match kind {
                Kind::Delay(Delay::Silence) if line.fact.is_ongoing => Some((line.at - line.fact.value, proof, kind)),
                _ => (kind.failure().is_some() || kind == Kind::LostLeader).then_some((line.at, proof, kind)),
            }
        };
        Vec::from_iter(since.filter_map(misses))
    };
    let all = Vec::from_iter(members.iter().enumerate().filter(|(at, _)| *at != own).flat_map(of));
    // The kernel closes the streams of a process at its end, so whoever missed it well before that had another reason.
    let broken = all.iter().filter(|(.., kind)| matches!(kind, Kind::Unreachable(_))).min();
    let closed_at = broken.filter(|(.., kind)| *kind == Kind::Unreachable(Failure::Closed)).map(|(at, ..)| *at);
    let signs = all.iter().filter(|(at, _, kind)| {
        closed_at.is_none_or(|closed| *at > closed - SECOND && !matches!(kind, Kind::ProbeFailed(_)))
    });
    signs.map(|&(at, proof, _)| (at.max(from), proof)).min()
}

/// The end of a member whose log just ends, if others then find its port closed, or lose its streams for good.
fn gone_for_good(members: &[Member], own: usize) -> Option<Down> {
    let last = members[own].log_end()?;
    let (from, proof) = first_missed(members, own, last, Micros::MAX)?;
    let (mut is_closed, mut has_broken, id) = (false, false, members[own].id);
    // etcd 3.6 does not log refused connections. But a member that runs logs the loss of a stream too.
    let (witness, first) = (&members[proof.member], &members[proof.member].events[proof.event]);
    let is_mutual = members[own]
        .between(from - SECOND, Micros::MAX)
        .any(|(_, event)| event.fact.peer == witness.id && event.fact.kind.failure().is_some());
    let is_dropped = first.fact.kind == Kind::Unreachable(Failure::Closed) && !is_mutual && last < from + SECOND;
    for other in members {
        // The logs of a cluster that is shut down end a little one after the other.
        let goes_on = other.log_end().is_some_and(|end| end > from + 2 * SECOND)
            && other.down_near(from, 2 * SECOND, 0).is_none();
        for (_, event) in other.between(from, Micros::MAX).filter(|(_, event)| event.fact.peer == id) {
            match event.fact.kind {
                Kind::Reachable => return None,
                // A probe that failed before the last start may be logged after it.
                Kind::ProbeFailed(_) if !has_broken && event.at < last + 10 * SECOND => {}
                kind if kind.failure() == Some(Failure::Refused) => is_closed |= goes_on,
                Kind::Unreachable(_) => {
                    has_broken = true;
                    // A log that was filtered for warnings would not show the member's return.
                    is_closed |= is_dropped && goes_on && other.shows_raft;
                }
                _ => {}
            }
        }
    }
    is_closed.then_some(Down { from, until: None, exit: Exit::Vanished, proof, back: None })
}
