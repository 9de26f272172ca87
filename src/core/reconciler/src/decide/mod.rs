//! The decisions about a member's data: is this my cluster, and may I serve?
//!
//! All functions here read nothing but their arguments. [`decide`] is asked at the start, while the member waits, and while it
//! serves, so no verdict needs to be stored. `tests/model` checks it in every state of a small world. Its rules are the rows of
//! the table in docs/data-safety.md. [`directory`] comes before it, [`on_offer`] during a join, and [`on_damage`] after damage.

mod damage;
mod directory;
mod facts;
mod offer;
mod with_data;
mod without_data;

pub use damage::{Damage, Remedy, can_be_spared, has_company, is_left_to_next_start, on_damage};
pub use directory::{Content, Unusable, directory};
pub use facts::{
    Activity, Archive, Asked, Cluster, Disk, Facts, Fault, Files, Peer, PeerResponse, Phase, Resident, Seat, Survivor,
    Told,
};
pub use offer::{Declined, Offer, Successor, on_grant, on_offer};

/// `None` if the member is not in the rule's situation. The first rule that applies decides.
type Rule = fn(&Facts<'_>) -> Option<Action>;

/// The rules for an empty volume. If none applies, the member bootstraps or joins.
const WITHOUT_DATA: &[Rule] = &[
    without_data::has_no_auto_join,
    without_data::has_not_asked,
    without_data::has_nothing_to_force,
    without_data::was_counted_in_a_bootstrap,
    without_data::archive_has_data,
    without_data::directory_has_disappeared,
    without_data::is_called_by_a_stranger,
];

/// The rules for a member's files. If none applies, the member serves. Damage is the last, unlike in the table, because the
/// other rules can show that the peers which would repair it are the wrong ones. Data that a majority has outvoted, and another
/// cluster's database, do not open at all: they end the start, or count as damage.
const WITH_DATA: &[Rule] = &[
    with_data::forced_start_was_interrupted,
    with_data::has_not_asked,
    with_data::belongs_to_another_address,
    with_data::was_left_by_a_survivor,
    with_data::another_lineage_serves,
    with_data::another_lineage_may_return,
    with_data::peers_have_another_lineage,
    with_data::quorum_is_lost,
    with_data::is_forced_as_only_voter,
    with_data::is_forced_beside_a_quorum,
    with_data::is_forced_without_a_quorum,
    with_data::files_are_damaged,
];

/// What a member with these facts does next.
///
/// # Panics
/// If a running member has no files, or has not asked its peers.
pub fn decide(facts: &Facts<'_>) -> Action {
    let (has_data, is_starting) =
        (matches!(facts.disk, Disk::Member(_)), matches!(facts.phase, Phase::Starting { .. }));
    assert!(is_starting || (has_data && facts.peers.is_some()), "{facts:?}");
    let first = |rules: &[Rule]| rules.iter().find_map(|rule| rule(facts));
    let action = match has_data {
        true => first(WITH_DATA).unwrap_or(Action::Serve),
        false => first(WITHOUT_DATA).unwrap_or_else(|| without_data::bootstrap_or_join(facts)),
    };
    let is_allowed = match &action {
        // Otherwise the caller would ask for ever.
        Action::AskPeers => facts.peers.is_none(),
        Action::AskArchive => facts.archive == Archive::Unknown,
        Action::Serve => facts.files().fault.is_none() || facts.files().is_half_forced,
        Action::Bootstrap | Action::BootstrapAsListed | Action::Restore => !has_data && facts.asked.may_bootstrap,
        Action::JoinAsAdded => !has_data,
        Action::Force => has_data && facts.asked.is_told_to_force(),
        Action::Repair => has_data && facts.asked.auto_repair,
        Action::Join(via) => !via.is_empty(),
        Action::Wait(_) | Action::Stop(_) => true,
    };
    assert!(is_allowed, "{action:?} for {facts:?}");
    action
}

/// What a member does next. A running member stops for anything but [`Action::Serve`], and its next start decides anew.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the peers, and decide again.
    AskPeers,
    /// Look at the archive, and decide again.
    AskArchive,
    /// Run Raft with the member's files.
    Serve,
    /// Bootstrap the cluster in `--initial-cluster`, like etcd. That fails if a peer knows that this member has run.
    BootstrapAsListed,
    /// Take the ID that `member add` has made, like etcd. That fails if the member with this ID has run.
    JoinAsAdded,
    /// Bootstrap a cluster, together with the empty volumes that are there.
    Bootstrap,
    /// Restore a backup as a cluster of one.
    Restore,
    /// Go on alone with these files.
    Force,
    /// Fetch a database from a majority.
    Repair,
    /// Ask these peers for a new ID. Files that the member has are moved aside once it has one.
    Join(Vec<usize>),
    /// Keep the files, and look again.
    Wait(Reason),
    /// Keep the files, and end the process.
    Stop(Reason),
}

