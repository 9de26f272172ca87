//! The one decision about a member's data: is this my cluster, and may I serve?
//!
//! [`decide`] reads nothing but its argument. It is asked at the start, while the member waits, and while it serves, so no
//! verdict needs to be stored. `tests/model` checks it in every state of a small world, and docs/data-safety.md is its table.

mod facts;

pub use facts::{
    Activity, Answer, Archive, Asked, Cluster, Disk, Facts, Fault, Files, Peer, Phase, Resident, Seat, Survivor, Told,
};

/// What a member does next. A running member stops for anything but [`Action::Serve`], and its next start decides anew.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the peers, and decide again.
    AskPeers,
    /// Look at the archive, and decide again.
    AskArchive,
    /// Run Raft. Without data: bootstrap or join as the flags say, like etcd.
    Serve,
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
    /// No member can admit this one, and a bootstrap needs all empty volumes.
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
    /// The peer has another history, and only one of the two may serve.
    InTheWay(usize),
    /// The peer's history has the majority at this member's addresses.
    Outvoted(usize),
    /// The peer is not proven to have this member's data.
    NotContained(usize),
    /// A quorum may still answer, and would make a forced start needless.
    AwaitsQuorum,
    /// A quorum answers, but may be that of this member's original.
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
        Disk::Member(_) if facts.asked.has_desired => WayOut::ContinueFrom,
        Disk::Member(_) => WayOut::Force,
    }
}

/// What a member with these facts does next.
pub fn decide(facts: &Facts<'_>) -> Action {
    match facts.disk {
        Disk::Empty { .. } if !facts.asked.auto_join => empty_like_etcd(facts),
        Disk::Empty { has_vanished } => empty(facts, has_vanished),
        Disk::Member(files) => with_files(facts, &files),
    }
}

/// The flags decide, but no empty cluster begins beside a backup.
fn empty_like_etcd(facts: &Facts<'_>) -> Action {
    // Then this member is only late.
    let has_served = |peer: &Peer| {
        matches!(peer.answer, Answer::Etcd) || told(peer).is_some_and(|told| told.runs() && told.lists_id)
    };
    match (facts.archive, facts.peers) {
        _ if !facts.asked.may_bootstrap => Action::Serve,
        (Archive::Unknown, _) => Action::AskArchive,
        (Archive::Empty, _) => Action::Serve,
        (_, None) => Action::AskPeers,
        (_, Some(peers)) if peers.iter().any(has_served) => Action::Serve,
        (_, Some(_)) => Action::Stop(Reason::ArchiveHasData),
    }
}

/// Bootstraps only if all listed volumes are empty and no cluster is heard of. Otherwise joins the cluster in the flags.
fn empty(facts: &Facts<'_>, has_vanished: bool) -> Action {
    let Facts { asked, phase, .. } = *facts;
    let Some(peers) = facts.peers else { return Action::AskPeers };
    if asked.forces {
        return Action::Stop(Reason::NothingToForce);
    }
    if asked.may_bootstrap && find(peers, |told| told.knows_volume).is_some() {
        return Action::Bootstrap;
    }
    let agrees = |peer: &Peer| match peer.answer {
        Answer::Member(_) => false,
        Answer::Empty { would_bootstrap } => would_bootstrap || !peer.is_in_flags,
        Answer::Silent | Answer::Etcd => !peer.is_in_flags,
    };
    let is_uncalled = matches!(phase, Phase::Starting { may_be_called: false, .. });
    if asked.may_bootstrap && is_uncalled && peers.iter().all(agrees) {
        return match facts.archive {
            Archive::Unknown => Action::AskArchive,
            Archive::Restorable => Action::Restore,
            Archive::Owned => Action::Wait(Reason::ArchiveHasData),
            Archive::Empty if has_vanished => Action::Wait(Reason::Vanished),
            Archive::Empty => Action::Bootstrap,
        };
    }
    match join(peers, |told| told.is_meant, Reason::Stranger) {
        Action::Wait(Reason::NoCluster) if has_vanished => Action::Wait(Reason::Vanished),
        action => action,
    }
}

/// Joins through the running peers that `fit`.
fn join(peers: &[Peer], fits: impl Fn(&Told) -> bool, misfit: fn(usize) -> Reason) -> Action {
    let admits = |index: &usize| told(&peers[*index]).is_some_and(|told| told.runs() && fits(told));
    match Vec::from_iter((0..peers.len()).filter(admits)) {
        via if via.is_empty() => Action::Wait(find(peers, |told| told.runs()).map_or(Reason::NoCluster, misfit)),
        via => Action::Join(via),
    }
}

