//! Passes the peers' messages and the transport's reports to Raft. These functions are a part of the raft loop.

use std::sync::atomic::Ordering;

use quorate_proto::raftpb;
use quorate_runtime::{invariant_in_tests, mark};
use quorate_types::MemberId;

use super::RaftLoop;
use crate::peers::incoming;
use crate::peers::peer_inbox::PeerReport;
use crate::status::promises;

impl RaftLoop {
    pub(super) fn on_peer_messages(&mut self, messages: &mut Vec<raftpb::Message>) {
        if self.context.status.joins_by_snapshot.load(Ordering::Acquire) || self.node.has_own_changes() {
            // Raft sends the first entries in response to such a message.
            self.node.release_beginning();
        }
        let now = self.context.rt.mono_now();
        self.heard.messages(now, &self.raft_status, messages);
        promises::note(&mut self.promises, messages);
        self.elections.messages(now, &self.raft_status, messages);
        for message in messages.drain(..) {
            if message.r#type() == raftpb::MessageType::MsgSnap {
                self.on_snapshot(message);
                continue;
            }
            if self.stops_at(&message) {
                return;
            }
            if message.r#type() == raftpb::MessageType::MsgProp {
                self.on_forwarded(message);
            } else if message.r#type() == raftpb::MessageType::MsgApp && self.queues.is_any_full() {
                mark!("append_dropped_for_a_full_queue");
            } else {
                self.step(message);
            }
        }
        self.slow_disk.look(now, &self.node);
    }

    pub(super) fn step(&mut self, message: raftpb::Message) {
        let from = MemberId(message.from());
        if matches!(message.r#type(), raftpb::MessageType::MsgPreVote | raftpb::MessageType::MsgVote) {
            self.context.status.was_asked_to_vote.store(true, Ordering::Relaxed);
        }
        if let Err(error) = self.node.step(message) {
            tracing::warn!(from = %from, error = %error, "dropped a peer's message");
        }
    }

    pub(super) fn on_peer_report(&mut self, report: PeerReport) {
        match report {
            PeerReport::Unreachable(peer) => self.node.on_unreachable(peer),
            PeerReport::Gone(peer) => {
                self.heard.on_gone(self.context.rt.mono_now(), peer);
                self.elections.on_gone(peer);
                self.node.on_gone(peer);
            }
            PeerReport::SnapshotSent { peer, arrived } => {
                self.node.on_snapshot_sent(peer, arrived);
                self.outbox.on_snapshot_sent();
            }
            PeerReport::CannotApply(index) => self.node.replace_by_snapshot(index),
            PeerReport::Removed { by } => self.on_removed(by),
        }
    }

    /// Hands a snapshot to Raft, once its database is built. Raft may refuse it because the log has reached beyond it.
    pub(super) fn on_snapshot(&mut self, message: raftpb::Message) {
        if self.node.awaits_change() {
            invariant_in_tests!(self.held_snapshot.is_none(), "one snapshot is received at a time");
            self.held_snapshot = Some(Box::new(message));
            return;
        }
        let index = incoming::index_of(&message);
        let stepped = self.node.step(message);
        while let Some(work) = self.node.take_work() {
            self.take(work);
        }
        if self.log.next.install.as_ref().is_none_or(|metadata| metadata.index() != index.0) {
            tracing::info!(index = index.0, refused = ?stepped.err(), "a snapshot is not needed any more");
            self.context.snapshot_slot.end();
        }
    }
}
