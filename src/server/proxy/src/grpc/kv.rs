//! The KV service: reads with the cache, and writes that keep it correct.
//!
//! The cache is for clients without a login. Rights can change at any time, so the members must see each read of a
//! user.
//!
//! If leasing is switched on, the handlers pass writes and linearizable reads to `leasing`.

use std::sync::{Arc, MutexGuard, PoisonError};

use bytes::Bytes;
use prost::Message;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use quorate_types::Error;
use tonic::Status;

use super::cache::{Cache, KeyRange};
use super::call::{Caller, Repeats};
use super::revision::RevisionOrder;
use super::state::{Proxy, status};

/// Decodes only the header of any response.
#[derive(Clone, PartialEq, prost::Message)]
struct OnlyHeader {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl Proxy {
    /// KV.Range.
    pub async fn range(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let mut range: RangeRequest = frame::decode(request)?;
        let is_serializable = std::mem::replace(&mut range.serializable, true);
        let cached = caller.token().is_none().then(|| Bytes::from(range.encode_to_vec()));
        if let (Some(request), true) = (&cached, is_serializable) {
            if let Some(response) = self.cache().get(request, self.upstream.rt.mono_now()) {
                self.metrics.cache_hits.inc();
                return Ok(response);
            }
            self.metrics.cache_misses.inc();
        }
        range.serializable = is_serializable;
        if !is_serializable && let Some(handled) = self.read_owned(&caller, &range).await {
            return handled;
        }
        let asked_at = self.cache().write_count();
        let keys = KeyRange { key: range.key.clone(), end: range.range_end.clone() };
        let response = self.read(&caller, range).await?;
        if let Some(request) = cached {
            let mut cache = self.cache();
            cache.add(request, response.clone(), keys, asked_at, self.upstream.rt.mono_now());
            self.metrics.cache_keys.set(cache.len() as i64);
        }
        Ok(response)
    }

    /// Reads from a member. The response has its gRPC prefix.
    pub async fn read(&self, caller: &Caller, mut range: RangeRequest) -> Result<Bytes, Status> {
        self.namespace.wrap_key(&mut range.key).map_err(status)?;
        self.namespace.wrap_end(&mut range.range_end);
        let mut response = self.upstream.ask(Method::Range, caller, range.encode_to_vec().into(), Repeats::Yes).await?;
        if range.serializable && self.keeps_order && self.note_revision(&response) == RevisionOrder::Older {
            // The member that responded is behind a member that responded earlier. A linearizable read is never behind,
            // so the read is repeated as one.
            range.serializable = false;
            response = self.upstream.ask(Method::Range, caller, range.encode_to_vec().into(), Repeats::Yes).await?;
        }
        self.note_revision(&response);
        self.translate(response, |response: &mut RangeResponse| {
            response.kvs.iter_mut().for_each(|row| self.namespace.unwrap_row(row));
        })
    }

    /// KV.Put.
    pub async fn put(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let put: PutRequest = frame::decode(request.clone())?;
        if let Some(leasing) = self.leasing.get() {
            return frame::encode(&self.put_guarded(leasing, &caller, put).await?);
        }
        let written = self.writes(vec![KeyRange { key: put.key.clone(), end: Bytes::new() }]);
        let request = self.wrapped(request, put, |put| self.namespace.wrap_key(&mut put.key))?;
        let response = self.upstream.ask(Method::Put, &caller, request, Repeats::No).await;
        drop(written);
        let response = response?;
        self.note_revision(&response);
        self.translate(response, |response: &mut PutResponse| self.namespace.unwrap_row(&mut response.prev_kv))
    }

    /// KV.DeleteRange.
    pub async fn delete_range(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let delete: DeleteRangeRequest = frame::decode(request.clone())?;
        if let Some(leasing) = self.leasing.get() {
            return frame::encode(&self.delete_guarded(leasing, &caller, delete).await?);
        }
        let written = self.writes(vec![KeyRange { key: delete.key.clone(), end: delete.range_end.clone() }]);
        let request = self.wrapped(request, delete, |delete| {
            self.namespace.wrap_end(&mut delete.range_end);
            self.namespace.wrap_key(&mut delete.key)
        })?;
        let response = self.upstream.ask(Method::DeleteRange, &caller, request, Repeats::No).await;
        drop(written);
        let response = response?;
        self.note_revision(&response);
        self.translate(response, |response: &mut DeleteRangeResponse| {
            response.prev_kvs.iter_mut().for_each(|row| self.namespace.unwrap_row(row));
        })
    }

