//! The Watch service. One call can have many watches.
//!
//! A call has no task of its own: all work happens when the connection polls the response body for more data. The body
//! then reads a few requests, passes them to the watch hub of its reactor ([`quorate_member::WatchStream`]), and sends
//! the hub's responses. While the connection cannot send, the call reads no requests either. The hub then stops
//! queueing events for it, and its watches catch up later. So a client that does not read costs a limited amount of
//! memory, and does not delay others. If many such clients hold too much together, their calls end (`stream_pieces`).
//!
//! A call ends when its client leaves, when the client requires a leader and there is none ([`crate::calls::leader_watch`]),
//! when the server drains, or when the cluster goes on without this member ([`elsewhere`]). In the last case each watch
//! first gets a progress notification. As in etcd, a client that has sent its last request still gets events.
//!
//! If clients must log in, a watch is refused unless the user may read all its keys. If the user loses a right later, a
//! watch is cancelled as soon as it would show a key that the user may no longer read (`rights`).
//!
//! The module `encode` makes the messages.

mod encode;
mod record;
mod rights;

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, stream};
use quorate_http_server::grpc;
use quorate_member::{ReadLength, WatchStream};
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{BoxFuture, invariant_in_tests, select, tunable};
use quorate_store::watch::{HubResponse, NewWatch};
use quorate_types::Error;
use tonic::{Code, Status};

use self::encode::{HeaderIds, WatchEncoder};
use self::record::WatchRecord;
use self::rights::WatchRights;
use crate::calls::elsewhere::{self, STALE};
use crate::calls::leader_watch::LeaderLost;
use crate::calls::messages::{Chunk, Messages};
use crate::calls::request_stream::RequestStream;
use crate::errors;
use crate::limits::stream_pieces::Pieces;
use crate::limits::turns::Client;
use crate::limits::unread::Listed;
use crate::services::listing::GUESSED_ROW_BYTES;
use crate::state::Api;

/// The most requests that are read before the call takes the hub's next responses.
const REQUESTS_PER_TURN: usize = 16;

/// The most responses that are taken from the hub at once. Taking also stops once their events reach `BYTES_PER_TURN`.
const RESPONSES_PER_TURN: usize = 256;
const BYTES_PER_TURN: usize = 64 << 10;

impl Api {
    /// Watch.Watch.
    pub(crate) fn watch(self: Arc<Self>, incoming: RequestStream, leader_lost: LeaderLost) -> Messages {
        let call = WatchCall {
            watches: self.member.open_watch_stream(),
            progress: ProgressTimer::begin(&self),
            end: self.end_of_watches(leader_lost, incoming.is_resumed),
            has_told_progress: false,
            rights: WatchRights::default(),
            record: WatchRecord::new(&self, incoming.remote.clone()),
            encoder: WatchEncoder::new(tunable!("watch-fragment-bytes", self.message_bytes_max, 100..=2 << 20)),
            taken: Vec::new(),
            unsent: Pieces::default(),
            is_asking: true,
            incoming,
            api: self,
        };
        // The call is moved into a new future for each piece, so it is in a box.
        Box::pin(stream::try_unfold(Box::new(call), |mut call| async move {
            let chunk = call.next().await?;
            Ok(Some((chunk, call)))
        }))
    }
}

/// A call of Watch.
struct WatchCall {
    api: Arc<Api>,
    watches: WatchStream,
    incoming: RequestStream,
    /// False after the client's last request.
    is_asking: bool,
    progress: ProgressTimer,
    /// Completes when the server ends the call.
    end: BoxFuture<'static, Status>,
    /// True once the last progress notifications are queued. The call ends when they are sent.
    has_told_progress: bool,
    rights: WatchRights,
    record: WatchRecord,
    encoder: WatchEncoder,
    taken: Vec<HubResponse>,
    unsent: Pieces,
}

/// The timer for the progress notifications of a stream.
struct ProgressTimer {
    interval: Duration,
    at: MonoTime,
    timer: BoxFuture<'static, ()>,
}

