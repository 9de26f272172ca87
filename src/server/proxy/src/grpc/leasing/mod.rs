//! Lets the proxy own keys, so that it can serve linearizable reads by itself (`--experimental-leasing-prefix`).
//!
//! It is the protocol of etcd's package `clientv3/leasing`, so both kinds of proxies can be used together:
//!
//! - The owner of the key `k` has a *lease key*, `PREFIXk`, with a lease that the owner renews. A proxy acquires a key
//!   when a client reads it, unless the key itself has a lease: such a key can expire unnoticed.
//! - A write is a transaction that succeeds only if no other proxy owns one of its keys.
//! - If there is another owner, the writer puts the value `REVOKE` under the lease key. The owner then forgets the key,
//!   and deletes the lease key.
//!
//! This is only correct if all writers use the same prefix. Reads of clients with a login always go to the members,
//! because rights can change at any time. A proxy gives up its keys when the members begin to ask for a login.
//!
//! The program switches it on with `begin_leasing`.

mod owned;
mod session;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::select;
use quorate_runtime::spawn::spawn_with_result;
use quorate_runtime::sync::Notify;
use tonic::Status;

use super::cache::KeyRange;
use super::call::Caller;
use super::namespace::Namespace;
use super::state::Proxy;
use owned::OwnedKeys;

/// The value of a lease key whose owner shall release the key.
const REVOKE: &str = "REVOKE";

/// How often a writer checks whether a key was released, if the watch reports no change.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The most ranges that a write compares one by one. A write with more compares one range that covers them all, because
/// members limit the number of comparisons.
const COMPARES_MAX: usize = 64;

/// How long a stopping proxy waits for the members to revoke its lease.
const END_LIMIT: Duration = Duration::from_secs(1);

/// The keys that this proxy owns, and the names of their lease keys.
pub struct Leasing {
    names: Namespace,
    owned: Mutex<OwnedKeys>,
    /// The header of the last response to a transaction.
    header: Mutex<ResponseHeader>,
    /// Notified when lease keys have changed.
    news: Notify,
}

impl Leasing {
    fn owned(&self) -> MutexGuard<'_, OwnedKeys> {
        self.owned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn header(&self) -> MutexGuard<'_, ResponseHeader> {
        self.header.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The lease key of `key`.
    fn name(&self, key: &Bytes) -> Bytes {
        let mut name = key.clone();
        self.names.wrap(&mut name);
        name
    }

    /// The lease keys of a range.
    fn names_of(&self, keys: &KeyRange) -> KeyRange {
        let mut end = keys.end.clone();
        self.names.wrap_end(&mut end);
        KeyRange { key: self.name(&keys.key), end }
    }
}

/// Lets `proxy` own keys. The lease keys begin with `prefix`. Does nothing if leasing has begun already.
pub fn begin(proxy: &Arc<Proxy>, prefix: &str) {
    let leasing = Arc::new(Leasing {
        names: Namespace::new(prefix),
        owned: Mutex::default(),
        header: Mutex::default(),
        news: Notify::new(),
    });
    if proxy.leasing.set(Arc::clone(&leasing)).is_ok() {
        proxy.upstream.rt.spawn(Box::pin(session::keep(Arc::clone(proxy), leasing)));
    }
}

/// True if the response depends only on the newest row of one key.
fn is_simple(range: &RangeRequest) -> bool {
    let RangeRequest { key, limit, sort_order, sort_target, .. } = range.clone();
    *range == RangeRequest { key, limit, sort_order, sort_target, ..RangeRequest::default() }
}

