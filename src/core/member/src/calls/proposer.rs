//! Proposing: a request is encoded once, goes into the raft loop's queue, and its caller waits for the outcome.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest, Request, RequestHeader};
use quorate_proto::raftpb::ConfChange;
use quorate_runtime::Rt;
use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_store::v2::V2Outcome;
use quorate_store::{ApplyCost, Response, StoreError, StoreReader, UnreadResponse};
use quorate_types::{Error, MemberId, Term};

use crate::admission::writes::{WriteBound, WriteCost};
use crate::calls::readers::{ReadLength, Readers};
use crate::calls::refusal::{EarlyRefusal, LARGE_REQUEST_BYTES};
use crate::calls::timed_out::TimeoutCauses;
use crate::calls::trace;
use crate::config::MemberConfig;
use crate::ids::RequestIds;
use crate::metrics::{Operation, RequestTimes};
use crate::shared::messages::REQUEST_BYTES_MAX;
use crate::shared::messages::{Proposal, ProposalBody, ProposalOutcome, ProposalWaiter};
use crate::status::PublishedStatus;
use crate::status::ahead::LeaseDecision;
use crate::stopping::StopSignal;

/// After a request's deadline, the member's loops get this many ticks to respond to it. Then the caller stops waiting.
const TICKS_MAX: u32 = 3;

/// What a proposal depends on.
#[derive(Default)]
struct Conditions {
    only_in: Option<Term>,
    decision: Option<Box<LeaseDecision>>,
    /// The client, and the permits that its write takes in [`Proposer::bound`].
    caller: Option<u64>,
    cost: WriteCost,
    /// True if it is proposed again after it was lost with its leader.
    repeats: bool,
}

/// Proposes in the name of this member. Shared by its handles and background tasks.
pub struct Proposer {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    pub request_ids: RequestIds,
    /// The raft loop's queue.
    pub proposals: mpsc::Sender<Proposal>,
    pub status: Arc<PublishedStatus>,
    pub times: Arc<RequestTimes>,
    pub timeout_causes: TimeoutCauses,
    pub early_refusal: EarlyRefusal,
    pub readers: Readers,
    pub reader: StoreReader,
    pub bound: WriteBound,
    pub stopping: Arc<StopSignal>,
}

impl Proposer {
    /// Puts `request` into the log and waits until it is applied here and visible. Its header gets an id.
    ///
    /// # Errors
    /// See [`Member::propose`](crate::Member::propose).
    pub fn propose(&self, request: InternalRaftRequest) -> impl Future<Output = Result<Response, Error>> + Send {
        self.propose_decided(None, Box::new(request))
    }

    /// Proposes `request` like [`Proposer::propose`]. If it carries out a `decision`, it enters the log only while that
    /// holds. The request has over a kilobyte, which each future around this one would copy.
    ///
    /// # Errors
    /// `NotLeader` or `LeaseNotFound` if the decision does not hold: then nothing was done.
    pub async fn propose_decided(
        &self,
        decision: Option<Box<LeaseDecision>>,
        request: Box<InternalRaftRequest>,
    ) -> Result<Response, Error> {
        match self.propose_unread(None, decision, request).await? {
            (response, None) => Ok(response),
            // Boxed, because each proposal copies this future.
            (response, Some(unread)) => Box::pin(self.complete(response, *unread)).await,
        }
    }

    /// As [`Proposer::propose_decided`], but also returns what the response lacks, instead of reading it.
    pub async fn propose_unread(
        &self,
        caller: Option<u64>,
        decision: Option<Box<LeaseDecision>>,
        mut request: Box<InternalRaftRequest>,
    ) -> Result<(Response, Option<Box<UnreadResponse>>), Error> {
        let (operation, begun_at) = (Operation::of(&request), self.rt.mono_now());
        let outcome = self.propose_untimed(caller, decision, &mut request, begun_at).await.unwrap_or_else(Into::into);
        let ProposalOutcome { result, apply_began_at, unread } = outcome;
        let now = self.rt.mono_now();
        self.times.on_response(operation, result.is_ok(), now - begun_at);
        if let Some(apply_began_at) = apply_began_at
            && now - begun_at > trace::LONG
        {
            trace::tell_of_write(&self.rt, &request, result.as_ref().ok(), [begun_at, apply_began_at, now]);
        }
        result.map(|response| (response, unread))
    }

