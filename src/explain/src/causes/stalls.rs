//! Measures when requests waited, before any cause is looked for. Each stall then gets a cause, or stays open.

use super::trouble::{LAG, STALL, Stall};
use super::{Cause, Gravity, Trouble};
use crate::event::{Act, Kind, Micros, SECOND};
use crate::member::Proof;
use crate::night::Night;
use crate::words::span;

/// The stalls of all members, in the order of their beginning.
pub fn measure(night: &Night) -> Vec<Stall> {
    // A request that is under way during a leadership transfer is dropped, and times out while others are served.
    let is_dropped = |from: Micros| {
        let next = night.elections.partition_point(|election| election.at + SECOND / 2 < from);
        night.elections.get(next).is_some_and(|election| election.is_planned && election.missed - SECOND <= from)
    };
    let mut all = Vec::new();
    for (member, own) in night.members.iter().enumerate() {
        let mut stalls = Vec::new();
        for (proof, event) in night.lines_of(member).filter(|(_, event)| event.fact.is_long_wait()) {
            let from = event.at - event.fact.value;
            let is_restarting = own.events[0].at <= from && !own.runs_at(from);
            if !(is_restarting || (is_dropped(from) && event.fact.value < LAG)) {
                stalls.push(Stall { from, until: event.at, proof });
            }
        }
        stalls.sort_by_key(|stall| stall.from);
        stalls.dedup_by(|next, earlier| {
            let is_same = next.from <= earlier.until + SECOND / 4;
            if is_same {
                let is_longer = night.event(next.proof).fact.value > night.event(earlier.proof).fact.value;
                earlier.proof = if is_longer { next.proof } else { earlier.proof };
                earlier.until = earlier.until.max(next.until);
            }
            is_same
        });
        all.extend(stalls.into_iter().filter(|stall| stall.until - stall.from >= STALL));
    }
    all.sort_by_key(|stall| stall.from);
    all
}

/// The defragmentations and compactions that were long enough to cause a stall.
pub fn maintenance(night: &Night) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (member, own) in night.members.iter().enumerate() {
        // etcd serves no request while it defragments. Quorate does, and both do while they compact.
        let blocks = own.program().is_none_or(|program| program.starts_with("etcd"));
        let mut add = |cause: Cause, (from, until): (Micros, Micros), is_over: bool, proofs: &[Proof]| {
            let time = format!("{}{}", if is_over { "" } else { "at least " }, span(until - from));
            let what = format!("The {} of {} took {time}.", cause.name(), own.name);
            let gravity = if blocks && cause == Cause::Defragmentation { Gravity::Warning } else { Gravity::Normal };
            let trouble = Trouble::new(cause, vec![member], (from, until), gravity, what);
            let trouble = trouble.doubting("Whether the size of the database or a slow disk made it take so long.");
            troubles.push(Trouble { is_over, ..trouble.shown_by(proofs.iter().copied()) });
        };
        let mut begun = None;
        for (proof, event) in night.lines_of(member) {
            let logged = (event.at - event.fact.value, proof);
            let (cause, (from, first)) = match event.fact.kind {
                Kind::Act(Act::Defragmented) => (Cause::Defragmentation, begun.take().unwrap_or(logged)),
                Kind::Act(Act::Compacted) => (Cause::Compaction, logged),
                Kind::Act(Act::Defragmenting) => {
                    begun = begun.or(Some(logged));
                    continue;
                }
                kind => {
                    begun = begun.filter(|_| !kind.is_start() && kind != Kind::Hole);
                    continue;
                }
            };
            add(cause, (from, event.at), true, &[first, proof]);
        }
        if let Some(((from, proof), end)) = begun.zip(own.log_end()) {
            add(Cause::Defragmentation, (from, end), false, &[proof]);
        }
    }
    troubles.retain(|trouble| trouble.until - trouble.from >= STALL);
    troubles
}

/// True if the member of `absence` did not respond because `work` is its defragmentation.
pub fn blocks(work: &Trouble, absence: &Trouble) -> bool {
    (work.cause, &work.members) == (Cause::Defragmentation, &absence.members)
        && (work.from - STALL..work.until).contains(&absence.from)
}

/// True if `member` logs in this time that its own work is late. It then reads its messages late too, and its timeouts
/// expire although the answers have arrived.
pub fn is_late(night: &Night, member: usize, from: Micros, until: Micros) -> bool {
    night.members[member].between(from, until).any(|(_, event)| {
        matches!(event.fact.kind, Kind::LateHeartbeat | Kind::SlowSync) && event.fact.value > SECOND / 2
    })
}

/// How well a trouble explains a stall. The best is first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Frozen,
    Maintenance,
    Disk,
    /// A fault that counts by its own harm, such as a crash of the leader.
    Fault,
    Reads,
    /// The warnings of the stall itself, which leave its cause open.
    Open,
}