fn with_files(facts: &Facts<'_>, files: &Files) -> Action {
    let asked = facts.asked;
    let is_told_to_force = asked.forces || asked.survivor == Some(Survivor::This);
    if files.is_half_forced {
        // Any other start fails, and says why.
        return if is_told_to_force { Action::Force } else { Action::Serve };
    }
    let is_curable = |fault: &Fault| match fault {
        Fault::Database { has_company } => asked.auto_repair && *has_company,
        Fault::Log | Fault::Removed => asked.auto_join,
    };
    let incurable = files.fault.filter(|fault| !is_curable(fault)).map(|fault| Action::Stop(Reason::Incurable(fault)));
    let is_elsewhere = files.cluster.is_some_and(|cluster| cluster.is_listed_elsewhere);
    let Some(peers) = facts.peers else {
        // Otherwise the handshakes of Raft show soon enough what the peers are.
        let is_in_doubt = is_elsewhere || files.fault.is_some() || files.lacks_history || files.has_yielded;
        return match incurable {
            Some(stop) if !is_told_to_force => stop,
            _ if is_in_doubt || is_told_to_force || asked.auto_join => Action::AskPeers,
            _ => Action::Serve,
        };
    };
    let case = Case { facts, files, peers };
    let ruled = case.as_a_clone().or_else(|| case.beside_another_history()).or_else(|| case.after_quorum_loss());
    ruled.or(incurable).unwrap_or_else(|| match files.fault {
        None => Action::Serve,
        Some(Fault::Database { .. }) => Action::Repair,
        Some(Fault::Log | Fault::Removed) => join(peers, |told| told.contains, Reason::NotContained),
    })
}

/// A member with files, and its peers' answers. Each rule returns `None` if it has nothing against serving.
struct Case<'a> {
    facts: &'a Facts<'a>,
    files: &'a Files,
    peers: &'a [Peer],
}

