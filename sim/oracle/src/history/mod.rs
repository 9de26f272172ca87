//! The record of what clients asked and what they were told, with simulated times. Clients write it through a
//! [`Recorder`]. At the end of a run, `run` passes it to the checkers.
//!
//! A call of the KV service is an [`Operation`]. Calls of other services have the same shape and are kept apart:
//! [`lease`], [`mod@lock`], [`election`], [`alarm`], [`operator`], [`auth`], `v2`. A watch and an observation of an
//! election get many responses, and have types of their own ([`watch`], [`election`]). While there are users, a call is
//! also recorded as an [`access`], which names its user.

pub mod access;
pub mod accounts;
pub mod alarm;
pub mod auth;
pub mod compaction;
pub mod election;
mod evidence;
pub mod holdings;
pub mod lease;
pub mod lock;
pub mod operator;
mod ops;
pub mod queue;
pub mod shown;
pub mod tools;
pub mod v2;
pub mod watch;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb::LeaderResponse;
use quorate_runtime::witness;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::lock;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::trace::{Trace, TraceEvent};
use quorate_types::Error;

pub use self::ops::{KvOp, contains};

/// A request to the KV service.
#[derive(Clone, Debug, PartialEq)]
pub enum KvRequest {
    /// Range, or RangeStream with its parts joined.
    Range(pb::RangeRequest),
    /// Put.
    Put(pb::PutRequest),
    /// DeleteRange.
    Delete(pb::DeleteRangeRequest),
    /// Txn.
    Txn(pb::TxnRequest),
    /// Compact.
    Compact(pb::CompactionRequest),
}

/// A response of the KV service.
#[derive(Clone, Debug, PartialEq)]
pub enum KvResponse {
    /// The response to a Range.
    Range(pb::RangeResponse),
    /// The response to a Put.
    Put(pb::PutResponse),
    /// The response to a DeleteRange.
    Delete(pb::DeleteRangeResponse),
    /// The response to a Txn.
    Txn(pb::TxnResponse),
    /// The response to a Compact.
    Compact(pb::CompactionResponse),
}

impl KvResponse {
    /// The header. Every response of etcd has one.
    pub fn header(&self) -> Option<&pb::ResponseHeader> {
        match self {
            KvResponse::Range(response) => response.header.as_ref(),
            KvResponse::Put(response) => response.header.as_ref(),
            KvResponse::Delete(response) => response.header.as_ref(),
            KvResponse::Txn(response) => response.header.as_ref(),
            KvResponse::Compact(response) => response.header.as_ref(),
        }
    }

    /// Mutable access to the header. Tests falsify responses with it.
    pub(crate) fn header_mut(&mut self) -> &mut Option<pb::ResponseHeader> {
        match self {
            KvResponse::Range(response) => &mut response.header,
            KvResponse::Put(response) => &mut response.header,
            KvResponse::Delete(response) => &mut response.header,
            KvResponse::Txn(response) => &mut response.header,
            KvResponse::Compact(response) => &mut response.header,
        }
    }

    /// The store's revision in the header, or 0 without a header.
    pub fn revision(&self) -> i64 {
        revision_of(self.header())
    }

    /// The encoded message, as it came over the wire.
    pub fn encoded(&self) -> Vec<u8> {
        match self {
            KvResponse::Range(response) => response.encode_to_vec(),
            KvResponse::Put(response) => response.encode_to_vec(),
            KvResponse::Delete(response) => response.encode_to_vec(),
            KvResponse::Txn(response) => response.encode_to_vec(),
            KvResponse::Compact(response) => response.encode_to_vec(),
        }
    }
}

/// The store's revision in a header, or 0 without a header.
pub fn revision_of(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// True if the header names the cluster, the member and the term.
pub(crate) fn is_filled(header: &pb::ResponseHeader) -> bool {
    ![header.cluster_id, header.member_id, header.raft_term].contains(&0)
}

/// How a call ended, as far as its client knows.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome<A = KvResponse> {
    /// The call was served.
    Served(A),
    /// The call failed with an error that promises that nothing was changed.
    Refused {
        /// The gRPC status code.
        code: i32,
        /// The text of the error.
        message: String,
    },
    /// The client does not know: it had no response in time, its connection broke, or the error promises nothing. A
    /// write may have happened, may still happen, or may never happen.
    Unknown,
}

