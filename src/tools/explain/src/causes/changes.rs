//! Changes of the membership, of the leader or of a data directory that tell more about a symptom.

use super::trouble::LAG;
use super::{Cause, Reason, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Act, Ending, Kind, Micros, Note, SECOND};
use crate::member::Member;

/// Blames the change of the voters just before the quorum was first missed at `at`, unless a member failed after it.
pub fn of_voters(logs: &ClusterLogs, loss: Trouble, at: Micros) -> Trouble {
    let changes = logs.members.iter().flat_map(|own| {
        let added = own.joined.filter(|_| own.learner_until.is_none());
        let all = [
            (added, Kind::Added, "added"),
            (own.learner_until, Kind::Promoted, "promoted"),
            (own.left, Kind::Removed, "removed"),
        ];
        all.into_iter().filter_map(move |(when, kind, verb)| Some((when?, kind, verb, own)))
    });
    let recent = changes.filter(|(when, ..)| (at - 4 * logs.longest_timeout() - SECOND..=at + SECOND).contains(when));
    let Some((when, kind, verb, changed)) = recent.max_by_key(|(when, ..)| *when) else { return loss };
    let fails_later = |&member: &usize| logs.members[member].down_near(at, 0, 0).is_some_and(|down| down.from > when);
    if loss.members.iter().any(fails_later) {
        return loss;
    }
    let (voters, quorum) = logs.voters_and_quorum(at);
    let what = format!("{} was {verb}, which made the quorum {quorum} of {voters} voters. {}", changed.name, loss.what);
    let mut lines = (0..logs.members.len()).flat_map(|member| logs.lines_between(member, when, when));
    let line = lines.find(|(_, event)| event.fact.kind == kind).map(|(proof, _)| proof);
    Trouble { reason: Some(Reason::MembershipChange), from: when, what, advice: None, doubt: None, ..loss }
        .shown_by(line)
}

/// Blames a new peer URL if its member runs, and the others have not reached it since the update.
pub fn of_peer_url(logs: &ClusterLogs, trouble: &mut Trouble) {
    let runs = |own: &Member| {
        own.log_end().is_some_and(|end| end > trouble.from) && own.down_near(trouble.from, 0, 0).is_none()
    };
    // A wrong address looks like a cut link.
    let dialled = match (trouble.cause, &trouble.members[..]) {
        (Cause::MemberUnreachable, &[member]) if runs(&logs.members[member]) => vec![member],
        (Cause::Partition | Cause::OneWayLink, _) => trouble.links.iter().flat_map(|link| [link.0, link.1]).collect(),
        _ => return,
    };
    let lines = (0..logs.members.len()).flat_map(|by| logs.lines_between(by, trouble.from - 12 * LAG, trouble.from));
    // A member that starts applies old entries again.
    let updates = lines.filter_map(|(proof, event)| {
        let is_update = event.fact.kind == Kind::Act(Act::PeerUrl) && logs.members[proof.member].runs_at(event.at);
        Some((proof, logs.index_of(event.fact.peer).filter(|member| is_update && dialled.contains(member))?))
    });
    let updates = Vec::from_iter(updates);
    // No peer URL can cut a link between two other members.
    let is_explained = |link: &(usize, usize)| updates.iter().any(|(_, member)| [link.0, link.1].contains(member));
    let is_blamed = !trouble.is_over && trouble.links.iter().all(is_explained);
    let Some(&(proof, member)) = updates.first().filter(|_| is_blamed) else { return };
    let what = format!("The peer URL of {} was updated. {}", logs.name(member), trouble.what);
    *trouble = Trouble { reason: Some(Reason::MembershipChange), what, ..trouble.clone() }
        .shown_by([proof])
        .doubting("Whether the new URL is wrong, or the network failed soon after the update.")
        .advising(
            "Compare its peer URL in `member list` with its --listen-peer-urls, and correct it with `member update`.",
        );
}

/// Blames the data directory if a member finds no data, and has last served from another one.
pub fn of_directory(logs: &ClusterLogs, trouble: &mut Trouble) {
    let (Cause::WipedMember, &[member]) = (trouble.cause, &trouble.members[..]) else { return };
    let before = |at| logs.lines_between(member, Micros::MIN, at).rev();
    let directory_at = |at| {
        let mut notes = before(at).flat_map(|(proof, it)| it.fact.notes.iter().map(move |note| (proof, it.at, note)));
        notes.find_map(|(proof, at, note)| {
            if let Note::Directory(path) = note { Some((proof, at, path.trim_end_matches('/'))) } else { None }
        })
    };
    let Some((proof, started_at, new)) = directory_at(trouble.from) else { return };
    let served = before(started_at).find(|(_, event)| event.fact.kind == Kind::Leader);
    // An operator may have given up a directory that is broken.
    let is_sound = |since: &Micros| {
        let mut lines = logs.lines_between(member, *since, started_at);
        !lines.any(|(_, event)| matches!(event.fact.kind, Kind::Ended(Ending::Damaged | Ending::DiskError)))
    };
    let old = served.map(|(_, event)| event.at).filter(is_sound).and_then(directory_at);
    if let Some((.., old)) = old.filter(|(.., old)| *old != new) {
        let what = format!("{} Its data directory was {old} before, and is {new} now.", trouble.what);
        let doubt = Some("Whether the old directory still has its data.".to_owned());
        *trouble = Trouble { reason: Some(Reason::OtherDirectory), what, doubt, advice: None, ..trouble.clone() }
            .shown_by([proof]);
    }
}
