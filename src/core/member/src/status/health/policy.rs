//! Decides a member's health, and whether it hands leadership over. The functions read nothing but their arguments.
//!
//! A leader transfers leadership only to a voter that is measurably better at what troubles the leader. So a trouble that
//! all members share, such as equally slow disks or an entry that takes long everywhere, changes no leader.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_types::MemberId;

use super::proof::Proof;
use super::{Backlog, Fitness, Health, Room};

/// A peer applies better if its worst recent lag is less than the leader's lag divided by this number.
const BETTER_TIMES: u32 = 2;

/// The settings that the decisions depend on.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    pub election: Duration,
    pub request: Duration,
    pub heartbeat: Duration,
    /// False if a member that is cut off or behind keeps its clients, as in etcd.
    pub sends_clients_away: bool,
}

/// What a member measures of itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Symptoms {
    pub role: Role,
    pub room: Room,
    pub is_damaged: bool,
    /// The time since the member last had applied all that was committed, or else since its start.
    pub state_age: Duration,
    /// How long watchers have been waiting for a read of the database.
    pub watchers_waited: Duration,
    pub proof: Proof,
    pub backlog: Backlog,
    /// One job of the store has taken far too long, while entries are still applied in memory.
    pub database_hangs: bool,
    /// How long the WAL's present write has taken.
    pub write_age: Duration,
    /// A voter whose WAL has been much faster than this leader's for an election timeout.
    pub faster_wal: Option<MemberId>,
    /// For a request timeout this leader has committed none of its entries, and has not heard some voter. Others
    /// respond to heartbeats and take no entries, so Raft sees nothing wrong.
    pub cannot_commit: bool,
    /// This leader has committed an entry of its own term.
    pub has_committed_in_term: bool,
    /// True while the last change of leader is too recent for a transfer that can wait.
    pub is_pausing: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    Leader,
    #[default]
    Follower,
    /// The member knows no leader, but the voters that may still run are a quorum without it.
    CutOff,
    /// So many voters refuse connections that no quorum seems to run without this member.
    Stranded,
}

/// Another voter that the leader has heard from lately.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    pub id: MemberId,
    pub priority: i32,
    /// It can take over at once. A transfer to any other would stop the writes for an election timeout.
    pub has_committed: bool,
    /// It has the whole log on its disk, also the entries that the leader is still writing.
    pub has_all: bool,
    /// Its response to the last survey, and the time since the question.
    pub told: Option<(Fitness, Duration)>,
    /// It takes the leader's entries, and in that response it has found a majority without the voters that take none.
    pub could_commit: bool,
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The leader puts nothing new into the log meanwhile, so the whole cluster waits.
    WalHangs,
    /// Voters that it needs are cut off from it, but perhaps not from another voter.
    CannotCommit,
    /// It has applied nothing for an election timeout, so it revokes no lease. A leader that only lags stays: under overload
    /// one member is always the slowest.
    CannotApply,
    NoRoom,
    /// It can send no snapshot, and its own repair may wait for the members that need one.
    Damaged,
    /// It can send no snapshot either.
    DatabaseHangs,
    SlowWal,
}

/// The health of a member with these symptoms.
pub fn health(of: &Symptoms, patience: &Patience) -> Health {
    // Of the request timeout, one election timeout passes before peers are asked, and one is left for their responses.
    let proves = |lasted| lasted >= patience.request - 2 * patience.election;
    let (is_far_behind, is_proven_with_leader) = (of.state_age > patience.request, proves(of.proof.lasted_with_leader));
    match of.role {
        role if role != Role::Leader && of.room == Room::Spared => Health::Aside,
        _ if !patience.sends_clients_away => Health::Serving,
        role if role != Role::Leader && is_far_behind && is_proven_with_leader => Health::Stale,
        _ if of.watchers_waited > patience.request && is_proven_with_leader => Health::Unreadable,
        Role::Leader => Health::Serving,
        _ if is_far_behind && proves(of.proof.lasted) => Health::LeftOut,
        Role::Follower if is_far_behind => Health::OutOfTouch,
        Role::CutOff if of.state_age > patience.election => Health::OutOfTouch,
        Role::Follower | Role::CutOff | Role::Stranded => Health::Serving,
    }
}

