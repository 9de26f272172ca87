//! Proposals that wait because Raft cannot take them now.
//!
//! Raft takes no proposal while there is no leader or while leadership is transferred, and no membership change while
//! another one is under way. That usually ends soon, so the raft loop holds proposals here instead of refusing them. A
//! caller gets an error only when its deadline has passed.
//!
//! On the leader, proposals that other members have forwarded wait here as well. If the leader refused them, their
//! callers would not hear of it, and would wait until their deadline.
//!
//! Requests stay in order, and membership changes stay in order. There is no order between a request and a membership
//! change, just as there is none between two clients.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{invariant_in_tests, mark, tunable};
use quorate_types::{Error, LogIndex, MemberId, Term};

use crate::services::membership::context::expected_voters;
use crate::shared::messages::{BATCH_BYTES_MAX, Proposal, ProposalBody, ProposalWaiter};
use crate::status::ahead;

/// The most requests that are proposed as one batch. A batch takes one write and one sync.
const BATCH_REQUESTS_MAX: usize = 4096;

/// A batch with so many requests or bytes is worth a round of its own, and waits for no more.
const GATHERED_ENTRIES_MAX: usize = 48;
const GATHERED_BYTES_MAX: usize = 128 << 10;

/// The most forwarded messages, and the most bytes of them, that are held. Further messages are dropped, as Raft
/// allows. If no other forwarded message is held, a message is held whatever its size.
const FORWARDED_MESSAGES_MAX: usize = 4096;
const FORWARDED_BYTES_MAX: usize = 16 << 20;

/// The proposals that wait until Raft can take them.
#[derive(Debug, Default)]
pub struct HeldProposals {
    requests: VecDeque<(Bytes, ProposalWaiter)>,
    request_bytes: usize,
    /// True if one of `requests` may be valid only in a certain term (`ProposalWaiter::only_in`).
    has_bound: bool,
    changes: VecDeque<HeldChange>,
    /// Messages from other members that propose requests, each with the time until which its callers wait.
    forwarded: VecDeque<(MonoTime, raftpb::Message)>,
    /// The size of all messages from other members, also of those in `changes`.
    forwarded_bytes: usize,
}

/// A membership change that waits.
#[derive(Debug)]
pub struct HeldChange {
    pub change: ProposedChange,
    pub deadline: MonoTime,
}

/// A membership change, by where it comes from.
#[derive(Debug)]
pub enum ProposedChange {
    /// A caller of this member proposes it.
    Ours(Box<raftpb::ConfChange>, ProposalWaiter),
    /// Another member has passed it on, in a message that holds nothing else.
    Forwarded(Box<raftpb::Message>),
}

impl HeldChange {
    /// True if the change removes the member `id`.
    pub fn removes(&self, id: MemberId) -> bool {
        self.is(|change| change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode && change.node_id() == id.0)
    }

    /// True if the change was checked against another number of `voters`, and holds only for that.
    pub fn is_outdated(&self, voters: usize) -> bool {
        self.is(|change| expected_voters(change.context()).is_some_and(|expected| !expected.contains(&voters)))
    }

    fn is(&self, holds: impl Fn(&raftpb::ConfChange) -> bool) -> bool {
        match &self.change {
            ProposedChange::Ours(change, _) => holds(change),
            ProposedChange::Forwarded(message) => {
                message.entries.iter().filter_map(conf_change).any(|change| holds(&change))
            }
        }
    }
}

/// True if `message` proposes a membership change.
pub fn changes_members(message: &raftpb::Message) -> bool {
    message.entries.iter().any(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange)
}

fn conf_change(entry: &raftpb::Entry) -> Option<raftpb::ConfChange> {
    use prost::Message as _;
    let is_change = entry.r#type() == raftpb::EntryType::EntryConfChange;
    is_change.then(|| raftpb::ConfChange::decode(entry.data()).ok()).flatten()
}

fn weight_bytes(message: &raftpb::Message) -> usize {
    size_of::<raftpb::Message>()
        + message.entries.iter().map(|entry| size_of::<raftpb::Entry>() + entry.data().len()).sum::<usize>()
}

impl HeldProposals {
    /// True if the next batch can take another request.
    pub fn has_room(&self) -> bool {
        self.requests.len() < tunable!("batch-requests", BATCH_REQUESTS_MAX, 1..=100)
            && self.request_bytes < tunable!("batch-bytes", BATCH_BYTES_MAX, 100..=4 << 20)
    }

