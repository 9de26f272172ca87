//! The Watch service. Watches of many clients share one watch at a member.
//!
//! 1. [`WatchCall`] reads the requests of a client. For each new watch it asks a member whether the client may read the
//!    keys, and what the newest revision is.
//! 2. [`hub`] finds a [`feed`] with the events, or begins one.
//! 3. When the feed has received a [`batch`], it rings the [`bell`] of each call, and the call encodes a response for
//!    each of its watches.
//!
//! A call has no task of its own: it runs when its response body is polled, which happens when the client can receive
//! more.

mod batch;
mod bell;
mod feed;
mod hub;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use http_body::Body;
use prost::Message as _;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::reader::MessageReader;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    Compare, RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use quorate_runtime::{BoxFuture, select};
use quorate_types::Error;
use tonic::{Code, Status};

use self::batch::{FeedBatch, News, WantedEvents};
use self::bell::Bell;
use self::feed::{FeedEnd, FeedPoll, FeedSubject};
pub use self::hub::FeedHub;
use self::hub::{FeedReader, refusal};
use super::call::{Caller, Repeats};
use super::state::{Proxy, status};

/// The watch id of messages that belong to no watch, or to all watches.
const NO_WATCH: i64 = -1;

/// How many requests are read between two chunks of responses, and how many new watches are checked at the same time.
const REQUESTS_PER_TURN: usize = 16;
const CHECKS_MAX: usize = 64;

/// Small responses are put together up to this size.
const CHUNK_BYTES: usize = 16 << 10;

/// Encoded events of at least this size are sent without being copied.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// Responds to a call of Watch.
pub fn serve<B>(
    proxy: Arc<Proxy>,
    caller: Caller,
    requests: MessageReader<B>,
) -> impl Stream<Item = Result<Bytes, Status>> + Send
where
    B: Body<Data = Bytes, Error: Display> + Send + 'static,
{
    let call = WatchCall {
        requests,
        is_asking: true,
        checks: FuturesOrdered::new(),
        watches: BTreeMap::new(),
        next_id: 0,
        bell: Arc::default(),
        progress: None,
        responses: Responses::default(),
        failure: None,
        caller: caller.without_deadline(),
        proxy,
    };
    stream::try_unfold(call, async |mut call| Ok(Some((call.next().await?, call))))
}

/// A call of Watch.
struct WatchCall<B> {
    proxy: Arc<Proxy>,
    caller: Caller,
    requests: MessageReader<B>,
    /// False after the client's last request.
    is_asking: bool,
    /// New watches that a member is checking, in the order of their requests. Clients expect responses in this order.
    checks: FuturesOrdered<BoxFuture<'static, CheckedWatch>>,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    bell: Arc<Bell>,
    progress: Option<ProgressRequest>,
    responses: Responses,
    /// The error that ends the call after the waiting responses.
    failure: Option<Status>,
}

/// A request for a new watch, and the result of a member's permission check.
struct CheckedWatch {
    create: WatchCreateRequest,
    checked: Result<ResponseHeader, Status>,
}

struct Watch {
    subject: FeedSubject,
    reader: FeedReader,
    /// The first revision that the client has not received.
    revision: i64,
    wants: WantedEvents,
    wants_progress: bool,
}

/// A client's progress request. Its response is the revision up to which all of the client's watches have received
/// events.
struct ProgressRequest {
    /// Watches whose feeds have not responded.
    waiting: BTreeSet<i64>,
    revision: i64,
}

