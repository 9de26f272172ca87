//! A running cluster, and the history that it has not compacted yet.

use std::time::Duration;

use quorate_client::{Connection, WatchStream};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_runtime::{Rt, clock};
use quorate_types::Error;
use tonic::{Code, Response, Status};

use crate::past::{Change, KeyRange, Past, Span, UndeleteError, decoded};

/// After this silence a watch is asked whether it has sent everything.
const QUIET: Duration = Duration::from_millis(300);
/// An etcd before 3.5.13 responds to that question with yes, also while it still searches its history. It serves all
/// watches that are behind in passes, and cancels a watch from a compacted revision at the beginning of the next pass. So
/// once it has cancelled two such *probes* in turn, a whole pass is over. If that pass had no event, the yes is true. Other
/// servers refuse a probe at once.
const PROBES: u32 = 2;
/// This revision counts as compacted even if there never was a compaction, which etcd notes as -1.
const PROBE_REVISION: i64 = -2;
/// A watch that has been silent for this many times [`QUIET`] is opened again.
const QUIET_TIMES: u32 = 100;
/// How often in a row a watch is opened without any event.
const WATCH_ATTEMPTS: u32 = 5;
/// The pause after a refusal for too many requests. A prefix saves up the puts of a second, so none of its rate is lost.
const RATE_PAUSE: Duration = Duration::from_millis(250);
/// A larger response to a page is not read, and an eighth of its keys is asked for.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// The way to a cluster.
#[expect(async_fn_in_trait, reason = "callers await the futures on their own thread")]
pub trait Server {
    /// The runtime of the connections.
    fn rt(&self) -> &Rt;

    /// Makes a call that may be executed twice. Repeats it while the cluster is unavailable, up to a time limit.
    async fn call<T>(&self, call: impl AsyncFn(Connection) -> Result<Response<T>, Status>) -> Result<T, Status>;

    /// Gives up the present connection.
    fn reconnect(&self);

    /// Called each time that a call waits for a rate limit.
    fn note_rate_limit(&self) {}
}

/// A running cluster.
pub struct Live<S>(pub S);

pub(crate) fn kv(connection: Connection) -> KvClient<Connection> {
    KvClient::with_origin(connection.clone(), connection.origin()).max_decoding_message_size(i32::MAX as usize)
}

pub(crate) fn leases(connection: Connection) -> LeaseClient<Connection> {
    LeaseClient::with_origin(connection.clone(), connection.origin()).max_decoding_message_size(i32::MAX as usize)
}

impl<S: Server> Live<S> {
    /// Makes a call that may be executed twice, and waits for as long as a rate limit refuses it.
    pub(crate) async fn call<T>(
        &self,
        call: impl AsyncFn(Connection) -> Result<Response<T>, Status>,
    ) -> Result<T, UndeleteError> {
        loop {
            match self.0.call(&call).await.map_err(UndeleteError::from) {
                Err(error) if error.is(Error::TooManyRequests) => self.0.note_rate_limit(),
                response => return response,
            }
            self.0.rt().sleep(RATE_PAUSE).await;
        }
    }

    /// The lease with this id, unless it has ended. With `keys`, the response has the keys of the lease.
    pub(crate) async fn lease(&self, id: i64, keys: bool) -> Result<Option<LeaseTimeToLiveResponse>, UndeleteError> {
        let request = LeaseTimeToLiveRequest { id, keys };
        match self.call(async |connection| leases(connection).lease_time_to_live(request).await).await {
            Err(error) if error.is(Error::LeaseNotFound) => Ok(None),
            response => Ok(Some(response?).filter(|lease| lease.ttl >= 0)),
        }
    }

