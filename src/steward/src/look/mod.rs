//! Gathers the facts for `decide`: `disk` from the member's files, `peers` and `hashes` from the other processes.

pub mod disk;
pub mod hashes;
pub mod peers;

use quorate_member::inner::Finding;
use quorate_member::{ClusterState, DesiredState, MemberConfig};
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;
use quorate_types::history::History;

use crate::decide::{Asked, Cluster, Resident, Seat, Survivor};
use crate::record::Record;

/// What a member knows of itself.
#[derive(Clone, Copy)]
pub struct Own<'a> {
    pub config: &'a MemberConfig,
    pub desired: Option<&'a DesiredState>,
    pub record: &'a Record,
    /// The ID in its files, or else the one that its flags give; 0 if neither is known.
    pub id: u64,
    pub history: &'a History,
    /// Empty if its database was not opened.
    pub members: &'a [StoredMember],
    pub removed: &'a [MemberId],
}

/// What the operator asks of a member with this `record`.
pub fn asked(config: &MemberConfig, desired: Option<&DesiredState>, record: &Record) -> Asked {
    let wish = desired.and_then(|state| state.continue_from.as_ref());
    let wish = wish.filter(|wish| !record.continued.has_used(&wish.token));
    Asked {
        auto_join: config.auto_join,
        auto_repair: config.allows(Finding::Damage),
        may_bootstrap: config.initial_cluster_state == ClusterState::New,
        has_desired: config.desired.is_some(),
        forces: config.force_new_cluster && !record.has_used_flag,
        survivor: wish.map(|wish| if wish.member == config.name { Survivor::This } else { Survivor::Other }),
    }
}

fn seat_of(member: Option<&StoredMember>) -> Seat {
    member.map_or(Seat::Outside, |member| if member.is_learner { Seat::Learner } else { Seat::Voter })
}

impl Own<'_> {
    /// This member in its own membership.
    pub fn listing(&self) -> Option<&StoredMember> {
        self.members.iter().find(|member| member.id.0 == self.id)
    }

    pub fn cluster(&self, at_own_address: Resident) -> Cluster {
        let is_elsewhere = self.listing().is_some_and(|own| !self.advertises(&own.peer_urls));
        Cluster {
            voters: voters(self.members),
            seat: seat_of(self.listing()),
            is_listed_elsewhere: is_elsewhere && self.members.len() > 1 && !self.config.has_free_peer_port,
            at_own_address,
        }
    }

    fn advertises(&self, urls: &[String]) -> bool {
        overlap(urls, &self.config.advertise_peer_urls)
    }
}

fn voters(members: &[StoredMember]) -> usize {
    members.iter().filter(|member| !member.is_learner).count()
}

pub fn overlap(urls: &[String], others: &[String]) -> bool {
    urls.iter().any(|url| others.contains(url))
}
