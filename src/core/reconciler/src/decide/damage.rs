//! The rules for a running member that has found a fault in its files.

use quorate_member::inner::Finding;

/// What a running member with a damaged database knows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Damage {
    /// The settings allow a repair, the member has its credential, and it [has company](has_company).
    pub is_repairable: bool,
    /// It has had all its repairs for today.
    pub is_spent: bool,
    /// A read has met the damage.
    pub has_failed_read: bool,
    /// A majority of the others has confirmed a state. That also shows that the quorum can spare this member.
    pub is_confirmed: bool,
}

/// What a running member with a damaged database does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Serve what it can, and vote.
    Serve,
    /// Ask the peers for a confirmation, and decide again.
    AskPeers,
    /// Transfer leadership, and start again for a repair.
    Leave,
    /// Stop at once.
    Stop,
}

/// A damaged member keeps its vote until a majority can repair it. If it cannot be repaired, it stops when a read fails.
pub fn on_damage(damage: Damage) -> Remedy {
    match damage {
        Damage { is_confirmed: true, is_spent: false, .. } => Remedy::Leave,
        Damage { is_confirmed: true, .. } | Damage { is_repairable: false, has_failed_read: true, .. } => Remedy::Stop,
        Damage { is_repairable: true, .. } if !damage.is_spent || damage.has_failed_read => Remedy::AskPeers,
        Damage { .. } => Remedy::Serve,
    }
}

/// True if the other voters could be a majority.
pub fn has_company(voters: usize, is_voter: bool) -> bool {
    !is_voter || can_be_spared(voters, voters - 1)
}

/// True if the other voters that are `staying` are a quorum.
pub fn can_be_spared(voters: usize, staying: usize) -> bool {
    staying > voters / 2
}

/// True if the next start could cure `finding`. A member that `is_replaying` its log may know only the first of its voters.
pub fn is_left_to_next_start(finding: Finding, has_company: bool, is_replaying: bool) -> bool {
    has_company || finding == Finding::Removal || (finding == Finding::LostLog && is_replaying)
}