    /// KV.Txn.
    pub async fn txn(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let Some(leasing) = self.leasing.get() else { return Arc::clone(&self).plain_txn(&caller, request).await };
        let txn: TxnRequest = frame::decode(request)?;
        let mut written = Vec::new();
        written_keys(&txn, &mut written);
        frame::encode(&self.txn_guarded(leasing, &caller, txn, written).await?)
    }

    /// KV.Txn without a check whether a proxy owns one of its keys (see `leasing`).
    pub(crate) async fn plain_txn(self: Arc<Self>, caller: &Caller, request: Bytes) -> Result<Bytes, Status> {
        let txn: TxnRequest = frame::decode(request.clone())?;
        let mut written = Vec::new();
        written_keys(&txn, &mut written);
        let repeats = if written.is_empty() { Repeats::Yes } else { Repeats::No };
        let written = self.writes(written);
        let request = self.wrapped(request, txn, |txn| self.namespace.wrap_txn(txn))?;
        let response = self.upstream.ask(Method::Txn, caller, request, repeats).await;
        drop(written);
        let response = response?;
        self.note_revision(&response);
        self.translate(response, |response: &mut TxnResponse| self.namespace.unwrap_txn(response))
    }

    /// KV.Compact. Afterwards the members refuse reads of older revisions, so no cached response may be used for them.
    pub async fn compact(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let _: CompactionRequest = frame::decode(request.clone())?;
        let response = self.upstream.ask(Method::Compact, &caller, request, Repeats::No).await;
        self.cache().clear();
        response
    }

    /// The request for a member. Without a namespace it is the client's `original`, with all its fields.
    fn wrapped<Q: Message>(
        &self,
        original: Bytes,
        mut request: Q,
        wrap: impl FnOnce(&mut Q) -> Result<(), Error>,
    ) -> Result<Bytes, Status> {
        if self.namespace.is_empty() {
            return Ok(original);
        }
        wrap(&mut request).map_err(status)?;
        Ok(request.encode_to_vec().into())
    }

    /// Changes the keys in a response if there is a namespace.
    fn translate<A: Message + Default + 'static>(
        &self,
        response: Bytes,
        change: impl FnOnce(&mut A),
    ) -> Result<Bytes, Status> {
        if self.namespace.is_empty() {
            return Ok(response);
        }
        let mut decoded = frame::decode(response.slice(PREFIX_BYTES..))?;
        change(&mut decoded);
        frame::encode(&decoded)
    }

    /// Remembers the revision in the header of a response.
    fn note_revision(&self, response: &Bytes) -> RevisionOrder {
        let decoded = OnlyHeader::decode(response.slice(PREFIX_BYTES..)).unwrap_or_default();
        self.revision.see(decoded.header.unwrap_or_default().revision, self.upstream.rt.mono_now())
    }

    /// Locks the cache.
    pub fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a guard for a write of `keys`. The cache forgets these keys when the guard is dropped: after the
    /// response, or when the client gives up.
    fn writes(self: &Arc<Self>, keys: Vec<KeyRange>) -> WriteInFlight {
        WriteInFlight { proxy: Arc::clone(self), keys }
    }
}

/// A write in flight. Dropping it removes its keys from the cache.
struct WriteInFlight {
    proxy: Arc<Proxy>,
    keys: Vec<KeyRange>,
}

impl Drop for WriteInFlight {
    fn drop(&mut self) {
        let mut cache = self.proxy.cache();
        std::mem::take(&mut self.keys).into_iter().for_each(|keys| cache.invalidate(keys));
        self.proxy.metrics.cache_keys.set(cache.len() as i64);
    }
}

/// Collects the keys that a transaction may write.
fn written_keys(txn: &TxnRequest, keys: &mut Vec<KeyRange>) {
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            Some(Request::RequestPut(put)) => keys.push(KeyRange { key: put.key.clone(), end: Bytes::new() }),
            Some(Request::RequestDeleteRange(delete)) => {
                keys.push(KeyRange { key: delete.key.clone(), end: delete.range_end.clone() });
            }
            Some(Request::RequestTxn(nested)) => written_keys(nested, keys),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

/// The response to KV.RangeStream, which etcd's proxy does not pass on either.
pub fn refuse_range_stream() -> Status {
    Status::unimplemented("RangeStream is not supported by the gRPC proxy")
}