    /// Reads what the response to an applied entry lacks. After an error the caller cannot know that it was applied.
    async fn complete(&self, mut response: Response, unread: UnreadResponse) -> Result<Response, Error> {
        let length = if unread.is_small() { ReadLength::Short } else { ReadLength::Long };
        self.readers.run(length, move || unread.fill(&mut response).map(|()| response)).await?.map_err(|error| {
            if !matches!(error, StoreError::Closed { .. }) {
                self.stopping.read_failed("a read", &error);
            }
            Error::Stopped
        })
    }

    /// True if so many committed entries wait to be applied that `request` must be refused, as in etcd.
    fn is_overloaded(&self, request: &InternalRaftRequest) -> bool {
        let status = self.status.raft();
        status.committed.0 > status.applied.0 + self.config.apply_gap_max(request)
    }

    async fn propose_untimed(
        &self,
        caller: Option<u64>,
        decision: Option<Box<LeaseDecision>>,
        request: &mut InternalRaftRequest,
        begun_at: MonoTime,
    ) -> Result<ProposalOutcome, Error> {
        let request_id = self.request_ids.next();
        request.header.get_or_insert_with(RequestHeader::default).id = request_id;
        let data = Bytes::from(request.encode_to_vec());
        if data.len() > self.config.max_request_bytes.min(REQUEST_BYTES_MAX) {
            return Err(Error::RequestTooLarge);
        }
        // Boxed, because each proposal copies this future.
        if data.len() >= LARGE_REQUEST_BYTES && Box::pin(self.early_refusal.is_due(request)).await {
            return Err(Error::NoSpace);
        }
        if self.is_overloaded(request) {
            return Err(Error::TooManyRequests);
        }
        let cost = WriteCost::of(request, data.len(), &self.reader);
        let only_in = decision.as_ref().map(|it| it.term);
        let conditions = Conditions { only_in, decision, caller, cost, repeats: true };
        self.submit(request_id, conditions, begun_at, ProposalBody::Request(data)).await
    }

    /// Proposes a request about v2 keys and waits until it is applied here and visible. It gets an id.
    ///
    /// # Errors
    /// `LeaderChanged` if a request with an expiration was lost: it needs a new time.
    pub(crate) async fn propose_v2(&self, mut request: Request) -> Result<V2Outcome, Error> {
        request.id = self.request_ids.next();
        let data = Bytes::from(request.encode_to_vec());
        if data.len() > self.config.max_request_bytes.min(REQUEST_BYTES_MAX) {
            return Err(Error::RequestTooLarge);
        }
        if self.is_overloaded(&InternalRaftRequest::default()) {
            return Err(Error::TooManyRequests);
        }
        // An expiration is computed before the wait, which would shorten the time to live.
        let repeats = request.expiration == 0;
        let cost = if repeats { WriteCost::new(data.len(), ApplyCost::default()) } else { WriteCost::default() };
        let conditions = Conditions { cost, repeats, ..Conditions::default() };
        let outcome = self.submit(request.id, conditions, self.rt.mono_now(), ProposalBody::Request(data)).await?;
        match outcome.result? {
            Response::V2(response) => Ok(response),
            response => unreachable!("the response to a request about v2 keys is {response:?}"),
        }
    }