fn fit(night: &Night, trouble: &Trouble, stall: &Stall) -> Option<Fit> {
    let (member, length) = (stall.proof.member, stall.until - stall.from);
    let shared = stall.until.min(trouble.end(night) + SECOND) - stall.from.max(trouble.from - SECOND);
    let (covers, is_own) = (2 * shared >= length, trouble.members.contains(&member));
    let is_needed = is_own || night.leader_at(stall.from).is_some_and(|leader| trouble.members.contains(&leader));
    let begins_it = covers && is_needed && trouble.from - SECOND <= stall.from;
    // These troubles span the pauses between their lines, so one of the lines must fall into the stall.
    let shows = |kind: Kind| {
        let mut lines = night.lines_between(trouble.members[0], stall.from - 6 * LAG, stall.until + STALL);
        lines.any(|(_, event)| event.fact.kind == kind && event.until >= stall.from)
    };
    match trouble.cause {
        Cause::FrozenMember if covers && is_needed => Some(Fit::Frozen),
        Cause::Defragmentation => begins_it.then_some(Fit::Maintenance),
        Cause::Compaction => (begins_it && 2 * shared >= trouble.until - trouble.from).then_some(Fit::Maintenance),
        Cause::SlowDisk => (covers && is_needed && shows(Kind::SlowSync)).then_some(Fit::Disk),
        Cause::LargeReads => (is_own && shared >= 0 && shows(Kind::LargeRead)).then_some(Fit::Reads),
        _ if is_slowness(night, trouble) => (is_own && shared >= 0).then_some(Fit::Open),
        cause if trouble.gravity < Gravity::Fault || !cause.causes_elections() => None,
        // A member that has been away for an hour does not explain a stall of the others.
        cause => {
            let strikes_all = trouble.members.is_empty() || cause == Cause::LostMajority;
            let is_at_once = [trouble.from, trouble.until].iter().any(|at| (stall.from - at).abs() < LAG / 2);
            (shared >= 0 && (is_at_once || (covers && (is_needed || strikes_all)))).then_some(Fit::Fault)
        }
    }
}

/// True if `trouble` is a run of slow or failed requests.
pub fn is_slowness(night: &Night, trouble: &Trouble) -> bool {
    trouble.cause == Cause::Overload
        || (trouble.cause == Cause::Unknown
            && trouble.proofs.first().is_some_and(|proof| night.event(*proof).fact.kind == Kind::TimedOut))
}

/// Gives each stall to the trouble that explains it best, which is a fault from then on.
pub fn share_out(night: &Night, troubles: &mut [Trouble]) {
    troubles.sort_by_key(|trouble| trouble.from);
    let (mut near, mut next) = (Vec::new(), 0);
    for stall in &night.stalls {
        let begun = troubles.partition_point(|trouble| trouble.from <= stall.until + SECOND).max(next);
        near.extend(std::mem::replace(&mut next, begun)..begun);
        near.retain(|&at| troubles[at].end(night) + LAG >= stall.from);
        let fits = near.iter().rev().take(256).filter_map(|&at| Some((fit(night, &troubles[at], stall)?, at)));
        let Some((fit, at)) = fits.min() else { continue };
        let (trouble, waited) = (&mut troubles[at], night.event(stall.proof).fact.value);
        if fit != Fit::Fault {
            // An open cause must not outweigh a known one that did the same harm.
            trouble.harm += (stall.until - stall.from) / if fit == Fit::Open { 8 } else { 1 };
            trouble.gravity = trouble.gravity.max(Gravity::Fault);
        }
        if matches!(fit, Fit::Frozen | Fit::Maintenance) && trouble.waited == 0 {
            *trouble = trouble.clone().shown_by([stall.proof]);
        }
        trouble.waited = trouble.waited.max(waited);
    }
    // Slow requests around a stall or an outage are its effect, and no trouble of their own.
    for trouble in troubles.iter_mut().filter(|trouble| trouble.gravity < Gravity::Fault) {
        let covers = |(from, until)| from - LAG <= trouble.from && trouble.until <= until + LAG;
        if is_slowness(night, trouble) && trouble.harm == 0 && harmed(night).any(covers) {
            trouble.gravity = Gravity::Normal;
        }
    }
}

/// The stalls, and the times without a leader that are as long.
fn harmed(night: &Night) -> impl Iterator<Item = (Micros, Micros)> {
    let outages = night.outages.iter().copied().filter(|(from, until)| until - from >= STALL);
    night.stalls.iter().map(|stall| (stall.from, stall.until)).chain(outages)
}

/// Why the logs do not show that the warning `trouble` was harmless. `None` if they do.
pub fn doubt(night: &Night, trouble: &Trouble) -> Option<&'static str> {
    let is_slowness = is_slowness(night, trouble);
    match trouble.cause {
        Cause::ClockDrift => None,
        _ if harmed(night).any(|(from, until)| from <= trouble.until && trouble.from <= until) => {
            Some("The cluster stalled at that time.")
        }
        _ if night.leader_at(trouble.from).is_none() => Some("No line shows a leader at that time."),
        Cause::Overload if trouble.amount < SECOND / 2 && trouble.until - trouble.from < LAG => None,
        _ if is_slowness || trouble.cause == Cause::SlowDisk => {
            Some("Whether clients could wait so long is not logged.")
        }
        _ => Some("Its effect on clients is not logged."),
    }
}
