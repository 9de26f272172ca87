//! Finds processes that were started from a copy of a member's data, while the member itself ran on. They log its id, and
//! their errors must not be taken for its own.

use std::collections::BTreeMap;

use crate::event::{Event, Kind, Micros, SECOND};
use crate::member::{Member, Standing};

/// Moves the lines of such processes to members of their own.
pub fn split_off(members: &mut Vec<Member>) {
    for at in 0..members.len() {
        let mut streams = BTreeMap::<u32, Vec<&Event>>::new();
        members[at].events.iter().for_each(|event| streams.entry(event.stream).or_default().push(event));
        // A process writes a few lines before the one that shows its start.
        let start = |lines: &[&Event]| {
            lines.iter().find(|it| !it.fact.kind.is_plain()).filter(|it| it.fact.kind.is_start()).map(|it| it.at)
        };
        let is_clone = |lines: &[&Event]| {
            let others = streams.values().filter(|other| other[0].at < lines[0].at);
            let original = others.max_by_key(|other| other[other.partition_point(|it| it.at < lines[0].at) - 1].at);
            start(lines).zip(original).is_some_and(|(start, original)| runs_on(members, at, original, start))
        };
        let Some(stream) = streams.iter().rev().take(64).find(|(_, lines)| is_clone(lines)).map(|(stream, _)| *stream)
        else {
            continue;
        };
        let mut events = Vec::from_iter(members[at].events.extract_if(.., |event| event.stream == stream));
        events.retain(|event| event.fact.kind.is_start() || matches!(event.fact.kind, Kind::Ended(_)));
        let name = format!("a copy of {}", members[at].name);
        members.push(Member { name, standing: Standing::Clone, events, ..Member::default() });
    }
}

/// True if the process of the member `own` that wrote `lines` still ran at `start`.
fn runs_on(members: &[Member], own: usize, lines: &[&Event], start: Micros) -> bool {
    let changes = |kind: Kind| kind.is_start() || matches!(kind, Kind::Stopping | Kind::Ended(_));
    let (before, after) = lines.split_at(lines.partition_point(|it| it.at < start - SECOND));
    let Some(last) = before.last() else { return false };
    let has_ended = before.iter().rfind(|it| changes(it.fact.kind)).is_some_and(|it| !it.fact.kind.is_start());
    let logs_on = after.iter().take_while(|it| !changes(it.fact.kind)).any(|it| it.until > start + SECOND);
    // Its peers would have lost their connections to it.
    let is_witness = |peer: &Member| {
        let is_doubt = |it: &Event| {
            (changes(it.fact.kind) && it.at >= last.at)
                || it.fact.kind == Kind::Hole
                || (it.fact.kind.failure().is_some() && it.fact.peer == members[own].id)
        };
        peer.id != members[own].id
            && peer.events.first().is_some_and(|first| first.at < last.at)
            && peer.log_end().is_some_and(|end| end > start)
            && !peer.between(last.at - SECOND, start).any(|(_, it)| is_doubt(it))
    };
    let is_unmissed =
        after.is_empty() && members.iter().filter(|peer| peer.has_log() && peer.id != members[own].id).all(is_witness);
    members[own].id != 0 && !has_ended && (logs_on || (is_unmissed && members.iter().any(is_witness)))
}
