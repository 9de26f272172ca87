//! The member's health: one state, which calls, streams, probes and, through a metric, `doctor` read.
//!
//! The raft loop measures the symptoms at each tick (`raft_loop::own_health`), and `policy` alone decides what follows
//! from them: whether clients are sent elsewhere, and whether a leader transfers leadership. The monitor of the disk
//! contributes the [`Room`], and `survey` what the other voters say of themselves.
//!
//! Many clients never open a stream again. So streams end only while a peer proves that the cluster goes on without
//! this member (`proof`). Silence proves nothing: the others may have stopped, or this process may have.

pub(crate) mod policy;
pub(crate) mod proof;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::{Notify, watch};
use quorate_types::{MemberId, Revision};

/// How well this member can serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Serving,
    /// A call that needs a quorum would probably time out here, and may succeed at another member.
    OutOfTouch,
    /// This member knows no leader, and a peer proves that the cluster goes on.
    LeftOut,
    /// This member hears its cluster, but lacks commits that a peer has had for long.
    Stale,
    /// A read for watchers hangs, while a peer serves its own. Calls may still be served from memory.
    Unreadable,
    /// This member takes no part in Raft, because its peers have said that they are a majority without it.
    Aside,
}

impl Health {
    /// The value of the metric `quorate_server_health_state`.
    pub fn metric(self) -> i64 {
        match self {
            Self::Serving => 0,
            Self::OutOfTouch | Self::LeftOut => 1,
            Self::Stale | Self::Unreadable => 2,
            Self::Aside => 3,
        }
    }

    pub(crate) fn ends_streams(self, client_resumes: bool) -> bool {
        match self {
            Self::Serving | Self::OutOfTouch => false,
            // A client that wants to hear of a partition says so, with the header `hasleader`.
            Self::LeftOut => client_resumes,
            Self::Stale | Self::Unreadable | Self::Aside => true,
        }
    }
}

/// The free space on this member's volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Room {
    #[default]
    Enough,
    /// Less than the reserve was free, and twice as much is not free yet.
    Short,
    /// Room is short, and the others can go on without this member.
    Spared,
}

/// The committed entries that wait to be applied.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// How long the oldest has waited.
    pub lag: Duration,
    /// For how much of that time no entry was applied.
    pub stall: Duration,
}

/// What a member says of its fitness to lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fitness {
    /// It is short of room, damaged or out of touch.
    #[default]
    Unfit,
    /// The longest time that a committed entry has lately waited there to be applied, or that its database has hung.
    Lags(Duration),
}

/// What the parts of a member contribute to its health.
#[derive(Debug, Default)]
pub struct Findings {
    pub room: Room,
    /// This member's response to a survey.
    pub own: Fitness,
    /// When this member last had a symptom with which it should not take the lead from a healthy one.
    pub troubled_at: Option<MonoTime>,
    /// True while the last change of leader is too recent for a transfer that can wait.
    pub is_pausing: bool,
    /// True once this member has begun to give the lead away for good, because it stops.
    pub is_retiring: bool,
    /// The priorities that followers have told this member.
    pub priorities: BTreeMap<MemberId, i32>,
    /// The voters that have responded to the last survey, each with the time of the question.
    pub peers: BTreeMap<MemberId, (MonoTime, Fitness)>,
    /// While this leader cannot commit: the voters that respond to it, but take no entries. A survey then also asks
    /// whether a voter finds a majority without them.
    pub stuck: Vec<MemberId>,
    /// The voters that have found one.
    pub with_majority: BTreeSet<MemberId>,
    /// The last moment at which a peer is known to have had all commits: so long before this time.
    current_peer: Option<(MonoTime, Duration)>,
    /// The revision at which the peer that has responded last had compacted.
    pub compacted_at_peers: Revision,
    /// For each reactor whose watch hub waits for a read: when the read began, and how long its watchers had waited by then.
    pub watch_reads: BTreeMap<usize, (MonoTime, Duration)>,
}

impl Findings {
    /// Notes that a peer had all commits `age` before `at`.
    pub fn note_current_peer(&mut self, at: MonoTime, age: Duration) {
        if self.current_peer.is_none_or(|(known_at, known_age)| at + known_age > known_at + age) {
            self.current_peer = Some((at, age));
        }
    }

    /// How long ago a peer is last known to have had all commits.
    pub fn peer_age(&self, now: MonoTime) -> Option<Duration> {
        self.current_peer.map(|(at, age)| now - at + age)
    }

    /// The longest time for which watchers have been waiting for a read of the database.
    pub fn watchers_waited(&self, now: MonoTime) -> Duration {
        self.watch_reads.values().map(|(began, before)| now - *began + *before).max().unwrap_or_default()
    }
}

/// The health, for any thread.
#[derive(Debug, Default)]
pub struct SharedHealth {
    /// A [`Health`]. Each call reads it, so it has no lock.
    state: AtomicU8,
    pub(crate) changed: watch::Sender<()>,
    findings: Mutex<Findings>,
    /// Has the task in `survey` ask the other voters.
    pub wants_survey: Notify,
}

impl SharedHealth {
    pub fn get(&self) -> Health {
        use Health::{Aside, LeftOut, OutOfTouch, Serving, Stale, Unreadable};
        [Serving, OutOfTouch, LeftOut, Stale, Unreadable, Aside][usize::from(self.state.load(Ordering::Acquire))]
    }

    /// Publishes `health`, and returns the state before it.
    pub fn replace(&self, health: Health) -> Health {
        let before = self.get();
        if before != health {
            self.state.store(health as u8, Ordering::Release);
            self.changed.send_replace(());
        }
        before
    }

    pub fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
