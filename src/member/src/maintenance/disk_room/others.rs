//! Finds out whether the other voters can go on without this member. `monitor` asks them while this member lacks room.
//!
//! The question is a header of `GET /version` at the peer port. A member of etcd, or of an earlier release, answers
//! without that header. It counts as one with room: it stops, or raises the alarm, if it has none.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use quorate_runtime::{Rt, bug};
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

use super::{free_bytes, reserve_bytes};
use crate::config::MemberConfig;
use crate::health::Room;
use crate::parts::{Core, MemberParts};
use crate::peers::peer_http;
use crate::readers::{ReadLength, Readers};
use crate::status::PublishedStatus;

/// The header with which a member asks whether another one has room, and with which that one answers.
pub const ROOM_HEADER: HeaderName = HeaderName::from_static("x-quorate-room");

const ENOUGH: &str = "enough";
/// The answer of a member on which the asking one must not count.
pub const NO_ROOM: &str = "short";
const ENOUGH_WITHOUT_LEADER: &str = "enough, no leader";
/// The answer to a question that is a list of IDs, if the other voters can go on without those members.
const MAJORITY_WITHOUT_YOU: &str = "majority without you";
/// Instead of a question: the member whose ID follows has an alarm for its disk.
const ALARM_OF: &str = "alarm of ";

/// What the other voters are without this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// A majority that has room and a leader.
    Majority,
    /// A majority with room, but without a leader. They may be electing one, or the members have changed.
    Leaderless,
    TooFew,
}

/// This member's answer. Volumes of one size fill up together, but not at the same moment. If the first member stepped
/// aside, it would soon be needed again, and have no room for a snapshot. So the others count only with twice the reserve.
pub async fn answer(rt: &Rt, config: &Arc<MemberConfig>, status: &PublishedStatus, readers: &Readers) -> &'static str {
    let (rt, config) = (rt.clone(), Arc::clone(config));
    let is_close = move || free_bytes(&rt, &config).is_ok_and(|bytes| bytes < 2 * reserve_bytes(&config));
    let is_close = readers.run(ReadLength::Short, is_close).await.unwrap_or(true);
    match (is_close || status.health.findings().room != Room::Enough, status.leader()) {
        (true, _) => NO_ROOM,
        (false, Some(_)) => ENOUGH,
        (false, None) => ENOUGH_WITHOUT_LEADER,
    }
}

/// Asks the voters that are not among `without`. Each has `limit` to answer. Returns as soon as the result is clear.
pub async fn ask(rt: &Rt, without: &[MemberId], members: Vec<StoredMember>, limit: Duration) -> Others {
    let voters = members.iter().filter(|member| !member.is_learner);
    let quorum = voters.clone().count() / 2 + 1;
    let others = voters.filter(|voter| !without.contains(&voter.id));
    let mut answers: FuturesUnordered<_> = others.map(|voter| knows_a_leader(rt, voter, limit)).collect();
    let (mut with_room, mut with_leader) = (0, 0);
    while with_room + answers.len() >= quorum {
        let Some(answer) = answers.next().await else { return Others::Leaderless };
        with_room += usize::from(answer.is_some());
        with_leader += usize::from(answer == Some(true));
        if with_leader >= quorum {
            return Others::Majority;
        }
    }
    Others::TooFew
}

/// Lets the other voters ask in the place of `own`, which may be cut off from some. True if one of them finds a majority.
pub async fn ask_through(rt: &Rt, own: MemberId, members: &[StoredMember], config: &MemberConfig) -> bool {
    let voters = members.iter().filter(|member| !member.is_learner && member.id != own);
    let asking = voters.map(|voter| headers_of(rt, voter, slice::from_ref(&own), config.election_timeout()));
    join_all(asking).await.iter().flatten().any(tells_of_a_majority)
}

/// True if the answering member has found a majority without the members that the question has named.
pub fn tells_of_a_majority(answer: &HeaderMap) -> bool {
    answer.get(ROOM_HEADER).is_some_and(|answer| answer == MAJORITY_WITHOUT_YOU)
}

/// Tells the other members that the NOSPACE alarm of `own` is for its disk (`stand_in`).
pub async fn tell_of_alarm(rt: &Rt, own: MemberId, members: &[StoredMember], limit: Duration) {
    let news = HeaderValue::try_from(format!("{ALARM_OF}{}", own.0)).expect("it has only letters, spaces and digits");
    let others = members.iter().filter(|member| member.id != own);
    join_all(others.map(|member| put_question(rt, member, news.clone(), limit))).await;
}

/// The answer to `question`. It is `own_answer`, unless the question names voters, and they are not needed.
pub async fn answer_for(parts: &MemberParts, question: &HeaderValue, own_answer: &'static str) -> &'static str {
    let Core { rt, config, status, reader, own, .. } = &parts.core;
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

/// `None` if the member lacks room, or does not answer.
async fn knows_a_leader(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<bool> {
    let answer = answer_of(rt, member, limit).await?;
    (answer != NO_ROOM).then_some(answer == ENOUGH)
}

/// The answer of `member`, if it gives one.
pub async fn answer_of(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<HeaderValue> {
    let headers = headers_of(rt, member, &[], limit).await?;
    Some(headers.get(ROOM_HEADER).cloned().unwrap_or(HeaderValue::from_static(ENOUGH)))
}

/// Asks `member` for its room, and whether it finds a majority `without` some voters. Returns all headers of its answer.
pub async fn headers_of(rt: &Rt, member: &StoredMember, without: &[MemberId], limit: Duration) -> Option<HeaderMap> {
    let ids: Vec<_> = without.iter().map(|id| id.0.to_string()).collect();
    let question = if ids.is_empty() { "?".to_owned() } else { ids.join(",") };
    put_question(rt, member, HeaderValue::try_from(question).expect("it has only digits and signs"), limit).await
}

async fn put_question(rt: &Rt, member: &StoredMember, question: HeaderValue, limit: Duration) -> Option<HeaderMap> {
    for url in &member.peer_urls {
        let headers = HeaderMap::from_iter([(ROOM_HEADER, question.clone())]);
        if let Ok((_, headers, _)) =
            peer_http::call(rt, url, Method::GET, "/version", headers, Bytes::new(), limit).await
        {
            return Some(headers);
        }
    }
    None
}
