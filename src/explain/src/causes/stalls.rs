//! Measures when requests waited, before any cause is looked for. Each stall then gets a cause, or stays open.

use super::trouble::{LAG, SLOWNESS_HARM, STALL, Stall};
use super::{Cause, Gravity, Trouble};
use crate::event::{Act, Event, Kind, Micros, SECOND};
use crate::member::Proof;
use crate::night::Night;
use crate::words::span;

/// The stalls of all members, in the order of their beginning.
pub fn measure(night: &Night) -> Vec<Stall> {
    // A request that is under way during a leadership transfer is dropped, and times out while others are served.
    // That does not hold if one transfer follows the other.
    let is_dropped = |from: Micros| {
        let next = night.elections.partition_point(|election| election.at + SECOND / 2 < from);
        let is_single = night.elections.get(next + 2).is_none_or(|later| later.at > from + LAG / 2);
        is_single
            && night.elections.get(next).is_some_and(|election| election.is_planned && election.missed - SECOND <= from)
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
                    begun = begun.filter(|_| !kind.is_start() && !matches!(kind, Kind::Hole | Kind::DiskFull));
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

/// True if the large reads that `member` finished during `wait` can have taken so long. Otherwise they only waited too.
pub fn reads_explain(night: &Night, member: usize, wait: &Event) -> bool {
    /// A member that does nothing but read returns 40 MB a second, and half as much as in its fastest recent read.
    const BYTES_PER_MICRO: i64 = 40;
    const RECENT: Micros = 600 * SECOND;
    let since = |from| night.members[member].between(from, wait.until + SECOND).rev().take(1024).map(|(_, read)| read);
    let fastest = since(wait.at - RECENT).filter_map(|read| read.fact.size.checked_div(read.fact.value)).max();
    let sizes = since(wait.at - wait.fact.value).map(|read| read.fact.size.saturating_mul(read.count.into()));
    let bytes = sizes.fold(0, i64::saturating_add);
    bytes > 0 && bytes / BYTES_PER_MICRO.max(fastest.unwrap_or(0) / 2) >= wait.fact.value
}

/// How well a trouble explains a stall. The best is first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Frozen,
    Maintenance,
    Disk,
    /// A fault that counts by its own harm, such as a crash of the leader.
    Fault,
    /// Large reads, or round trips that the prober has measured.
    Load,
    /// The warnings of the stall itself, which leave its cause open.
    Open,
}

fn fit(night: &Night, trouble: &Trouble, stall: &Stall) -> Option<Fit> {
    let (member, length) = (stall.proof.member, stall.until - stall.from);
    let shared = stall.until.min(trouble.end(night) + SECOND) - stall.from.max(trouble.from - SECOND);
    let (covers, is_own) = (2 * shared >= length, trouble.members.contains(&member));
    let is_needed_at = |at| is_own || night.leader_at(at).is_some_and(|leader| trouble.members.contains(&leader));
    let is_needed = is_needed_at(stall.from);
    let begins_it = covers && is_needed && trouble.from - SECOND <= stall.from;
    let longest = night.event(stall.proof);
    // A slow disk spans the pauses between its lines, so one of the lines must fall into the stall.
    let syncs = || night.members[trouble.members[0]].logged(Kind::SlowSync, stall.from, stall.until + STALL);
    match trouble.cause {
        Cause::FrozenMember if covers && is_needed => Some(Fit::Frozen),
        Cause::Defragmentation => begins_it.then_some(Fit::Maintenance),
        Cause::Compaction => (begins_it && 2 * shared >= trouble.until - trouble.from).then_some(Fit::Maintenance),
        Cause::SlowDisk => (covers && is_needed && syncs()).then_some(Fit::Disk),
        Cause::LargeReads => (covers && is_own && reads_explain(night, member, longest)).then_some(Fit::Load),
        Cause::SlowNetwork if trouble.gravity == Gravity::Warning => {
            (covers && is_needed && 4 * trouble.amount >= longest.fact.value).then_some(Fit::Load)
        }
        _ if is_slowness(night, trouble) => (is_own && shared >= 0).then_some(Fit::Open),
        cause if trouble.gravity < Gravity::Fault || !cause.causes_elections() => None,
        // A member that has been away for an hour does not explain a stall of the others.
        cause => {
            let strikes =
                trouble.members.is_empty() || cause == Cause::LostMajority || is_needed_at(stall.from + length / 2);
            // The requests that are under way at its beginning or its end time out soon.
            let soon = LAG + 2 * night.election_timeout;
            let is_at = |at: Micros| (stall.from - at).abs() < LAG / 2 && stall.until - at < soon;
            (shared >= 0 && (is_at(trouble.from) || is_at(trouble.until) || (covers && strikes))).then_some(Fit::Fault)
        }
    }
}

/// True if `trouble` is a run of slow or failed requests.
pub fn is_slowness(night: &Night, trouble: &Trouble) -> bool {
    trouble.cause == Cause::Overload
        || (trouble.cause == Cause::Unknown
            && trouble.proofs.first().is_some_and(|proof| night.event(*proof).fact.kind == Kind::TimedOut))
}

/// Each of `stalls` with the trouble that explains it best. Both lists are in the order of their beginning.
fn best_fits(night: &Night, troubles: &[Trouble], stalls: &[Stall]) -> Vec<(Stall, (Fit, usize))> {
    let (mut near, mut next) = (Vec::new(), 0);
    let best = |stall: &Stall| {
        let begun = troubles.partition_point(|trouble| trouble.from <= stall.until + SECOND).max(next);
        near.extend(std::mem::replace(&mut next, begun)..begun);
        near.retain(|&at| troubles[at].end(night) + LAG >= stall.from);
        let fits = near.iter().rev().take(256).filter_map(|&at| Some((fit(night, &troubles[at], stall)?, at)));
        Some((*stall, fits.min()?))
    };
    stalls.iter().filter_map(best).collect()
}

/// Gives each stall to the trouble that explains it best, which is a fault from then on.
pub fn share_out(night: &Night, troubles: &mut [Trouble]) {
    troubles.sort_by_key(|trouble| trouble.from);
    for (stall, (fit, at)) in best_fits(night, troubles, &night.stalls) {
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
    let mut runs = Vec::new();
    for trouble in troubles.iter_mut().filter(|it| it.gravity < Gravity::Fault && is_slowness(night, it)) {
        let Trouble { from, until, .. } = *trouble;
        // Slow requests around a stall or an outage are its effect, and no trouble of their own.
        if is_harmed(night, from + LAG, until - LAG) {
            trouble.gravity = Gravity::Normal;
        }
        let longest = trouble.proofs.iter().max_by_key(|proof| night.event(**proof).fact.value);
        runs.extend(longest.filter(|_| trouble.matters()).map(|&proof| Stall { from, until, proof }));
    }
    // Slowness below a stall, or the warning that explains it, outweighs the warnings that cannot have caused it.
    for (_, (_, at)) in best_fits(night, troubles, &runs) {
        troubles[at].harm += SLOWNESS_HARM;
        troubles[at].gravity = troubles[at].gravity.max(Gravity::Warning);
    }
}

/// True if a stall, or a time without a leader that is as long, has begun by `begun` and has not ended before `lasts`.
fn is_harmed(night: &Night, begun: Micros, lasts: Micros) -> bool {
    let stalls = &night.stalls[..night.stalls.partition_point(|stall| stall.from <= begun)];
    let outages = &night.outages[..night.outages.partition_point(|(from, _)| *from <= begun)];
    stalls.iter().rev().take(256).any(|stall| stall.until >= lasts)
        || outages.iter().rev().take(256).any(|(from, until)| until - from >= STALL && *until >= lasts)
}

/// Why the warning `trouble` may have done harm. No log proves that it did none.
pub fn doubt(night: &Night, trouble: &Trouble) -> &'static str {
    match trouble.cause {
        Cause::ClockDrift => "Certificates and tokens depend on the clocks.",
        _ if is_harmed(night, trouble.until, trouble.from) => "The cluster stalled at that time.",
        _ if night.leader_at(trouble.from).is_none() => "No line shows a leader at that time.",
        _ => "Its effect on clients is not logged.",
    }
}
