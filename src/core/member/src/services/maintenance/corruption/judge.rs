//! Decides from the members' hashes which members hold other data than the rest. It uses no I/O and no clock.

use std::collections::BTreeMap;

use quorate_runtime::bug;
use quorate_store::{CompactionHash, HashKv};
use quorate_types::MemberId;

use super::ask::PeerHash;

/// Stands for the whole cluster where no single member can be accused.
const EVERYBODY: MemberId = MemberId(0);

/// etcd's sentence about a follower whose hash is not the leader's.
pub const HASHES_DIFFER: &str = "same compact revision then hashes must match";

/// A difference that is impossible if all members hold the same data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The member that is taken to be wrong.
    pub accused: MemberId,
    /// etcd's sentence about the difference.
    pub what: &'static str,
}

/// The result of a comparison at the newest revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashFindings {
    /// How many other members responded.
    pub peers_compared: usize,
    /// The differences, in the order in which the members were asked; those about the leader itself come first.
    pub findings: Vec<Finding>,
}

/// Compares the members at the leader's newest revision.
///
/// Before this call the leader, `own`, has hashed its newest revision (`first`), has asked its peers for the hash at
/// that revision, has applied everything that was committed meanwhile, and has hashed again (`second`). So no follower
/// can be ahead of `second`.
pub fn newest(own: MemberId, first: &HashKv, second: &HashKv, peers: &[PeerHash]) -> HashFindings {
    let mut findings = Vec::new();
    let mut find = |accused, what| findings.push(Finding { accused, what });
    let is_same_question =
        (first.hash_revision, first.compact_revision) == (second.hash_revision, second.compact_revision);
    if is_same_question && first.hash != second.hash {
        find(own, "found hash mismatch");
    }
    let mut peers_compared = 0;
    for peer in peers {
        let Ok(response) = &peer.response else { continue };
        peers_compared += 1;
        if response.current_revision() > second.current_revision.0 {
            find(peer.id, "revision from follower must be less than or equal to leader's");
        }
        if response.compact_revision > second.compact_revision.0 {
            find(peer.id, "compact revision from follower must be less than or equal to leader's");
        }
        if response.compact_revision == first.compact_revision.0 && response.hash != first.hash {
            find(peer.id, HASHES_DIFFER);
        }
    }
    HashFindings { peers_compared, findings }
}

/// The result of a comparison at a compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactionVerdict {
    /// There is no other member.
    Alone,
    /// All members have the same hash.
    Agree,
    /// All members that could be compared have the same hash.
    Incomplete {
        /// How many members could not be compared.
        skipped: usize,
    },
    /// Members have different hashes.
    Differ {
        /// The members whose hash is not the majority's; or member 0, which stands for the whole cluster, if no hash
        /// has a majority.
        accused: Vec<MemberId>,
        /// The members by their hash.
        groups: BTreeMap<u32, Vec<MemberId>>,
    },
}

/// Compares the members at a compaction. `own` is the hash that the leader kept from that compaction, and `peers` are
/// the other members' responses for that revision. Two hashes can be compared only if both were made after the same
/// earlier compaction.
pub fn compaction(leader: MemberId, own: &CompactionHash, peers: &[PeerHash]) -> CompactionVerdict {
    if peers.is_empty() {
        return CompactionVerdict::Alone;
    }
    let mut groups = BTreeMap::from([(own.hash, vec![leader])]);
    let mut skipped = 0;
    for peer in peers {
        match &peer.response {
            Ok(response) if own.follows_last_key && response.hash != own.hash => skipped += 1,
            Ok(response) if response.compact_revision == own.compact_revision.0 => {
                groups.entry(response.hash).or_default().push(peer.id);
            }
            _ if bug!("missing-hash-counts-as-equal") => groups.entry(own.hash).or_default().push(peer.id),
            _ => skipped += 1,
        }
    }
    if groups.len() == 1 {
        return if skipped == 0 { CompactionVerdict::Agree } else { CompactionVerdict::Incomplete { skipped } };
    }
    let members = peers.len() + 1;
    let quorum = members / 2 + 1;
    let is_right = |members: &Vec<MemberId>| match bug!("leader-is-always-right") {
        true => members.contains(&leader),
        false => members.len() >= quorum,
    };
    let accused = match groups.values().position(is_right) {
        Some(right) => groups
            .values()
            .enumerate()
            .filter(|(place, _)| *place != right)
            .flat_map(|(_, members)| members.iter().copied())
            .collect(),
        None => vec![EVERYBODY],
    };
    CompactionVerdict::Differ { accused, groups }
}