fn created(name: KeyRange, result: CompareResult, revision: i64) -> Compare {
    Compare {
        key: name.key,
        range_end: name.end,
        result: result as i32,
        target: CompareTarget::Create as i32,
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn single(key: Bytes) -> KeyRange {
    KeyRange { key, end: Bytes::new() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn get(key: Bytes) -> RequestOp {
    op(Request::RequestRange(RangeRequest { key, ..RangeRequest::default() }))
}

/// The response to operation number `at` of a transaction.
fn take_at(response: &mut TxnResponse, at: usize) -> Option<Response> {
    response.responses.get_mut(at).and_then(|operation| operation.response.take())
}

fn unexpected() -> Status {
    Status::internal("a member's response does not fit the transaction")
}

impl Proxy {
    /// Gives up all keys, so that other proxies need not wait for the end of the lease. Call it when the proxy stops.
    pub async fn release_all(&self) {
        if let Some(leasing) = self.leasing.get() {
            // If the time runs out, the lease expires by itself.
            let _ = quorate_runtime::clock::timeout(&*self.upstream.rt, END_LIMIT, session::end(self, leasing)).await;
        }
    }

    /// Serves a linearizable read of one key, and acquires the key if possible. `None` if the members must serve it.
    pub(super) async fn read_owned(
        self: &Arc<Self>,
        caller: &Caller,
        range: &RangeRequest,
    ) -> Option<Result<Bytes, Status>> {
        let leasing = self.leasing.get()?;
        if caller.token().is_some() || !is_simple(range) {
            return None;
        }
        let (key, now) = (&range.key, self.upstream.rt.mono_now());
        let row = leasing.owned().row(key, now);
        if let Some(row) = row {
            let last = *leasing.header();
            // This proxy owns the key, so the row is still valid at the newest revision that the proxy knows.
            let revision = last.revision.max(self.newest_revision());
            let header = Some(ResponseHeader { revision, ..last });
            let mut response = RangeResponse { header, ..RangeResponse::default() };
            if !row.is_empty() {
                (response.kvs, response.count) = (vec![row], 1);
            }
            return Some(frame::encode(&response));
        }
        let lease = leasing.owned().begin_to_acquire(key, now)?;
        // This task goes on even if the client gives up, because only the member's response tells whether the proxy is
        // the owner now.
        let acquiring = Arc::clone(self).acquire(Arc::clone(leasing), caller.clone(), key.clone(), lease);
        let handled = spawn_with_result(&*self.upstream.rt, acquiring).await;
        Some(handled.unwrap_or_else(|_| Err(Status::unavailable("the proxy is stopping"))))
    }

    async fn acquire(
        self: Arc<Self>,
        leasing: Arc<Leasing>,
        caller: Caller,
        key: Bytes,
        lease: i64,
    ) -> Result<Bytes, Status> {
        let name = leasing.name(&key);
        let has_no_lease = Compare {
            key: key.clone(),
            target: CompareTarget::Lease as i32,
            target_union: Some(TargetUnion::Lease(0)),
            ..Compare::default()
        };
        let take = PutRequest { key: name.clone(), lease, ..PutRequest::default() };
        let txn = TxnRequest {
            compare: vec![created(single(name), CompareResult::Equal, 0), has_no_lease],
            success: vec![get(key.clone()), op(Request::RequestPut(take))],
            failure: vec![get(key.clone())],
        };
        let handled = self.transact(&caller, &txn).await;
        if !handled.as_ref().is_ok_and(|response| response.succeeded) {
            leasing.owned().not_acquired(&key);
        }
        let mut response = handled?;
        let Some(Response::ResponseRange(mut found)) = take_at(&mut response, 0) else { return Err(unexpected()) };
        let header = response.header.unwrap_or_default();
        if response.succeeded {
            let (since, row) = (header.revision, found.kvs.first().cloned().unwrap_or_default());
            if !leasing.owned().acquired(lease, key.clone(), since, row) {
                self.release(&leasing, key, since);
            }
        }
        found.header = Some(header);
        frame::encode(&found)
    }

    /// Gives up `key`. A background task deletes the lease key, if its create revision is still `since`.
    fn release(self: &Arc<Self>, leasing: &Arc<Leasing>, key: Bytes, since: i64) {
        leasing.owned().forget(&key, since);
        let (proxy, name) = (Arc::clone(self), leasing.name(&key));
        self.upstream.rt.spawn(Box::pin(async move {
            let delete = DeleteRangeRequest { key: name.clone(), ..DeleteRangeRequest::default() };
            let txn = TxnRequest {
                compare: vec![created(single(name), CompareResult::Equal, since)],
                success: vec![op(Request::RequestDeleteRange(delete))],
                failure: Vec::new(),
            };
            while let Err(error) = proxy.transact(&Caller::default(), &txn).await {
                tracing::debug!(%error, "failed to release a key; trying again");
                proxy.upstream.rt.sleep(LOOK_INTERVAL).await;
            }
        }));
    }

    /// KV.Put for a proxy that may own keys.
    pub(super) async fn put_guarded(
        self: &Arc<Self>,
        leasing: &Arc<Leasing>,
        caller: &Caller,
        put: PutRequest,
    ) -> Result<PutResponse, Status> {
        let (key, has_lease) = (put.key.clone(), put.lease != 0);
        let request = Request::RequestPut(put);
        let (written, header) = self.write(leasing, caller, &single(key), request, !has_lease).await?;
        let Response::ResponsePut(response) = written else { return Err(unexpected()) };
        Ok(PutResponse { header, ..response })
    }

    /// KV.DeleteRange for a proxy that may own keys.
    pub(super) async fn delete_guarded(
        self: &Arc<Self>,
        leasing: &Arc<Leasing>,
        caller: &Caller,
        delete: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let keys = KeyRange { key: delete.key.clone(), end: delete.range_end.clone() };
        let request = Request::RequestDeleteRange(delete);
        let (written, header) = self.write(leasing, caller, &keys, request, true).await?;
        let Response::ResponseDeleteRange(response) = written else { return Err(unexpected()) };
        Ok(DeleteRangeResponse { header, ..response })
    }

    /// KV.Txn for a proxy that may own keys. `written` are the keys that the transaction may write.
    pub(super) async fn txn_guarded(
        self: &Arc<Self>,
        leasing: &Arc<Leasing>,
        caller: &Caller,
        txn: TxnRequest,
        written: Vec<KeyRange>,
    ) -> Result<TxnResponse, Status> {
        if written.is_empty() {
            return self.transact(caller, &txn).await;
        }
        let (written, header) = self.write_free(leasing, caller, written, Request::RequestTxn(txn)).await?;
        let Response::ResponseTxn(response) = written else { return Err(unexpected()) };
        Ok(TxnResponse { header, ..response })
    }

    /// Writes `keys`. If they are a single key that this proxy owns, and `may_keep` is true, the proxy stays the owner.
    async fn write(
        self: &Arc<Self>,
        leasing: &Arc<Leasing>,
        caller: &Caller,
        keys: &KeyRange,
        request: Request,
        may_keep: bool,
    ) -> Result<WriteResponse, Status> {
        if may_keep && keys.end.is_empty() {
            let since = leasing.owned().begin_write(&keys.key, self.upstream.rt.mono_now());
            if let Some(since) = since {
                let own = OwnWrite { proxy: self, leasing, key: &keys.key, since, is_known: false };
                if let Some(written) = own.perform(caller, request.clone()).await? {
                    return Ok(written);
                }
            }
        }
        self.write_free(leasing, caller, vec![keys.clone()], request).await
    }

    /// Writes `keys` once no proxy owns any of them.
    async fn write_free(
        self: &Arc<Self>,
        leasing: &Arc<Leasing>,
        caller: &Caller,
        mut keys: Vec<KeyRange>,
        request: Request,
    ) -> Result<WriteResponse, Status> {
        if keys.len() > COMPARES_MAX {
            keys = vec![KeyRange::around(&keys)];
        }
        let names: Vec<KeyRange> = keys.iter().map(|keys| leasing.names_of(keys)).collect();
        loop {
            for range in &names {
                self.revoke(leasing, caller, range).await?;
            }
            let compare = names.iter().map(|range| created(range.clone(), CompareResult::Equal, 0)).collect();
            let txn = TxnRequest { compare, success: vec![op(request.clone())], failure: Vec::new() };
            let mut response = self.transact(caller, &txn).await?;
            if response.succeeded {
                return Ok((take_at(&mut response, 0).ok_or_else(unexpected)?, response.header));
            }
        }
    }

    /// Asks the owners of the lease keys `names` to release them. Returns once none of them exists.
    async fn revoke(self: &Arc<Self>, leasing: &Arc<Leasing>, caller: &Caller, names: &KeyRange) -> Result<(), Status> {
        loop {
            let news = leasing.news.notified();
            quorate_runtime::pin!(news);
            // From here on no notification is missed.
            news.as_mut().enable();
            let (key, range_end) = (names.key.clone(), names.end.clone());
            let range = RangeRequest { key, range_end, ..RangeRequest::default() };
            let found: RangeResponse = frame::decode(self.read(caller, range).await?.slice(PREFIX_BYTES..))?;
            if found.kvs.is_empty() {
                return Ok(());
            }
            for row in found.kvs {
                let row = KeyValue::decode(row).map_err(|error| Status::internal(error.to_string()))?;
                let is_own = leasing.owned().lease(self.upstream.rt.mono_now()) == Some(row.lease);
                if let Some(key) = leasing.names.unwrap(&row.key).filter(|_| is_own) {
                    self.release(leasing, key, row.create_revision);
                } else if row.value != REVOKE {
                    let put = PutRequest {
                        key: row.key.clone(),
                        value: REVOKE.into(),
                        ignore_lease: true,
                        ..PutRequest::default()
                    };
                    let txn = TxnRequest {
                        compare: vec![created(single(row.key), CompareResult::Equal, row.create_revision)],
                        success: vec![op(Request::RequestPut(put))],
                        failure: Vec::new(),
                    };
                    self.transact(caller, &txn).await?;
                }
            }
            select! {
                biased;
                () = news => {}
                () = self.upstream.rt.sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    async fn transact(self: &Arc<Self>, caller: &Caller, txn: &TxnRequest) -> Result<TxnResponse, Status> {
        let response = Arc::clone(self).plain_txn(caller, txn.encode_to_vec().into()).await?;
        let response: TxnResponse = frame::decode(response.slice(PREFIX_BYTES..))?;
        if let (Some(leasing), Some(header)) = (self.leasing.get(), &response.header) {
            *leasing.header() = *header;
        }
        Ok(response)
    }
}

/// The response to a write, and the header of its transaction.
type WriteResponse = (Response, Option<ResponseHeader>);

/// A write of a key that this proxy owns. If its outcome stays unknown, the proxy gives up the key.
struct OwnWrite<'a> {
    proxy: &'a Arc<Proxy>,
    leasing: &'a Arc<Leasing>,
    key: &'a Bytes,
    since: i64,
    is_known: bool,
}

impl OwnWrite<'_> {
    /// Returns `None` if the proxy does not own the key any more.
    async fn perform(mut self, caller: &Caller, request: Request) -> Result<Option<WriteResponse>, Status> {
        // If the lease key is gone, no other proxy owns the key. A newer lease key means that another proxy owns it.
        let is_owner = created(single(self.leasing.name(self.key)), CompareResult::Less, self.since + 1);
        let success = vec![op(request), get(self.key.clone())];
        let txn = TxnRequest { compare: vec![is_owner], success, failure: Vec::new() };
        let mut response = self.proxy.transact(caller, &txn).await?;
        if !response.succeeded {
            return Ok(None);
        }
        let (written, Some(Response::ResponseRange(found))) = (take_at(&mut response, 0), take_at(&mut response, 1))
        else {
            return Err(unexpected());
        };
        let row = found.kvs.into_iter().next().unwrap_or_default();
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.leasing.owned().wrote(self.key, self.since, row, revision);
        self.is_known = true;
        Ok(Some((written.ok_or_else(unexpected)?, response.header)))
    }
}

impl Drop for OwnWrite<'_> {
    fn drop(&mut self) {
        if !self.is_known {
            self.proxy.release(self.leasing, self.key.clone(), self.since);
        }
    }
}
