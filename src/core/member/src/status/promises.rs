//! What peers have promised to this process. A peer that starts compares that with its log, and so notices a volume that
//! was rolled back before it votes again.

use std::collections::BTreeMap;

use quorate_proto::raftpb::{Message, MessageType};

/// For each member the newest term that its disk has had, and the last entry that it has confirmed in that term.
pub type Promises = BTreeMap<u64, (u64, u64)>;

/// Notes what `messages` prove about the disks of their senders.
pub fn note(promises: &mut Promises, messages: &[Message]) {
    for message in messages {
        let confirmed = match message.r#type() {
            MessageType::MsgAppResp if !message.reject() => message.index(),
            // A leader's messages prove nothing: they leave before its own disk has their entries, or even their term.
            MessageType::MsgHeartbeatResp | MessageType::MsgVote | MessageType::MsgVoteResp => 0,
            _ => continue,
        };
        let promised = promises.entry(message.from()).or_default();
        *promised = (*promised).max((message.term(), confirmed));
    }
}
