//! Another way to carry messages between members: as values, without streams. The simulator uses it to save time.
//!
//! A transport that has a [`Carrier`] opens no streams and posts no messages. It packs the messages of a batch into one
//! [`CarriedFrame`] for each peer, and gives the frames to the carrier (`frame_send`). The carrier delivers each one
//! with [`Transport::receive`](super::Transport::receive) (`frame_receive`). If the receiver refuses the frame, the
//! carrier reports it to the sender with [`Transport::on_refused`](super::Transport::on_refused).
//!
//! A frame may be lost, like any message. A carrier that notices the loss calls
//! [`Transport::on_lost`](super::Transport::on_lost). A member that has nothing to send sends an empty frame now and
//! then, as on a stream. A peer from which nothing has come for [`PeerLimits::read`](super::PeerLimits::read) counts as
//! lost.
//!
//! Snapshots, probes and all other requests still use real connections.

pub(super) mod frame_receive;
pub(super) mod frame_send;

use std::sync::Arc;

use quorate_proto::raftpb;
use quorate_types::{ClusterId, MemberId};

use super::url::PeerUrl;

/// Messages from one member to another that are handed over together.
#[derive(Clone, Debug, PartialEq)]
pub struct CarriedFrame {
    /// The cluster of the sender.
    pub cluster_id: ClusterId,
    /// The sender.
    pub from: MemberId,
    /// The peer URLs of the sender, for a receiver that does not know it.
    pub from_urls: Arc<[String]>,
    /// The receiver.
    pub to: MemberId,
    /// The messages in order. An empty frame only shows that the sender is alive.
    pub messages: Vec<raftpb::Message>,
}

/// Why a member has refused a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The sender is in another cluster.
    #[error("cluster ID mismatch")]
    OtherCluster,
    /// The sender was removed from the cluster.
    #[error("the sender was removed from the cluster")]
    Removed,
    /// The frame is for another member.
    #[error("it is for another member")]
    NotForUs,
    /// The receiver is stopping.
    #[error("the member stops")]
    Stopped,
}

/// Delivers frames to other members. The transport calls it on a reactor while its list of peers is locked, so the call
/// must neither block nor call the transport.
pub trait Carrier: Send + Sync + 'static {
    /// Delivers `frame` to the member that advertises `url`. Frames to one member arrive in order, or are lost.
    fn carry(&self, url: &PeerUrl, frame: CarriedFrame);
}