/// One call of one client.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation<Q = KvRequest, A = KvResponse> {
    /// The number of the client.
    pub client: u64,
    /// When the client made the call.
    pub start: SimTime,
    /// When the client knew the outcome.
    pub end: SimTime,
    /// The request.
    pub request: Q,
    /// The outcome. It is unknown as long as the call is under way.
    pub outcome: Outcome<A>,
}

impl<Q: Debug, A: Debug> Operation<Q, A> {
    /// The response, if there was one.
    pub fn response(&self) -> Option<&A> {
        match &self.outcome {
            Outcome::Served(response) => Some(response),
            _ => None,
        }
    }

    /// The last moment at which the call may have taken effect.
    pub(crate) fn effective_end(&self) -> SimTime {
        if matches!(self.outcome, Outcome::Unknown) { SimTime::NEVER } else { self.end }
    }

    /// One line for a report: the client, the times, the request and the outcome.
    pub fn describe(&self) -> String {
        let outcome = match &self.outcome {
            Outcome::Served(response) => format!("responded with {response:?}"),
            Outcome::Refused { code, message } => format!("refused with {code} {message:?}"),
            Outcome::Unknown => "outcome unknown".to_owned(),
        };
        let text = format!("client {} {}..{} {:?}: {outcome}", self.client, self.start, self.end, self.request);
        const SHOWN_MAX: usize = 2000;
        match text.char_indices().nth(SHOWN_MAX) {
            Some((cut, _)) => format!("{} … ({} bytes)", &text[..cut], text.len()),
            None => text,
        }
    }
}

/// The times of a call, whatever service it went to.
pub struct CallSpan {
    /// The number of the client.
    pub client: u64,
    /// When the client made the call.
    pub start: SimTime,
    /// When the client knew the outcome.
    pub end: SimTime,
    /// The call was served.
    pub is_served: bool,
}

impl<Q, A> From<&Operation<Q, A>> for CallSpan {
    fn from(operation: &Operation<Q, A>) -> Self {
        let is_served = matches!(operation.outcome, Outcome::Served(_));
        Self { client: operation.client, start: operation.start, end: operation.end, is_served }
    }
}

/// The changes of one revision, found by reading the whole store at this revision and at the one before. A key maps to
/// its encoded row, or to `None` if it was deleted.
pub type RevisionDiff = BTreeMap<Bytes, Option<Bytes>>;

/// Records the calls of a run. Clones write into the same record.
#[derive(Clone)]
pub struct Recorder {
    state: Arc<Mutex<RecordedHistory>>,
    trace: Trace,
}

/// All calls, watches and losses that a `Recorder` has recorded.
#[derive(Default)]
pub struct RecordedHistory {
    operations: Vec<Operation>,
    leases: Vec<lease::LeaseCall>,
    locks: Vec<lock::LockCall>,
    elections: Vec<election::ElectionCall>,
    observations: Vec<election::Observation>,
    alarms: Vec<alarm::AlarmCall>,
    operators: Vec<operator::OperatorCall>,
    auth: Vec<auth::AuthCall>,
    v2: Vec<v2::V2Call>,
    v2_called: BTreeMap<(u64, SimTime), (MachineId, bool)>,
    accesses: Vec<access::Access>,
    claims: Vec<tools::DatedClaim>,
    /// The user of each watch stream.
    watchers: BTreeMap<u64, access::Caller>,
    watches: Vec<watch::WatchHistory>,
    losses: Vec<DeclaredLoss>,
    /// For an index of the log, the first end of a call at which it was the newest that any member had applied.
    applied: BTreeMap<u64, SimTime>,
    /// Calls that ended before this time rest only on entries that the survivor of a loss has on its disk.
    kept_until: Option<SimTime>,
    served: u64,
    newest_revision: i64,
    taps: BTreeMap<i64, RevisionDiff>,
    untapped_until: i64,
    has_given_up_revisions: bool,
}