impl<B> WatchCall<B>
where
    B: Body<Data = Bytes, Error: Display> + Send + 'static,
{
    /// Waits for the next data to send.
    async fn next(&mut self) -> Result<Bytes, Status> {
        loop {
            if let Some(data) = self.responses.next() {
                return Ok(data);
            }
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
            // Events must not keep requests waiting.
            for _ in 0..REQUESTS_PER_TURN {
                let Some(Some(request)) = self.can_ask().then(|| self.requests.next().now_or_never()) else { break };
                self.handle(request);
            }
            while let Some(Some(checked)) = self.checks.next().now_or_never() {
                self.begin(checked);
            }
            while !self.responses.are_enough()
                && let Some(watch_id) = self.bell.next()
            {
                self.advance(watch_id);
            }
            if self.responses.is_empty() && self.failure.is_none() {
                let can_ask = self.can_ask();
                select! {
                    biased;
                    () = self.bell.rung() => {}
                    Some(checked) = self.checks.next() => self.begin(checked),
                    request = self.requests.next(), if can_ask => self.handle(request),
                }
            }
        }
    }

    fn can_ask(&self) -> bool {
        self.is_asking && self.checks.len() < CHECKS_MAX && self.failure.is_none()
    }

    fn handle(&mut self, request: Result<Option<Bytes>, Status>) {
        let request = request.and_then(|message| message.map(frame::decode::<WatchRequest>).transpose());
        match request {
            Ok(Some(WatchRequest { request_union })) => match request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    let check = check(Arc::clone(&self.proxy), self.caller.clone(), create);
                    self.checks.push_back(Box::pin(check));
                }
                Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id, WatchResponse::default()),
                Some(RequestUnion::ProgressRequest(_)) => self.ask_for_progress(),
                // A later version may know this kind of request.
                None => {}
            },
            // As in etcd, a client that has sent its last request still gets events.
            Ok(None) => self.is_asking = false,
            Err(status) => self.failure = Some(status),
        }
    }

    /// Begins a watch, or refuses it, with the responses of etcd's members.
    fn begin(&mut self, CheckedWatch { create, checked }: CheckedWatch) {
        let header = match checked {
            Ok(header) => header,
            Err(status) if status.code() == Code::Unavailable => {
                // The client repeats the request on a new stream.
                self.failure = Some(status);
                return;
            }
            Err(status) => return self.refuse(ResponseHeader::default(), refusal(&status)),
        };
        let end = &create.range_end;
        if !end.is_empty() && **end != [0] && *end <= create.key {
            return self.refuse(header, "mvcc: watcher range is empty".into());
        }
        if create.start_revision < 0 {
            return self.refuse(header, Error::Compacted.message().into());
        }
        if self.watches.contains_key(&create.watch_id) && create.watch_id != 0 {
            return self.refuse(header, "mvcc: duplicate watch ID provided on the WatchStream".into());
        }
        let watch_id = if create.watch_id != 0 { create.watch_id } else { self.free_id() };
        // The member may be behind others that have responded to this client before.
        let newest = self.proxy.newest_revision().max(header.revision);
        let revision = if create.start_revision > 0 { create.start_revision } else { newest + 1 };
        let subject = FeedSubject {
            user: self.proxy.identities.of(&self.caller),
            key: create.key.clone(),
            range_end: create.range_end.clone(),
        };
        let reader = self.proxy.watches.join(&subject, &self.caller, revision, watch_id, &self.bell);
        let (wants, wants_progress) = (WantedEvents::of(&create), create.progress_notify);
        self.watches.insert(watch_id, Watch { subject, reader, revision, wants, wants_progress });
        let header = Some(ResponseHeader { revision: newest, ..header });
        self.responses
            .push(&WatchResponse { header, watch_id, created: true, ..WatchResponse::default() }, &Bytes::new());
    }

    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn refuse(&mut self, header: ResponseHeader, cancel_reason: String) {
        let refusal = WatchResponse {
            header: Some(header),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..WatchResponse::default()
        };
        self.responses.push(&refusal, &Bytes::new());
    }

    /// Ends a watch. `last` is its final response, which has the reason.
    fn cancel(&mut self, watch_id: i64, last: WatchResponse) {
        if self.watches.remove(&watch_id).is_none() {
            return;
        }
        let header =
            last.header.unwrap_or(ResponseHeader { revision: self.proxy.newest_revision(), ..Default::default() });
        let last = WatchResponse { header: Some(header), watch_id, canceled: true, ..last };
        self.responses.push(&last, &Bytes::new());
        self.has_come_to(watch_id, i64::MAX);
    }

    /// Polls the feed of a watch once, and handles the result.
    fn advance(&mut self, watch_id: i64) {
        let Some(watch) = self.watches.get_mut(&watch_id) else { return };
        match watch.reader.take() {
            FeedPoll::Nothing => {}
            FeedPoll::NoLeader => {
                if self.caller.requires_leader() {
                    self.failure = Some(status(Error::NoLeader));
                }
            }
            FeedPoll::Batch(batch) => {
                // There may be more.
                self.bell.ring(watch_id);
                self.deliver(watch_id, &batch);
            }
            FeedPoll::TooSlow => self.join_again(watch_id),
            FeedPoll::Ended(FeedEnd::Compacted { header, revision }) if watch.revision < revision => {
                let last = WatchResponse { header: Some(header), compact_revision: revision, ..Default::default() };
                self.cancel(watch_id, last);
            }
            // This watch needs only later events.
            FeedPoll::Ended(FeedEnd::Compacted { .. }) => self.join_again(watch_id),
            FeedPoll::Ended(FeedEnd::Refused { header, reason, caller }) => {
                let is_of_user = reason.ends_with(Error::PermissionDenied.message());
                if is_of_user || caller.token() == self.caller.token() {
                    let last = WatchResponse { header: Some(header), cancel_reason: reason, ..Default::default() };
                    self.cancel(watch_id, last);
                } else {
                    // The feed was begun with another token of the user, which has become invalid. The client goes on
                    // with a new stream, for which it may have to log in.
                    self.failure = Some(Status::unavailable("a shared watch has ended"));
                }
            }
        }
    }

    fn join_again(&mut self, watch_id: i64) {
        if let Some(watch) = self.watches.get_mut(&watch_id) {
            let Watch { subject, revision, .. } = &*watch;
            watch.reader = self.proxy.watches.join(subject, &self.caller, *revision, watch_id, &self.bell);
        }
    }

    fn deliver(&mut self, watch_id: i64, batch: &FeedBatch) {
        let Some(watch) = self.watches.get_mut(&watch_id) else { return };
        let response = WatchResponse { header: Some(batch.header), watch_id, ..WatchResponse::default() };
        let from = watch.revision;
        watch.revision = from.max(batch.next_revision());
        match &batch.news {
            News::Events(events) => {
                let encoded = events.encoded(watch.wants, from);
                if !encoded.is_empty() {
                    self.responses.push(&response, &encoded);
                }
            }
            News::Progress { is_asked } => {
                if watch.wants_progress && !is_asked {
                    self.responses.push(&response, &Bytes::new());
                }
            }
        }
        self.proxy.watches.change_to_main(&mut watch.reader, watch.revision, watch_id, &self.bell);
        if let News::Progress { is_asked: true } = batch.news {
            self.has_come_to(watch_id, batch.header.revision);
        }
    }

    fn ask_for_progress(&mut self) {
        self.watches.values().for_each(|watch| watch.reader.ask_for_progress());
        let waiting: BTreeSet<i64> = self.watches.keys().copied().collect();
        let is_served = waiting.is_empty();
        self.progress = Some(ProgressRequest { waiting, revision: i64::MAX });
        if is_served {
            self.tell_progress();
        }
    }

    /// Notes that a watch has received all events up to `revision`. The client's progress request gets the
    /// lowest revision of all watches.
    fn has_come_to(&mut self, watch_id: i64, revision: i64) {
        if let Some(progress) = &mut self.progress
            && progress.waiting.remove(&watch_id)
        {
            progress.revision = progress.revision.min(revision);
            if progress.waiting.is_empty() {
                self.tell_progress();
            }
        }
    }

    fn tell_progress(&mut self) {
        if let Some(ProgressRequest { revision, .. }) = self.progress.take() {
            // A call without watches misses no events, so it gets the newest revision.
            let revision = if revision == i64::MAX { self.proxy.newest_revision() } else { revision };
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            self.responses.push(&WatchResponse { header, watch_id: NO_WATCH, ..Default::default() }, &Bytes::new());
        }
    }
}

