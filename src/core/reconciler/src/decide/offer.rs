//! The rules for a cluster's response to a request to join. Another process may respond than the one that `decide` has seen.

/// A cluster's response, as it bears on the member that has asked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Offer {
    /// The member has files, which it would give up.
    pub has_files: bool,
    /// The member was removed, and neither its desired state nor a new `--auto-join-instance` calls it back.
    pub is_unwanted: bool,
    /// The cluster has a member at this process's address.
    pub lists_address: bool,
    /// The cluster has a member at an address in `--initial-cluster`.
    pub lists_flags: bool,
    /// See [`Told::contains`](super::Told::contains).
    pub contains: bool,
    /// See [`Told::is_related`](super::Told::is_related).
    pub is_related: bool,
    /// See [`Told::supersedes`](super::Told::supersedes).
    pub supersedes: bool,
}

/// Why a cluster may take the place of a member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    /// It contains that data, so the old files may be deleted if their space is needed.
    Proven,
    /// `continueFrom` has given that data up. The old files are kept.
    Ordered,
}

/// Why a member does not join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declined {
    /// It stays removed.
    Removed,
    /// The cluster is not the one in the flags.
    Stranger,
    /// The cluster is not proven to have this member's data.
    NotContained,
}

/// Judges the response to a trial, which has changed nothing in the cluster.
///
/// # Errors
/// The member must not ask for an ID.
pub fn on_offer(offer: Offer) -> Result<Successor, Declined> {
    assert!(offer.has_files || !offer.is_unwanted, "only files can show a removal");
    match offer {
        // A successor at its address would show that its volume has gone back.
        Offer { is_unwanted: true, lists_address: false, .. } => Err(Declined::Removed),
        // Files that do not open may be those of a clone, which name the peers of their original.
        Offer { has_files: true, lists_address: false, lists_flags: false, .. } => Err(Declined::Stranger),
        _ => on_grant(offer).ok_or(Declined::NotContained),
    }
}

/// Judges the response that has the new ID. `None` if the member must keep its files.
pub fn on_grant(offer: Offer) -> Option<Successor> {
    let ordered = (offer.supersedes && offer.is_related).then_some(Successor::Ordered);
    offer.contains.then_some(Successor::Proven).or(ordered)
}
