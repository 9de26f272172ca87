//! Passes Raft's messages to the transport, and knows how long old log entries must be kept for the receivers of
//! snapshots.

use std::sync::Arc;
use std::time::Duration;

use prometheus::IntCounter;
use quorate_proto::raftpb;
use quorate_raft::transport::Transport;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, tunable};
use quorate_types::{LogIndex, MemberId};

use crate::data::raise;
use crate::peers::late_heartbeats::LateHeartbeats;
use crate::peers::peer_inbox::PeerReport;
use crate::peers::snapshot_sender::SnapshotSender;
use crate::shared::sim_report;
use crate::status::PublishedStatus;

/// After a snapshot was sent, the entries that its receiver needs next are kept for this long (etcd
/// `server/etcdserver/snapshot_merge.go`).
const KEEP_AFTER_SNAPSHOT: Duration = Duration::from_secs(30);

/// Where the raft loop puts its messages.
pub trait Outbox: Send {
    /// Sends messages.
    fn send(&mut self, messages: Vec<raftpb::Message>);

    /// Notes that a snapshot has arrived, or was lost.
    fn on_snapshot_sent(&mut self) {}

    /// Notes that the leader has changed, so that earlier heartbeats do not make the next one look late.
    fn on_new_leader(&mut self) {}

    /// For each other member, a counter that changes whenever something arrives from it.
    fn heard(&self) -> Vec<(MemberId, u64)> {
        Vec::new()
    }

    /// Since when exchanges with `peer` succeed.
    fn active_since(&self, _peer: MemberId) -> Option<MonoTime> {
        None
    }

    /// True while a snapshot is under way, and for a while after: its receiver will need the entries that follow it.
    fn needs_old_entries(&self) -> bool {
        false
    }
}

/// Sends Raft's messages through the transport.
pub struct PeerOutbox {
    rt: Rt,
    transport: Arc<Transport>,
    status: Arc<PublishedStatus>,
    snapshots: SnapshotSender,
    heartbeats: LateHeartbeats,
    /// Counts heartbeats that were sent too late.
    heartbeat_failures: IntCounter,
    snapshots_under_way: usize,
    keep_entries_until: MonoTime,
}

impl PeerOutbox {
    /// Makes the outbox. A leader's heartbeats are due every `heartbeat`.
    pub fn new(
        rt: Rt,
        transport: Arc<Transport>,
        status: Arc<PublishedStatus>,
        snapshots: SnapshotSender,
        heartbeat: Duration,
        heartbeat_failures: IntCounter,
    ) -> Self {
        Self {
            rt,
            transport,
            status,
            snapshots,
            heartbeats: LateHeartbeats::new(heartbeat),
            heartbeat_failures,
            snapshots_under_way: 0,
            keep_entries_until: MonoTime::from_nanos(0),
        }
    }

    /// Ends an append before an entry that raises the revision, unless the receiver is known to apply it. Raft sends the
    /// rest again.
    fn withhold_raise(&self, message: &mut raftpb::Message) {
        if message.r#type() == raftpb::MessageType::MsgApp
            && let Some(place) = message.entries.iter().position(raise::is_raise)
            && let reads @ (None | Some(false)) = self.transport.reads_raises(MemberId(message.to()))
        {
            if reads.is_some() {
                // The raft loop, which receives the report, owns this outbox.
                let _ = self.snapshots.reports.send(PeerReport::CannotApply(LogIndex(message.entries[place].index())));
            }
            message.entries.truncate(place);
        }
    }
}

impl Outbox for PeerOutbox {
    /// A snapshot goes through `snapshot_sender`, because its data has to be made first.
    fn send(&mut self, mut messages: Vec<raftpb::Message>) {
        for snapshot in messages.extract_if(.., |message| message.r#type() == raftpb::MessageType::MsgSnap) {
            self.snapshots_under_way += 1;
            self.snapshots.send(snapshot);
        }
        messages.iter_mut().for_each(|message| self.withhold_raise(message));
        messages.iter().for_each(sim_report::of_message);
        self.heartbeats.watch(&*self.rt, &messages, &self.heartbeat_failures);
        if !messages.is_empty() {
            self.status.appends.send(self.rt.mono_now(), &messages);
            self.transport.send(messages);
        }
    }

    fn on_snapshot_sent(&mut self) {
        self.snapshots_under_way -= 1;
        self.keep_entries_until =
            self.rt.mono_now() + tunable!("log-kept-time", KEEP_AFTER_SNAPSHOT, ms = 500..=30_000);
    }

    fn on_new_leader(&mut self) {
        self.heartbeats.forget();
    }

    fn heard(&self) -> Vec<(MemberId, u64)> {
        self.transport.heard()
    }

    fn active_since(&self, peer: MemberId) -> Option<MonoTime> {
        self.transport.active_since(peer)
    }

    fn needs_old_entries(&self) -> bool {
        self.snapshots_under_way > 0 || self.rt.mono_now() < self.keep_entries_until
    }
}
