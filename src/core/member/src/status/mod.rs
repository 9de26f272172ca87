//! The member's status: term, leader, commit index and applied index. The raft loop and the apply loop publish it, and
//! every other part of the member may read it at any moment.
//!
//! Each number is an atomic that one loop writes. So two numbers that are read one after the other may come from
//! different moments.

pub mod ahead;
pub mod append_traffic;
pub mod disk_use;
pub(crate) mod health;
pub(crate) mod promises;
pub mod read_age;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_runtime::sync::{Notify, watch};
use quorate_types::{LogIndex, MemberId, Term};

use crate::data::raise::RecoveryStatus;
use crate::status::ahead::Revocations;
use crate::status::append_traffic::AppendTraffic;
use crate::status::disk_use::SharedDiskUse;
use crate::status::health::SharedHealth;
use crate::status::promises::Promises;
use crate::status::read_age::ReadAge;

/// Raft's state, as this member knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The current term.
    pub term: Term,
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// The last committed index.
    pub committed: LogIndex,
    /// The last applied index.
    pub applied: LogIndex,
    /// True if this member does not vote.
    pub is_learner: bool,
}

/// The status that the two loops publish, as atomics that any thread may read.
#[derive(Debug)]
pub struct PublishedStatus {
    /// This member.
    own: MemberId,
    pub term: AtomicU64,
    /// The last term that has reached the disk.
    pub durable_term: AtomicU64,
    /// The leader's id; 0 if none is known.
    pub leader: AtomicU64,
    /// When this member was last elected, by its monotonic clock.
    pub elected_at_ns: AtomicU64,
    /// Since when this member knows its leader, in nanoseconds since 1970; 0 if it never had one.
    pub leader_since_ns: AtomicU64,
    /// The term in which this member leads; 0 if it does not lead. One load reads it, whereas `term` and `leader` may
    /// come from different moments.
    pub leads_in: AtomicU64,
    pub committed: AtomicU64,
    pub applied: AtomicU64,
    pub is_learner: AtomicBool,
    /// True while this member leads, is the only voter, and has applied everything of earlier terms and everything that
    /// was committed when the configuration last changed. Then its newest view is linearizable, and no quorum needs to
    /// be asked.
    pub reads_need_no_round: AtomicBool,
    pub health: SharedHealth,
    pub revocations: Revocations,
    /// True once a peer has asked for this member's vote.
    pub was_asked_to_vote: AtomicBool,
    /// True while this member lacks room, and has found no majority without it.
    pub(crate) is_needed_without_room: AtomicBool,
    /// The bytes that a waiting flush or compaction lacks on the database's volume; 0 if none waits.
    pub flush_lacks_bytes: AtomicU64,
    pub disk_use: Arc<SharedDiskUse>,
    /// Counts the beginnings and the ends of the store's jobs, so it is odd while one is out.
    pub(crate) job_edges: AtomicU64,
    /// The term in which this member has led last, if it was transferring leadership at the end of it; otherwise 0.
    pub transfers_in: AtomicU64,
    /// True once this member has applied its own removal: from then on no proposal made here can reach the cluster.
    pub removed: AtomicBool,
    /// True if new members must get a snapshot instead of the log from its first entry. See
    /// [`MembershipFollower::follow`](crate::services::membership::follow::MembershipFollower::follow).
    pub joins_by_snapshot: AtomicBool,
    /// Counts events that may change the cluster's version: this member began to lead, the members changed, the version
    /// changed.
    pub version_news: watch::Sender<u64>,
    /// Notified when a flush finds less than the reserve free. The monitor of the disk (`disk_room`) waits for it.
    pub disk_is_short: Notify,
    /// Notified when a snapshot has replaced the state. A member that publishes its name waits for it.
    pub snapshot_installed: Notify,
    /// True if this member has raised the alarm for its quota since that monitor last looked.
    pub(crate) has_exceeded_quota: AtomicBool,
    /// What peers have promised, as of the last tick.
    pub promises: watch::Sender<Promises>,
    /// Counts appends from and to other members.
    pub appends: AppendTraffic,
    /// Knows how old a read of this member's state can be.
    pub read_age: ReadAge,
    recovery: Mutex<RecoveryStatus>,
}

