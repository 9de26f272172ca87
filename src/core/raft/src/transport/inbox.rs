//! The interface through which the transport reports to the member: received messages and snapshots, lost messages, and
//! unreachable peers.
//!
//! `quorate-member` implements it (`peer_inbox`).

use std::path::PathBuf;
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_runtime::BoxFuture;
use quorate_types::MemberId;
use quorate_types::lineage::Lineage;

/// Raft's queue is full. The message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Raft's queue is full")]
pub struct Full;

/// A snapshot that was received with its database.
#[derive(Clone, Debug, PartialEq)]
pub struct ReceivedSnapshot {
    /// The `MsgSnap`, which has a snapshot with metadata.
    pub message: raftpb::Message,
    /// The database: a bbolt file, synced. The receiver owns it and must remove it.
    pub file: PathBuf,
    /// The length of the file.
    pub size_bytes: u64,
    /// The time that it took to write the file.
    pub saved: SavedIn,
}

/// The time that it took to write a file that came from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedIn {
    /// From the first byte to the end of the last sync.
    pub total: Duration,
    /// The last sync alone.
    pub sync: Duration,
}

/// The direction of a snapshot's transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotWay {
    /// From this member to a peer.
    Sent,
    /// From a peer to this member.
    Received,
}

/// Receives the transport's reports to the member. The transport calls these methods on reactors and holds no lock
/// meanwhile. They must not block.
pub trait Inbox: Send + Sync + 'static {
    /// Delivers a message for Raft. Only the sender's cluster was checked; the message may come from any member.
    fn deliver(&self, message: raftpb::Message) -> Result<(), Full>;

    /// Completes when the member can take in a snapshot. The transport calls this before it reads the database, which
    /// can be large. An error goes to the sender, which then checks again what this member needs.
    fn ready_for_snapshot(&self) -> BoxFuture<'static, Result<(), String>>;

    /// True if the member has keys of the v2 API. It then takes no snapshot that may lack them.
    fn has_v2_keys(&self) -> bool {
        false
    }

    /// Delivers a snapshot. `Ok` means that Raft has the message. An error goes to the sender, which tries again later.
    fn deliver_snapshot(&self, received: ReceivedSnapshot) -> BoxFuture<'static, Result<(), String>>;

    /// False if `id` is a member, or if this member has not applied enough of its log to tell.
    fn is_stranger(&self, _id: MemberId) -> bool {
        true
    }

    /// This member's lineage, which each request to a peer carries.
    fn lineage(&self) -> Lineage {
        Lineage::default()
    }

    /// Reports the lineage of a peer that was accepted.
    fn peer_lineage(&self, _lineage: Lineage) {}

    /// Reports that a process with these peer URLs, separated by commas, was refused for its lineage.
    fn other_lineage(&self, _urls: &str) {}

    /// Reports that a message to `peer` was lost, or may have been.
    fn unreachable(&self, peer: MemberId);

    /// Reports that the process of `peer` has ended: a stream from it is closed, and its port refuses connections.
    fn gone(&self, _peer: MemberId) {}

    /// Reports the end of a transfer that [`Transport::send_snapshot`](super::Transport::send_snapshot) has begun.
    /// Called exactly once for each transfer, however it ends.
    fn snapshot_sent(&self, peer: MemberId, ok: bool);

    /// Reports that a transfer with `peer` has begun, for metrics.
    fn transfer_begins(&self, way: SnapshotWay, peer: MemberId);

    /// Reports that a transfer has ended after the time `took`, for metrics. `arrived` tells whether it succeeded.
    fn transfer_ends(&self, way: SnapshotWay, peer: MemberId, arrived: bool, took: Duration);

    /// Reports that the peer `by` says that this member was removed from the cluster. May be called many times.
    fn removed(&self, by: MemberId);

    /// Reports the smoothed round-trip time to `peer`. Called periodically once the peer has responded to a probe.
    fn probed(&self, peer: MemberId, smoothed: Duration);

    /// True if the member `id` was removed from the cluster for good.
    fn is_removed(&self, id: MemberId) -> bool;
}
