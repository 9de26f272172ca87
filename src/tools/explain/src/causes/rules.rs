//! Checks Raft's rules on the logs: one leader in a term, and terms and votes that outlive a restart.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, Gravity, Reason, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Ending, Id, Kind, Micros, Note, Role, SECOND, Start};
use crate::member::{Proof, Standing};

/// A member logs a term before it writes it. If it still logs this much later, the write has ended.
const WRITTEN_AFTER: Micros = 3 * SECOND;

pub fn check(logs: &ClusterLogs) -> Vec<Trouble> {
    let counted: BTreeSet<(Id, u64)> = logs
        .lines()
        .filter(|(_, event)| event.fact.kind == Kind::VoteCounted && event.fact.peer != event.fact.own)
        .map(|(_, event)| (event.fact.peer, event.fact.term))
        .collect();
    let members = (0..logs.members.len())
        .filter(|&member| logs.members[member].standing == Standing::Member && logs.members[member].id != 0);
    let mut troubles: Vec<Trouble> = members.flat_map(|member| forgotten(logs, member, &counted)).collect();
    // After a restore, or when a cluster is bootstrapped anew, all members count their terms from the beginning.
    let mut beginnings: Vec<Micros> = troubles
        .iter()
        .filter(|trouble| trouble.cause == Cause::ForcedNewCluster)
        .map(|trouble| trouble.from)
        .collect();
    let is_beginning = |kind| matches!(kind, Kind::Started(Start::Empty | Start::Forced));
    beginnings.extend(logs.lines().filter(|(_, event)| is_beginning(event.fact.kind)).map(|(_, event)| event.at));
    beginnings.sort();
    let mut claims: Vec<_> = logs
        .lines()
        .filter(|(_, event)| matches!(event.fact.kind, Kind::Leader | Kind::Became(Role::Leader)))
        .collect();
    claims.sort_by_key(|(_, event)| event.at);
    // A forced member has a cluster of its own.
    let was_forced: Vec<bool> = logs
        .members
        .iter()
        .map(|member| member.logged(Kind::Started(Start::Forced), Micros::MIN, Micros::MAX))
        .collect();
    // A follower takes the id of its leader from a message, which may be damaged.
    let notes = logs.members.iter().flat_map(|member| member.notes());
    let listed = BTreeSet::from_iter(notes.filter_map(|note| if let Note::Peer(id) = note { Some(*id) } else { None }));
    let exists = |id: Id| listed.contains(&id) || logs.index_of(id).is_some_and(|at| logs.members[at].has_log());
    claims.retain(|(_, event)| event.fact.kind != Kind::Leader || exists(event.fact.peer));
    let mut leaders = BTreeMap::new();
    for (proof, event) in claims.into_iter().filter(|(_, event)| event.fact.term > 0) {
        let leader = if event.fact.kind == Kind::Leader { event.fact.peer } else { event.fact.own };
        let era = beginnings.partition_point(|at| *at <= event.at);
        let &mut (first, first_proof) = leaders.entry((era, event.fact.term)).or_insert((leader, proof));
        if let (Some(one), Some(other)) = (logs.index_of(first), logs.index_of(leader))
            && one != other
            && !was_forced[one]
            && !was_forced[other]
        {
            let what = format!("Both {} and {} led in term {}.", logs.name(one), logs.name(other), event.fact.term);
            let times = (logs.event(first_proof).at, event.at);
            let trouble =
                Trouble::new(Cause::TwoLeaders, vec![one.min(other), one.max(other)], times, Gravity::Violation, what);
            troubles.push(
                trouble
                    .shown_by([first_proof, proof])
                    .doubting("Whether these are the logs of two clusters with the same ids."),
            );
            leaders.insert((era, event.fact.term), (leader, proof));
        }
    }
    troubles.dedup_by(|next, earlier| {
        next.cause == Cause::TwoLeaders && (next.cause, &next.members) == (earlier.cause, &earlier.members)
    });
    troubles
}