impl PublishedStatus {
    /// The status of the member `own`, which knows nothing yet and has applied everything up to `applied`.
    pub fn new(own: MemberId, applied: LogIndex) -> Self {
        Self {
            own,
            term: AtomicU64::default(),
            durable_term: AtomicU64::default(),
            leader: AtomicU64::default(),
            elected_at_ns: AtomicU64::default(),
            leader_since_ns: AtomicU64::default(),
            leads_in: AtomicU64::default(),
            committed: AtomicU64::default(),
            applied: AtomicU64::new(applied.0),
            is_learner: AtomicBool::default(),
            reads_need_no_round: AtomicBool::default(),
            health: SharedHealth::default(),
            revocations: Revocations::default(),
            was_asked_to_vote: AtomicBool::default(),
            is_needed_without_room: AtomicBool::default(),
            flush_lacks_bytes: AtomicU64::default(),
            disk_use: Arc::default(),
            job_edges: AtomicU64::default(),
            transfers_in: AtomicU64::default(),
            removed: AtomicBool::default(),
            joins_by_snapshot: AtomicBool::default(),
            version_news: watch::Sender::default(),
            disk_is_short: Notify::new(),
            snapshot_installed: Notify::new(),
            has_exceeded_quota: AtomicBool::default(),
            promises: watch::Sender::default(),
            appends: AppendTraffic::default(),
            read_age: ReadAge::default(),
            recovery: Mutex::default(),
        }
    }

    /// True until a member that may have given up writes has raised the revision, or has found that it need not.
    pub fn awaits_raise(&self) -> bool {
        self.recovery().cause.is_some()
    }

    /// How far this member is with a recovery.
    pub(crate) fn recovery(&self) -> MutexGuard<'_, RecoveryStatus> {
        self.recovery.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This member.
    pub fn own(&self) -> MemberId {
        self.own
    }

    /// Wakes the tasks that decide on the cluster's version (`cluster_version`), and tell the time of v2 keys.
    pub(crate) fn tell_version_news(&self) {
        self.version_news.send_modify(|count| *count += 1);
    }

    /// The term in which this member leads, as far as it knows.
    pub fn leads_in(&self) -> Option<Term> {
        let term = self.leads_in.load(Ordering::Acquire);
        (term != 0).then_some(Term(term))
    }

    /// The leader, if one is known.
    pub fn leader(&self) -> Option<MemberId> {
        let leader = self.leader.load(Ordering::Acquire);
        (leader != 0).then_some(MemberId(leader))
    }

    /// True if this member leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.own)
    }

    /// True once this member has applied its own removal.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// The status for clients. A term, and its leader, count only once the term is on the disk.
    pub(crate) fn durable_raft(&self) -> RaftStatus {
        let raft = self.raft();
        let term = Term(self.durable_term.load(Ordering::Acquire));
        RaftStatus { term, leader: raft.leader.filter(|_| raft.term == term), ..raft }
    }

    /// Reads the current [`RaftStatus`].
    pub fn raft(&self) -> RaftStatus {
        RaftStatus {
            leader: self.leader(),
            term: Term(self.term.load(Ordering::Acquire)),
            committed: LogIndex(self.committed.load(Ordering::Acquire)),
            applied: LogIndex(self.applied.load(Ordering::Acquire)),
            is_learner: self.is_learner.load(Ordering::Acquire),
        }
    }
}

/// Waits until `ready` is set. Returns also if the member stops before that.
pub async fn until_ready(mut ready: watch::Receiver<bool>) {
    // An error means that the publisher has ended because the member stops.
    let _ = ready.wait_for(|ready| *ready).await;
}
