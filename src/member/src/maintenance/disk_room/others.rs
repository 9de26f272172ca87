//! Finds out whether the other voters can go on without this member. `monitor` asks them while this member lacks room.
//!
//! The question is a header of `GET /version` at the peer port. A member of etcd answers
//! without that header. It counts as one with room: it stops, or raises the alarm, if it has none.

use std::slice;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use quorate_runtime::Rt;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

use crate::config::MemberConfig;
use crate::peers::peer_http;

/// The header with which a member asks whether another one has room, and with which that one answers.
pub const ROOM_HEADER: HeaderName = HeaderName::from_static("x-quorate-room");

pub(super) const ENOUGH: &str = "enough";
/// The answer of a member on which the asking one must not count.
pub const NO_ROOM: &str = "short";
pub(super) const ENOUGH_WITHOUT_LEADER: &str = "enough, no leader";
/// The answer to a question that is a list of IDs, if the other voters can go on without those members.
pub(super) const MAJORITY_WITHOUT_YOU: &str = "majority without you";
/// Instead of a question: the member whose ID follows has an alarm for its disk.
pub(super) const ALARM_OF: &str = "alarm of ";
/// The question to a member with an alarm, and its answer if it would raise the alarm again.
pub(super) const KEEP_ALARM: &str = "keep alarm";

/// What the other voters are without this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// A majority that has room and a leader.
    Majority,
    /// A majority with room, but without a leader. They may be electing one, or the members have changed.
    Leaderless,
    TooFew,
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

/// `None` if the member lacks room, or does not answer.
async fn knows_a_leader(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<bool> {
    let answer = answer_of(rt, member, limit).await?;
    (answer != NO_ROOM).then_some(answer == ENOUGH)
}

/// The answer of `member`, if it gives one.
pub async fn answer_of(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<HeaderValue> {
    answer_to(rt, member, "?", limit).await
}

/// To a question that it does not know, a member answers with its room.
pub async fn answer_to(rt: &Rt, member: &StoredMember, question: &'static str, limit: Duration) -> Option<HeaderValue> {
    let headers = put_question(rt, member, HeaderValue::from_static(question), limit).await?;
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
