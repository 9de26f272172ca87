//! etcd's rules of `--strict-reconfig-check`: which membership changes are refused because the cluster could lose its
//! quorum.
//!
//! Apart from the exceptions that the functions name, a change is accepted if both conditions hold:
//!
//! - The voters that have started at least once are enough for a quorum after the change.
//! - This member has been connected to enough voters for more than five seconds, so that the change cannot cost the
//!   quorum.
//!
//! The member that gets the request checks this from its own view, before it proposes the change. So the rules guard
//! against an operator's mistakes; the cluster's safety does not depend on them.
//!
//! Source: etcd `server/etcdserver/server.go` (`mayAddMember`, `mayRemoveMember`, `mayPromoteMember`), `util.go`,
//! `api/membership/cluster.go` (`IsReadyTo…`).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_runtime::bug;
use quorate_store::Member as StoredMember;
use quorate_types::{Error, MemberId};

/// A peer counts as healthy once it has been reached without a failure for longer than this.
const HEALTHY_FOR: Duration = Duration::from_secs(5);

/// The members, and how this member is connected to them.
#[derive(Debug)]
pub struct ClusterHealth {
    /// This member.
    pub own: MemberId,
    /// All members.
    pub members: Vec<StoredMember>,
    /// For how long each peer has been reached. A peer that is missing here cannot be reached now.
    pub reached: BTreeMap<MemberId, Duration>,
}

impl ClusterHealth {
    fn voters(&self) -> impl Iterator<Item = &StoredMember> {
        voters(&self.members)
    }

    /// The number of healthy voters, this member included.
    fn connected(&self) -> usize {
        let is_well = |id| self.reached.get(&id).is_some_and(|reached_for| *reached_for > HEALTHY_FOR);
        self.voters().filter(|voter| voter.id == self.own || is_well(voter.id)).count()
    }
}

fn voters(members: &[StoredMember]) -> impl Iterator<Item = &StoredMember> {
    members.iter().filter(|member| !member.is_learner)
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The number of members that have started at least once. A member has a name from its first start on.
fn count_started<'a>(members: impl Iterator<Item = &'a StoredMember>) -> usize {
    members.filter(|member| !member.name.is_empty()).count()
}

