//! Gathers the facts for `decide`: `disk` from the member's files, `peers` and `hashes` from the other processes.
//!
//! A function without an `Rt` is pure, and `tests/model` runs it on what the members of its world can see.

pub mod disk;
pub mod hashes;
pub mod peers;

use quorate_member::inner::{BootstrapPlan, Finding};
use quorate_member::{ClusterState, DesiredState, MemberConfig};
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;
use quorate_types::lineage::Lineage;

use crate::decide::{Asked, Cluster, Disk, Files, Reason, Resident, Seat, Survivor};
use crate::record::Record;
use crate::restore;
use crate::wire::{Intent, Running, Standing, Waits};

/// What a member knows of itself.
#[derive(Clone, Copy)]
pub struct Own<'a> {
    pub config: &'a MemberConfig,
    pub desired: Option<&'a DesiredState>,
    pub record: &'a Record,
    /// The ID in its files, or else the one that its flags give; 0 if neither is known.
    pub id: u64,
    pub lineage: &'a Lineage,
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

    pub fn asked(&self) -> Asked {
        asked(self.config, self.desired, self.record)
    }

    /// The facts about a volume with these `files`. `is_open` is false if the membership in them is unknown.
    pub fn disk(&self, files: Option<Files>, is_open: bool, at_own_address: Resident) -> Disk {
        let Some(files) = files else { return Disk::Empty { has_vanished: self.record.has_vanished } };
        let (voters, seat) = (voters(self.members), seat_of(self.listing()));
        let cluster = Cluster { voters, seat, is_listed_elsewhere: self.is_listed_elsewhere(), at_own_address };
        let has_yielded = !self.record.yielded_to.is_empty();
        Disk::Member(Files { cluster: is_open.then_some(cluster), has_yielded, ..files })
    }

    fn is_listed_elsewhere(&self) -> bool {
        let is_elsewhere = self.listing().is_some_and(|own| !self.advertises(&own.peer_urls));
        is_elsewhere && self.members.len() > 1 && !self.config.has_free_peer_port
    }

    /// True if a starting member must find out who is at the address at which its files list it.
    pub fn may_be_a_clone(&self) -> bool {
        self.asked().forces || self.is_listed_elsewhere()
    }

    /// True if a running member asks its peers although it has a leader and has refused no caller. `has_forced` is true if
    /// this process has forced a new cluster.
    pub fn keeps_asking(&self, has_forced: bool) -> bool {
        let asked = self.asked();
        // The members that a forced start has left behind may not call before they have written.
        let may_have_company = has_forced || !self.record.continued.forced.is_empty() || asked.has_desired;
        let is_absent = |urls: &[String]| self.members.iter().all(|member| !overlap(&member.peer_urls, urls));
        let has_absent_peers = self.config.initial_cluster.iter().any(|(_, urls)| is_absent(urls));
        asked.forces || asked.survivor.is_some() || (may_have_company && has_absent_peers)
    }

    /// True if this start makes a used `--force-new-cluster` count again.
    pub fn renews_flag(&self) -> bool {
        // Members that were added and have never served hold nothing, so the flag may take their addition back.
        let mut others = self.members.iter().filter(|member| member.id.0 != self.id).peekable();
        let costs_nothing = others.peek().is_some() && others.all(|member| member.client_urls.is_empty());
        self.record.has_used_flag && (!self.config.force_new_cluster || costs_nothing)
    }

    /// The cluster that a member with these `files` would bootstrap.
    pub fn would_bootstrap(&self, files: Option<Files>) -> Option<u64> {
        let may_begin = !self.record.has_vanished || self.desired.is_some_and(|state| state.restore.is_some());
        let would = files.is_none() && self.asked().may_bootstrap && may_begin;
        let plan = would.then(|| BootstrapPlan::of(self.config))?.ok()?;
        // A member that is to restore does not count for one with an outdated desired state, which would begin empty.
        Some(plan.cluster_id.0 ^ u64::from(self.desired.is_some_and(restore::names_a_backup)))
    }

    /// What a starting member tells its peers. `process` is a random number, by which it recognises its own response.
    pub fn response(&self, files: Option<Files>, waits_for: Option<Reason>, process: u64) -> Standing {
        let waits = files.map(|files| Waits {
            process,
            would_vote: files.fault.is_none() && waits_for.is_none_or(Reason::would_vote),
            forces: self.asked().forces,
            with: Running {
                intent: Intent { continued: self.record.continued.clone(), ..Intent::default() },
                ..Running::of(self.config, self.id, self.lineage, self.members)
            },
        });
        let volume = self.record.volume.unwrap_or_default();
        Standing::Joining { volume, bootstraps: self.would_bootstrap(files), waits: waits.map(Box::new) }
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
