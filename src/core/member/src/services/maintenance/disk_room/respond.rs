//! Responds to the questions that other members put about room (`peers::report`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_types::MemberId;

use quorate_raft::transport::Transport;

use super::others::{Others, ask};
use super::{free_bytes, is_raised_by, reserve_bytes};
use crate::calls::readers::{ReadLength, Readers};
use crate::peers::report::{Question, Reply};
use crate::shared::Core;
use crate::status::health::Room;

/// This member's response. Volumes of one size fill up together, but not at the same moment. If the first member stepped
/// aside, it would soon be needed again, and have no room for a snapshot. So the others count only with twice the reserve.
async fn own(core: &Core, readers: &Readers) -> Reply {
    let Core { rt, config, status, .. } = core;
    let (rt, config) = (rt.clone(), Arc::clone(config));
    let is_close = move || free_bytes(&rt, &config).is_ok_and(|bytes| bytes < 2 * reserve_bytes(&config));
    let is_close = readers.run(ReadLength::Short, is_close).await.unwrap_or(true);
    match (is_close || status.health.findings().room != Room::Enough, status.leader()) {
        (true, _) => Reply::NoRoom,
        (false, Some(_)) => Reply::Enough,
        (false, None) => Reply::EnoughWithoutLeader,
    }
}

/// The reply to `question`. It is this member's room, unless it keeps its alarm, or the named voters are not needed.
pub async fn to(core: &Core, readers: &Readers, transport: &Transport, question: Question) -> Reply {
    let own_response = own(core, readers).await;
    let Core { rt, config, status, reader, own, .. } = core;
    let members = reader.view().members().to_vec();
    // A member without room or without a leader may have missed a change of the voters.
    let is_voter =
        |id: &MemberId| own_response == Reply::Enough && members.iter().any(|it| it.id == *id && !it.is_learner);
    let mut without = match question {
        Question::KeepsAlarm if status.is_needed_without_room.load(Ordering::Relaxed) && is_raised_by(reader, *own) => {
            return Reply::KeepsAlarm;
        }
        Question::State { without } if !without.is_empty() && without.iter().all(is_voter) => without,
        _ => return own_response,
    };
    // Whatever responds at a peer URL, it takes entries from this member only over a Raft connection.
    let is_unlinked = |id: &MemberId| id != own && transport.active_since(*id).is_none();
    without.extend(members.iter().map(|member| member.id).filter(is_unlinked));
    match ask(rt, &without, members, config.election_timeout() / 2).await {
        Others::Majority => Reply::Majority,
        // These voters are cut off from the leader, but not from this follower, which they could elect.
        Others::Leaderless if !status.is_leader() => Reply::Majority,
        Others::Leaderless | Others::TooFew => own_response,
    }
}