impl RecordedHistory {
    /// True if the response tells of a revision that the survivor of a loss did not hold.
    fn is_lost(&self, operation: &Operation) -> bool {
        let revision = operation.response().map_or(0, KvResponse::revision);
        // A refusal names no revision, and may rest on any entry before it. Left out, it still must have had no effect.
        let is_refusal = self.kept_until.is_some() && matches!(operation.outcome, Outcome::Refused { .. });
        let tells_of_lost = |loss: &DeclaredLoss| is_refusal || loss.may_have_lost(operation.end, revision);
        self.meets_a_loss(operation) && self.losses.iter().any(tells_of_lost)
    }

    /// True if the call was under way between the first entry that may be lost and the declaration of that loss.
    fn meets_a_loss<Q, A>(&self, call: &Operation<Q, A>) -> bool {
        self.kept_until.is_none_or(|until| until <= call.end) && self.losses.iter().any(|loss| call.start < loss.at)
    }

    /// True if the survivor of a loss may lack the revision in the response. A response that arrived after the
    /// declaration may have been sent before it.
    fn may_be_lost(&self, operation: &Operation) -> bool {
        let revision = operation.response().map_or(0, KvResponse::revision);
        // A compaction makes no revision. So the survivor is known to have the compaction only if it has a later
        // revision.
        let makes_none = matches!(operation.request, KvRequest::Compact(_));
        let lacks = |loss: &DeclaredLoss| loss.may_have_lost(operation.start, revision + i64::from(makes_none));
        self.meets_a_loss(operation) && self.losses.iter().any(lacks)
    }

    /// Returns `calls`. If a call meets a loss, its outcome becomes unknown, because its effect may be lost.
    fn uncertain<Q: Clone, A: Clone>(&self, calls: &[Operation<Q, A>]) -> Vec<Operation<Q, A>> {
        let mut calls = calls.to_vec();
        for call in calls.iter_mut().filter(|call| self.meets_a_loss(call)) {
            call.outcome = Outcome::Unknown;
        }
        calls
    }
}

/// A service whose calls are recorded. The service's request type implements this trait.
pub trait Service: Sized {
    /// The type of its responses.
    type Response;
    /// The service's number in the trace, different for each service.
    const NUMBER: u64;
    /// The errors of this service that promise that nothing was changed, beyond the common list in `workloads::client`.
    const REFUSALS: &'static [Error] = &[];

    /// The recorded calls of this service.
    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<Operation<Self, Self::Response>>;

    /// The encoded response, as it came over the wire.
    fn encoded(response: &Self::Response) -> Vec<u8>;
}

impl Service for KvRequest {
    type Response = KvResponse;
    const NUMBER: u64 = 0;
    const REFUSALS: &'static [Error] = access::REFUSALS;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<Operation> {
        &mut recorded.operations
    }

    fn encoded(response: &KvResponse) -> Vec<u8> {
        response.encoded()
    }
}

/// Identifies a call that is under way.
pub struct Ticket<Q = KvRequest>(usize, PhantomData<Q>);

/// Identifies a watch that is under way.
#[derive(Clone, Copy)]
pub struct WatchTicket(usize);

/// Identifies an observation that is under way.
#[derive(Clone, Copy)]
pub struct ObservationTicket(usize);

/// In the trace, a call's number is its service's number shifted left by this many bits, plus the call's index.
const SERVICE_SHIFT: u32 = 48;
const WATCHES: u64 = 3;
const OBSERVATIONS: u64 = 5;

impl Recorder {
    /// An empty record.
    pub fn new(trace: Trace) -> Self {
        Self { state: Arc::default(), trace }
    }

