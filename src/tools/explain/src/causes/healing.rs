//! Members that repair their database, or replace themselves, with no operator.

use std::collections::BTreeMap;

use super::trouble::LAG;
use super::{Cause, Gravity, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Ending, Event, Kind, Micros, Note, Start, Step};
use crate::member::Proof;
use crate::words::span;

type Line<'a> = (Proof, &'a Event);

/// Adds a trouble for each repair, in place of those that are only its signs.
pub fn find(logs: &ClusterLogs, troubles: &mut Vec<Trouble>) {
    let mut by_name = BTreeMap::<&str, Vec<Line<'_>>>::new();
    for (proof, event) in logs.lines() {
        let about = match event.fact.kind {
            Kind::Healing(Step::Evicted) => logs.index_of(event.fact.peer),
            Kind::Healing(_) | Kind::Started(Start::Empty) => Some(proof.member),
            _ => None,
        };
        about.into_iter().for_each(|member| by_name.entry(given_name(logs, member)).or_default().push((proof, event)));
    }
    let mut healings = Vec::new();
    for (name, mut lines) in by_name {
        lines.sort_by_key(|(_, event)| event.at);
        for lines in lines.split_inclusive(|(_, event)| ends_it(event.fact.kind)) {
            let Some(healing) = judge(logs, name, lines) else { continue };
            troubles.retain(|other| {
                use Cause::*;
                let is_its = matches!(other.members[..], [member] if given_name(logs, member) == name);
                let is_sign = matches!(other.cause, CorruptData | WipedMember | LostWrites | RemovedMember);
                !(is_its && is_sign && (healing.from - LAG..=healing.until).contains(&other.from))
            });
            healings.push(healing);
        }
    }
    troubles.extend(healings);
}

/// The name that a member shares with the one that replaces it.
fn given_name(logs: &ClusterLogs, member: usize) -> &str {
    let mut names = logs.members[member].notes();
    names.find_map(|note| if let Note::Name(name) = note { Some(&**name) } else { None }).unwrap_or(logs.name(member))
}

fn ends_it(kind: Kind) -> bool {
    matches!(kind, Kind::Healing(Step::Repaired | Step::LogShed | Step::Joined) | Kind::Started(_))
}

/// `lines` are those of one repair. There is no trouble if a new member has only bootstrapped or joined its cluster.
fn judge(logs: &ClusterLogs, name: &str, lines: &[Line<'_>]) -> Option<Trouble> {
    let line = |step| lines.iter().find(|(_, event)| event.fact.kind == Kind::Healing(step));
    let (&(first, begin), &(last, end)) = (lines.first()?, lines.last()?);
    let evicted = line(Step::Evicted).and_then(|(_, event)| logs.index_of(event.fact.peer));
    let member = evicted.unwrap_or(first.member);
    let is_over = ends_it(end.fact.kind);
    let has_gone_back =
        lines.iter().any(|(_, event)| event.fact.value == 1 && matches!(event.fact.kind, Kind::Healing(_)))
            || logs.members[member].logged(Kind::Ended(Ending::LogTooShort), begin.at - LAG, end.at);
    let (cause, found) = if has_gone_back {
        (Cause::LostWrites, format!("The log of {name} had gone back, as on a volume that is rolled back."))
    } else if line(Step::Replacing).is_some() || evicted.is_some() {
        (Cause::WipedMember, format!("{name} had lost its log."))
    } else if line(Step::Damaged).or(line(Step::Repairing)).or(line(Step::Repaired)).is_some() {
        (Cause::CorruptData, format!("The database of {name} was damaged or missing."))
    } else if line(Step::LogShed).is_some() {
        (Cause::CorruptData, format!("The WAL of {name} was damaged."))
    } else if line(Step::Waiting).is_some() && !is_over {
        (Cause::WipedMember, format!("{name} has no data."))
    } else {
        return None;
    };
    let (took, disk) = (span(end.at - begin.at), "Look at its disk and its volume, and at the kernel's log there.");
    let (outcome, advice) = match end.fact.kind {
        Kind::Healing(Step::Repaired) => (format!("It repaired itself from a majority in {took}."), disk),
        Kind::Healing(Step::LogShed) => ("It dropped that part, whose entries are in its database.".to_owned(), disk),
        Kind::Healing(Step::Joined) => {
            let new = &logs.members[last.member];
            let is_voter = new.votes_at(logs.end) || new.logged(Kind::Healing(Step::Voter), end.at, Micros::MAX);
            let role = if is_voter { "votes again" } else { "is still a learner" };
            (format!("It replaced itself by the new member {:x}, which {role}.", new.id), disk)
        }
        Kind::Started(_) => ("It was started anew with an empty directory.".to_owned(), disk),
        Kind::Healing(Step::Evicted) => (
            "It had its old id removed, to join anew. The logs do not show the end of that.".to_owned(),
            "Look whether `member list` has it as a voter, and add its log.",
        ),
        _ if line(Step::GaveUp).is_some() => ("It cannot repair itself.".to_owned(), cause.advice()),
        _ if line(Step::Waiting).is_some() => (
            "It waits for a majority of the cluster, or for all initial members.".to_owned(),
            "Start the other members with their data: it then goes on by itself. If most have lost theirs, restore a backup.",
        ),
        Kind::Healing(Step::Damaged) => (
            "It runs on, and no repair has begun.".to_owned(),
            "A repair needs --auto-repair, and a healthy majority among the others. Without one, restore a backup.",
        ),
        _ => ("It is repairing itself when the logs end.".to_owned(), "Wait, and run `quoratectl doctor`."),
    };
    let gravity = if line(Step::GaveUp).is_some() && !is_over { Gravity::Grave } else { Gravity::Fault };
    let until = if is_over { end.at } else { logs.end };
    let trouble = Trouble::new(cause, vec![member], (begin.at, until), gravity, format!("{found} {outcome}"));
    Some(Trouble { is_over, ..trouble.shown_by([first, last]).advising(advice) })
}