    /// Proposes a leader's own decision. It enters the log only while this member leads in `term`.
    ///
    /// # Errors
    /// `NotLeader` if it does not.
    pub(crate) async fn propose_in(&self, term: Term, mut request: InternalRaftRequest) -> Result<Response, Error> {
        let (request_id, begun_at) = (self.request_ids.next(), self.rt.mono_now());
        request.header = Some(RequestHeader { id: request_id, ..RequestHeader::default() });
        let conditions = Conditions { only_in: Some(term), ..Conditions::default() };
        let body = ProposalBody::Request(Bytes::from(request.encode_to_vec()));
        let result = self.submit(request_id, conditions, begun_at, body).await.and_then(|outcome| outcome.result);
        self.times.on_response(Operation::of(&request), result.is_ok(), self.rt.mono_now() - begun_at);
        result
    }

    /// Proposes a membership change and waits until it is applied or refused here. The change gets an id.
    pub async fn propose_conf_change(&self, change: ConfChange) -> Result<Response, Error> {
        let request_id = self.request_ids.next();
        let change = ConfChange { id: Some(request_id), ..change };
        let now = self.rt.mono_now();
        self.submit(request_id, Conditions::default(), now, ProposalBody::ConfChange(Box::new(change))).await?.result
    }

    /// Hands a proposal to the raft loop and waits for its outcome.
    async fn submit(
        &self,
        request_id: u64,
        Conditions { only_in, decision, caller, cost, repeats }: Conditions,
        begun_at: MonoTime,
        body: ProposalBody,
    ) -> Result<ProposalOutcome, Error> {
        if self.status.is_removed() {
            return Err(Error::Stopped);
        }
        let (deadline, reactor) = (begun_at + self.config.request_timeout(), self.rt.current_reactor());
        let responded = pin!(async {
            loop {
                let admitted = self.bound.enter(caller, cost).await;
                let (reply, outcome) = oneshot::channel();
                let plain = ProposalWaiter::new(request_id, deadline, reactor, reply);
                let waiter = ProposalWaiter { only_in, decision: decision.clone(), admitted, ..plain };
                if self.proposals.send(Proposal { body: body.clone(), waiter }).await.is_err() {
                    return Error::Stopped.into();
                }
                let outcome = outcome.await.unwrap_or(Error::Stopped.into());
                if !repeats || !matches!(outcome.result, Err(Error::LeaderChanged)) {
                    return outcome;
                }
            }
        });
        // The member's loops know best why a request has timed out, and respond at their next tick. But a loop has no
        // ticks while it waits for a stalled disk or applies a long transaction.
        let limit = self.config.request_timeout() + TICKS_MAX * Duration::from_millis(self.config.heartbeat_ms);
        let outcome = clock::timeout(&*self.rt, limit, responded).await;
        let mut outcome = outcome.unwrap_or(Error::Timeout.into());
        if let Err(error @ Error::Timeout) = &mut outcome.result {
            *error = self.timeout_causes.of(begun_at);
        }
        Ok(outcome)
    }

    /// Raises or takes back an alarm in the name of the member `accused`, and waits until that is applied.
    pub async fn propose_alarm(&self, action: AlarmAction, kind: AlarmType, accused: MemberId) -> Result<(), Error> {
        let alarm = AlarmRequest { action: action as i32, member_id: accused.0, alarm: kind as i32 };
        self.propose(InternalRaftRequest { alarm: Some(alarm), ..InternalRaftRequest::default() }).await.map(drop)
    }

    /// Adds an entry that changes nothing, also at a member of etcd, and waits until it is applied.
    pub async fn propose_nothing(&self) -> Result<(), Error> {
        self.propose_alarm(AlarmAction::Get, AlarmType::None, MemberId(0)).await
    }

    /// Proposes an alarm in a task of its own. The caller does not wait. A failure is logged, and not retried.
    pub(crate) fn raise_alarm(self: &Arc<Self>, kind: AlarmType, accused: MemberId) {
        let proposer = Arc::clone(self);
        self.rt.spawn(Box::pin(async move {
            if let Err(error) = proposer.propose_alarm(AlarmAction::Activate, kind, accused).await {
                tracing::warn!(alarm = kind.as_str_name(), error = %error, "could not raise an alarm");
            }
        }));
    }
}