impl ProgressTimer {
    /// Begins the first interval. The interval is lengthened by a random amount of up to 10%, so that streams that
    /// began together do not all send at the same time.
    fn begin(api: &Api) -> Self {
        let interval = api.watch_progress_interval;
        let spread_nanos = u64::try_from(interval.as_nanos() / 10).unwrap_or(u64::MAX).max(1);
        let interval = interval + Duration::from_nanos(api.rt.random_u64() % spread_nanos);
        let at = api.rt.mono_now() + interval;
        Self { interval, at, timer: api.rt.sleep_until(at) }
    }

    fn again(&mut self, api: &Api) {
        self.at = self.at.max(api.rt.mono_now()) + self.interval;
        self.timer = api.rt.sleep_until(self.at);
    }
}

impl WatchCall {
    /// Waits for the next data to send.
    async fn next(&mut self) -> Result<Chunk, Status> {
        loop {
            if let Some(chunk) = poll_fn(|context| self.unsent.poll_next(context)).await {
                return chunk;
            }
            for _ in 0..tunable!("watch-requests-at-once", REQUESTS_PER_TURN, 1..=16) {
                let Some(request) = self.request_now() else { break };
                self.handle(request).await?;
            }
            invariant_in_tests!(self.taken.is_empty(), "a response is sent before the next ones are taken");
            let responses_max = tunable!("watch-answers-at-once", RESPONSES_PER_TURN, 1..=256);
            self.watches.take(
                responses_max,
                tunable!("watch-bytes-at-once", BYTES_PER_TURN, 1..=64 << 10),
                &mut self.taken,
            );
            if !self.taken.is_empty() {
                self.encode().await?;
                continue;
            }
            select! {
                biased;
                error = &mut self.end => self.begin_to_end(error)?,
                () = self.watches.news() => {}
                request = self.incoming.next(), if self.is_asking => self.handle(request).await?,
                () = &mut self.progress.timer => {
                    let start = self.api.rt.mono_now();
                    self.watches.tell_progress().map_err(|failure| self.api.read_failed(failure))?;
                    self.progress.again(&self.api);
                    self.api.metrics.watch.progress_seconds.observe((self.api.rt.mono_now() - start).as_secs_f64());
                }
            }
        }
    }

    /// Returns the error that ends the call, unless its watches must first be told where to resume.
    fn begin_to_end(&mut self, error: Status) -> Result<(), Status> {
        let is_stale = error.message() == STALE;
        if std::mem::replace(&mut self.has_told_progress, true) || error.message() == Error::Stopped.message() {
            return Err(ended(&self.api, error));
        }
        // etcd ends a stream for a lost leader too, so then a client gets only a kind of message that it has asked for.
        self.watches.tell_last_progress(is_stale);
        self.end = Box::pin(std::future::ready(error));
        Ok(())
    }

    /// The next request, if it has arrived already.
    fn request_now(&mut self) -> Option<Result<Option<WatchRequest>, Status>> {
        if self.is_asking { self.incoming.next().now_or_never() } else { None }
    }

