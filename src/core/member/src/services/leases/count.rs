//! Counts when each lease ends. Only the leader counts. The count reads no clock: its callers pass the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, invariant_in_tests, tunable};
use quorate_store::Grant;
use quorate_types::{LeaseId, Term};

/// A lease that has ended is revoked again after this time, if it still exists then (etcd `server/lease/lessor.go`,
/// `expiredLeaseRetryInterval`).
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(3);

/// The result of an attempt to renew a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease has its whole time to live again, from now on. The number is that time in seconds.
    Renewed(i64),
    /// The lease has ended. Its revocation is on its way, and the lease cannot be renewed any more.
    Ended,
    /// There is no such lease.
    Unknown,
    /// A checkpoint of the lease is being written to the log. Try again when `Lessor::news` changes.
    Checkpointing,
    /// The log holds this checkpoint of the lease. Before the lease is renewed, the checkpoint must be *taken back*: an
    /// entry must give the lease its whole time again; otherwise the next leader would give the lease too little time.
    Checkpointed(CheckpointNumber),
}

/// Identifies a checkpoint. Each checkpoint has a higher number than those before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointNumber(u64);

/// The leases of one term in which this member leads.
#[derive(Debug, Default)]
pub struct LeaseCount {
    /// The term in which this member leads; `None` if this member does not count.
    term: Option<Term>,
    /// No inherited lease ends before this time, so that its holder can find the new leader.
    extended_to: Option<MonoTime>,
    leases: BTreeMap<LeaseId, CountedLease>,
    /// Every lease, by the time at which it ends or is to be revoked again.
    queue: BTreeSet<(MonoTime, LeaseId)>,
    /// Time between two checkpoints of a lease; `None` if there are no checkpoints.
    checkpoint_interval: Option<Duration>,
    /// Every lease that has a next checkpoint, by the time at which that is due.
    checkpoints: BTreeSet<(MonoTime, LeaseId)>,
    /// The number of the newest checkpoint. It is not reset in a new term. So taking back a checkpoint of an earlier
    /// term can never match a checkpoint of a later term.
    last_number: CheckpointNumber,
}

#[derive(Clone, Copy, Debug)]
struct CountedLease {
    ttl_secs: i64,
    ends_at: MonoTime,
    look_at: MonoTime,
    checkpoint_at: Option<MonoTime>,
    checkpoint: Checkpoint,
    /// True until the lease is renewed in this term, if an earlier term has granted it.
    is_inherited: bool,
}

/// Whether the log has, or may have, a checkpoint of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checkpoint {
    /// The lease has its whole time.
    None,
    /// A checkpoint is being written.
    OnItsWay,
    /// The log gives the lease the time of this checkpoint.
    Written(CheckpointNumber),
}

impl LeaseCount {
    /// Makes a count without leases. If there is a `checkpoint_interval`, each lease will be due for a checkpoint once
    /// in that interval.
    pub fn new(checkpoint_interval: Option<Duration>) -> Self {
        Self { checkpoint_interval, ..Self::default() }
    }

    /// The term for which this member counts.
    pub fn term(&self) -> Option<Term> {
        self.term
    }

    /// Begins to count for `term`. Each lease gets the time that its last checkpoint has left, or its whole time if it
    /// has no checkpoint. Each lease also gets the `extension`, so that its holder has time to find the new leader.
    pub fn begin(&mut self, term: Term, leases: Vec<(LeaseId, Grant)>, now: MonoTime, extension: Duration) {
        invariant_in_tests!(self.term <= Some(term), "the term of a count never falls");
        self.end();
        (self.term, self.extended_to) = (Some(term), Some(now + extension));
        let mut counted = Vec::with_capacity(leases.len());
        for (id, grant) in leases {
            // A checkpoint may include its own leader's extension, and these must not add up beyond the whole time.
            let mut left = if (1..grant.ttl_secs).contains(&grant.remaining_ttl_secs) {
                grant.remaining_ttl_secs
            } else {
                grant.ttl_secs
            };
            if bug!("new-leader-counts-what-may-be-left") {
                left /= 2;
            }
            let checkpoint = if grant.remaining_ttl_secs > 0 { self.written() } else { Checkpoint::None };
            let lease = self.counted(grant.ttl_secs, now + extension + secs(left), checkpoint, now);
            counted.push((id, CountedLease { is_inherited: true, ..lease }));
        }
        // This runs beside the raft loop of a new leader. Building the trees at once is much faster than inserting.
        self.queue = counted.iter().map(|(id, lease)| (lease.look_at, *id)).collect();
        self.checkpoints = counted.iter().filter_map(|(id, lease)| Some((lease.checkpoint_at?, *id))).collect();
        self.leases = counted.into_iter().collect();
        invariant_in_tests!(self.queue.len() == self.leases.len(), "each lease is counted once");
    }

