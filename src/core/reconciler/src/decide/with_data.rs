//! The rules for a member that has files.

use super::{
    Action, Activity, Cluster, Facts, Fault, Peer, PeerResponse, Phase, Reason, Resident, Seat, Survivor, Told,
};

/// Only another forced start finishes it. Any other start fails, and says why.
pub fn forced_start_was_interrupted(facts: &Facts<'_>) -> Option<Action> {
    facts.files().is_half_forced.then(|| if facts.asked.is_told_to_force() { Action::Force } else { Action::Serve })
}

/// A member that is in no doubt asks nobody: the handshakes of Raft show soon enough what the peers are.
pub fn has_not_asked(facts: &Facts<'_>) -> Option<Action> {
    let (asked, files) = (facts.asked, facts.files());
    let is_elsewhere = files.cluster.is_some_and(|cluster| cluster.is_listed_elsewhere);
    let is_in_doubt = is_elsewhere || files.fault.is_some() || files.lacks_lineage || files.has_yielded;
    Some(match incurable(facts) {
        _ if facts.peers.is_some() => return None,
        Some(stop) if !asked.is_told_to_force() => stop,
        _ if is_in_doubt || asked.is_told_to_force() || asked.auto_join => Action::AskPeers,
        _ => Action::Serve,
    })
}

/// "Its files belong to a member at another address". A clone has the ID and the lineage of its original, so only the address
/// tells the two apart.
pub fn belongs_to_another_address(facts: &Facts<'_>) -> Option<Action> {
    let (cluster, Phase::Starting { has_waited, .. }) = (facts.files().cluster?, facts.phase) else { return None };
    // `member update` may have moved it while it was stopped.
    let is_reached =
        cluster.at_own_address == Resident::This || facts.find(|told| told.lists_id && told.lists_address).is_some();
    let (is_doubled, is_astray) =
        (cluster.at_own_address == Resident::Original, cluster.is_listed_elsewhere && !is_reached);
    match facts.asked.forces {
        // The forced start of a removed member fails, and says why.
        true if is_doubled || cluster.seat == Seat::Outside || (is_astray && has_waited) => Some(Action::Force),
        _ if is_doubled => Some(Action::Stop(Reason::Clone)),
        _ => is_astray.then_some(Action::Wait(Reason::Clone)),
    }
}

/// `continueFrom` has forced the cluster without this member, which joins it again.
pub fn was_left_by_a_survivor(facts: &Facts<'_>) -> Option<Action> {
    // The operator has meant to keep the survivor's data, even if another volume has stood in for it.
    let is_given_up = |told: &Told| told.supersedes && told.is_related && facts.asked.survivor != Some(Survivor::This);
    let may_join = facts.asked.has_desired && !is_served(facts);
    facts.join(|told| may_join && told.has_left && (told.contains || is_given_up(told)))
}

/// "It was forced or bootstrapped alone and its old cluster serves, or it has no leader and a forced or restored member serves".
pub fn another_lineage_serves(facts: &Facts<'_>) -> Option<Action> {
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
            || (facts.asked.has_desired && peer.is_in_flags && told.has_this_in_flags);
        is_successor && !told.lists_id && !is_served(facts)
    };
    let is_in_the_way = |peer: &Peer| match peer.told() {
        Some(told) if told.is_other() && told.is_serving() => was_left(peer, told) || has_succeeded(peer, told),
        // A second forced start would part from the first.
        Some(told) => forces(facts) && told.activity == Activity::Serves && has_succeeded(peer, told),
        None => false,
    };
    let reason = Reason::InTheWay(facts.peers().iter().position(is_in_the_way)?);
    Some(if facts.asked.has_desired { Action::Wait(reason) } else { Action::Stop(reason) })
}

/// A side that was in the way may only be restarting. An operator who removes it has no way to say so, but by a forced start.
/// That costs nothing to a member that has left the other side, or to a desired state, so only those wait for it.
pub fn another_lineage_may_return(facts: &Facts<'_>) -> Option<Action> {
    let has_waited = !matches!(facts.phase, Phase::Starting { has_waited: false, .. });
    let may_return = |peer: &Peer| {
        let is_final = facts.asked.has_desired || (peer.seat != Seat::Voter && peer.was_related);
        let is_away = peer
            .told()
            .map_or(matches!(peer.response, PeerResponse::Silent), |told| told.conflicts && !told.is_serving());
        peer.was_in_the_way && is_away && (is_final || !has_waited) && !is_served(facts) && !forces(facts)
    };
    facts.peers().iter().position(may_return).map(|index| Action::Wait(Reason::InTheWay(index)))
}

/// "Its peers were bootstrapped again, restored or rolled back".
pub fn peers_have_another_lineage(facts: &Facts<'_>) -> Option<Action> {
    let peer = facts.find(|told| match facts.phase {
        // It starts again, serves no client, and can still find the other members of its own lineage.
        Phase::Running { is_ready: true, has_leader: false } => told.conflicts && told.is_serving() && told.lists_id,
        Phase::Running { .. } => false,
        Phase::Starting { .. } => told.lacks_data && told.activity == Activity::Serves,
    });
    peer.map(|index| Action::Wait(Reason::Outvoted(index)))
}