    /// Records that a call begins.
    pub fn begin<Q: Service>(&self, client: u64, request: Q) -> Ticket<Q> {
        let mut state = lock(&self.state);
        let calls = Q::calls(&mut state);
        let now = clock::now();
        calls.push(Operation { client, start: now, end: now, request, outcome: Outcome::Unknown });
        Ticket(calls.len() - 1, PhantomData)
    }

    /// Records the outcome of a call.
    pub fn end<Q: Service>(&self, ticket: Ticket<Q>, outcome: Outcome<Q::Response>) {
        let (kind, bytes) = match &outcome {
            Outcome::Served(response) => (0, Q::encoded(response)),
            Outcome::Refused { code, message } => (1 + *code as u64, message.clone().into_bytes()),
            Outcome::Unknown => (u64::MAX, Vec::new()),
        };
        let number = (Q::NUMBER << SERVICE_SHIFT) | ticket.0 as u64;
        self.trace.note(TraceEvent::Response, &[number, kind], &bytes);
        let mut state = lock(&self.state);
        state.served += u64::from(matches!(outcome, Outcome::Served(_)));
        state.applied.entry(witness::newest_entry()).or_insert(clock::now());
        let operation = &mut Q::calls(&mut state)[ticket.0];
        operation.end = clock::now();
        operation.outcome = outcome;
    }

    /// Records a call together with its user. Before the first call of the Auth service there are no users, so nothing
    /// is recorded.
    pub fn access(&self, access: access::Access) {
        let mut state = lock(&self.state);
        if !state.auth.is_empty() {
            state.accesses.push(access);
        }
    }

    /// Records to which machine the v2 call goes that `client` begins now, and whether its member is up to date.
    pub fn calls_v2_at(&self, client: u64, machine: MachineId, is_up_to_date: bool) {
        lock(&self.state).v2_called.insert((client, clock::now()), (machine, is_up_to_date));
    }

    /// What [`Self::calls_v2_at`] has recorded, by client and time.
    pub fn v2_called(&self) -> BTreeMap<(u64, SimTime), (MachineId, bool)> {
        lock(&self.state).v2_called.clone()
    }

    /// Records the user of a watch stream. The stream keeps the token with which it was opened.
    pub fn watches_as(&self, stream: u64, caller: access::Caller) {
        lock(&self.state).watchers.insert(stream, caller);
    }

    /// Records that a client asks for a watch.
    pub fn begin_watch(&self, client: u64, stream: u64, request: pb::WatchCreateRequest) -> WatchTicket {
        let (start, end) = (clock::now(), SimTime::NEVER);
        let mut state = lock(&self.state);
        let (responses, cancel_asked) = (Vec::new(), None);
        state.watches.push(watch::WatchHistory { client, stream, request, start, responses, cancel_asked, end });
        WatchTicket(state.watches.len() - 1)
    }

    /// Records a response to a watch.
    pub fn watched(&self, ticket: WatchTicket, response: pb::WatchResponse) {
        let number = (WATCHES << SERVICE_SHIFT) | ticket.0 as u64;
        self.trace.note(TraceEvent::Response, &[number, 0], &response.encode_to_vec());
        lock(&self.state).watches[ticket.0].responses.push((clock::now(), response));
    }

    /// Records that the client asks for the end of its watch.
    pub fn cancel_watch(&self, ticket: WatchTicket) {
        lock(&self.state).watches[ticket.0].cancel_asked.get_or_insert(clock::now());
    }

    /// Records that the client does not listen to the watch any more.
    pub fn end_watch(&self, ticket: WatchTicket) {
        let watch = &mut lock(&self.state).watches[ticket.0];
        watch.end = watch.end.min(clock::now());
    }

    /// Records that a client begins to observe an election.
    pub fn begin_observation(&self, client: u64, name: Bytes) -> ObservationTicket {
        let mut state = lock(&self.state);
        state.observations.push(election::Observation { client, name, start: clock::now(), told: Vec::new() });
        ObservationTicket(state.observations.len() - 1)
    }

