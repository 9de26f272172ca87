//! Members that start in a working cluster, and do not become ready for clients.

use super::trouble::LAG;
use super::{Cause, Gravity, Reason, Trouble, stalls};
use crate::cluster_logs::ClusterLogs;
use crate::event::Kind;
use crate::words::span;

/// The slow starts that none of `known` explains. A member serves only once it has published its attributes by Raft.
pub fn find(logs: &ClusterLogs, known: &[Trouble]) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (member, own) in logs.members.iter().enumerate() {
        let lines = logs.lines_of(member).filter(|(_, event)| {
            matches!(event.fact.kind, Kind::Started(_))
                || (event.fact.kind == Kind::TimedOut && event.text.contains("publish"))
        });
        for run in Vec::from_iter(lines).chunk_by(|_, (_, next)| next.fact.kind == Kind::TimedOut) {
            let [(start, first), .., (failure, last)] = *run else { continue };
            let (from, until) = (first.at, last.until);
            let explains = |other: &Trouble| {
                let is_at_once = other.from <= until && from + LAG / 2 <= other.end(logs);
                is_at_once && other.gravity >= Gravity::Fault && !stalls::is_slowness(logs, other)
            };
            let is_slow_start = first.fact.kind != Kind::TimedOut && until - from >= LAG;
            if !is_slow_start || logs.leader_at(from).is_none() || known.iter().any(explains) {
                continue;
            }
            let snapshot = logs
                .lines_between(member, until, until + 2 * LAG)
                .find(|(_, event)| event.fact.kind == Kind::SnapshotReceived);
            let until = snapshot.map_or(until, |(_, event)| event.at);
            let what = format!("{} served no client for at least {} after its start.", own.name, span(until - from));
            let trouble = Trouble::new(Cause::Unknown, vec![member], (from, until), Gravity::Fault, what);
            let trouble = Trouble { harmed: [0, until - from, 0], ..trouble.shown_by([start, failure]) };
            troubles.push(match snapshot {
                Some((proof, _)) => {
                    let what = format!("{} It waited for a snapshot from the leader.", trouble.what);
                    let trouble = trouble
                        .doubting("Whether the size of the database, the network or a disk made it take so long.");
                    Trouble { reason: Some(Reason::SnapshotTransfer), what, ..trouble.shown_by([proof]) }
                }
                None => Trouble {
                    is_over: logs.end - until > LAG,
                    ..trouble.advising("Begin with the error in its last line.")
                },
            });
        }
    }
    troubles
}
