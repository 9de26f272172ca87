//! Runs a read of keys, measures it for the metrics, and logs it if it was slow.
//!
//! A read is tried at once, with the rows in memory. If it needs the disk or is large, a worker lists its rows (`listing`).
//!
//! It reads the clock when the read begins, when the member has applied all acknowledged writes (unless the read is
//! serializable), and when the keys have been read.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_http_server::grpc::status;
use quorate_member::trace::Trace;
use quorate_member::{Operation, ReadLength};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse, request_op};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::mark;
use quorate_store::{Auth, AuthInfo, KeyResponse, ListCost, ReadError, RowList, View};
use quorate_types::Error;
use tonic::Status;

use crate::limits::memory_budget::Reserved;
use crate::limits::turns::Client;
use crate::services::listing::Listing;
use crate::state::Api;

/// A read that is being measured.
pub struct TimedRead<'a> {
    api: &'a Api,
    operation: Operation,
    trace: Trace,
    /// When the last step ended.
    last_at: MonoTime,
}

impl<'a> TimedRead<'a> {
    /// Begins to measure. The log uses `name` for the read.
    pub fn begin(api: &'a Api, operation: Operation, name: &'static str) -> Self {
        let now = api.rt.mono_now();
        Self { api, operation, trace: Trace::begin(name, now), last_at: now }
    }

    /// Serves `request` for the caller, with as much memory as the response needs. Unless the read is serializable, the
    /// view contains every write that was acknowledged before.
    pub async fn read<Q: KeyRead>(
        &mut self,
        client: &Client,
        request: &Q,
        is_serializable: bool,
    ) -> Result<Reserved<Q::Response>, Status> {
        let api = self.api;
        if !is_serializable {
            let agreed = api.member.linearize().await.map_err(status);
            self.step("agreement among raft nodes before linearized reading");
            agreed?;
        }
        let caller = api.caller().await?;
        let at_once =
            read_for(&caller, &api.member.view(), request, |view| request.at_once(view, api.responses.small_bytes()));
        let read = match at_once.map_err(|failure| api.read_failed(failure)).transpose() {
            Some(read) => read.map(Reserved::from),
            // Boxed, because each call copies this future.
            None => Box::pin(read_on_a_worker(api, client, caller, request)).await,
        };
        let took = self.step("read the keys");
        if self.operation == Operation::Range {
            api.member.metrics().times.range_read(read.is_ok(), took);
        }
        read
    }

    fn step(&mut self, what: &'static str) -> Duration {
        let now = self.api.rt.mono_now();
        let took = now - self.last_at;
        self.last_at = now;
        self.trace.step(what, now);
        took
    }

    /// Ends the measurement at the end of the last step. `detail` describes the request for the log.
    pub fn end(self, is_success: bool, detail: impl FnOnce() -> String) {
        let Self { api, operation, trace, last_at } = self;
        let (times, took) = (&api.member.metrics().times, last_at - trace.begun_at());
        times.on_response(operation, is_success, took);
        times.warn_if_slow(operation, took, api.member.config().warning_apply_duration, 0);
        trace.end(&api.rt, last_at, detail);
    }
}

/// A request that only reads keys.
pub trait KeyRead: Clone + Send + Sync + 'static {
    type Response: KeyResponse + Message + 'static;

    /// Returns an error unless the caller may make the request.
    fn check(&self, auth: &Auth, caller: &AuthInfo) -> Result<(), Error>;

    /// Reads on a reactor. `None` if that needs the disk, many keys, or more than `room_bytes`.
    fn at_once(&self, view: &View, room_bytes: usize) -> Read<Self::Response>;

    /// Responds on a worker, except for the rows in the list.
    fn list(&self, view: &View) -> Result<(Self::Response, RowList), ReadError>;

    /// What [`KeyRead::list`] takes.
    fn cost(&self, view: &View) -> ListCost;

    /// What [`KeyRead::list`] takes besides, for keys without values. Call it on a worker.
    fn key_bytes(&self, view: &View) -> usize;

    /// True if the request names single keys only.
    fn is_short(&self) -> bool;
}

type Read<A> = Result<Option<A>, ReadError>;

impl KeyRead for RangeRequest {
    type Response = RangeResponse;

    fn check(&self, auth: &Auth, caller: &AuthInfo) -> Result<(), Error> {
        auth.check_range(caller, &self.key, &self.range_end)
    }

    fn at_once(&self, view: &View, room_bytes: usize) -> Read<RangeResponse> {
        view.range_at_once(self, room_bytes)
    }

    fn list(&self, view: &View) -> Result<(RangeResponse, RowList), ReadError> {
        view.list_range(self)
    }

    fn cost(&self, view: &View) -> ListCost {
        view.range_cost(self)
    }

    fn key_bytes(&self, view: &View) -> usize {
        view.range_key_bytes(self)
    }

    fn is_short(&self) -> bool {
        // Locks and elections ask for the first key of a small range.
        self.range_end.is_empty() || self.limit == 1
    }
}

impl KeyRead for TxnRequest {
    type Response = TxnResponse;

    fn check(&self, auth: &Auth, caller: &AuthInfo) -> Result<(), Error> {
        auth.check_read_txn(caller, self)
    }

    fn at_once(&self, view: &View, room_bytes: usize) -> Read<TxnResponse> {
        view.read_txn_at_once(self, room_bytes)
    }

    fn list(&self, view: &View) -> Result<(TxnResponse, RowList), ReadError> {
        view.list_txn(self)
    }

    fn cost(&self, view: &View) -> ListCost {
        view.txn_cost(self)
    }

    fn key_bytes(&self, view: &View) -> usize {
        view.txn_key_bytes(self)
    }

    fn is_short(&self) -> bool {
        let mut ops = self.success.iter().chain(&self.failure).map(|op| &op.request);
        self.compare.iter().all(|compare| compare.range_end.is_empty())
            && ops.all(|op| matches!(op, Some(request_op::Request::RequestRange(range)) if range.is_short()))
    }
}

/// Checks the caller's rights, and calls `read`.
fn read_for<T>(
    caller: &AuthInfo,
    view: &View,
    request: &impl KeyRead,
    read: impl FnOnce(&View) -> Result<T, ReadError>,
) -> Result<T, ReadError> {
    request.check(view.auth(), caller)?;
    let response = read(view)?;
    still_valid(view, caller)?;
    Ok(response)
}

/// Reads the view that is the newest when the worker begins, so a read that waits holds no view.
async fn read_on_a_worker<Q: KeyRead>(
    api: &Api,
    client: &Client,
    caller: AuthInfo,
    request: &Q,
) -> Result<Reserved<Q::Response>, Status> {
    mark!("read_on_a_worker");
    let length = if request.is_short() { ReadLength::Short } else { ReadLength::Long };
    let (cost, read) = (request.cost(&api.member.view()), Arc::new((api.member.clone(), request.clone())));
    let measured = Arc::clone(&read);
    let key_bytes = move || measured.1.key_bytes(&measured.0.view());
    let list = move || read_for(&caller, &read.0.view(), &read.1, |view| read.1.list(view));
    Listing { api, client, cost, length, is_write: false }.run(key_bytes, list).await
}

/// Returns an error if the caller's auth revision differs from the auth revision of `view`. If the view is behind the
/// login, the member cannot know the caller's present rights.
fn still_valid(view: &View, caller: &AuthInfo) -> Result<(), Error> {
    let is_known = !view.auth().is_enabled() || [0, view.auth().revision()].contains(&caller.revision);
    if is_known { Ok(()) } else { Err(Error::AuthOldRevision) }
}