/// "The quorum is lost". Raft waits by itself, unless `continueFrom` names a member that may have gone on alone.
pub fn quorum_is_lost(facts: &Facts<'_>) -> Option<Action> {
    let (cluster, Phase::Starting { .. }) = (facts.files().cluster?, facts.phase) else { return None };
    let has_responded =
        facts.peers().iter().any(|peer| peer.is_survivor && !matches!(peer.response, PeerResponse::Silent));
    let may_go_on = facts.files().fault.is_some() || is_served(facts) || (has_responded && has_quorum(facts, cluster));
    (survivor(facts).is_some() && !forces(facts) && !may_go_on).then_some(Action::Wait(Reason::AwaitsSurvivor))
}

/// The only voter is its own quorum, but `--force-new-cluster` also removes learners.
pub fn is_forced_as_only_voter(facts: &Facts<'_>) -> Option<Action> {
    let cluster = cluster_to_force(facts)?;
    (facts.asked.forces && cluster.voters == 1 && cluster.seat == Seat::Voter).then_some(Action::Force)
}

/// "It has `--force-new-cluster`, and a quorum responds": the flag has no effect, unless that is an original's quorum.
pub fn is_forced_beside_a_quorum(facts: &Facts<'_>) -> Option<Action> {
    let cluster = cluster_to_force(facts).filter(|cluster| has_quorum(facts, *cluster))?;
    (facts.asked.forces && cluster.at_own_address != Resident::This).then_some(Action::Wait(Reason::Unreached))
}

/// "It has that flag, and no quorum responds". `continueFrom` has the same effect on a voter.
pub fn is_forced_without_a_quorum(facts: &Facts<'_>) -> Option<Action> {
    let cluster = cluster_to_force(facts).filter(|cluster| !has_quorum(facts, *cluster))?;
    Some(match facts.find(|told| told.activity == Activity::Waits { forces: true } && told.has_that_seat) {
        Some(second) if facts.asked.forces => Action::Wait(Reason::SecondSurvivor(second)),
        _ if !facts.asked.forces && cluster.seat != Seat::Voter => Action::Wait(Reason::NoVoter),
        _ if matches!(facts.phase, Phase::Starting { has_waited: true, .. }) => Action::Force,
        _ => Action::Wait(Reason::AwaitsQuorum),
    })
}

/// "Its files are damaged or rolled back": only a proven successor replaces them.
pub fn files_are_damaged(facts: &Facts<'_>) -> Option<Action> {
    let unproven = || Action::Wait(facts.find(Told::runs).map_or(Reason::NoCluster, Reason::NotContained));
    incurable(facts).or_else(|| match facts.files().fault? {
        Fault::Database { .. } => Some(Action::Repair),
        Fault::Log | Fault::Removed => Some(facts.join(|told| told.contains).unwrap_or_else(unproven)),
    })
}

fn incurable(facts: &Facts<'_>) -> Option<Action> {
    let fault = facts.files().fault?;
    let is_curable = match fault {
        Fault::Database { has_company } => facts.asked.auto_repair && has_company,
        Fault::Log | Fault::Removed => facts.asked.auto_join,
    };
    (!is_curable).then_some(Action::Stop(Reason::Incurable(fault)))
}

/// The cluster that this member is told to leave. A running member heeds that only when it has no leader and no quorum.
fn cluster_to_force(facts: &Facts<'_>) -> Option<Cluster> {
    facts.files().cluster.filter(|cluster| match facts.phase {
        Phase::Starting { .. } => forces(facts),
        Phase::Running { has_leader, .. } => forces(facts) && !has_leader && !has_quorum(facts, *cluster),
    })
}

fn has_quorum(facts: &Facts<'_>, cluster: Cluster) -> bool {
    let votes = |peer: &&Peer| match peer.response {
        PeerResponse::Etcd => true,
        PeerResponse::Member(told) => told.has_that_seat && !told.is_other() && told.activity != Activity::Stuck,
        PeerResponse::Silent | PeerResponse::Empty { .. } => false,
    };
    let present = facts.peers().iter().filter(|peer| peer.seat == Seat::Voter).filter(votes).count()
        + usize::from(cluster.seat == Seat::Voter && facts.files().fault.is_none());
    2 * present > cluster.voters || has_serving_peer(facts)
}

/// True if this member's own side has a leader.
fn is_served(facts: &Facts<'_>) -> bool {
    matches!(facts.phase, Phase::Running { has_leader: true, .. }) || has_serving_peer(facts)
}

fn has_serving_peer(facts: &Facts<'_>) -> bool {
    facts.find(|told| told.activity == Activity::Serves && !told.is_other() && told.lists_id).is_some()
}

/// Whom `continueFrom` names, unless this member's side has used the token.
fn survivor(facts: &Facts<'_>) -> Option<Survivor> {
    facts.asked.survivor.filter(|_| facts.find(|told| told.knows_token && !told.is_other()).is_none())
}

fn forces(facts: &Facts<'_>) -> bool {
    facts.asked.forces || survivor(facts) == Some(Survivor::This)
}