    /// True if nothing is held.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.forwarded.is_empty() && self.changes.is_empty()
    }

    /// True if the held proposals may wait for further ones.
    pub(crate) fn is_small_batch(&self) -> bool {
        let forwarded = || self.forwarded.iter().map(|(_, message)| message.entries.len()).sum::<usize>();
        self.changes.is_empty()
            && self.has_room()
            && self.request_bytes + self.forwarded_bytes < GATHERED_BYTES_MAX
            && self.requests.len() + forwarded() < tunable!("gathered-entries", GATHERED_ENTRIES_MAX, 2..=48)
    }

    /// True if [`HeldProposals::hold_forwarded`] would not drop `message`.
    pub(crate) fn has_room_for(&self, message: &raftpb::Message) -> bool {
        let bytes = self.forwarded_bytes + weight_bytes(message);
        self.forwarded.len() + self.changes.len() < tunable!("forwarded-messages", FORWARDED_MESSAGES_MAX, 2..=4096)
            && (self.forwarded_bytes == 0
                || bytes <= tunable!("forwarded-bytes", FORWARDED_BYTES_MAX, 64 << 10..=16 << 20))
    }

    /// Holds a proposal of this member, unless its caller has given up.
    pub fn hold(&mut self, proposal: Proposal) {
        let Proposal { body, waiter } = proposal;
        match body {
            ProposalBody::Request(_) if waiter.reply.is_closed() => {}
            ProposalBody::Request(data) => {
                self.request_bytes += data.len();
                self.has_bound |= waiter.only_in.is_some();
                self.requests.push_back((data, waiter));
            }
            ProposalBody::ConfChange(change) => {
                let deadline = waiter.deadline;
                let change = ProposedChange::Ours(change, waiter);
                self.changes.push_back(HeldChange { change, deadline });
            }
        }
    }

    /// Holds a proposal that another member has passed on, until `deadline`. Drops it if too many are held.
    pub fn hold_forwarded(&mut self, message: raftpb::Message, deadline: MonoTime) {
        if !self.has_room_for(&message) {
            mark!("forwarded_proposal_dropped");
            tracing::debug!(from = %MemberId(message.from()), "dropped a proposal that another member passed on: too many wait");
            return;
        }
        self.forwarded_bytes += weight_bytes(&message);
        if changes_members(&message) {
            self.changes.push_back(HeldChange { change: ProposedChange::Forwarded(Box::new(message)), deadline });
        } else {
            self.forwarded.push_back((deadline, message));
        }
    }

    /// Responds with `NotLeader` to each request that is bound to a term other than `leads_in`. `leads_in` is the term
    /// in which this member leads, if it does.
    pub(crate) fn refuse_other_terms(&mut self, leads_in: Option<Term>) {
        if !std::mem::take(&mut self.has_bound) {
            return;
        }
        for (data, waiter) in std::mem::take(&mut self.requests) {
            if waiter.only_in.is_none() || waiter.only_in == leads_in {
                self.has_bound |= waiter.only_in.is_some();
                self.requests.push_back((data, waiter));
            } else {
                self.request_bytes -= data.len();
                fail(waiter, Error::NotLeader);
            }
        }
    }

    /// Refuses each decision about a lease whose id would belong to another lease at its place in the log. `log_after`
    /// gives the requests after an index, if they are in memory.
    pub(crate) fn refuse_regranted(&mut self, log_after: impl Fn(LogIndex) -> Option<Vec<Bytes>>) {
        if !self.has_bound {
            return;
        }
        let batch: Vec<_> = self.requests().collect();
        let mut regranted = BTreeMap::new();
        for (data, waiter) in std::mem::take(&mut self.requests) {
            let holds = waiter.decision.as_ref().is_none_or(|decision| {
                let find = || Some(ahead::regranted(log_after(decision.applied)?.into_iter().chain(batch.clone())));
                let found = regranted.entry(decision.applied).or_insert_with(find).as_ref();
                decision.ids.iter().all(|id| found.is_some_and(|found| !found.contains(id)))
            });
            if holds {
                self.requests.push_back((data, waiter));
            } else {
                self.request_bytes -= data.len();
                fail(waiter, Error::LeaseNotFound);
            }
        }
    }

    /// The requests of the next batch, in order.
    pub fn requests(&self) -> impl ExactSizeIterator<Item = Bytes> {
        self.requests.iter().map(|(data, _)| data.clone())
    }

    /// Removes the requests, which the caller has proposed, and returns their waiters.
    pub(crate) fn take_waiters(&mut self) -> Vec<ProposalWaiter> {
        invariant_in_tests!(
            self.request_bytes == self.requests.iter().map(|(data, _)| data.len()).sum::<usize>(),
            "the bytes of a batch add up"
        );
        self.request_bytes = 0;
        self.requests.drain(..).map(|(_, waiter)| waiter).collect()
    }

    /// The next membership change.
    pub(crate) fn next_change(&self) -> Option<&HeldChange> {
        self.changes.front()
    }

    /// Removes the next membership change, for the caller to propose it.
    pub(crate) fn take_change(&mut self) -> Option<ProposedChange> {
        let change = self.changes.pop_front()?.change;
        if let ProposedChange::Forwarded(message) = &change {
            self.forwarded_bytes -= weight_bytes(message);
        }
        Some(change)
    }

    /// Drops the next membership change. Returns how many callers got `error`: one at another member only times out.
    pub(crate) fn refuse_change(&mut self, error: Error) -> usize {
        match self.take_change() {
            Some(ProposedChange::Ours(_, waiter)) => fail(waiter, error),
            _ => 0,
        }
    }

    /// Removes the next message from another member, for the caller to propose it. Small messages that are bound to the
    /// same term are joined, because Raft sends an append for each.
    pub(crate) fn take_forwarded(&mut self) -> Option<raftpb::Message> {
        let bytes_before = self.forwarded_bytes;
        let mut joined = self.pop_forwarded()?;
        while bytes_before - self.forwarded_bytes < GATHERED_BYTES_MAX
            && self
                .forwarded
                .front()
                .is_some_and(|(_, next)| next.term() == joined.term() && weight_bytes(next) < GATHERED_BYTES_MAX)
        {
            joined.entries.append(&mut self.pop_forwarded()?.entries);
        }
        invariant_in_tests!(
            joined.entries.iter().all(|entry| entry.r#type() != raftpb::EntryType::EntryConfChange),
            "membership changes are proposed one at a time"
        );
        Some(joined)
    }

    fn pop_forwarded(&mut self) -> Option<raftpb::Message> {
        let (_, message) = self.forwarded.pop_front()?;
        self.forwarded_bytes -= weight_bytes(&message);
        Some(message)
    }

    /// Responds to callers whose deadline has passed, and drops forwarded messages whose deadline has passed. Returns
    /// how many callers got responses.
    pub fn expire(&mut self, now: MonoTime) -> usize {
        let mut count = 0;
        while self.requests.front().is_some_and(|(_, waiter)| waiter.deadline <= now) {
            let (data, waiter) = self.requests.pop_front().expect("checked above");
            self.request_bytes -= data.len();
            count += fail(waiter, Error::ContextDeadlineExceeded);
        }
        while self.changes.front().is_some_and(|held| held.deadline <= now) {
            count += self.refuse_change(Error::Timeout);
        }
        while self.forwarded.front().is_some_and(|(deadline, _)| *deadline <= now) {
            self.pop_forwarded();
        }
        invariant_in_tests!(!self.requests.is_empty() || self.request_bytes == 0, "requests give their bytes back");
        invariant_in_tests!(!self.is_empty() || self.forwarded_bytes == 0, "forwarded messages give their bytes back");
        invariant_in_tests!(
            self.has_bound || self.requests.iter().all(|(_, waiter)| waiter.only_in.is_none()),
            "each request for one term is noticed"
        );
        count
    }

    /// Responds to all callers with `error`, and drops everything.
    pub(crate) fn fail_all(&mut self, error: Error) {
        for waiter in self.take_waiters() {
            fail(waiter, error);
        }
        while let Some(change) = self.take_change() {
            if let ProposedChange::Ours(_, waiter) = change {
                fail(waiter, error);
            }
        }
        while self.pop_forwarded().is_some() {}
    }
}

