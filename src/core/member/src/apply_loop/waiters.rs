//! The callers that wait until their entry is applied. The apply loop responds to them, once readers can see what the
//! entry has changed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, bug, invariant_in_tests, mark};
use quorate_types::{Error, Term};

use crate::apply_loop::gates::Gates;
use crate::shared::messages::{ProposalOutcome, ProposalWaiter};

/// The callers that wait, and the outcomes that are sent to them once the next view is published.
pub struct Waiters {
    /// Each caller, with the only term that its entry can have, if that is known.
    by_request: BTreeMap<u64, (ProposalWaiter, Option<Term>)>,
    applied_term: Term,
    due: Gates,
}

impl Waiters {
    /// Creates an empty list. Must be called on the reactor of the apply loop.
    pub fn new(rt: &Rt) -> Self {
        Self { by_request: BTreeMap::new(), applied_term: Term(0), due: Gates::open(rt) }
    }

    /// Adds callers. Their entries are not applied yet.
    pub fn add(&mut self, waiters: Vec<ProposalWaiter>, bound_to: Option<Term>) {
        for waiter in waiters {
            invariant_in_tests!(!self.has(waiter.request_id), "a request is proposed again only after it was lost");
            invariant_in_tests!(
                waiter.only_in.zip(bound_to).is_none_or(|(only_in, bound)| only_in == bound),
                "a leader's decision is proposed in its own term"
            );
            self.by_request.insert(waiter.request_id, (waiter, bound_to));
        }
    }

    /// Notes that an entry of `term` is applied. No entry of an earlier term can follow, so those that callers still wait
    /// for are lost.
    pub(crate) fn on_applied_in(&mut self, term: Term) {
        invariant_in_tests!(term >= self.applied_term, "the terms of applied entries never fall");
        if std::mem::replace(&mut self.applied_term, term) == term {
            return;
        }
        for (_id, (waiter, _)) in self.by_request.extract_if(.., |_id, (_, bound)| bound.is_some_and(|to| to < term)) {
            mark!("write_lost_with_its_leader");
            self.due.keep(waiter.reactor, waiter.reply, Error::LeaderChanged.into());
        }
    }

    /// Notes that a snapshot skips entries. Those that callers wait for may be among them, so they do not count as lost.
    pub fn on_snapshot(&mut self) {
        if !bug!("write-in-a-snapshot-counts-as-lost") {
            self.by_request.values_mut().for_each(|(_, bound)| *bound = None);
        }
    }

    /// Keeps the outcome of a request until [`Waiters::send_due`], if a caller of this member waits for it. `took` is the
    /// time of applying it.
    pub(crate) fn respond_later(&mut self, request_id: u64, outcome: ProposalOutcome, took: Duration) {
        if let Some((ProposalWaiter { reactor, reply, admitted, .. }, _)) = self.by_request.remove(&request_id) {
            admitted.into_iter().for_each(|admitted| admitted.applied_in(took));
            self.due.keep(reactor, reply, outcome);
        }
    }

    /// Sends all outcomes that were kept.
    pub fn send_due(&mut self) {
        self.due.send_all();
    }

    /// Responds with `Timeout` to each caller whose deadline has passed, and returns how many there were. Also sends
    /// all outcomes that were kept.
    pub fn expire(&mut self, now: MonoTime) -> usize {
        let expired = self.by_request.extract_if(.., |_id, (waiter, _)| waiter.deadline <= now);
        let mut count = 0;
        for (_id, (waiter, _)) in expired {
            self.due.keep(waiter.reactor, waiter.reply, Error::Timeout.into());
            count += 1;
        }
        self.due.send_all();
        count
    }

    /// Responds with `Stopped` to all callers that still wait. That includes callers whose entries are applied but not
    /// published: this member's readers will never see the changes of those entries.
    pub(crate) fn fail_all(&mut self) {
        self.due.fail_kept(&Error::Stopped);
        for (_id, (waiter, _)) in std::mem::take(&mut self.by_request) {
            self.due.keep(waiter.reactor, waiter.reply, Error::Stopped.into());
        }
        self.due.send_all();
    }

    /// How many callers wait.
    pub fn count(&self) -> usize {
        self.by_request.len()
    }

    /// The only term in which the entry of the request can be, if a caller waits for it and that term is known.
    pub(super) fn bound_to(&self, request_id: u64) -> Option<Term> {
        self.by_request.get(&request_id)?.1
    }

    /// True if a caller of this member waits for the request.
    pub fn has(&self, request_id: u64) -> bool {
        self.by_request.contains_key(&request_id)
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::sync::oneshot;
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    #[test]
    fn callers_of_unpublished_entries_only_hear_that_the_member_stops() {
        TokioRuntime::run(1, async |rt| {
            let mut waiters = Waiters::new(&rt);
            let mut add = |request_id| {
                let (reply, outcome) = oneshot::channel();
                let deadline = rt.mono_now() + Duration::from_secs(60);
                waiters.add(vec![ProposalWaiter::new(request_id, deadline, 0, reply)], None);
                outcome
            };
            let (published, applied, waiting) = (add(1), add(2), add(3));
            waiters.respond_later(1, Error::KeyNotFound.into(), Duration::ZERO);
            waiters.send_due();
            waiters.respond_later(2, Error::KeyNotFound.into(), Duration::ZERO);
            waiters.fail_all();
            assert_eq!(published.await.unwrap().result.unwrap_err(), Error::KeyNotFound);
            assert_eq!(applied.await.unwrap().result.unwrap_err(), Error::Stopped);
            assert_eq!(waiting.await.unwrap().result.unwrap_err(), Error::Stopped);
        });
    }
}