    /// Records a response to an observer.
    pub fn observed(&self, ticket: ObservationTicket, response: LeaderResponse) {
        let number = (OBSERVATIONS << SERVICE_SHIFT) | ticket.0 as u64;
        self.trace.note(TraceEvent::Response, &[number, 0], &response.encode_to_vec());
        lock(&self.state).observations[ticket.0].told.push((clock::now(), response));
    }

    /// Declares that a majority of the members is gone, and with it all revisions that the survivor lacks. The record
    /// then leaves out responses that contain such a revision, and all earlier watches, because their events may be
    /// lost, too.
    pub fn declare_lost(&self, loss: DeclaredLoss) {
        let mut state = lock(&self.state);
        state.taps.retain(|&revision, _| revision <= loss.revision);
        state.newest_revision = loss.raised_to.unwrap_or(state.newest_revision.min(loss.revision));
        state.losses.push(loss);
    }

    /// Notes that the survivor of a coming loss must keep the entries up to `index`, whatever it says of itself afterwards.
    /// `None` is for a loss of unknown depth, such as a restore. From then on only the survivors' revisions count.
    pub fn keep_entries(&self, index: Option<u64>) {
        let mut state = lock(&self.state);
        state.kept_until = index.filter(|_| state.losses.is_empty() || state.kept_until.is_some()).and_then(|index| {
            let beyond = state.applied.range(index + 1..).map(|(_, at)| *at);
            beyond.chain(state.kept_until).chain([clock::now()]).min()
        });
    }

    /// For each loss, the highest revision in a response before it.
    pub fn told_before_losses(&self) -> Vec<i64> {
        let state = lock(&self.state);
        let told = |loss: &DeclaredLoss| {
            let earlier = state.operations.iter().filter(|operation| operation.end < loss.at);
            earlier.filter_map(Operation::response).map(KvResponse::revision).max().unwrap_or(0)
        };
        state.losses.iter().map(told).collect()
    }

    /// Calls that ended before this time rest only on entries that the survivor of a loss has on its disk.
    pub fn kept_until(&self) -> Option<SimTime> {
        lock(&self.state).kept_until
    }

    /// Notes that a client was told of this revision.
    pub fn saw_revision(&self, revision: i64) {
        let mut state = lock(&self.state);
        state.newest_revision = state.newest_revision.max(revision);
    }

    /// The highest revision that a client was told of and that is not lost. After a loss it may be too high, if a
    /// response from before the loss arrives late.
    pub fn newest_revision(&self) -> i64 {
        lock(&self.state).newest_revision
    }

    /// The number of served calls.
    pub fn served(&self) -> u64 {
        lock(&self.state).served
    }

    /// Records what `revision` has changed, as `workloads::tap` has read it from the store.
    pub fn tap(&self, revision: i64, diff: RevisionDiff) {
        lock(&self.state).taps.insert(revision, diff);
    }

    /// Records that the tap has had no time for the revisions up to `revision`.
    pub fn leave_untapped(&self, revision: i64) {
        let mut state = lock(&self.state);
        state.untapped_until = state.untapped_until.max(revision);
    }

    /// Records that the model cannot follow the revisions, for example because a restore has raised them by a billion.
    pub fn give_up_revisions(&self) {
        lock(&self.state).has_given_up_revisions = true;
    }

    /// True after [`Self::give_up_revisions`].
    pub fn has_given_up_revisions(&self) -> bool {
        lock(&self.state).has_given_up_revisions
    }

    /// The highest revision given to [`Self::leave_untapped`].
    pub fn untapped_until(&self) -> i64 {
        lock(&self.state).untapped_until
    }

    /// The revisions in `from..=to` that no served write claims and whose changes were not read yet. After a raise they
    /// are too many to be listed.
    pub fn unexplained(&self, from: i64, to: i64) -> impl DoubleEndedIterator<Item = i64> + use<> {
        let state = lock(&self.state);
        let kept = state.operations.iter().filter(|operation| !state.may_be_lost(operation));
        let claimed = kept.filter_map(Operation::written_revision);
        let explained: std::collections::BTreeSet<i64> = claimed.chain(state.taps.keys().copied()).collect();
        (from..=to).filter(move |revision| !explained.contains(revision))
    }