/// Checks whether the member `new` may be added.
pub fn may_add(health: &ClusterHealth, new: &StoredMember) -> Result<(), Error> {
    let voters = health.voters().count() - usize::from(bug!("quorum-before-the-addition"));
    let started = count_started(health.voters());
    // The second voter may always be added: a cluster that was restored from a backup grows that way.
    let is_second = started == 1 && voters == 1;
    if !new.is_learner && !is_second && started < quorum(voters + 1) {
        tracing::warn!(
            local_member_id = %health.own,
            requested_member_add = ?new.peer_urls,
            number_of_started_member = started,
            quorum = quorum(voters + 1),
            "rejecting member add request; not enough healthy members"
        );
        return Err(Error::MemberNotEnoughStarted);
    }
    // The new member counts as a voter that is not connected.
    if voters > 1 && health.connected() < quorum(voters + 1) {
        tracing::warn!(
            local_member_id = %health.own,
            requested_member_add = ?new.peer_urls,
            active_peers = health.connected(),
            "rejecting member add request; local member has not been connected to majority peers, reconfigure breaks active \
             quorum"
        );
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// Checks whether the member `id` may be removed.
pub fn may_remove(health: &ClusterHealth, id: MemberId) -> Result<(), Error> {
    if health.members.iter().any(|member| member.id == id && member.is_learner) {
        return Ok(());
    }
    let rest = health.voters().filter(|voter| voter.id != id).count();
    let started = count_started(health.voters().filter(|voter| voter.id != id));
    if started < quorum(rest) {
        tracing::warn!(
            local_member_id = %health.own,
            requested_member_remove_id = %id,
            number_of_started_member = started,
            quorum = quorum(rest),
            "rejecting member remove request; not enough healthy members"
        );
        return Err(Error::MemberNotEnoughStarted);
    }
    if id != health.own && !health.reached.contains_key(&id) {
        // A member that is down does not help the quorum now, so its removal cannot cost the quorum.
        return Ok(());
    }
    let voters = health.voters().count();
    let active = health.connected();
    if active.saturating_sub(1) < 1 + voters.saturating_sub(1) / 2 {
        tracing::warn!(
            local_member_id = %health.own,
            requested_member_remove = %id,
            active_peers = active,
            "rejecting member remove request; local member has not been connected to all peers, reconfigure breaks active \
             quorum"
        );
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// Checks whether the learner `id` may become a voter.
pub fn may_promote(members: &[StoredMember], id: MemberId) -> Result<(), Error> {
    // The learner counts as a voter that has started.
    let will_vote = voters(members).count() + 1;
    let started = count_started(voters(members)) + 1;
    if started < quorum(will_vote) {
        tracing::warn!(
            requested_member_promote_id = %id,
            number_of_started_member = started,
            quorum = quorum(will_vote),
            "rejecting member promote request; not enough healthy members"
        );
        return Err(Error::MemberNotEnoughStarted);
    }
    Ok(())
}

/// Refuses to remove the only voter, whatever the flags say: a cluster without a voter could never change again.
pub fn keeps_a_voter(members: &[StoredMember], removed: MemberId) -> Result<(), Error> {
    let is_voter = voters(members).any(|voter| voter.id == removed);
    if is_voter && voters(members).count() == 1 {
        tracing::warn!(requested_member_remove_id = %removed, "rejecting member remove request; it is the only voter");
        return Err(Error::MemberNotEnoughStarted);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MemberId = MemberId(1);

    /// Makes a cluster from a text with a letter for each member: `v` is a voter, `l` a learner, and a capital letter
    /// one that has started. The first is this member. For each of the others, `reached` has the seconds for which it
    /// has been reached, or `-` if it is not.
    fn health(line: &str, reached: &str) -> ClusterHealth {
        let members: Vec<StoredMember> = line
            .chars()
            .zip(1..)
            .map(|(kind, id)| StoredMember {
                id: MemberId(id),
                peer_urls: vec![format!("http://m{id}:2380")],
                is_learner: kind.eq_ignore_ascii_case(&'l'),
                name: if kind.is_ascii_uppercase() { format!("m{id}") } else { String::new() },
                client_urls: Vec::new(),
            })
            .collect();
        let seconds = reached.chars().zip(2..).filter_map(|(seconds, id)| Some((id, seconds.to_digit(10)?)));
        let reached = seconds.map(|(id, seconds)| (MemberId(id), Duration::from_millis(u64::from(seconds) * 1000)));
        ClusterHealth { own: OWN, members, reached: reached.collect() }
    }

    fn new(is_learner: bool) -> StoredMember {
        StoredMember { id: MemberId(99), peer_urls: vec![], is_learner, name: String::new(), client_urls: vec![] }
    }

    #[test]
    fn a_voter_is_added_only_if_a_quorum_has_started_and_is_connected() {
        use Error::{MemberNotEnoughStarted, Unhealthy};
        for (line, reached, expected) in [
            // One member grows to two, and to three only once the second has started.
            ("V", "", Ok(())),
            ("Vv", "-", Err(MemberNotEnoughStarted)),
            ("VV", "9", Ok(())),
            // A peer that has just come back is not healthy, not even after exactly five seconds.
            ("VV", "-", Err(Unhealthy)),
            ("VV", "4", Err(Unhealthy)),
            ("VV", "5", Err(Unhealthy)),
            // Of four, three are the quorum.
            ("VVV", "99", Ok(())),
            ("VVV", "9-", Err(Unhealthy)),
            ("VVv", "9-", Err(MemberNotEnoughStarted)),
            // Of five, three are enough.
            ("VVVV", "99-", Ok(())),
            ("VVVV", "9--", Err(Unhealthy)),
            ("VVVv", "99-", Ok(())),
            // A learner counts for nothing.
            ("VL", "-", Ok(())),
            ("Vl", "-", Ok(())),
            ("VvL", "-9", Err(MemberNotEnoughStarted)),
        ] {
            assert_eq!(may_add(&health(line, reached), &new(false)), expected, "{line} {reached}");
        }
    }

    #[test]
    fn a_learner_may_be_added_before_the_voters_have_started_but_needs_a_connected_quorum() {
        assert_eq!(may_add(&health("VVv", "99"), &new(true)), Ok(()));
        assert_eq!(may_add(&health("V", ""), &new(true)), Ok(()));
        assert_eq!(may_add(&health("Vv", "-"), &new(true)), Err(Error::Unhealthy));
        assert_eq!(may_add(&health("VVV", "9-"), &new(true)), Err(Error::Unhealthy));
    }

    #[test]
    fn a_voter_is_removed_only_if_the_rest_is_a_quorum() {
        use Error::{MemberNotEnoughStarted, Unhealthy};
        for (line, reached, removed, expected) in [
            ("VVV", "99", 3, Ok(())),
            ("VVV", "99", 1, Ok(())),
            // A member that is down may be removed. While it is down, no other member may be.
            ("VVV", "9-", 3, Ok(())),
            ("VVV", "9-", 2, Err(Unhealthy)),
            ("VVV", "9-", 1, Err(Unhealthy)),
            ("VVV", "94", 2, Err(Unhealthy)),
            // A member that never started may be removed. Otherwise the remaining voters must have started.
            ("VVv", "9-", 3, Ok(())),
            ("VVv", "9-", 2, Err(MemberNotEnoughStarted)),
            ("VV", "9", 2, Ok(())),
            ("VV", "4", 2, Err(Unhealthy)),
            ("VV", "-", 2, Ok(())),
            ("Vv", "-", 2, Ok(())),
            ("Vv", "-", 1, Err(MemberNotEnoughStarted)),
            ("V", "", 1, Err(MemberNotEnoughStarted)),
            // Learners may be removed at any time.
            ("Vl", "-", 2, Ok(())),
            ("VVL", "--", 3, Ok(())),
            // An unknown id is accepted here. It is refused when the change is applied.
            ("VVV", "99", 7, Ok(())),
        ] {
            assert_eq!(may_remove(&health(line, reached), MemberId(removed)), expected, "{line} {reached} {removed}");
        }
    }

    #[test]
    fn a_learner_votes_only_if_a_quorum_of_voters_has_started() {
        for (line, expected) in [
            ("VL", Ok(())),
            ("Vl", Ok(())),
            ("VvL", Ok(())),
            ("VvvL", Err(Error::MemberNotEnoughStarted)),
            ("VVvL", Ok(())),
        ] {
            let health = health(line, "");
            assert_eq!(may_promote(&health.members, MemberId(line.len() as u64)), expected, "{line}");
        }
    }

    #[test]
    fn the_last_voter_stays_whatever_the_flags_say() {
        let members = |line| health(line, "").members;
        assert_eq!(keeps_a_voter(&members("VL"), OWN), Err(Error::MemberNotEnoughStarted));
        assert_eq!(keeps_a_voter(&members("VL"), MemberId(2)), Ok(()));
        assert_eq!(keeps_a_voter(&members("VV"), OWN), Ok(()));
        assert_eq!(keeps_a_voter(&members("V"), MemberId(9)), Ok(()));
    }
}
