//! Collects statistics of the messages between this member and its peers.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use quorate_raft::transport::{RoundTrips, Transport};
use quorate_runtime::clock::WallTime;
use quorate_types::MemberId;

use crate::shared::Core;
use crate::status::append_traffic::AppendRate;

/// The statistics of one member.
#[derive(Clone, Debug)]
pub struct PeerStatistics {
    /// Since when this member knows its leader. `None` if it never had one.
    pub leader_since: Option<WallTime>,
    /// Appends to followers.
    pub sent: AppendRate,
    /// Appends from leaders.
    pub received: AppendRate,
    /// The other members.
    pub followers: BTreeMap<MemberId, FollowerStatistics>,
}

/// The statistics of one peer.
#[derive(Clone, Copy, Debug)]
pub struct FollowerStatistics {
    /// The times that probes took.
    pub round_trips: RoundTrips,
    /// Appends that were sent to the peer.
    pub appends: u64,
    /// Messages to the peer that were lost.
    pub failures: u64,
}

impl PeerStatistics {
    /// Collects the current statistics.
    pub fn of(core: &Core, transport: &Transport) -> Self {
        let (status, now) = (&core.status, core.rt.mono_now());
        let leader_since = status.leader_since_ns.load(Ordering::Acquire);
        let members = transport.status().into_iter().filter(|(_, peer)| peer.is_member);
        let followers = members.map(|(id, peer)| {
            let appends = status.appends.sent_to(id);
            (id, FollowerStatistics { round_trips: peer.round_trips, appends, failures: peer.send_failures })
        });
        Self {
            leader_since: (leader_since != 0).then(|| WallTime::from_unix_nanos(leader_since)),
            sent: status.appends.sent(now),
            received: status.appends.received(now),
            followers: followers.collect(),
        }
    }
}