    /// Stops counting, and forgets all leases.
    pub fn end(&mut self) {
        *self = Self { last_number: self.last_number, ..Self::new(self.checkpoint_interval) };
    }

    /// Stops counting, and returns when each lease would have ended.
    pub fn hand_over(&mut self) -> Vec<(LeaseId, MonoTime)> {
        let ends = self.leases.iter().map(|(id, counted)| (*id, counted.ends_at)).collect();
        self.end();
        ends
    }

    /// Lets a lease end at `ends_at`, as the leader of the term before has counted it. Does nothing if that is no
    /// earlier, or if the lease was granted or renewed in this term. The lease keeps the extension of this term's beginning.
    pub(crate) fn take_over(&mut self, id: LeaseId, ends_at: MonoTime, now: MonoTime) {
        let ends_at = self.extended_to.map_or(ends_at, |least| least.max(ends_at));
        if let Some(counted) = self.leases.get(&id).copied().filter(|of| of.is_inherited && ends_at < of.ends_at) {
            self.revoked(id);
            self.insert(id, counted.ttl_secs, ends_at, counted.checkpoint, now);
        }
    }

    /// Notes that a lease was granted in this term, so that the leader before knows nothing of its time.
    pub(crate) fn disinherit(&mut self, id: LeaseId) {
        self.leases.entry(id).and_modify(|counted| counted.is_inherited = false);
    }

    /// Counts a lease that was granted.
    pub fn granted(&mut self, id: LeaseId, ttl_secs: i64, now: MonoTime) {
        if self.term.is_some() && !self.leases.contains_key(&id) {
            self.insert(id, ttl_secs, now + secs(ttl_secs), Checkpoint::None, now);
        }
    }

    /// Forgets a lease that was revoked.
    pub fn revoked(&mut self, id: LeaseId) {
        if let Some(counted) = self.leases.remove(&id) {
            self.queue.remove(&(counted.look_at, id));
            if let Some(at) = counted.checkpoint_at {
                self.checkpoints.remove(&(at, id));
            }
        }
        invariant_in_tests!(self.queue.len() == self.leases.len(), "a lease leaves the queue with its count");
        invariant_in_tests!(self.checkpoints.len() <= self.leases.len(), "a revoked lease is due for no checkpoint");
    }

    /// Renews a lease whose holder is alive, if that is possible now.
    pub fn renew(&mut self, id: LeaseId, now: MonoTime) -> Renewal {
        let Some(CountedLease { ttl_secs, ends_at, checkpoint, .. }) = self.leases.get(&id).copied() else {
            return Renewal::Unknown;
        };
        if ends_at <= now && !bug!("dead-lease-renewed") {
            return Renewal::Ended;
        }
        match checkpoint {
            Checkpoint::OnItsWay => return Renewal::Checkpointing,
            Checkpoint::Written(number) if !bug!("checkpoint-outlives-a-renewal") => {
                return Renewal::Checkpointed(number);
            }
            Checkpoint::Written(_) | Checkpoint::None => {}
        }
        self.revoked(id);
        self.insert(id, ttl_secs, now + secs(ttl_secs), Checkpoint::None, now);
        Renewal::Renewed(ttl_secs)
    }

    /// Takes up to `max` leases whose checkpoint is due. Each comes with the seconds that it has left, rounded up. The
    /// caller writes them to the log, and then calls [`LeaseCount::checkpointed`].
    pub(crate) fn take_checkpoints(&mut self, now: MonoTime, max: usize) -> Vec<(LeaseId, i64)> {
        let mut due = Vec::new();
        while due.len() < max
            && let Some((at, id)) = self.checkpoints.first().copied()
            && at <= now
        {
            self.checkpoints.remove(&(at, id));
            let counted = self.leases.get_mut(&id).expect("only counted leases have a next checkpoint");
            invariant_in_tests!(
                counted.checkpoint != Checkpoint::OnItsWay,
                "one checkpoint of a lease is written at a time"
            );
            counted.checkpoint_at = None;
            if counted.ends_at > now {
                counted.checkpoint = Checkpoint::OnItsWay;
                due.push((
                    id,
                    i64::try_from((counted.ends_at - now).as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX),
                ));
            }
        }
        due
    }

