//! Answers the questions that other members put with `others`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::HeaderValue;
use quorate_runtime::bug;
use quorate_types::MemberId;

use super::others::{ALARM_OF, ENOUGH, ENOUGH_WITHOUT_LEADER, KEEP_ALARM, MAJORITY_WITHOUT_YOU, NO_ROOM, Others, ask};
use super::{free_bytes, is_raised_by, reserve_bytes};
use crate::health::Room;
use crate::parts::{Core, MemberParts};
use crate::readers::ReadLength;

/// This member's answer. Volumes of one size fill up together, but not at the same moment. If the first member stepped
/// aside, it would soon be needed again, and have no room for a snapshot. So the others count only with twice the reserve.
pub async fn own(parts: &MemberParts) -> &'static str {
    let Core { rt, config, status, .. } = &parts.core;
    let (rt, config) = (rt.clone(), Arc::clone(config));
    let is_close = move || free_bytes(&rt, &config).is_ok_and(|bytes| bytes < 2 * reserve_bytes(&config));
    let is_close = parts.readers.run(ReadLength::Short, is_close).await.unwrap_or(true);
    match (is_close || status.health.findings().room != Room::Enough, status.leader()) {
        (true, _) => NO_ROOM,
        (false, Some(_)) => ENOUGH,
        (false, None) => ENOUGH_WITHOUT_LEADER,
    }
}

/// The answer to `question`. It is `own_answer`, unless this member keeps its alarm, or the named voters are not needed.
pub async fn to(parts: &MemberParts, question: &HeaderValue, own_answer: &'static str) -> &'static str {
    let Core { rt, config, status, reader, own, .. } = &parts.core;
    if question == KEEP_ALARM && status.is_needed_without_room.load(Ordering::Relaxed) && is_raised_by(reader, *own) {
        return if bug!("wanted-alarm-is-cleared") { own_answer } else { KEEP_ALARM };
    }
    let members = reader.view().members().to_vec();
    let alarmed = question.to_str().ok().and_then(|text| text.strip_prefix(ALARM_OF)?.parse().ok()).map(MemberId);
    if let Some(alarmed) = alarmed.filter(|id| members.iter().any(|member| member.id == *id)) {
        status.disk_alarms.send_modify(|alarms| _ = alarms.insert(alarmed));
    }
    // A member without room or without a leader may have missed a change of the voters.
    let is_voter = |id: &u64| own_answer == ENOUGH && members.iter().any(|it| it.id.0 == *id && !it.is_learner);
    let named = question.to_str().unwrap_or_default().split(',');
    let Some(mut without) = named.map(|id| id.parse().ok().filter(is_voter).map(MemberId)).collect::<Option<Vec<_>>>()
    else {
        return own_answer;
    };
    // Whatever answers at a peer URL, it takes entries from this member only over a Raft connection.
    let is_unlinked = |id: &MemberId| id != own && parts.transport.active_since(*id).is_none();
    if !bug!("voter-counted-without-a-raft-link") {
        without.extend(members.iter().map(|member| member.id).filter(is_unlinked));
    }
    match ask(rt, &without, members, config.election_timeout() / 2).await {
        Others::Majority => MAJORITY_WITHOUT_YOU,
        // These voters are cut off from the leader, but not from this follower, which they could elect.
        Others::Leaderless if !status.is_leader() => MAJORITY_WITHOUT_YOU,
        Others::Leaderless | Others::TooFew => own_answer,
    }
}