/// What `member` had on its disk and no longer knew after a start. `counted` has each voter and term of a vote that
/// reached its candidate.
fn forgotten(logs: &ClusterLogs, member: usize, counted: &BTreeSet<(Id, u64)>) -> Vec<Trouble> {
    let (own, mut troubles) = (&logs.members[member], Vec::new());
    // Each is a term and its line: the newest one that was logged, the newest that is certain to be on disk, and that of a vote.
    let (mut logged, mut written, mut vote) = (None::<(u64, Proof)>, None::<(u64, Proof)>, None::<(u64, Proof)>);
    let (mut start, mut has_restarted) = (None, false);
    for (proof, event) in logs.lines_of(member) {
        let fact = &event.fact;
        match fact.kind {
            Kind::Started(Start::Empty) | Kind::Ended(Ending::DiskError) => {
                (logged, written, vote) = (None, None, None)
            }
            Kind::Boot | Kind::Started(_) => (logged, start, has_restarted) = (None, Some(proof), true),
            // Its log may still be on the way to the disk.
            Kind::SlowSync | Kind::Hole => logged = None,
            Kind::Became(Role::Follower) if fact.value == 1 => start = start.or(Some(proof)),
            // A member that is stopped writes what it has.
            Kind::Stopping => written = logged.or(written),
            Kind::About | Kind::Ended(_) => {}
            // The next process writes a few lines before the one that shows its start.
            kind if kind.is_plain()
                && own.between(event.at, event.at + 2 * SECOND).any(|(_, next)| next.fact.kind.is_start()) => {}
            _ => written = logged.filter(|(_, line)| event.at - logs.event(*line).at >= WRITTEN_AFTER).or(written),
        }
        if fact.term == 0 || fact.kind == Kind::Alive {
            continue;
        }
        let broken = |earlier: Proof, cause, gravity, what: String| {
            let reason = (cause == Cause::ForcedNewCluster).then_some(Reason::Restore);
            Trouble { reason, ..Trouble::new(cause, vec![member], (event.at, event.at), gravity, what) }
                .shown_by([Some(earlier), start, Some(proof)].into_iter().flatten())
        };
        let doubt = "Whether the disk lost it, or older files were put back.";
        let lost = written.filter(|(term, _)| start.is_some() && fact.term < *term);
        if let Some((term, earlier)) = lost {
            troubles.push(if fact.term == 1 {
                let what =
                    format!("{} was started from a restored snapshot: its term went back from {term} to 1.", own.name);
                broken(earlier, Cause::ForcedNewCluster, Gravity::Warning, what)
            } else {
                let what = format!(
                    "The term of {} went back from {term} to {} over a restart, although it had been synced.",
                    own.name, fact.term
                );
                broken(earlier, Cause::LostWrites, Gravity::Violation, what).doubting(doubt)
            });
            (written, vote) = (None, None);
        }
        // The first term after a start has come from the disk.
        written = start.filter(|_| fact.kind == Kind::Became(Role::Follower)).map(|_| (fact.term, proof)).or(written);
        let is_ballot = matches!(fact.kind, Kind::Voted | Kind::Asked);
        if let Some((term, earlier)) = vote.take_if(|(term, line)| {
            has_restarted
                && is_ballot
                && *term == fact.term
                && logs.event(*line).fact.peer != fact.value.cast_unsigned()
        }) {
            let what =
                format!("{} forgot its vote of term {term} over a restart, although it had been synced.", own.name);
            troubles.push(broken(earlier, Cause::LostWrites, Gravity::Violation, what).doubting(doubt));
        }
        start = None;
        if logged.is_none_or(|(term, _)| term != fact.term) {
            logged = Some((fact.term, proof));
        }
        // A vote is sent only once it is on disk.
        if fact.kind == Kind::Voted && counted.contains(&(own.id, fact.term)) {
            (written, vote, has_restarted) = (Some((fact.term, proof)), Some((fact.term, proof)), false);
        } else if fact.kind == Kind::Became(Role::Leader) && logs.voters_and_quorum(event.at).0 > 1 {
            written = Some((fact.term, proof));
        }
    }
    troubles
}
