//! The rules for a member with an empty volume.

use super::{Action, Archive, Disk, Facts, Peer, PeerResponse, Phase, Reason, Told};

/// The flags decide, as in etcd, but no empty cluster begins beside a backup.
pub fn has_no_auto_join(facts: &Facts<'_>) -> Option<Action> {
    // Then this member is only late.
    let has_served = |peer: &Peer| {
        matches!(peer.response, PeerResponse::Etcd) || peer.told().is_some_and(|told| told.runs() && told.lists_id)
    };
    Some(match (facts.archive, facts.peers) {
        _ if facts.asked.auto_join => return None,
        _ if !facts.asked.may_bootstrap => Action::JoinAsAdded,
        (Archive::Unknown, _) => Action::AskArchive,
        (Archive::Empty, _) => Action::BootstrapAsListed,
        (_, None) => Action::AskPeers,
        (_, Some(peers)) if peers.iter().any(has_served) => Action::BootstrapAsListed,
        (_, Some(_)) => Action::Stop(Reason::ArchiveHasData),
    })
}

pub fn has_not_asked(facts: &Facts<'_>) -> Option<Action> {
    facts.peers.is_none().then_some(Action::AskPeers)
}

pub fn has_nothing_to_force(facts: &Facts<'_>) -> Option<Action> {
    facts.asked.forces.then_some(Action::Stop(Reason::NothingToForce))
}

/// A peer has bootstrapped with this very volume, which has made no promise since.
pub fn was_counted_in_a_bootstrap(facts: &Facts<'_>) -> Option<Action> {
    facts.find(|told| told.knows_volume).filter(|_| facts.asked.may_bootstrap).map(|_| Action::Bootstrap)
}

/// "All volumes are empty, and the archive has data". An outdated `restore` counts as [`Archive::Owned`].
pub fn archive_has_data(facts: &Facts<'_>) -> Option<Action> {
    match facts.archive {
        _ if !are_all_empty(facts) => None,
        Archive::Unknown => Some(Action::AskArchive),
        Archive::Restorable => Some(Action::Restore),
        Archive::Owned => Some(Action::Wait(Reason::ArchiveHasData)),
        Archive::Empty => None,
    }
}

/// "Its directory disappears": the member may join again, but bootstraps no empty cluster.
pub fn directory_has_disappeared(facts: &Facts<'_>) -> Option<Action> {
    let has_vanished = matches!(facts.disk, Disk::Empty { has_vanished: true });
    (has_vanished && facts.find(Told::runs).is_none()).then_some(Action::Wait(Reason::Vanished))
}

/// "It is empty, and a cluster outside `--initial-cluster` calls it".
pub fn is_called_by_a_stranger(facts: &Facts<'_>) -> Option<Action> {
    let is_any_meant = facts.find(|told| told.runs() && told.is_meant).is_some();
    facts.find(Told::runs).filter(|_| !is_any_meant).map(|index| Action::Wait(Reason::Stranger(index)))
}

pub fn bootstrap_or_join(facts: &Facts<'_>) -> Action {
    if !are_all_empty(facts) {
        return facts.join(|told| told.is_meant).unwrap_or(Action::Wait(Reason::NoCluster));
    }
    assert!(facts.archive == Archive::Empty && matches!(facts.disk, Disk::Empty { has_vanished: false }), "{facts:?}");
    Action::Bootstrap
}

/// True if all listed volumes are empty and would bootstrap one cluster, and no other cluster is heard of.
fn are_all_empty(facts: &Facts<'_>) -> bool {
    let agrees = |peer: &Peer| match peer.response {
        PeerResponse::Member(_) => false,
        PeerResponse::Empty { would_bootstrap } => would_bootstrap || !peer.is_in_flags,
        PeerResponse::Silent | PeerResponse::Etcd => !peer.is_in_flags,
    };
    let is_uncalled = matches!(facts.phase, Phase::Starting { may_be_called: false, .. });
    facts.asked.may_bootstrap && is_uncalled && facts.peers().iter().all(agrees)
}
