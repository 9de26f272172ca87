//! When a platform may count on this member, and when it may take it away.

use std::time::Duration;

use quorate_member::inner::ask;
use quorate_runtime::clock;

use crate::parts::Parts;
use crate::wire::{self, Presence, Running};

/// The time that a peer has to respond.
pub(super) const RESPONSE_LIMIT: Duration = Duration::from_secs(2);
/// A member that is to stop serves for at least this time. Load balancers drop it meanwhile, and each peer that has not seen
/// its notice has decided.
const NOTICE: Duration = Duration::from_secs(3);
/// And for at most this time. A kubelet needs up to 90 s to bring a shorter list of members to the others.
const STAYS_MAX: Duration = Duration::from_secs(150);

/// The other members that respond.
pub async fn running_peers(parts: &Parts) -> Vec<Running> {
    let core = &parts.core;
    let urls = Vec::from_iter(ask::peers_of(&core.reader.view(), core.own).into_iter().flat_map(|peer| peer.urls));
    let mut peers =
        Vec::from_iter(wire::running(&core.rt, &urls, RESPONSE_LIMIT).await.into_iter().map(|(_, peer)| peer));
    peers.dedup_by(|one, other| one.id != 0 && one.id == other.id);
    peers
}

/// The reason for which `/readyz` fails.
pub fn unavailable(parts: &Parts) -> Option<&'static str> {
    parts.core.config.desired.as_ref()?;
    if !*parts.ready.borrow() {
        return Some("this member has not joined a cluster with the desired authentication yet");
    }
    if parts.intent.borrow().presence != Presence::Stays {
        return Some("this member is stopping");
    }
    // A peer may still have this member's old address from DNS. If it moved now too, neither could call the other.
    if parts
        .transport
        .status()
        .values()
        .all(|peer| peer.reads_messages || !peer.is_member || peer.active_since.is_none())
    {
        parts.was_reached.get_or_init(|| ());
    }
    parts.was_reached.get().is_none().then_some("a peer does not reach this member yet")
}

/// Waits until this member's stop costs no quorum that the others could keep.
pub async fn until_spared(parts: &Parts) {
    let core = &parts.core;
    if core.config.desired.is_none() {
        return;
    }
    parts.intent.send_modify(|intent| intent.presence = Presence::Waits);
    core.rt.sleep(NOTICE).await;
    let waiting = async {
        let mut is_told = false;
        loop {
            let voters = core.reader.view().conf_state().voters.clone();
            let peers = running_peers(parts).await;
            if !is_needed(core.own.0, &voters, &peers) {
                return;
            }
            if !std::mem::replace(&mut is_told, true) {
                tracing::warn!(limit = ?STAYS_MAX, "the quorum needs this member; it stops when it is removed, or another one is back");
            }
            core.rt.sleep(Duration::from_secs(1)).await;
        }
    };
    let _ = clock::timeout(&*core.rt, STAYS_MAX, waiting).await;
    parts.intent.send_modify(|intent| intent.presence = Presence::Goes);
}

/// Of the members that wait, the one with the highest id goes first. Nobody is needed if all stop, or have no quorum anyway.
fn is_needed(own: u64, voters: &[u64], peers: &[Running]) -> bool {
    let peers = peers.iter().filter(|peer| voters.contains(&peer.id) && peer.intent.presence != Presence::Goes);
    let stays = |peer: &Running| peer.intent.presence == Presence::Stays;
    let (half, outlasting) = (voters.len() / 2, peers.clone().filter(|peer| stays(peer) || peer.id < own).count());
    voters.contains(&own) && peers.clone().any(stays) && peers.count() >= half && outlasting <= half
}