/// What a leader with these symptoms suffers from, the most urgent first.
pub fn troubles(of: &Symptoms, patience: &Patience) -> impl Iterator<Item = Reason> + use<> {
    // A commit in this term shows that the last change of leader was not in vain, so it is no reason to pause.
    let may_let_go = of.has_committed_in_term || !of.is_pausing;
    let all = [
        (Reason::WalHangs, of.write_age > patience.election),
        (Reason::CannotCommit, of.cannot_commit && may_let_go),
        (Reason::CannotApply, of.backlog.stall >= patience.election),
        (Reason::NoRoom, of.room == Room::Spared),
        (Reason::Damaged, of.is_damaged),
        (Reason::DatabaseHangs, of.database_hangs && !of.is_pausing),
        (Reason::SlowWal, of.faster_wal.is_some() && !of.is_pausing),
    ];
    let leads = of.role == Role::Leader;
    all.into_iter().filter_map(move |(reason, holds)| (leads && holds).then_some(reason))
}

/// True if a leader with these symptoms might soon transfer leadership. Such a member does not use its priority, or the lead
/// would go back and forth.
pub fn is_troubled(of: &Symptoms, patience: &Patience) -> bool {
    let is_slow = of.write_age >= patience.heartbeat || of.backlog.lag >= patience.election / 2;
    is_slow || of.room != Room::Enough || of.is_damaged || of.database_hangs || health(of, patience) != Health::Serving
}