    /// Notes that a checkpoint is in the log, or may be.
    pub fn checkpointed(&mut self, id: LeaseId, now: MonoTime) {
        let checkpoint = self.written();
        self.set_checkpoint(id, checkpoint, now);
    }

    /// Notes that the log gives the lease its whole time again. Does nothing if the lease has a newer checkpoint than
    /// `number`: in the log, the newer checkpoint may follow the entry that takes `number` back.
    pub fn checkpoint_taken_back(&mut self, id: LeaseId, number: CheckpointNumber, now: MonoTime) {
        let is_newest = |counted: &CountedLease| counted.checkpoint == Checkpoint::Written(number);
        if self.leases.get(&id).is_some_and(is_newest) {
            self.set_checkpoint(id, Checkpoint::None, now);
        }
    }

    fn written(&mut self) -> Checkpoint {
        self.last_number.0 += 1;
        Checkpoint::Written(self.last_number)
    }

    fn set_checkpoint(&mut self, id: LeaseId, checkpoint: Checkpoint, now: MonoTime) {
        if let Some(CountedLease { ttl_secs, ends_at, .. }) = self.leases.get(&id).copied() {
            self.revoked(id);
            self.insert(id, ttl_secs, ends_at, checkpoint, now);
        }
    }

    /// The time for which a lease was granted, in seconds, and the time that it has left.
    pub fn left(&self, id: LeaseId, now: MonoTime) -> Option<(i64, Duration)> {
        let counted = self.leases.get(&id)?;
        Some((counted.ttl_secs, counted.ends_at.max(now) - now))
    }

    /// When a lease ends; `None` if this member does not count it.
    pub fn ends_at(&self, id: LeaseId) -> Option<MonoTime> {
        self.leases.get(&id).map(|counted| counted.ends_at)
    }

    /// True if [`LeaseCount::take_ended`] would return a lease.
    pub fn has_ended(&self, now: MonoTime) -> bool {
        self.queue.first().is_some_and(|(look_at, _)| *look_at <= now)
    }

    /// Takes up to `max` leases that have ended, the earliest first. A lease that still exists [`LOOK_AGAIN_AFTER`]
    /// later is returned again.
    pub fn take_ended(&mut self, now: MonoTime, max: usize) -> Vec<LeaseId> {
        let mut ended = Vec::new();
        while ended.len() < max
            && let Some((look_at, id)) = self.queue.first().copied()
            && look_at <= now
        {
            invariant_in_tests!(
                self.ends_at(id).is_some_and(|ends_at| ends_at <= now),
                "a lease is revoked only after its end"
            );
            let again_at = now + tunable!("lease-revoke-retry-delay", LOOK_AGAIN_AFTER, ms = 200..=3_000);
            self.queue.remove(&(look_at, id));
            self.queue.insert((again_at, id));
            self.leases.get_mut(&id).expect("the queue has only counted leases").look_at = again_at;
            ended.push(id);
        }
        ended
    }

    fn insert(&mut self, id: LeaseId, ttl_secs: i64, ends_at: MonoTime, checkpoint: Checkpoint, now: MonoTime) {
        invariant_in_tests!(self.term.is_some(), "only a leader counts leases");
        invariant_in_tests!(!self.leases.contains_key(&id), "each lease is counted once");
        let counted = self.counted(ttl_secs, ends_at, checkpoint, now);
        self.leases.insert(id, counted);
        self.queue.insert((ends_at, id));
        self.checkpoints.extend(counted.checkpoint_at.map(|at| (at, id)));
    }

    fn counted(&self, ttl_secs: i64, ends_at: MonoTime, checkpoint: Checkpoint, now: MonoTime) -> CountedLease {
        // A checkpoint that is due after the lease's end is not needed.
        let checkpoint_at = self.checkpoint_interval.map(|interval| now + interval).filter(|at| *at < ends_at);
        CountedLease { ttl_secs, ends_at, look_at: ends_at, checkpoint_at, checkpoint, is_inherited: false }
    }
}

