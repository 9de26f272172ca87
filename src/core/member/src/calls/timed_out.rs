//! Chooses the error of a write that has timed out, for `proposer`. The write's entry may be in the log all the same,
//! and may be applied later.
//!
//! As in etcd, the error names the probable cause, guessed from what this member knows of the leader and of its own
//! connections. Operators look for these texts. A write that was never proposed, because there was no leader, gets
//! another error ([`Error::ContextDeadlineExceeded`]).
//!
//! Source: etcd `server/etcdserver/server.go` (`parseProposeCtxErr`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_raft::transport::Transport;
use quorate_runtime::clock::MonoTime;
use quorate_store::StoreReader;
use quorate_types::{Error, MemberId};

use crate::status::PublishedStatus;

/// Names the probable cause of a timeout.
pub struct TimeoutCauses {
    pub own: MemberId,
    pub election_timeout: Duration,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub transport: Arc<Transport>,
}

impl TimeoutCauses {
    /// The error for a write that began at `begun_at` and has timed out now.
    pub fn of(&self, begun_at: MonoTime) -> Error {
        let evidence = TimeoutEvidence {
            own: self.own,
            leader: self.status.leader(),
            elected_at: MonoTime::from_nanos(self.status.elected_at_ns.load(Ordering::Acquire)),
            election: self.election_timeout,
            members: self.reader.view().members().iter().map(|member| member.id).collect(),
            active_since: &|id| self.transport.active_since(id),
        };
        evidence.cause(begun_at)
    }
}

struct TimeoutEvidence<'a> {
    own: MemberId,
    leader: Option<MemberId>,
    /// When this member was last elected. As in etcd, only the new leader itself names the old leader's failure as the
    /// cause; its followers do not.
    elected_at: MonoTime,
    election: Duration,
    members: Vec<MemberId>,
    /// Since when this member has been connected to the given peer without a failure.
    active_since: &'a dyn Fn(MemberId) -> Option<MonoTime>,
}

impl TimeoutEvidence<'_> {
    fn cause(&self, begun_at: MonoTime) -> Error {
        if begun_at < self.elected_at && self.elected_at < begun_at + 2 * self.election {
            return Error::TimeoutDueToLeaderFail;
        }
        let is_connected = |id: MemberId| (self.active_since)(id).is_some_and(|since| since < begun_at);
        let is_cut_off = match self.leader {
            None => false,
            Some(leader) if leader != self.own => !is_connected(leader),
            Some(_) => {
                let connected = self.members.iter().filter(|id| **id == self.own || is_connected(**id));
                connected.count() <= self.members.len() / 2
            }
        };
        if is_cut_off { Error::TimeoutDueToConnectionLost } else { Error::Timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> MonoTime {
        MonoTime::from_nanos(seconds * 1_000_000_000)
    }

    /// The first of three members. It has reached the third since second 50, and never the second.
    fn evidence(leader: u64) -> TimeoutEvidence<'static> {
        TimeoutEvidence {
            own: MemberId(1),
            leader: (leader != 0).then_some(MemberId(leader)),
            elected_at: at(10),
            election: Duration::from_secs(1),
            members: [1, 2, 3].map(MemberId).to_vec(),
            active_since: &|id| (id == MemberId(3)).then_some(at(50)),
        }
    }

    #[test]
    fn a_write_that_began_just_before_this_member_was_elected_names_the_old_leaders_failure() {
        for (begun_at, expected) in
            [(8, Error::Timeout), (9, Error::TimeoutDueToLeaderFail), (10, Error::Timeout), (60, Error::Timeout)]
        {
            assert_eq!(evidence(0).cause(at(begun_at)), expected, "{begun_at}");
        }
    }

    #[test]
    fn a_write_without_a_connection_to_the_leader_or_to_a_quorum_names_the_lost_connection() {
        for (leader, begun_at, expected) in [
            (2, 60, Error::TimeoutDueToConnectionLost),
            (3, 60, Error::Timeout),
            (3, 50, Error::TimeoutDueToConnectionLost),
            // This member leads, and is connected to one of the two others.
            (1, 60, Error::Timeout),
            (1, 40, Error::TimeoutDueToConnectionLost),
            (0, 40, Error::Timeout),
        ] {
            assert_eq!(evidence(leader).cause(at(begun_at)), expected, "{leader} {begun_at}");
        }
    }
}
