//! Times the proof that the cluster goes on without this member.
//!
//! A peer gives that proof if it has had all commits lately while this member is behind. It says so in its report
//! (`survey`), or as the leader it announces the commit of entries that this member lacks. The proof must last, because
//! after a pause or a partition a peer's word may arrive a moment before the entries do.

use std::time::Duration;

use quorate_runtime::clock::MonoTime;

use super::policy::Patience;

/// For how long the proof has held without a break, while this process ran.
#[derive(Clone, Copy, Debug, Default)]
pub struct Proof {
    pub lasted: Duration,
    /// The part of that time in which this member knew a leader.
    pub lasted_with_leader: Duration,
    looked_at: Option<MonoTime>,
}

/// What this member knows at one look.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// How long ago this member's watchers last had all commits.
    pub own_age: Duration,
    /// How long ago the most current peer last had all commits, if a peer has said so.
    pub peer_age: Option<Duration>,
    pub has_leader: bool,
}

impl Proof {
    /// Adds the time since the last look, or begins anew.
    pub fn note(&mut self, now: MonoTime, look: Look, patience: &Patience) {
        let passed = self.looked_at.map_or(Duration::ZERO, |at| now - at);
        // There is a look at each tick, so a long gap means that the process did not run.
        let has_run = passed <= patience.election;
        if has_run && look.own_age > patience.election && look.peer_age.is_some_and(|age| age < patience.request / 2) {
            self.lasted += passed;
            self.lasted_with_leader += if look.has_leader { passed } else { Duration::ZERO };
        } else {
            *self = Self::default();
        }
        self.looked_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const BEHIND: Look = Look { own_age: Duration::from_secs(9), peer_age: Some(Duration::ZERO), has_leader: true };

    /// The seconds of proof, in all and with a leader, after these looks. Each comes some seconds after the one before.
    fn after(looks: &[(u32, Look)]) -> (u64, u64) {
        let patience =
            Patience { election: SECOND, request: 7 * SECOND, heartbeat: SECOND / 10, sends_clients_away: true };
        let (mut proof, mut now) = (Proof::default(), MonoTime::from_nanos(0));
        proof.note(now, BEHIND, &patience);
        for (secs, look) in looks {
            now = now + *secs * SECOND;
            proof.note(now, *look, &patience);
        }
        (proof.lasted.as_secs(), proof.lasted_with_leader.as_secs())
    }

    #[test]
    fn the_proof_adds_up_while_a_peer_is_current_and_this_member_is_not() {
        assert_eq!(after(&[(1, BEHIND), (1, Look { has_leader: false, ..BEHIND }), (1, BEHIND)]), (3, 2));
    }

    #[test]
    fn a_pause_a_silent_or_equally_late_peer_and_catching_up_each_void_the_proof() {
        for void in [
            (8, BEHIND),
            (1, Look { peer_age: None, ..BEHIND }),
            (1, Look { peer_age: Some(4 * SECOND), ..BEHIND }),
            (1, Look { own_age: SECOND, ..BEHIND }),
        ] {
            assert_eq!(after(&[(1, BEHIND), (1, BEHIND), void, (1, BEHIND)]), (1, 1), "{void:?}");
        }
    }
}
