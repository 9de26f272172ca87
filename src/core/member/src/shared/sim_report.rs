//! Reports a member's internal state to the simulator, which checks it (see [`quorate_runtime::witness`]). There are
//! two kinds of reports:
//!
//! - Promises to other members, as their messages are sent: the member has voted, or has durably written entries. It
//!   must still know them after a crash.
//! - The state after an entry. All members must have the same state after the same entry.

use std::fmt::Debug;

use prost::Message as _;
use quorate_proto::etcdserverpb::{InternalRaftRequest, Request};
use quorate_proto::raftpb;
use quorate_runtime::{mark, witness};
use quorate_store::{Command, Compacted, Replicated};
use quorate_types::{LogIndex, MemberId};

/// Reports the vote or the confirmation of entries in `message`, which this member sends.
pub fn of_message(message: &raftpb::Message) {
    use raftpb::MessageType;
    let (own, term) = (message.from(), message.term());
    match message.r#type() {
        MessageType::MsgVote => witness::votes(own, term, own),
        MessageType::MsgVoteResp if !message.reject() => {
            mark!("vote_given");
            witness::votes(own, term, message.to());
        }
        MessageType::MsgAppResp if !message.reject() => witness::confirms(own, term, message.index()),
        _ => {}
    }
}

/// All members report their state after each entry whose index is a multiple of this.
const STATE_TOLD_EVERY: u64 = 8;

/// Reports the member's state after the entry at `index`: everything that members agree on, except rows. Outside of a
/// simulation `state` is not called.
pub fn of_state(own: MemberId, index: LogIndex, state: impl FnOnce() -> Replicated) {
    let Some(state) = witness::note(state) else { return };
    let Replicated {
        revision,
        compact_revision,
        key_count,
        conf_state,
        members,
        removed,
        cluster_version,
        downgrade_target,
        alarms,
        auth,
        leases,
        v2,
    } = state;
    let tell = |part, state: &dyn Debug| witness::holds(own.0, index.0, part, &state);
    tell("revision, compact revision and number of keys after entry", &(revision.0, compact_revision.0, key_count));
    tell("Raft's configuration after entry", &conf_state);
    tell("members after entry", &members);
    tell("removed members after entry", &removed);
    tell("cluster version, and the one to go down to, after entry", &(cluster_version, downgrade_target));
    tell("alarms after entry", &alarms);
    tell("users and roles after entry", &auth);
    tell("leases and their keys after entry", &leases);
    if v2.is_readable() {
        tell("v2 keys after entry", &v2.digest());
    }
}

/// Reports the hash that a compaction has computed, if it has one.
pub fn of_compaction(own: MemberId, compacted: &Compacted) {
    if let Some(hash) = compacted.hash {
        witness::holds(own.0, compacted.revision.0.unsigned_abs(), "hash of the compaction at revision", &hash);
    }
}

/// Reports a request about v2 keys that is about to be applied. `v2_index` is the index of the v2 store before it.
pub fn of_v2(own: MemberId, index: LogIndex, v2_index: u64, request: &Request) {
    witness::applies_v2(own.0, index.0, v2_index, &request.encode_to_vec());
}

/// True if all members report their state after this entry: after every eighth entry, and after each entry that is not
/// a put, a delete, a transaction or a v2 request.
pub fn is_told(index: LogIndex, command: &Command) -> bool {
    let is_about_keys = |request: &InternalRaftRequest| {
        request.put.is_some() || request.txn.is_some() || request.delete_range.is_some()
    };
    let is_about_keys = match command {
        Command::Request(request) => is_about_keys(request),
        Command::V2(_) => true,
        _ => false,
    };
    index.0.is_multiple_of(STATE_TOLD_EVERY) || !is_about_keys
}
