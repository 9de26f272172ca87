//! Finds out whether the other voters can go on without this member.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_runtime::Rt;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

use crate::config::MemberConfig;
use crate::peers::report::{self, Question, Reply};

/// What the other voters are without this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// A majority that has room and a leader.
    Majority,
    /// A majority with room, but without a leader. They may be electing one, or the members have changed.
    Leaderless,
    TooFew,
}

/// Asks the voters that are not among `without`. Each has `limit` to respond. Returns as soon as the result is clear.
pub async fn ask(rt: &Rt, without: &[MemberId], members: Vec<StoredMember>, limit: Duration) -> Others {
    let voters = members.iter().filter(|member| !member.is_learner);
    let quorum = voters.clone().count() / 2 + 1;
    let others = voters.filter(|voter| !without.contains(&voter.id));
    let mut responses: FuturesUnordered<_> = others.map(|voter| knows_a_leader(rt, voter, limit)).collect();
    let (mut with_room, mut with_leader) = (0, 0);
    while with_room + responses.len() >= quorum {
        let Some(response) = responses.next().await else { return Others::Leaderless };
        with_room += usize::from(response.is_some());
        with_leader += usize::from(response == Some(true));
        if with_leader >= quorum {
            return Others::Majority;
        }
    }
    Others::TooFew
}

/// Lets the other voters ask in the place of `own`, which may be cut off from some. True if one of them finds a majority.
pub async fn ask_through(rt: &Rt, own: MemberId, members: &[StoredMember], config: &MemberConfig) -> bool {
    let voters = members.iter().filter(|member| !member.is_learner && member.id != own);
    let question = Question::State { without: vec![own] };
    let asking = voters.map(|voter| report::ask(rt, &voter.peer_urls, &question, config.election_timeout()));
    join_all(asking).await.iter().flatten().any(|report| report.reply == Reply::Majority)
}

/// `None` if the member lacks room, or does not respond.
async fn knows_a_leader(rt: &Rt, member: &StoredMember, limit: Duration) -> Option<bool> {
    let reply = report::ask(rt, &member.peer_urls, &Question::STATE, limit).await?.reply;
    (reply != Reply::NoRoom).then_some(reply == Reply::Enough)
}