/// The peer to transfer leadership to, if one is better than this member.
pub fn successor(of: &Symptoms, peers: &[Peer], patience: &Patience) -> Option<(MemberId, Reason)> {
    troubles(of, patience).find_map(|reason| {
        let is_better = |peer: &&Peer| match (reason, peer.told) {
            // Nothing is worse than a leader that commits nothing.
            (Reason::WalHangs, _) => peer.has_all,
            (Reason::SlowWal, _) => of.faster_wal == Some(peer.id),
            _ if !peer.has_committed => false,
            // The monitor of the disk has found a majority with room.
            (Reason::NoRoom, _) => true,
            (_, None | Some((Fitness::Unfit, _))) => false,
            (Reason::CannotCommit, _) => peer.could_commit,
            (Reason::Damaged, _) => true,
            (Reason::DatabaseHangs, Some((Fitness::Lags(lag), _))) => lag < patience.election,
            // The peer's response is compared with this member's lag at the time of the question.
            (Reason::CannotApply, Some((Fitness::Lags(lag), age))) => {
                BETTER_TIMES * lag < of.backlog.lag.saturating_sub(age)
            }
        };
        let rank = |peer: &&Peer| match peer.told {
            Some((Fitness::Lags(lag), _)) => (2, peer.priority, Reverse(lag), peer.has_all, Reverse(peer.id)),
            told => (u8::from(told.is_none()), peer.priority, Reverse(Duration::ZERO), peer.has_all, Reverse(peer.id)),
        };
        peers.iter().filter(is_better).max_by_key(rank).map(|peer| (peer.id, reason))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Patience =
        Patience { election: ms(1000), request: ms(7000), heartbeat: ms(100), sends_clients_away: true };

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn health_follows_from_role_room_age_and_proof() {
        use Health::*;
        let proof = |lasted_ms, with_leader_ms| {
            let mut proof = Proof::default();
            (proof.lasted, proof.lasted_with_leader) = (ms(lasted_ms), ms(with_leader_ms));
            proof
        };
        let behind = |role, age_ms, proof| Symptoms { role, state_age: ms(age_ms), proof, ..Symptoms::default() };
        let (none, short, afar, heard) = (proof(0, 0), proof(4999, 4999), proof(5000, 100), proof(5000, 5000));
        let hanging = |proof| Symptoms { watchers_waited: ms(7001), ..behind(Role::Leader, 0, proof) };
        let full = |role, room| Symptoms { room, ..behind(role, 0, none) };
        for (symptoms, expected, as_etcd) in [
            (behind(Role::Follower, 7000, heard), Serving, Serving),
            (behind(Role::Follower, 7001, heard), Stale, Serving),
            (behind(Role::Follower, 60_000, short), OutOfTouch, Serving),
            (behind(Role::Follower, 60_000, afar), LeftOut, Serving),
            (behind(Role::CutOff, 1000, none), Serving, Serving),
            (behind(Role::CutOff, 1001, none), OutOfTouch, Serving),
            (behind(Role::CutOff, 600_000, none), OutOfTouch, Serving),
            (behind(Role::CutOff, 7001, afar), LeftOut, Serving),
            (behind(Role::Stranded, 600_000, none), Serving, Serving),
            (behind(Role::Stranded, 7001, afar), LeftOut, Serving),
            (behind(Role::Leader, 60_000, heard), Serving, Serving),
            (hanging(none), Serving, Serving),
            (hanging(heard), Unreadable, Serving),
            (full(Role::Follower, Room::Short), Serving, Serving),
            (full(Role::Follower, Room::Spared), Aside, Aside),
            (full(Role::CutOff, Room::Spared), Aside, Aside),
            (full(Role::Leader, Room::Spared), Serving, Serving),
        ] {
            assert_eq!(health(&symptoms, &PATIENCE), expected, "{symptoms:?}");
            assert_eq!(health(&symptoms, &Patience { sends_clients_away: false, ..PATIENCE }), as_etcd, "{symptoms:?}");
        }
    }

    #[test]
    fn a_leader_transfers_only_to_a_better_peer() {
        use Reason::*;
        let leader = Symptoms { role: Role::Leader, ..Symptoms::default() };
        let silent =
            Peer { id: MemberId(2), priority: 0, has_committed: true, has_all: true, told: None, could_commit: false };
        let lags = |lag_ms, age_ms| Peer { told: Some((Fitness::Lags(ms(lag_ms)), ms(age_ms))), ..silent };
        let (well, unfit) = (lags(0, 0), Peer { told: Some((Fitness::Unfit, ms(0))), ..silent });
        let (writing, behind) =
            (Peer { has_all: false, ..well }, Peer { has_all: false, has_committed: false, ..well });
        let late = |lag, stall| Symptoms { backlog: Backlog { lag: ms(lag), stall: ms(stall) }, ..leader };
        let (hangs, stalls) = (Symptoms { write_age: ms(1100), ..leader }, late(1000, 1000));
        let (full, damaged) = (Symptoms { room: Room::Spared, ..leader }, Symptoms { is_damaged: true, ..leader });
        let slow = Symptoms { faster_wal: Some(silent.id), ..leader };
        let stuck = Symptoms { database_hangs: true, ..leader };
        let cut_off = Symptoms { cannot_commit: true, ..leader };
        let newly_cut_off = Symptoms { has_committed_in_term: true, ..cut_off };
        let pausing = |symptoms| Symptoms { is_pausing: true, ..symptoms };
        for (symptoms, peer, expected) in [
            (leader, well, None),
            (hangs, silent, Some(WalHangs)),
            (hangs, writing, None),
            (pausing(hangs), unfit, Some(WalHangs)),
            (Symptoms { role: Role::Follower, ..hangs }, well, None),
            (cut_off, Peer { could_commit: true, ..writing }, Some(CannotCommit)),
            (pausing(cut_off), Peer { could_commit: true, ..well }, None),
            (pausing(newly_cut_off), Peer { could_commit: true, ..well }, Some(CannotCommit)),
            (cut_off, Peer { could_commit: true, ..unfit }, None),
            (cut_off, well, None),
            (stalls, lags(400, 100), Some(CannotApply)),
            (pausing(stalls), writing, Some(CannotApply)),
            (stalls, lags(500, 0), None),
            (stalls, lags(100, 900), None),
            (stalls, lags(0, 5000), None),
            (stalls, silent, None),
            (stalls, unfit, None),
            (stalls, behind, None),
            (late(9000, 900), well, None),
            (late(3000, 1000), lags(1400, 0), Some(CannotApply)),
            (Symptoms { write_age: ms(1100), ..stalls }, writing, Some(CannotApply)),
            (pausing(full), silent, Some(NoRoom)),
            (full, behind, None),
            (Symptoms { room: Room::Short, ..leader }, well, None),
            (damaged, lags(5000, 0), Some(Damaged)),
            (damaged, unfit, None),
            (pausing(damaged), well, Some(Damaged)),
            (stuck, well, Some(DatabaseHangs)),
            (stuck, unfit, None),
            (stuck, lags(1000, 0), None),
            (pausing(stuck), well, None),
            (slow, behind, Some(SlowWal)),
            (pausing(slow), well, None),
        ] {
            let found = successor(&symptoms, &[peer], &PATIENCE);
            assert_eq!(found, expected.map(|reason| (peer.id, reason)), "{symptoms:?} beside {peer:?}");
        }
        let preferred = |peer| Peer { priority: 1, ..peer };
        for (worse, better) in [
            (unfit, silent),
            (silent, lags(300, 0)),
            (lags(300, 0), well),
            (well, preferred(lags(300, 0))),
            (preferred(unfit), well),
        ] {
            let peers = [worse, Peer { id: MemberId(3), ..better }];
            assert_eq!(successor(&full, &peers, &PATIENCE), Some((MemberId(3), NoRoom)), "{peers:?}");
        }
    }
}