#[cfg(test)]
mod tests {
    use quorate_types::Revision;

    use super::super::ask::{HashError, HashReport};
    use super::*;

    const LEADER: MemberId = MemberId(1);

    fn hash(revision: i64, hash: u32, compacted: i64) -> HashKv {
        HashKv {
            hash,
            hash_revision: Revision(revision),
            compact_revision: Revision(compacted),
            current_revision: Revision(revision),
        }
    }

    fn peer(id: u64, revision: i64, hash: u32, compacted: i64) -> PeerHash {
        PeerHash { id: MemberId(id), urls: Vec::new(), response: Ok(HashReport::new(revision, hash, compacted)) }
    }

    fn silent(id: u64) -> PeerHash {
        PeerHash { id: MemberId(id), urls: Vec::new(), response: Err(HashError::FutureRevision) }
    }

    fn accused(first: &HashKv, second: &HashKv, peers: &[PeerHash]) -> Vec<u64> {
        newest(LEADER, first, second, peers).findings.iter().map(|finding| finding.accused.0).collect()
    }

    #[test]
    fn equal_members_are_not_accused_while_writes_go_on() {
        let (first, second) = (hash(10, 7, 3), hash(14, 9, 12));
        // One peer is behind in compacting, one is ahead of the first hash, and one does not respond.
        let peers = [peer(2, 10, 7, 3), peer(3, 14, 8, 12), silent(4), peer(5, 12, 6, -1)];
        assert_eq!(newest(LEADER, &first, &second, &peers), HashFindings { peers_compared: 3, findings: Vec::new() });
    }

    #[test]
    fn a_follower_with_a_later_revision_or_another_hash_is_accused() {
        let (first, second) = (hash(10, 7, 3), hash(11, 9, 3));
        assert_eq!(accused(&first, &second, &[peer(2, 12, 7, 3)]), [2]);
        assert_eq!(accused(&first, &second, &[peer(2, 10, 7, 4)]), [2]);
        assert_eq!(accused(&first, &second, &[peer(2, 10, 8, 3), peer(3, 10, 7, 3)]), [2]);
    }

    #[test]
    fn a_leader_whose_own_hash_changes_accuses_itself_first() {
        assert_eq!(accused(&hash(10, 7, 3), &hash(10, 8, 3), &[peer(2, 10, 9, 3)]), [1, 2]);
        // The leader has compacted between the two hashes, so they cannot be compared.
        assert_eq!(accused(&hash(10, 7, 3), &hash(10, 8, 5), &[]), [0_u64; 0]);
    }

    fn own() -> CompactionHash {
        CompactionHash { hash: 7, hash_revision: Revision(10), compact_revision: Revision(3), follows_last_key: false }
    }

    #[test]
    fn the_minority_is_accused() {
        assert_eq!(compaction(LEADER, &own(), &[]), CompactionVerdict::Alone);
        assert_eq!(compaction(LEADER, &own(), &[peer(2, 12, 7, 3), peer(3, 12, 7, 3)]), CompactionVerdict::Agree);
        let guilty = |peers: &[PeerHash]| match compaction(LEADER, &own(), peers) {
            CompactionVerdict::Differ { accused, .. } => accused.iter().map(|id| id.0).collect::<Vec<_>>(),
            other => panic!("they differ, yet: {other:?}"),
        };
        assert_eq!(guilty(&[peer(2, 12, 7, 3), peer(3, 12, 8, 3)]), [3]);
        // The leader itself may be in the minority.
        assert_eq!(guilty(&[peer(2, 12, 8, 3), peer(3, 12, 8, 3)]), [1]);
        // A silent member still counts for the size of a majority: two of four members are none, three are.
        assert_eq!(guilty(&[peer(2, 12, 7, 3), peer(3, 12, 8, 3), silent(4)]), [0]);
        assert_eq!(guilty(&[peer(2, 12, 7, 3), peer(3, 12, 8, 3), peer(4, 12, 7, 3)]), [3]);
        assert_eq!(guilty(&[peer(2, 12, 8, 3)]), [0]);
    }

    #[test]
    fn a_member_that_cannot_be_compared_is_not_accused() {
        assert_eq!(
            compaction(LEADER, &own(), &[peer(2, 12, 7, 3), peer(3, 12, 8, 4), silent(4)]),
            CompactionVerdict::Incomplete { skipped: 2 }
        );
        let own = CompactionHash { follows_last_key: true, ..own() };
        let late = compaction(LEADER, &own, &[peer(2, 10, 7, 3), peer(3, 10, 8, 3)]);
        assert_eq!(late, CompactionVerdict::Incomplete { skipped: 1 });
    }
}
