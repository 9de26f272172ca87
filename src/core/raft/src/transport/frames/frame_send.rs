//! Sends frames to peers through the [`Carrier`](crate::transport::frames::Carrier), and notices when a peer stops sending frames.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_proto::raftpb;
use quorate_types::MemberId;

use crate::transport::frames::CarriedFrame;
use crate::transport::peer::Peer;
use crate::transport::settings::LINK_HEARTBEAT_INTERVAL;

/// Sends an empty frame to `peer` at regular times, and counts the peer as lost if no frames come from it. Runs until
/// it is dropped.
pub(in crate::transport) async fn keep_in_touch(peer: Arc<Peer>) {
    loop {
        send(&peer, Vec::new());
        peer.rt().sleep(LINK_HEARTBEAT_INTERVAL).await;
        let silent_ns = peer.rt().mono_now().as_nanos().saturating_sub(peer.heard_at_ns.load(Ordering::Relaxed));
        let limit = peer.local().read_limit();
        if u128::from(silent_ns) > limit.as_nanos() {
            peer.deactivate("frames", "read", format_args!("nothing came for {limit:?}"));
        }
    }
}

/// Gives `messages` to the carrier, as one frame for each peer. Returns the peers that have no usable URL.
pub(in crate::transport) fn send_each<'a>(
    mut messages: Vec<raftpb::Message>,
    peer: impl Fn(MemberId) -> &'a Peer,
) -> Vec<MemberId> {
    let mut lost = Vec::new();
    // Sorted by receiver, the highest first, so that the loop can split the messages of one peer off the end. The sort
    // is stable, so each peer's messages stay in order.
    messages.sort_by_key(|message| Reverse(message.to()));
    while let Some(to) = messages.last().map(raftpb::Message::to) {
        let frame = match messages.partition_point(|message| message.to() > to) {
            0 => std::mem::take(&mut messages),
            first => messages.split_off(first),
        };
        let to = MemberId(to);
        if !send(peer(to), frame) {
            lost.push(to);
        }
    }
    lost
}

/// Gives one frame to the carrier. False if the peer has no usable URL.
fn send(peer: &Peer, messages: Vec<raftpb::Message>) -> bool {
    let local = peer.local();
    let Some(carrier) = &local.carrier else { return false };
    match peer.urls.pick() {
        Ok(url) => {
            let frame = CarriedFrame {
                cluster_id: local.config.cluster_id,
                from: local.config.id,
                from_urls: Arc::clone(&local.own_urls),
                to: peer.id(),
                messages,
            };
            carrier.carry(&url, frame);
            true
        }
        Err(reason) => {
            peer.deactivate("frames", "dial", reason);
            peer.count_send_failure()
        }
    }
}
