//! What can stall a member from within: its maintenance, and large reads.

use super::trouble::{STALL, Stall};
use super::{Cause, Gravity, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Act, Event, Kind, Micros, SECOND};
use crate::member::Proof;
use crate::words::span;

/// The stalls that overlap this time.
pub fn during(logs: &ClusterLogs, (from, until): (Micros, Micros)) -> impl Iterator<Item = &Stall> {
    let begun = &logs.stalls[..logs.stalls.partition_point(|stall| stall.from < until)];
    begun.iter().rev().take(256).filter(move |stall| stall.until > from)
}

/// The defragmentations and compactions that were long enough to cause a stall.
pub fn maintenance(logs: &ClusterLogs) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (member, own) in logs.members.iter().enumerate() {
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
        for (proof, event) in logs.lines_of(member) {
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
/// expire although the responses have arrived.
pub fn is_late(logs: &ClusterLogs, member: usize, from: Micros, until: Micros) -> bool {
    logs.members[member].between(from, until).any(|(_, event)| {
        matches!(event.fact.kind, Kind::LateHeartbeat | Kind::SlowSync) && event.fact.value > SECOND / 2
    })
}

/// True if the large reads that `member` finished during `wait` can have taken so long. Otherwise they only waited too.
pub fn reads_explain(logs: &ClusterLogs, member: usize, wait: &Event) -> bool {
    /// A member that does nothing but read returns 40 MB a second, and half as much as in its fastest recent read.
    const BYTES_PER_MICRO: i64 = 40;
    const RECENT: Micros = 600 * SECOND;
    let since = |from| logs.members[member].between(from, wait.until + SECOND).rev().take(1024).map(|(_, read)| read);
    let fastest = since(wait.at - RECENT).filter_map(|read| read.fact.size.checked_div(read.fact.value)).max();
    let sizes = since(wait.at - wait.fact.value).map(|read| read.fact.size.saturating_mul(read.count.into()));
    let bytes = sizes.fold(0, i64::saturating_add);
    bytes > 0 && bytes / BYTES_PER_MICRO.max(fastest.unwrap_or(0) / 2) >= wait.fact.value
}

/// True if `trouble` is a run of slow or failed requests.
pub fn is_slowness(logs: &ClusterLogs, trouble: &Trouble) -> bool {
    trouble.cause == Cause::Overload
        || (trouble.cause == Cause::Unknown
            && trouble.proofs.first().is_some_and(|proof| logs.event(*proof).fact.kind == Kind::TimedOut))
}
