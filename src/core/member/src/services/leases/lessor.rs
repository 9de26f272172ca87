//! Shares the leader's count of leases between threads.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::{Notify, watch};
use quorate_runtime::{Rt, bug, invariant_in_tests, mark};
use quorate_store::{Command, Response, Store};
use quorate_types::{Error, LeaseId, Term};

use super::count::LeaseCount;
use crate::status::PublishedStatus;

/// The time by which leases are counted: the monotonic clock.
pub fn now(rt: &Rt) -> MonoTime {
    if bug!("leases-counted-by-the-wall-clock") {
        return MonoTime::from_nanos(rt.wall_now().unix_nanos());
    }
    rt.mono_now()
}

/// The leader's count of leases, with a signal for renewals that wait until the count changes.
#[derive(Debug)]
pub struct Lessor {
    count: Mutex<LeaseCount>,
    /// Rises with each revocation, each checkpoint, and each begin or end of counting.
    pub(super) news: watch::Sender<u64>,
    /// Has the task in `expiry` look at once.
    pub(super) wake: Notify,
    /// Changes each time that task has tried to hand the count over.
    pub(super) handed: watch::Sender<()>,
}

/// A change of a lease that an entry may have made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease exists: the entry has granted it, or an earlier one has.
    Granted(LeaseId),
    /// The lease was revoked.
    Revoked(LeaseId),
}

impl LeaseChange {
    /// The change that `command` may make; `None` if it is not about a lease.
    pub fn of(command: &Command) -> Option<Self> {
        let Command::Request(request) = command else { return None };
        let granted = request.lease_grant.as_ref().map(|grant| Self::Granted(LeaseId(grant.id)));
        granted.or_else(|| request.lease_revoke.as_ref().map(|revoke| Self::Revoked(LeaseId(revoke.id))))
    }

    /// True if the change may have happened, given the command's result. A grant may have happened even after an error:
    /// a grant that exceeds the quota returns an error, but still creates the lease.
    pub(crate) fn may_have_happened(self, result: &Result<Response, Error>) -> bool {
        matches!(self, Self::Granted(_)) || matches!(result, Ok(Response::LeaseRevoke(_)))
    }
}

impl Lessor {
    /// Makes a lessor that does not count yet.
    pub fn new(checkpoint_interval: Option<Duration>) -> Arc<Self> {
        let (count, news) = (Mutex::new(LeaseCount::new(checkpoint_interval)), watch::Sender::new(0));
        Arc::new(Self { count, news, wake: Notify::new(), handed: watch::Sender::new(()) })
    }

    /// Has the remaining times sent to the new leader now. The receiver changes when that has been tried.
    pub(crate) fn hand_over_now(&self) -> watch::Receiver<()> {
        let tried = self.handed.subscribe();
        self.wake.notify_one();
        tried
    }

    /// Follows the entries that were applied and are visible in `view`. The apply loop calls this after each batch.
    ///
    /// `leads_in` is the term of the last entry, if this member leads in that term. If that term is new, the lessor
    /// begins to count all leases, each with the `extension`. Otherwise it applies the `changes`, each with the term of its
    /// entry, to its count. The list is empty afterwards.
    pub fn follow(
        &self,
        changes: &mut Vec<(Term, LeaseChange)>,
        leads_in: Option<Term>,
        extension: Duration,
        now: MonoTime,
        store: &Store,
    ) {
        let mut count = self.lock();
        let counts = count.term();
        invariant_in_tests!(
            leads_in.is_none_or(|term| term == store.applied().1),
            "a leader counts only when it has applied all earlier terms"
        );
        if let Some(term) = leads_in.filter(|_| leads_in != counts) {
            let leases = store.reader().view().leases();
            if !leases.is_empty() {
                mark!("lease_count_begins");
            }
            count.begin(term, leases, now, extension);
            // The first batch of the term may have granted a known id to another lease.
            for (_, change) in changes.drain(..).filter(|(of, _)| *of == term) {
                if let LeaseChange::Granted(id) = change {
                    count.disinherit(id);
                }
            }
            self.news.send_modify(|count| *count += 1);
            return;
        }
        if counts.is_none() || changes.is_empty() {
            changes.clear();
            return;
        }
        for (_, change) in changes.drain(..) {
            match change {
                LeaseChange::Granted(id) => {
                    if let Some(grant) = store.lease(id) {
                        count.granted(id, grant.ttl_secs, now);
                    }
                }
                LeaseChange::Revoked(id) => {
                    count.revoked(id);
                    self.news.send_modify(|count| *count += 1);
                }
            }
        }
    }

    /// The term in which this member counts, if it still leads in that term.
    pub(super) fn counts_in(&self, status: &PublishedStatus) -> Option<Term> {
        let term = self.lock().term()?;
        status.leads_in().filter(|leads_in| *leads_in == term)
    }

    /// Notes that checkpoints of these leases are in the log, or may be.
    pub(super) fn checkpointed(&self, ids: impl Iterator<Item = LeaseId>, now: MonoTime) {
        let mut count = self.lock();
        ids.for_each(|id| count.checkpointed(id, now));
        self.news.send_modify(|count| *count += 1);
    }

    /// Stops counting, because this member does not lead any more.
    pub fn end(&self) {
        let mut count = self.lock();
        if count.term().is_some() {
            count.end();
            self.news.send_modify(|count| *count += 1);
        }
    }

    /// Locks the count, if it is that of `term`.
    pub(super) fn lock_in(&self, term: Term) -> Option<MutexGuard<'_, LeaseCount>> {
        Some(self.lock()).filter(|count| count.term() == Some(term))
    }

    /// Locks the count.
    pub(super) fn lock(&self) -> MutexGuard<'_, LeaseCount> {
        // A panic under the lock stops the member. Other tasks need not panic as well.
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