/// The time to live of a lease. A negative one counts as 0, so that the lease ends at once.
fn secs(secs: i64) -> Duration {
    Duration::from_secs(u64::try_from(secs).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term(3);

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(secs * 1_000_000_000)
    }

    fn grant(ttl_secs: i64, remaining_ttl_secs: i64) -> Grant {
        Grant { ttl_secs, remaining_ttl_secs }
    }

    #[test]
    fn a_new_leader_gives_each_lease_its_time_again_and_an_extension() {
        let mut count = LeaseCount::default();
        let leases = vec![(LeaseId(1), grant(10, 0)), (LeaseId(2), grant(60, 7)), (LeaseId(3), grant(2, 3))];
        count.begin(TERM, leases, at(100), Duration::from_secs(1));
        assert_eq!(count.term(), Some(TERM));
        assert_eq!(count.left(LeaseId(1), at(100)), Some((10, Duration::from_secs(11))));
        // The second lease has what its checkpoint left. Its granted time is still told as it was granted.
        assert_eq!(count.left(LeaseId(2), at(100)), Some((60, Duration::from_secs(8))));
        assert_eq!(count.left(LeaseId(3), at(100)), Some((2, Duration::from_secs(3))));
        assert_eq!(count.take_ended(at(107), 10), [LeaseId(3)]);
        count.revoked(LeaseId(3));
        assert_eq!(count.take_ended(at(111), 10), [LeaseId(2), LeaseId(1)]);
    }

    #[test]
    fn a_lease_renewed_in_time_has_its_whole_time_again_and_one_that_has_ended_cannot_be_renewed() {
        let mut count = LeaseCount::default();
        count.begin(TERM, Vec::new(), at(0), Duration::ZERO);
        count.granted(LeaseId(1), 5, at(0));
        assert_eq!(count.renew(LeaseId(1), at(4)), Renewal::Renewed(5));
        assert_eq!(count.take_ended(at(8), 10), []);
        assert_eq!(count.left(LeaseId(1), at(8)), Some((5, Duration::from_secs(1))));
        assert_eq!(count.renew(LeaseId(1), at(9)), Renewal::Ended);
        assert_eq!(count.left(LeaseId(1), at(20)), Some((5, Duration::ZERO)));
        assert_eq!(count.take_ended(at(9), 10), [LeaseId(1)]);
        count.revoked(LeaseId(1));
        assert_eq!(count.renew(LeaseId(1), at(9)), Renewal::Unknown);
        assert_eq!(count.left(LeaseId(1), at(9)), None);
    }

    #[test]
    fn an_ended_lease_is_returned_once_and_again_later_if_it_still_exists() {
        let mut count = LeaseCount::default();
        count.begin(TERM, Vec::new(), at(0), Duration::ZERO);
        for id in 1..=3 {
            count.granted(LeaseId(id), id, at(0));
        }
        assert_eq!(count.take_ended(at(9), 2), [LeaseId(1), LeaseId(2)]);
        assert_eq!(count.take_ended(at(9), 2), [LeaseId(3)]);
        assert_eq!(count.take_ended(at(11), 9), []);
        count.revoked(LeaseId(2));
        assert_eq!(count.take_ended(at(12), 9), [LeaseId(1), LeaseId(3)]);
    }

    #[test]
    fn a_checkpoint_is_taken_back_before_the_next_renewal() {
        let mut count = LeaseCount::new(Some(Duration::from_secs(10)));
        count.begin(TERM, vec![(LeaseId(2), grant(60, 30))], at(0), Duration::ZERO);
        count.granted(LeaseId(1), 25, at(0));
        count.granted(LeaseId(3), 9, at(0));
        assert_eq!(count.take_checkpoints(at(9), 10), []);
        // The third lease ends before its first checkpoint is due.
        assert_eq!(count.take_checkpoints(at(12), 10), [(LeaseId(1), 13), (LeaseId(2), 18)]);
        assert_eq!(count.renew(LeaseId(1), at(13)), Renewal::Checkpointing);
        count.checkpointed(LeaseId(1), at(13));
        let number = checkpoint_of(&mut count, 1, 13);
        count.checkpoint_taken_back(LeaseId(1), number, at(14));
        assert_eq!(count.renew(LeaseId(1), at(14)), Renewal::Renewed(25));
        assert_eq!(count.left(LeaseId(1), at(14)), Some((25, Duration::from_secs(25))));
        // The next checkpoint is due an interval later.
        assert_eq!(count.take_checkpoints(at(23), 10), []);
        assert_eq!(count.take_checkpoints(at(24), 10), [(LeaseId(1), 15)]);
        // A checkpoint that an earlier leader has written must be taken back as well.
        count.begin(TERM, vec![(LeaseId(2), grant(60, 30))], at(30), Duration::ZERO);
        checkpoint_of(&mut count, 2, 31);
    }

    #[test]
    fn a_checkpoint_written_while_another_is_taken_back_must_be_taken_back_as_well() {
        let mut count = LeaseCount::new(Some(Duration::from_secs(1)));
        count.begin(TERM, vec![(LeaseId(1), grant(60, 30))], at(0), Duration::ZERO);
        let first = checkpoint_of(&mut count, 1, 0);
        assert_eq!(count.take_checkpoints(at(2), 10), [(LeaseId(1), 28)]);
        count.checkpoint_taken_back(LeaseId(1), first, at(2));
        assert_eq!(count.renew(LeaseId(1), at(2)), Renewal::Checkpointing);
        count.checkpointed(LeaseId(1), at(2));
        count.checkpoint_taken_back(LeaseId(1), first, at(2));
        let second = checkpoint_of(&mut count, 1, 2);
        // A checkpoint that the next term finds in the log has another number than those of the term before.
        count.begin(Term(4), vec![(LeaseId(1), grant(60, 28))], at(3), Duration::ZERO);
        count.checkpoint_taken_back(LeaseId(1), second, at(3));
        let third = checkpoint_of(&mut count, 1, 3);
        count.checkpoint_taken_back(LeaseId(1), third, at(3));
        assert_eq!(count.renew(LeaseId(1), at(3)), Renewal::Renewed(60));
    }

    /// The checkpoint that must be taken back before the lease can be renewed.
    fn checkpoint_of(count: &mut LeaseCount, id: i64, at_secs: u64) -> CheckpointNumber {
        match count.renew(LeaseId(id), at(at_secs)) {
            Renewal::Checkpointed(number) => number,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_hand_over_shortens_only_leases_that_the_new_leader_has_not_renewed_or_granted() {
        let (mut old, mut new) = (LeaseCount::default(), LeaseCount::default());
        let leases: Vec<_> = (1..=3).map(|id| (LeaseId(id), grant(10, 0))).collect();
        old.begin(TERM, leases.clone(), at(0), Duration::ZERO);
        new.begin(Term(4), leases, at(6), Duration::ZERO);
        new.renew(LeaseId(2), at(7));
        new.revoked(LeaseId(3));
        new.granted(LeaseId(3), 10, at(8));
        old.hand_over().into_iter().for_each(|(id, ends_at)| new.take_over(id, ends_at, at(8)));
        assert_eq!([1, 2, 3].map(|id| new.ends_at(LeaseId(id))), [10, 17, 18].map(|secs| Some(at(secs))));
        assert_eq!(old.term(), None);
    }

    #[test]
    fn a_late_hand_over_does_not_extend_a_lease_again() {
        let mut count = LeaseCount::default();
        count.begin(
            TERM,
            vec![(LeaseId(1), grant(10, 0)), (LeaseId(2), grant(10, 0))],
            at(100),
            Duration::from_secs(2),
        );
        count.take_over(LeaseId(1), at(101), at(101));
        count.take_over(LeaseId(2), at(103), at(103));
        assert_eq!([1, 2].map(|id| count.ends_at(LeaseId(id))), [Some(at(102)), Some(at(103))]);
    }

    #[test]
    fn leases_are_counted_only_in_a_term() {
        let mut count = LeaseCount::default();
        count.granted(LeaseId(1), 5, at(0));
        assert_eq!((count.term(), count.left(LeaseId(1), at(0))), (None, None));
        count.begin(TERM, vec![(LeaseId(1), grant(5, 0))], at(0), Duration::ZERO);
        count.end();
        assert_eq!((count.term(), count.renew(LeaseId(1), at(1))), (None, Renewal::Unknown));
    }

    #[test]
    fn a_lease_granted_twice_keeps_the_first_count() {
        let mut count = LeaseCount::default();
        count.begin(TERM, Vec::new(), at(0), Duration::ZERO);
        count.granted(LeaseId(1), 5, at(0));
        // The store has refused the second grant, and still has the first lease.
        count.granted(LeaseId(1), 5, at(3));
        assert_eq!(count.ends_at(LeaseId(1)), Some(at(5)));
    }
}