    /// All calls of the KV service, in the order in which they began. Calls whose responses tell of lost revisions are
    /// left out. If the revision in a response is only possibly lost, the call's outcome becomes unknown.
    pub fn operations(&self) -> Vec<Operation> {
        let state = lock(&self.state);
        let kept = state.operations.iter().filter(|operation| !state.is_lost(operation));
        let judged = kept.map(|operation| match state.may_be_lost(operation) {
            true => Operation { outcome: Outcome::Unknown, ..operation.clone() },
            false => operation.clone(),
        });
        judged.collect()
    }

    /// All calls of the lease service, in the order in which they began. The effect of a call that meets a loss may be lost.
    pub fn leases(&self) -> Vec<lease::LeaseCall> {
        let state = lock(&self.state);
        let judged = |call: &lease::LeaseCall| match state.meets_a_loss(call) {
            // A lease whose grant is kept may come back from its end, or lose a renewal.
            true if state.kept_until.is_some() && call.response().is_some() => {
                Operation { outcome: Outcome::Unknown, ..call.clone().perhaps_lost() }
            }
            true => call.clone().perhaps_lost(),
            false => call.clone(),
        };
        state.leases.iter().map(judged).collect()
    }

    /// All calls of the lock service, in the order in which they began. The outcome of one that meets a loss is unknown.
    pub fn locks(&self) -> Vec<lock::LockCall> {
        let state = lock(&self.state);
        state.uncertain(&state.locks)
    }

    /// All calls of operators, in the order in which they began. A forced start replaces the membership, so the outcome of
    /// every earlier call is unknown.
    pub fn operators(&self) -> Vec<operator::OperatorCall> {
        let state = lock(&self.state);
        RecordedHistory { losses: state.losses.clone(), ..RecordedHistory::default() }.uncertain(&state.operators)
    }

    /// All calls about v2 keys, in the order in which they began. The outcome of one that meets a loss is unknown.
    pub fn v2(&self) -> Vec<v2::V2Call> {
        let state = lock(&self.state);
        let calls = state.uncertain(&state.v2);
        let is_kept_write = |call: &v2::V2Call| {
            let is_change =
                |told: &v2::V2Told| matches!(told, v2::V2Told::Event(event) if event.node.modified_index > 0);
            state.losses.iter().all(|loss| call.start < loss.at)
                && call.response().is_some_and(|it| is_change(&it.told))
        };
        // Until the first write the index counts the changes of members, and a restore begins that count anew.
        match calls.iter().any(is_kept_write) {
            true => calls,
            false => RecordedHistory { losses: state.losses.clone(), ..RecordedHistory::default() }.uncertain(&calls),
        }
    }

    /// The watches, in the order in which they began. A watch that is still open ends now, and one that began before a
    /// loss ends with it.
    pub fn watches(&self) -> Vec<watch::WatchHistory> {
        let state = lock(&self.state);
        let until_now =
            |watch: &watch::WatchHistory| watch::WatchHistory { end: watch.end.min(clock::now()), ..watch.clone() };
        state
            .watches
            .iter()
            .map(|watch| state.losses.iter().fold(until_now(watch), watch::WatchHistory::before))
            .collect()
    }

    /// All declared losses, in order.
    pub fn losses(&self) -> Vec<DeclaredLoss> {
        lock(&self.state).losses.clone()
    }
}

impl Operation {
    /// The revision that the operation made, if it was served and wrote something.
    pub fn written_revision(&self) -> Option<i64> {
        let response = self.response()?;
        let wrote = match response {
            KvResponse::Put(_) => true,
            KvResponse::Delete(response) => response.deleted > 0,
            KvResponse::Txn(response) => txn_wrote(response),
            KvResponse::Range(_) | KvResponse::Compact(_) => false,
        };
        wrote.then(|| response.revision())
    }
}

