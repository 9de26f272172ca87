//! The handlers for the Lease calls that the proxy cannot pass on unchanged. A revocation clears the cache, keys lose
//! the prefix of the namespace, and clients share renewals (`renewals`).

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http_body::Body;
use prost::Message;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::reader::MessageReader;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveResponse};
use tonic::Status;

use super::call::{Caller, Repeats};
use super::state::Proxy;

/// How many requests of a stream are served at the same time.
const RENEWALS_AT_ONCE: usize = 1024;

impl Proxy {
    /// Lease.LeaseRevoke.
    pub(crate) async fn revoke_lease(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let revoke: LeaseRevokeRequest = frame::decode(request.clone())?;
        let response = self.upstream.ask(Method::LeaseRevoke, &caller, request, Repeats::No).await;
        self.renewals.forget(revoke.id);
        // The lease's keys are gone, too, and the proxy does not know them.
        self.cache().clear();
        response
    }

    /// Lease.LeaseTimeToLive. Only keys of the namespace are shown.
    pub async fn lease_time_to_live(self: Arc<Self>, caller: Caller, request: Bytes) -> Result<Bytes, Status> {
        let response = self.upstream.ask(Method::LeaseTimeToLive, &caller, request, Repeats::Yes).await?;
        if self.namespace.is_empty() {
            return Ok(response);
        }
        let mut decoded: LeaseTimeToLiveResponse = frame::decode(response.slice(PREFIX_BYTES..))?;
        decoded.keys = decoded.keys.iter().filter_map(|key| self.namespace.unwrap(key)).collect();
        frame::encode(&decoded)
    }

    /// Lease.LeaseKeepAlive. Requests get responses in their order.
    pub fn keep_alive<B>(
        self: Arc<Self>,
        caller: Caller,
        requests: MessageReader<B>,
    ) -> impl Stream<Item = Result<Bytes, Status>> + Send
    where
        B: Body<Data = Bytes, Error: Display> + Send + 'static,
    {
        let caller = caller.without_deadline();
        let renewals = all(requests).map(move |request: Result<LeaseKeepAliveRequest, Status>| {
            let (proxy, caller) = (Arc::clone(&self), caller.clone());
            async move { frame::encode(&proxy.renew(caller, request?.id).await?) }
        });
        renewals.buffered(RENEWALS_AT_ONCE)
    }
}

/// The requests of a call. An error is the last item.
fn all<B, Q>(requests: MessageReader<B>) -> impl Stream<Item = Result<Q, Status>> + Send
where
    B: Body<Data = Bytes, Error: Display> + Send + 'static,
    Q: Message + Default + 'static,
{
    stream::unfold(Some(requests), async |requests| {
        let mut requests = requests?;
        match requests.next().await.transpose()? {
            Ok(message) => Some((frame::decode(message), Some(requests))),
            Err(status) => Some((Err(status), None)),
        }
    })
}
