//! Settings of the transport, and constants that several of its files use.

use std::path::PathBuf;
use std::time::Duration;

use quorate_types::{ClusterId, MemberId};

use super::codec;

/// The smallest value of each of the [`PeerLimits`], which is etcd's fixed value
/// (`server/etcdserver/api/rafthttp/peer.go`).
pub const PEER_LIMIT_MIN: Duration = Duration::from_secs(5);
/// Time between two link heartbeats, which show a peer that an idle stream is alive. It does not depend on this
/// member's own timeouts, because a peer's read timeout may be shorter.
pub const LINK_HEARTBEAT_INTERVAL: Duration = PEER_LIMIT_MIN.checked_div(3).expect("three is not zero");

pub(super) const PATH_POST: &str = "/raft";
pub(super) const PATH_SNAPSHOT: &str = "/raft/snapshot";
/// A program that cannot read a packed snapshot does not know this path. So it never takes one for an empty database.
pub(super) const PATH_PACKED_SNAPSHOT: &str = "/raft/packed-snapshot";
pub(super) const PATH_STREAM: &str = "/raft/stream";
pub(super) const PATH_PROBING: &str = "/raft/probing";

/// The settings of a transport.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// This member's id.
    pub id: MemberId,
    /// The id of this member's cluster.
    pub cluster_id: ClusterId,
    /// The peer URLs that this member advertises. A peer that does not know this member yet sends its responses to
    /// these URLs.
    pub peer_urls: Vec<String>,
    /// The etcd release that this member claims to be, for example `3.7.1`.
    pub server_version: &'static str,
    /// The election timeout. The timeout of a dial is one second longer than this.
    pub election_timeout: Duration,
    /// The directory for received databases.
    pub snapshot_dir: PathBuf,
    /// Limits on the memory and the time that a peer may cost.
    pub limits: TransportLimits,
}

/// The default limit on the bytes that wait for one peer.
pub(crate) const QUEUED_BYTES_DEFAULT: u64 = 64 << 20;

/// The timeouts of reads from a peer and of writes to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerLimits {
    /// The longest silence of a stream, and the longest wait for a response.
    pub read: Duration,
    /// The longest wait of a write to a peer that does not read.
    pub write: Duration,
}

impl Default for PeerLimits {
    fn default() -> Self {
        Self { read: PEER_LIMIT_MIN, write: PEER_LIMIT_MIN }
    }
}

/// Limits on the memory and the time that a peer may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransportLimits {
    /// Limits on the messages that this member reads from peers.
    pub codec: codec::Limits,
    /// Bytes of messages that may wait for one peer.
    pub queued_bytes_max: usize,
    /// Limits on waiting times.
    pub wait: PeerLimits,
}

impl Default for TransportLimits {
    fn default() -> Self {
        Self {
            codec: codec::Limits::default(),
            queued_bytes_max: QUEUED_BYTES_DEFAULT as usize,
            wait: PeerLimits::default(),
        }
    }
}