impl Case<'_> {
    /// A clone has the ID and the history of its original, so only the address tells the two apart.
    fn as_a_clone(&self) -> Option<Action> {
        let (cluster, Phase::Starting { has_waited, .. }) = (self.files.cluster?, self.facts.phase) else {
            return None;
        };
        // `member update` may have moved it while it was stopped.
        let is_reached = cluster.at_own_address == Resident::This
            || find(self.peers, |told| told.lists_id && told.lists_address).is_some();
        let (is_doubled, is_astray) =
            (cluster.at_own_address == Resident::Original, cluster.is_listed_elsewhere && !is_reached);
        match self.facts.asked.forces {
            // The forced start of a removed member fails, and says why.
            true if is_doubled || cluster.seat == Seat::Outside || (is_astray && has_waited) => Some(Action::Force),
            _ if is_doubled => Some(Action::Stop(Reason::Clone)),
            _ => is_astray.then_some(Action::Wait(Reason::Clone)),
        }
    }

    /// Of two histories that reach each other, one gives way.
    fn beside_another_history(&self) -> Option<Action> {
        let (asked, peers, is_served) = (self.facts.asked, self.peers, self.is_served());
        // The operator has meant to keep the survivor's data, even if another volume has stood in for it.
        let is_given_up = |told: &Told| told.supersedes && told.is_related && asked.survivor != Some(Survivor::This);
        let succeeds = |told: &Told| told.has_left && (told.contains || is_given_up(told));
        if asked.has_desired && !is_served && find(peers, |told| told.runs() && succeeds(told)).is_some() {
            return Some(join(peers, succeeds, Reason::NotContained));
        }
        // Two quorums of the same voters share an address. So two sides can serve only if one does not count the other's
        // voters, and that side gives way.
        let was_left = |peer: &Peer, told: &Told| {
            // Sides that count each other no more are still one deployment while their flags name each other.
            let is_twin = peer.is_in_flags && told.has_this_in_flags && !told.is_smaller;
            peer.seat != Seat::Voter && (told.lists_id || is_twin)
        };
        // A side without a leader does not rise beside the successor that an operator has made.
        let has_succeeded = |peer: &Peer, told: &Told| {
            let is_successor = (told.is_related && peer.seat != Seat::Outside)
                || (asked.has_desired && peer.is_in_flags && told.has_this_in_flags);
            is_successor && !told.lists_id && !is_served
        };
        let is_in_the_way = |peer: &Peer| match told(peer) {
            Some(told) if told.is_other() && told.is_serving() => was_left(peer, told) || has_succeeded(peer, told),
            // A second forced start would part from the first.
            Some(told) => self.forces() && told.activity == Activity::Serves && has_succeeded(peer, told),
            None => false,
        };
        // A side that was in the way may only be restarting. An operator who removes it has no way to say so, but by a forced
        // start. That costs nothing to a member that has left the other side, or to a desired state, so only those wait for it.
        let has_waited = !matches!(self.facts.phase, Phase::Starting { has_waited: false, .. });
        let may_return = |peer: &Peer| {
            let is_final = asked.has_desired || (peer.seat != Seat::Voter && peer.was_related);
            let is_away =
                told(peer).map_or(matches!(peer.answer, Answer::Silent), |told| told.conflicts && !told.is_serving());
            peer.was_in_the_way && is_away && (is_final || !has_waited) && !is_served && !self.forces()
        };
        if let Some(reason) = peers.iter().position(is_in_the_way).map(Reason::InTheWay) {
            return Some(if asked.has_desired { Action::Wait(reason) } else { Action::Stop(reason) });
        }
        if let Some(index) = peers.iter().position(may_return) {
            return Some(Action::Wait(Reason::InTheWay(index)));
        }
        let reason = match self.facts.phase {
            // It starts again, answers no client, and can still find the other members of its own history.
            Phase::Running { is_ready: true, has_leader: false } => {
                find(peers, |told| told.conflicts && told.is_serving() && told.lists_id).map(Reason::Outvoted)
            }
            Phase::Running { .. } => None,
            Phase::Starting { .. } => {
                find(peers, |told| told.lacks_data && told.activity == Activity::Serves).map(Reason::Outvoted)
            }
        };
        reason.map(Action::Wait)
    }

    /// A new cluster is forced only while no quorum of the old one can be had.
    fn after_quorum_loss(&self) -> Option<Action> {
        let (Facts { asked, phase, .. }, cluster) = (*self.facts, self.files.cluster?);
        let votes = |peer: &&Peer| match peer.answer {
            Answer::Etcd => true,
            Answer::Member(told) => told.has_that_seat && !told.is_other() && told.activity != Activity::Stuck,
            Answer::Silent | Answer::Empty { .. } => false,
        };
        let present = self.peers.iter().filter(|peer| peer.seat == Seat::Voter).filter(votes).count()
            + usize::from(cluster.seat == Seat::Voter && self.files.fault.is_none());
        let is_heard = find(self.peers, |told| told.activity == Activity::Serves && !told.is_other() && told.lists_id);
        let has_quorum = 2 * present > cluster.voters || is_heard.is_some();
        let has_waited = match phase {
            Phase::Starting { has_waited, .. } => has_waited,
            Phase::Running { has_leader: false, .. } if self.forces() && !has_quorum => false,
            Phase::Running { .. } => return None,
        };
        if !self.forces() {
            let has_answered = self.peers.iter().any(|peer| peer.is_survivor && !matches!(peer.answer, Answer::Silent));
            let may_go_on = self.files.fault.is_some() || self.is_served() || (has_answered && has_quorum);
            return (self.survivor().is_some() && !may_go_on).then_some(Action::Wait(Reason::AwaitsSurvivor));
        }
        let second = find(self.peers, |told| told.activity == Activity::Waits { forces: true } && told.has_that_seat);
        Some(match second {
            // The flag also removes learners.
            _ if asked.forces && cluster.voters == 1 && cluster.seat == Seat::Voter => Action::Force,
            _ if has_quorum && asked.forces && cluster.at_own_address != Resident::This => {
                Action::Wait(Reason::Unreached)
            }
            _ if has_quorum => return None,
            Some(second) if asked.forces => Action::Wait(Reason::SecondSurvivor(second)),
            _ if !asked.forces && cluster.seat != Seat::Voter => Action::Wait(Reason::NoVoter),
            _ if has_waited => Action::Force,
            _ => Action::Wait(Reason::AwaitsQuorum),
        })
    }

    /// True if this member's own side has a leader.
    fn is_served(&self) -> bool {
        matches!(self.facts.phase, Phase::Running { has_leader: true, .. })
            || find(self.peers, |told| told.activity == Activity::Serves && !told.is_other() && told.lists_id).is_some()
    }

    /// Whom `continueFrom` names, unless this member's side has used the token.
    fn survivor(&self) -> Option<Survivor> {
        self.facts.asked.survivor.filter(|_| find(self.peers, |told| told.knows_token && !told.is_other()).is_none())
    }

    fn forces(&self) -> bool {
        self.facts.asked.forces || self.survivor() == Some(Survivor::This)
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

fn told(peer: &Peer) -> Option<&Told> {
    if let Answer::Member(told) = &peer.answer { Some(told) } else { None }
}

/// The first peer with data that `is_it`.
fn find(peers: &[Peer], is_it: impl Fn(&Told) -> bool) -> Option<usize> {
    peers.iter().position(|peer| told(peer).is_some_and(&is_it))
}