    /// The cluster's id and its newest revision. Fails unless the user may read `keys`.
    pub async fn header(&self, keys: &KeyRange) -> Result<ResponseHeader, UndeleteError> {
        let request = RangeRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.range(request).await?.header.unwrap_or_default())
    }

    /// Reads changes from `*next` on with one watch, and advances `*next`. Returns false if the watch has broken.
    async fn watch(
        &self,
        keys: &KeyRange,
        next: &mut i64,
        last: i64,
        visit: &mut dyn FnMut(Change),
    ) -> Result<bool, UndeleteError> {
        let request = WatchCreateRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            start_revision: *next,
            ..WatchCreateRequest::default()
        };
        let open =
            async |connection| Ok(Response::new(WatchStream::with_watch(&connection, true, request.clone()).await?));
        let (mut stream, mut quiet_times) = (self.call(open).await?, 0);
        let probe = WatchCreateRequest { start_revision: PROBE_REVISION, ..request.clone() };
        // `probes` were cancelled since the last event.
        let (mut own_id, mut probes, mut is_probing) = (None, 0, false);
        while *next <= last {
            let response = match clock::timeout(&**self.0.rt(), QUIET, stream.next()).await {
                Ok(Ok(Some(response))) => response,
                Ok(Err(status)) if !matches!(status.code(), Code::Unavailable | Code::Internal) => {
                    return Err(status.into());
                }
                Err(clock::Elapsed) if quiet_times < QUIET_TIMES => {
                    quiet_times += 1;
                    if probes >= PROBES {
                        stream.request_progress();
                    } else if !std::mem::replace(&mut is_probing, true) {
                        stream.create(probe.clone());
                    }
                    continue;
                }
                _ => return Ok(false),
            };
            if *own_id.get_or_insert(response.watch_id) != response.watch_id && (response.created || response.canceled)
            {
                if response.canceled {
                    probes += 1;
                    is_probing = probes < PROBES;
                    if is_probing { stream.create(probe.clone()) } else { stream.request_progress() }
                }
                continue;
            }
            if response.compact_revision > 0 {
                return Err(UndeleteError::Compacted { wanted: *next, oldest: response.compact_revision });
            }
            if response.canceled {
                return Err(Status::cancelled(response.cancel_reason).into());
            }
            if response.events.is_empty() && !response.created && probes >= PROBES {
                *next = (*next).max(response.header.unwrap_or_default().revision + 1);
            }
            for event in &response.events {
                let pair = decoded(&event.kv)?;
                (*next, quiet_times, probes) = (pair.mod_revision + 1, 0, 0);
                if pair.mod_revision <= last {
                    visit(Change { is_deletion: event.r#type == EventType::Delete as i32, pair });
                }
            }
        }
        Ok(true)
    }
}

impl<S: Server> Past for Live<S> {
    async fn span(&self, keys: &KeyRange) -> Result<Span, UndeleteError> {
        // No call tells the compacted revision to every user, so it is found by halving.
        let newest = self.header(keys).await?.revision;
        let (mut oldest, mut readable) = (1, newest);
        while oldest < readable {
            let revision = oldest.midpoint(readable);
            match self
                .range(RangeRequest { key: keys.key.clone(), revision, count_only: true, ..RangeRequest::default() })
                .await
            {
                Ok(_) => readable = revision,
                Err(error) if error.is(Error::Compacted) => oldest = revision + 1,
                Err(error) => return Err(error),
            }
        }
        Ok(Span { oldest, newest })
    }

    async fn range(&self, mut request: RangeRequest) -> Result<RangeResponse, UndeleteError> {
        loop {
            let bytes_max = if request.limit > 1 { PAGE_BYTES_MAX } else { i32::MAX as usize };
            let read = async |link| kv(link).max_decoding_message_size(bytes_max).range(request.clone()).await;
            match self.call(read).await {
                Err(UndeleteError::Call(status))
                    if request.limit > 1 && status.message().contains("message length too large") =>
                {
                    request.limit = (request.limit / 8).max(1);
                }
                response => return response,
            }
        }
    }

    async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, UndeleteError> {
        Ok(self.lease(id, false).await?.map(|lease| lease.granted_ttl))
    }

    async fn changes(&self, keys: &KeyRange, span: Span, visit: &mut dyn FnMut(Change)) -> Result<(), UndeleteError> {
        let (mut next, mut attempts) = (span.oldest, 0);
        while attempts < WATCH_ATTEMPTS {
            let before = next;
            if self.watch(keys, &mut next, span.newest, visit).await? {
                return Ok(());
            }
            attempts = if next > before { 0 } else { attempts + 1 };
            self.0.reconnect();
        }
        Err(Status::unavailable("the watch that reads the history breaks again and again").into())
    }
}
