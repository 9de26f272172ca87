//! The member's health: one state, which calls, streams, probes and, through a metric, `doctor` read.
//!
//! The raft loop measures the symptoms at each tick (`raft_loop::own_health`), and `policy` alone decides what follows
//! from them: whether clients are sent elsewhere, and whether a leader hands over. The monitor of the disk contributes
//! the [`Room`], and `survey` what the other voters say of themselves.

pub(crate) mod policy;
pub mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::{Notify, watch};
use quorate_types::MemberId;

/// How well this member can serve clients. Each state includes the consequences of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Serving,
    /// A call that needs a quorum would probably time out here, and may succeed at another member.
    OutOfTouch,
    /// This member lacks commits that are older than the request timeout, so it ends the streams that wait for commits.
    Stale,
    /// This member takes no part in Raft.
    Aside,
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
    /// What this member answers to a survey.
    pub own: Fitness,
    /// The voters that have answered the last survey, each with the time of the question.
    pub peers: BTreeMap<MemberId, (MonoTime, Fitness)>,
    /// While this leader cannot commit: the voters that answer it, but take no entries. A survey then also asks whether
    /// a voter finds a majority without them.
    pub stuck: Vec<MemberId>,
    /// The voters that have found one.
    pub with_majority: BTreeSet<MemberId>,
}

/// The health, for any thread.
#[derive(Debug, Default)]
pub struct SharedHealth {
    /// A [`Health`]. Each call reads it, so it has no lock.
    state: AtomicU8,
    /// The number of watch hubs whose read of the database hangs.
    hanging_hubs: AtomicUsize,
    changed: watch::Sender<()>,
    findings: Mutex<Findings>,
    /// Has the task in `survey` ask the other voters.
    pub wants_survey: Notify,
}

impl SharedHealth {
    pub fn get(&self) -> Health {
        let all = [Health::Serving, Health::OutOfTouch, Health::Stale, Health::Aside];
        all[usize::from(self.state.load(Ordering::Acquire))]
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

    /// Notes that the read of a watch hub hangs, or no longer does. Calls may still be served from memory, so the health stays.
    pub(crate) fn set_hub_hanging(&self, hangs: bool) {
        match hangs {
            true => self.hanging_hubs.fetch_add(1, Ordering::AcqRel),
            false => self.hanging_hubs.fetch_sub(1, Ordering::AcqRel),
        };
        self.changed.send_replace(());
    }

    /// Completes while the streams that wait for commits do not get them.
    pub(crate) async fn until_streams_starve(&self) {
        let starve = |(): &()| self.get() >= Health::Stale || self.hanging_hubs.load(Ordering::Acquire) > 0;
        // The sender lives in `self`, so waiting cannot fail.
        let _ = self.changed.subscribe().wait_for(starve).await;
    }

    pub fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