/// Asks a member whether the client may read the keys of a new watch, and for the newest revision.
///
/// A plain read would check the permission, but the member would have to count the keys. So the read is put into a
/// transaction, in a branch that never runs. Members check the permissions for all branches.
async fn check(proxy: Arc<Proxy>, caller: Caller, create: WatchCreateRequest) -> CheckedWatch {
    let key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key.clone() };
    let range = RangeRequest {
        key: key.clone(),
        range_end: create.range_end.clone(),
        serializable: true,
        ..RangeRequest::default()
    };
    let never = Compare {
        key,
        target: CompareTarget::Version as i32,
        result: CompareResult::Less as i32,
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let mut txn = TxnRequest {
        compare: vec![never],
        success: vec![RequestOp { request: Some(Request::RequestRange(range)) }],
        failure: Vec::new(),
    };
    let checked = async {
        proxy.namespace.wrap_txn(&mut txn).map_err(status)?;
        let response: TxnResponse = proxy.upstream.ask_for(Method::Txn, &caller, &txn, Repeats::Yes).await?;
        Ok(response.header.unwrap_or_default())
    };
    CheckedWatch { checked: checked.await, create }
}

/// The encoded responses that were not sent yet.
#[derive(Default)]
struct Responses {
    ready: VecDeque<Bytes>,
    /// Small responses that are being put together.
    open: BytesMut,
}

impl Responses {
    /// Adds a response with encoded events.
    fn push(&mut self, head: &WatchResponse, events: &Bytes) {
        let bytes = head.encoded_len() + events.len();
        self.open.reserve(PREFIX_BYTES + bytes.min(SHARED_BYTES_MIN));
        self.open.put_u8(0);
        self.open.put_u32(u32::try_from(bytes).unwrap_or(u32::MAX));
        head.encode_raw(&mut self.open);
        if events.len() < SHARED_BYTES_MIN {
            self.open.put_slice(events);
        } else {
            self.ready.push_back(self.open.split().freeze());
            self.ready.push_back(events.clone());
        }
    }

    /// True if the caller should send data before it adds more responses.
    fn are_enough(&self) -> bool {
        !self.ready.is_empty() || self.open.len() >= CHUNK_BYTES
    }

    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.open.is_empty()
    }

    /// The next data to send.
    fn next(&mut self) -> Option<Bytes> {
        self.ready.pop_front().or_else(|| (!self.open.is_empty()).then(|| self.open.split().freeze()))
    }
}
