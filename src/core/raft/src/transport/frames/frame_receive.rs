//! Handles frames that a [`Carrier`](crate::transport::Carrier) has delivered, and the carrier's reports that a frame from this
//! member was refused or lost.
//!
//! Only the simulator has a carrier, so only its network calls these methods.

use std::sync::atomic::Ordering;

use quorate_runtime::bug;
use quorate_types::MemberId;

use crate::transport::Transport;
use crate::transport::frames::{CarriedFrame, Refusal};

impl Transport {
    /// Handles a frame that has arrived. The checks are those of a stream: the sender must be in the same cluster and
    /// not removed from it, and the frame must be for this member.
    ///
    /// # Errors
    /// The frame was refused. The carrier should report that to the sender, which then calls [`Transport::on_refused`].
    pub fn receive(&self, frame: CarriedFrame) -> Result<(), Refusal> {
        let local = &self.local;
        if self.is_stopped() {
            return Err(Refusal::Stopped);
        }
        if frame.cluster_id != local.config.cluster_id {
            return Err(Refusal::OtherCluster);
        }
        if local.inbox.is_removed(frame.from) {
            return Err(Refusal::Removed);
        }
        if frame.to != local.config.id {
            return Err(Refusal::NotForUs);
        }
        // A member that starts without a log knows no other member, but still has to respond. So it remembers the URLs
        // of an unknown sender.
        let peer = self.peer(frame.from).or_else(|| {
            self.add_remote(frame.from, frame.from_urls.to_vec());
            self.peer(frame.from)
        });
        if let Some(peer) = &peer {
            peer.heard_at_ns.store(local.rt.mono_now().as_nanos(), Ordering::Relaxed);
            peer.activate();
        }
        for message in frame.messages {
            if let Err(reason) = local.deliver(message) {
                tracing::warn!(peer = %frame.from, reason, "messages from the peer are dropped");
                peer.as_ref().inspect(|peer| peer.count_receive_failure());
            }
        }
        Ok(())
    }

    /// Reports that the peer `by` has refused a frame of this member.
    pub fn on_refused(&self, by: MemberId, refusal: Refusal) {
        if refusal == Refusal::Removed || refusal == Refusal::NotForUs && bug!("any-refusal-is-a-removal") {
            self.local.inbox.removed(by);
        }
        if let Some(peer) = self.peer(by) {
            peer.deactivate("frames", "write", refusal);
            peer.report_unreachable();
        }
    }

    /// Reports that the process of `peer` has ended, which a reader of its streams would notice.
    pub fn on_gone(&self, peer: MemberId) {
        self.local.inbox.gone(peer);
    }

    /// Reports that a frame to `to` was lost.
    pub fn on_lost(&self, to: MemberId) {
        if let Some(peer) = self.peer(to) {
            peer.deactivate("frames", "write", "the connection to the peer is broken");
            peer.count_send_failure();
            peer.report_unreachable();
        }
    }
}