fn fail(waiter: ProposalWaiter, error: Error) -> usize {
    // A caller that went away does not want its response.
    let _ = waiter.reply.send(error.into());
    1
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prost::Message as _;
    use quorate_proto::raftpb::ConfChangeType;
    use quorate_runtime::sync::oneshot;

    use super::*;
    use crate::shared::messages::ProposalOutcome;

    type PendingOutcome = oneshot::Receiver<ProposalOutcome>;

    fn at(secs: u64) -> MonoTime {
        MonoTime::from_nanos(0) + Duration::from_secs(secs)
    }

    fn proposal(body: ProposalBody, deadline: MonoTime) -> (Proposal, PendingOutcome) {
        let (reply, response) = oneshot::channel();
        (Proposal { body, waiter: ProposalWaiter::new(1, deadline, 0, reply) }, response)
    }

    fn request(bytes: usize, deadline: MonoTime) -> (Proposal, PendingOutcome) {
        proposal(ProposalBody::Request(vec![0; bytes].into()), deadline)
    }

    fn removal(id: u64) -> raftpb::ConfChange {
        let change_type = Some(ConfChangeType::ConfChangeRemoveNode as i32);
        raftpb::ConfChange { r#type: change_type, node_id: Some(id), ..Default::default() }
    }

    fn forwarded(data: Bytes, entry_type: raftpb::EntryType) -> raftpb::Message {
        let entry = raftpb::Entry { r#type: Some(entry_type as i32), data: Some(data), ..Default::default() };
        raftpb::Message { from: Some(2), entries: vec![entry], ..Default::default() }
    }

    fn forwarded_request(bytes: usize) -> raftpb::Message {
        forwarded(vec![0; bytes].into(), raftpb::EntryType::EntryNormal)
    }

    #[test]
    fn a_batch_has_limits_and_keeps_its_order() {
        let mut held = HeldProposals::default();
        for _ in 0..BATCH_REQUESTS_MAX {
            assert!(held.has_room());
            held.hold(request(1, at(1)).0);
        }
        assert!(!held.has_room());
        assert_eq!(held.take_waiters().len(), BATCH_REQUESTS_MAX);
        assert!(held.has_room() && held.requests().len() == 0);
        held.hold(request(BATCH_BYTES_MAX - 1, at(1)).0);
        assert!(held.has_room());
        held.hold(request(1, at(1)).0);
        assert!(!held.has_room());
        assert_eq!(held.requests().map(|data| data.len()).collect::<Vec<_>>(), [BATCH_BYTES_MAX - 1, 1]);
    }

    #[test]
    fn a_caller_whose_deadline_has_passed_gets_an_error_and_the_others_wait_on() {
        let mut held = HeldProposals::default();
        let (first, mut first_response) = request(1, at(1));
        let (second, mut second_response) = request(2, at(3));
        let (change, mut change_response) = proposal(ProposalBody::ConfChange(Box::new(removal(7))), at(2));
        held.hold(first);
        held.hold(second);
        held.hold(change);
        held.hold_forwarded(forwarded_request(3), at(2));
        assert_eq!(held.expire(at(2)), 2);
        assert_eq!(first_response.try_recv().unwrap().result, Err(Error::ContextDeadlineExceeded));
        assert_eq!(change_response.try_recv().unwrap().result, Err(Error::Timeout));
        assert_eq!(second_response.try_recv().unwrap_err(), oneshot::error::TryRecvError::Empty);
        assert_eq!(held.requests().len(), 1);
        assert!(held.next_change().is_none() && held.take_forwarded().is_none());
        held.fail_all(Error::Stopped);
        assert_eq!(second_response.try_recv().unwrap().result, Err(Error::Stopped));
        assert_eq!(held.request_bytes, 0);
    }

    #[test]
    fn a_request_for_one_term_is_refused_in_another() {
        let mut held = HeldProposals::default();
        let mut responses = Vec::new();
        for (bytes, only_in) in [(1, None), (2, Some(Term(4))), (3, Some(Term(5)))] {
            let (mut proposal, response) = request(bytes, at(9));
            proposal.waiter.only_in = only_in;
            held.hold(proposal);
            responses.push(response);
        }
        held.refuse_other_terms(Some(Term(5)));
        assert_eq!(held.requests().map(|data| data.len()).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(responses[1].try_recv().unwrap().result, Err(Error::NotLeader));
        held.refuse_other_terms(None);
        assert_eq!(held.requests().map(|data| data.len()).collect::<Vec<_>>(), [1]);
        assert_eq!((held.request_bytes, held.has_bound), (1, false));
    }

    #[test]
    fn a_message_from_another_member_is_held_whatever_its_size_if_it_is_alone() {
        let mut held = HeldProposals::default();
        for _ in 0..2 {
            held.hold_forwarded(forwarded_request(2 * FORWARDED_BYTES_MAX), at(9));
        }
        let kept = std::iter::from_fn(|| held.take_forwarded()).count();
        assert_eq!((kept, held.forwarded_bytes), (1, 0));
    }

    #[test]
    fn messages_from_other_members_are_limited_in_number_and_size() {
        let mut held = HeldProposals::default();
        let large = || forwarded_request(FORWARDED_BYTES_MAX / 3);
        for _ in 0..4 {
            held.hold_forwarded(large(), at(9));
        }
        let kept = std::iter::from_fn(|| held.take_forwarded()).count();
        assert_eq!((kept, held.forwarded_bytes), (2, 0));
        for _ in 0..=FORWARDED_MESSAGES_MAX {
            held.hold_forwarded(forwarded_request(1), at(9));
        }
        assert_eq!(held.forwarded.len(), FORWARDED_MESSAGES_MAX);
    }

    #[test]
    fn membership_changes_are_held_apart_from_requests() {
        let mut held = HeldProposals::default();
        held.hold(proposal(ProposalBody::ConfChange(Box::new(removal(7))), at(9)).0);
        let data = removal(8).encode_to_vec().into();
        held.hold_forwarded(forwarded(data, raftpb::EntryType::EntryConfChange), at(9));
        assert!(held.requests().len() == 0 && held.take_forwarded().is_none());
        for id in [7, 8] {
            let change = held.next_change().unwrap();
            assert!(change.removes(MemberId(id)) && !change.removes(MemberId(15 - id)));
            held.take_change().unwrap();
        }
        assert!(held.next_change().is_none() && held.forwarded_bytes == 0);
    }
}