fn txn_wrote(response: &pb::TxnResponse) -> bool {
    use pb::response_op::Response;
    response.responses.iter().any(|op| match &op.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => txn_wrote(response),
        Some(Response::ResponseRange(_)) | None => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sim_world::in_world;

    #[test]
    fn a_declared_loss_removes_calls_and_their_revisions_from_the_record() {
        in_world(1, |world| async move {
            let recorder = Recorder::new(world.trace.clone());
            let second = || clock::sleep(std::time::Duration::from_secs(1));
            let put_at = |revision| {
                let ticket = recorder.begin(1, KvRequest::Put(pb::PutRequest::default()));
                let header = Some(pb::ResponseHeader { revision, ..Default::default() });
                recorder
                    .end(ticket, Outcome::Served(KvResponse::Put(pb::PutResponse { header, ..Default::default() })));
            };
            recorder.begin_watch(1, 1, pb::WatchCreateRequest::default());
            put_at(2);
            put_at(3);
            recorder.tap(4, RevisionDiff::new());
            recorder.saw_revision(4);
            second().await;
            recorder.declare_lost(DeclaredLoss::unraised(clock::now(), 2));
            assert_eq!((recorder.operations().len(), recorder.newest_revision()), (1, 2));
            assert_eq!(Vec::from_iter(recorder.unexplained(2, 4)), [3, 4], "another call may have made them since");
            assert_eq!(recorder.watches().len(), 1, "its part before the loss stays");
            second().await;
            recorder.begin_watch(1, 2, pb::WatchCreateRequest::default());
            put_at(3);
            assert_eq!((recorder.operations().len(), recorder.watches().len()), (2, 2));
            assert_eq!(Vec::from_iter(recorder.unexplained(2, 3)), Vec::<i64>::new());
        });
    }

    #[test]
    fn a_call_that_may_be_lost_has_an_unknown_outcome() {
        in_world(1, |world| async move {
            let recorder = Recorder::new(world.trace.clone());
            let header = |revision| Some(pb::ResponseHeader { revision, ..Default::default() });
            let put = || recorder.begin(1, KvRequest::Put(pb::PutRequest::default()));
            let made = |revision| KvResponse::Put(pb::PutResponse { header: header(revision), ..Default::default() });
            let compact = || recorder.begin(1, KvRequest::Compact(pb::CompactionRequest::default()));
            let compacted = |revision| KvResponse::Compact(pb::CompactionResponse { header: header(revision) });
            recorder.end(compact(), Outcome::Served(compacted(1)));
            recorder.end(compact(), Outcome::Served(compacted(2)));
            let (kept, on_its_way) = (put(), put());
            clock::sleep(std::time::Duration::from_secs(1)).await;
            recorder.declare_lost(DeclaredLoss::unraised(clock::now(), 2));
            recorder.end(kept, Outcome::Served(made(2)));
            recorder.end(on_its_way, Outcome::Served(made(3)));
            let is_certain = |operation: &Operation| operation.response().is_some();
            assert_eq!(recorder.operations().iter().map(is_certain).collect::<Vec<_>>(), [true, false, true, false]);
            assert_eq!(Vec::from_iter(recorder.unexplained(2, 3)), [3], "the survivor makes another");
        });
    }

    #[test]
    fn a_survivor_is_not_believed_if_it_claims_less_than_its_disk_had() {
        in_world(1, |world| async move {
            let recorder = Recorder::new(world.trace.clone());
            for revision in 2..5 {
                let ticket = recorder.begin(1, KvRequest::Put(pb::PutRequest::default()));
                witness::applies(1, revision as u64 + 10, 1, &revision);
                let header = Some(pb::ResponseHeader { revision, ..Default::default() });
                let response = KvResponse::Put(pb::PutResponse { header, ..Default::default() });
                recorder.end(ticket, Outcome::Served(response));
                clock::sleep(std::time::Duration::from_secs(1)).await;
            }
            recorder.keep_entries(Some(13));
            recorder.declare_lost(DeclaredLoss::unraised(clock::now(), 1));
            assert_eq!(Vec::from_iter(recorder.operations().iter().filter_map(Operation::written_revision)), [2, 3]);
        });
    }

    #[test]
    fn after_a_loss_only_the_ids_of_leases_are_certain() {
        in_world(1, |world| async move {
            let recorder = Recorder::new(world.trace.clone());
            let granted = recorder.begin(1, lease::LeaseRequest::Grant(pb::LeaseGrantRequest { id: 0, ttl: 5 }));
            let grant = pb::LeaseGrantResponse { id: 77, ttl: 5, ..Default::default() };
            recorder.end(granted, Outcome::Served(lease::LeaseResponse::Grant(grant)));
            let renewed = recorder.begin(1, lease::LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id: 77 }));
            let renewal = pb::LeaseKeepAliveResponse { id: 77, ttl: 5, ..Default::default() };
            recorder.end(renewed, Outcome::Served(lease::LeaseResponse::KeepAlive(renewal)));
            assert!(recorder.leases().iter().all(|call| call.response().is_some()));
            clock::sleep(std::time::Duration::from_secs(1)).await;
            recorder.declare_lost(DeclaredLoss::unraised(clock::now(), 1));
            let calls = recorder.leases();
            assert_eq!((calls[0].lease(), &calls[0].outcome), (Some(77), &Outcome::Unknown));
            assert!(calls[1].response().is_some());
        });
    }

    #[test]
    fn after_a_loss_calls_of_the_lock_service_have_an_unknown_outcome() {
        in_world(1, |world| async move {
            let recorder = Recorder::new(world.trace.clone());
            let unlock = || lock::LockRequest::Unlock(quorate_proto::v3lockpb::UnlockRequest { key: "door/7".into() });
            let unlocked = || Outcome::Served(lock::LockCallResponse::Unlock(Default::default()));
            recorder.end(recorder.begin(1, unlock()), unlocked());
            clock::sleep(std::time::Duration::from_secs(1)).await;
            recorder.declare_lost(DeclaredLoss::unraised(clock::now(), 1));
            recorder.end(recorder.begin(1, unlock()), unlocked());
            let served: Vec<bool> = recorder.locks().iter().map(|call| call.response().is_some()).collect();
            assert_eq!(served, [false, true]);
        });
    }

    #[test]
    fn services_are_recorded_separately_and_a_watch_until_its_client_stops_listening() {
        in_world(1, |world| async move {
            let recorder = Recorder::new(world.trace.clone());
            let grant = lease::LeaseRequest::Grant(pb::LeaseGrantRequest { ttl: 5, id: 7 });
            let ticket = recorder.begin(1, grant);
            let put = recorder.begin(1, KvRequest::Put(pb::PutRequest::default()));
            let left = recorder.begin_watch(1, 1, pb::WatchCreateRequest::default());
            recorder.begin_watch(2, 2, pb::WatchCreateRequest::default());
            clock::sleep(std::time::Duration::from_secs(1)).await;
            recorder.end(ticket, Outcome::Served(lease::LeaseResponse::Grant(pb::LeaseGrantResponse::default())));
            recorder.end(put, Outcome::Unknown);
            recorder.watched(left, pb::WatchResponse { created: true, ..Default::default() });
            recorder.cancel_watch(left);
            recorder.end_watch(left);
            clock::sleep(std::time::Duration::from_secs(1)).await;
            recorder.end_watch(left);
            let seconds = |at: SimTime| at.as_nanos() / 1_000_000_000;
            let (operations, leases) = (recorder.operations(), recorder.leases());
            assert_eq!((operations.len(), leases.len(), recorder.locks().len(), recorder.served()), (1, 1, 0, 1));
            assert_eq!((seconds(leases[0].end), leases[0].response().is_some()), (1, true));
            let [left, kept] = &recorder.watches()[..] else { panic!("two") };
            assert_eq!((seconds(left.end), seconds(kept.end)), (1, 2));
            assert_eq!((left.responses.len(), left.cancel_asked.map(seconds)), (1, Some(1)));
        });
    }
}