    async fn handle(&mut self, request: Result<Option<WatchRequest>, Status>) -> Result<(), Status> {
        let request = match request {
            Ok(Some(request)) => request,
            Ok(None) => {
                self.is_asking = false;
                return Ok(());
            }
            Err(status) => {
                // A client that has cancelled the call is not a failure.
                if status.code() != Code::Cancelled {
                    tracing::warn!(error = %status, "failed to receive watch request from gRPC stream");
                    self.api.metrics.watch.receive_failures.inc();
                }
                if status.code() == Code::InvalidArgument {
                    self.api.audit_refusal(quorate_http_server::Method::Watch, &self.incoming.remote, &status);
                }
                return Err(status);
            }
        };
        let done = match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let forbidden = self.rights.check(&self.api, &create).await.err();
                self.api.audit_watch(&self.incoming.remote, &create, forbidden.map(grpc::status).as_ref());
                self.record.ask(&self.api, &create);
                let is_given_up = select! {
                    biased;
                    is = Box::pin(self.api.member.is_given_up(create.start_revision, |view| view.revision().0)) => is,
                    error = &mut self.end => return Err(ended(&self.api, error)),
                };
                self.watches.create(NewWatch { forbidden, is_given_up, ..new_watch(create) })
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.watches.cancel(cancel.watch_id);
                Ok(())
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.record.ask_progress(&self.api);
                self.watches.request_progress()
            }
            // A later version may know this kind of request.
            None => Ok(()),
        };
        done.map_err(|failure| self.api.read_failed(failure))
    }

    async fn encode(&mut self) -> Result<(), Status> {
        let cancel = |watch_id| self.watches.cancel(watch_id);
        for _ in 0..self.rights.review(&self.api.member.auth(), &mut self.taken, cancel) {
            self.watches.request_progress().map_err(|failure| self.api.read_failed(failure))?;
        }
        if self.taken.is_empty() {
            return Ok(());
        }
        self.record.on_responses(&self.api, &self.taken);
        let lacking = self.taken.iter().flat_map(HubResponse::lacking_previous).count();
        // Boxed, because each piece copies this future.
        let listed = if lacking > 0 { Some(Box::pin(self.list_previous(lacking)).await?) } else { None };
        let start = self.api.rt.mono_now();
        let identity = HeaderIds {
            cluster_id: self.api.member.cluster_id().0,
            member_id: self.api.member.id().0,
            raft_term: self.api.member.durable_raft_status().term.0,
        };
        for response in &self.taken {
            match response {
                HubResponse::Canceled { watch_id, .. } if self.rights.forget(*watch_id) => {
                    self.encoder.push_forbidden(response, identity);
                }
                response => self.encoder.push(response, identity),
            }
        }
        self.encoder.flush();
        let seconds_each = (self.api.rt.mono_now() - start).as_secs_f64() / self.taken.len() as f64;
        let metrics = &self.api.metrics.watch;
        for response in self.taken.drain(..) {
            match response.events() {
                0 => metrics.control_seconds.observe(seconds_each),
                events => {
                    metrics.response_seconds.observe(seconds_each);
                    metrics.event_seconds.observe(seconds_each / events as f64);
                }
            }
        }
        self.unsent = match listed {
            None => Pieces::of_stream(&self.api.streams, self.encoder.take()),
            Some(listed) => {
                let (messages, parts) = self.encoder.take_parts();
                Box::pin(Pieces::of_listed(&self.api.streams, messages, parts, *listed)).await?
            }
        };
        Ok(())
    }

    /// Lists the `count` previous values that the hub has left unread. Only this stream waits for them.
    async fn list_previous(&mut self, count: usize) -> Result<Box<Listed>, Status> {
        let (member, responses) = (self.api.member.clone(), self.taken.clone());
        let ticket = Client { remote: self.incoming.remote.clone() }.ticket(count * GUESSED_ROW_BYTES);
        let reader = member.store_reader().clone();
        let listed = select! {
            biased;
            error = &mut self.end => return Err(ended(&self.api, error)),
            listed = member.on_reader_for(ticket, ReadLength::Long, move || reader.list_previous(&responses)) => listed,
        };
        let (lengths, rows) = listed.map_err(grpc::status)?.map_err(|error| self.api.read_failed(error.into()))?;
        self.encoder.expect_unread(lengths);
        Ok(Box::new(Listed {
            rows,
            hold: self.api.holds.begin(),
            member,
            caller: ticket.caller,
            turn: None,
            failed: errors::read_failed,
        }))
    }
}

/// The error with which the server ends a call. A client that is to move also gets GOAWAY.
fn ended(api: &Api, error: Status) -> Status {
    if error.message() == STALE { elsewhere::send_on(api, STALE) } else { error }
}

/// Converts a request for the hub. Unknown filters are ignored.
fn new_watch(request: WatchCreateRequest) -> NewWatch {
    let filters = |kind: FilterType| request.filters.contains(&(kind as i32));
    NewWatch {
        no_put: filters(FilterType::Noput),
        no_delete: filters(FilterType::Nodelete),
        start_revision: request.start_revision,
        watch_id: request.watch_id,
        with_previous: request.prev_kv,
        progress_notify: request.progress_notify,
        fragment: request.fragment,
        key: request.key,
        range_end: request.range_end,
        forbidden: None,
        is_given_up: false,
    }
}