/// Why a member does not serve. A number is the index of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// No member can accept this one, and a bootstrap needs all empty volumes.
    NoCluster,
    /// The cluster that calls is not the one in the flags.
    Stranger(usize),
    /// An empty cluster would hide the backup.
    ArchiveHasData,
    /// An empty cluster would take the place of the one that this process has served.
    Vanished,
    /// `--force-new-cluster` has no data to continue from.
    NothingToForce,
    /// The files belong to a member at another address.
    Clone,
    /// The peer has another lineage, and only one of the two may serve.
    InTheWay(usize),
    /// The peer's lineage has the majority at this member's addresses.
    Outvoted(usize),
    /// The peer is not proven to have this member's data.
    NotContained(usize),
    /// A quorum may still respond, and would make a forced start needless.
    AwaitsQuorum,
    /// A quorum responds, but may be that of this member's original.
    Unreached,
    /// The peer is to force a new cluster too.
    SecondSurvivor(usize),
    /// `continueFrom` names a learner.
    NoVoter,
    /// The member that `continueFrom` names may have forced a new cluster.
    AwaitsSurvivor,
    /// The settings or the size of the cluster allow no cure for the fault.
    Incurable(Fault),
}

impl Reason {
    /// True if a member that waits for this reason would run Raft as soon as a quorum is there.
    pub fn would_vote(self) -> bool {
        matches!(self, Self::AwaitsQuorum | Self::SecondSurvivor(_) | Self::AwaitsSurvivor)
    }
}

/// The command that brings a cluster back if it does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WayOut {
    /// Name this member in `continueFrom`, with a new token.
    ContinueFrom,
    /// Start this member, and no other, with `--force-new-cluster`.
    Force,
    /// Continue from another member, or restore a backup.
    Restore,
}

/// The command that the log of a member with these facts names.
pub fn way_out(facts: &Facts<'_>) -> WayOut {
    match facts.disk {
        Disk::Empty { .. } | Disk::Member(Files { fault: Some(Fault::Database { .. }), .. }) => WayOut::Restore,
        // `continueFrom` refuses a learner.
        Disk::Member(Files { cluster: Some(Cluster { seat: Seat::Learner, .. }), .. }) if facts.asked.has_desired => {
            WayOut::Restore
        }
        Disk::Member(_) if facts.asked.has_desired => WayOut::ContinueFrom,
        Disk::Member(_) => WayOut::Force,
    }
}

impl Asked {
    /// True if the operator tells this member to go on alone.
    pub fn is_told_to_force(self) -> bool {
        self.forces || self.survivor == Some(Survivor::This)
    }
}

impl Facts<'_> {
    fn files(&self) -> Files {
        let Disk::Member(files) = self.disk else { unreachable!("an empty volume has its own rules") };
        files
    }

    fn peers(&self) -> &[Peer] {
        self.peers.expect("an earlier rule has asked the peers")
    }

    /// The first peer with data that `is_it`.
    fn find(&self, is_it: impl Fn(&Told) -> bool) -> Option<usize> {
        self.peers().iter().position(|peer| peer.told().is_some_and(&is_it))
    }

    /// Joins through the running peers that `fit`, if there are any.
    fn join(&self, fits: impl Fn(&Told) -> bool) -> Option<Action> {
        let accepts = |index: &usize| self.peers()[*index].told().is_some_and(|told| told.runs() && fits(told));
        Some(Vec::from_iter((0..self.peers().len()).filter(accepts))).filter(|via| !via.is_empty()).map(Action::Join)
    }
}

impl Peer {
    fn told(&self) -> Option<&Told> {
        if let PeerResponse::Member(told) = &self.response { Some(told) } else { None }
    }
}

impl Told {
    fn runs(&self) -> bool {
        self.activity == Activity::Runs || self.has_leader()
    }

    fn has_leader(&self) -> bool {
        matches!(self.activity, Activity::Follows | Activity::Serves)
    }

    /// True if it is on another side than this member.
    pub(crate) fn is_other(&self) -> bool {
        self.conflicts || self.has_left
    }

    /// A member that a forced start has left behind may believe in its old leader, so belief counts only in a stranger.
    pub(crate) fn is_serving(&self) -> bool {
        self.activity == Activity::Serves || (self.has_leader() && !self.is_related) || (self.has_left && self.runs())
    }
}
