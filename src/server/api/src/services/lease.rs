//! The Lease service.
//!
//! Grants and revocations are entries of the log. Only the leader knows the remaining time of a lease and can renew it,
//! so other members ask the leader ([`quorate_member::Member::renew_lease`]).
//!
//! A keep-alive stream responds to each request in order with the TTL of the lease, or with 0 if the lease does not
//! exist. Requests that have arrived together are renewed together, so that a client with many leases waits for a
//! quorum only once.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use futures_util::stream;
use quorate_http_server::Method;
use quorate_http_server::grpc::{frame, status};
use quorate_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use quorate_runtime::sync::mpsc;
use quorate_runtime::sync::mpsc::error::TrySendError;
use quorate_runtime::{BoxFuture, bug, select, tunable};
use quorate_store::{AuthInfo, KeyAccess};
use quorate_types::{Error, LeaseId};
use tonic::{Code, Status};

use crate::calls::leader_watch::LeaderLost;
use crate::calls::messages::{Chunk, Messages};
use crate::calls::request_stream::RequestStream;
use crate::services::Handled;
use crate::state::{Api, ClientAddress};
use crate::top::tally::Counts;

/// The most requests of a stream that are renewed together.
const RENEWALS_PER_TURN: usize = 1024;

/// The most requests of a stream that may be queued for renewal.
const WAITING_MAX: usize = 64 << 10;

impl Api {
    /// Lease.LeaseGrant. If the request has the id 0, this member chooses an id.
    pub fn lease_grant(self: Arc<Self>, mut request: LeaseGrantRequest) -> Handled<LeaseGrantResponse> {
        Box::pin(async move {
            if request.id == 0 {
                request.id = self.member.new_lease_id().0;
            }
            let request = Box::new(InternalRaftRequest { lease_grant: Some(request), ..Default::default() });
            self.member.admit_to_quota(&request).await.map_err(status)?;
            self.require_login().await?;
            self.propose(request).await
        })
    }

    /// Lease.LeaseRevoke.
    pub fn lease_revoke(self: Arc<Self>, request: LeaseRevokeRequest) -> Handled<LeaseRevokeResponse> {
        Box::pin(async move {
            self.require_login().await?;
            let request = Box::new(InternalRaftRequest { lease_revoke: Some(request), ..Default::default() });
            self.propose(request).await
        })
    }

    /// Lease.LeaseTimeToLive. The TTL of a lease that does not exist is -1.
    pub fn lease_time_to_live(self: Arc<Self>, request: LeaseTimeToLiveRequest) -> Handled<LeaseTimeToLiveResponse> {
        Box::pin(async move {
            self.require_login().await?;
            let checked_at = self.member.auth().revision();
            if request.keys {
                self.check_lease_keys(KeyAccess::Read, Some(LeaseId(request.id))).await?;
            }
            let mut response = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
            match self.member.lease_time_to_live(LeaseId(request.id), request.keys).await {
                Ok(left) => {
                    response.ttl = left.left_secs;
                    response.granted_ttl = left.granted_secs;
                    response.keys = left.keys;
                }
                Err(Error::LeaseNotFound) => {}
                Err(error) => return Err(status(error)),
            }
            if request.keys {
                self.check_shown_keys(checked_at, &response.keys).await?;
            }
            self.fill(&mut response.header);
            Ok(response)
        })
    }

    /// Refuses a response if users or roles have changed since the auth revision `checked_at`, or if keys were attached
    /// to the lease meanwhile that the caller may not read.
    async fn check_shown_keys(&self, checked_at: u64, keys: &[Bytes]) -> Result<(), Status> {
        if !self.member.auth().is_enabled() {
            return Ok(());
        }
        let (caller, auth) = (self.caller().await?, self.member.auth());
        if auth.revision() != checked_at {
            return Err(status(Error::AuthOldRevision));
        }
        // A signed token may be older than the last change of users. The keys are checked against the user's current
        // rights.
        let caller = AuthInfo { revision: checked_at, ..caller };
        if bug!("names-of-lease-keys-unchecked") {
            return Ok(());
        }
        keys.iter().try_for_each(|key| auth.check_range(&caller, key, &[])).map_err(status)
    }

    /// Lease.LeaseLeases. Lists the leases that this member knows, without asking the leader.
    pub fn lease_leases(self: Arc<Self>, _: LeaseLeasesRequest) -> Handled<LeaseLeasesResponse> {
        Box::pin(async move {
            self.check_lease_keys(KeyAccess::Read, None).await?;
            let leases = self.member.leases().into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
            let mut response = LeaseLeasesResponse { header: None, leases };
            self.fill(&mut response.header);
            Ok(response)
        })
    }

    /// Refuses the call unless the caller has the right `access` to all keys that are attached to a lease, or to any
    /// lease if `id` is `None`.
    async fn check_lease_keys(&self, access: KeyAccess, id: Option<LeaseId>) -> Result<(), Status> {
        if !self.member.auth().is_enabled() {
            return Ok(());
        }
        let caller = self.identify().await.map_err(status)?;
        let caller = caller.ok_or_else(|| status(Error::UserEmpty))?;
        if access == KeyAccess::Read && bug!("names-of-lease-keys-unchecked") {
            return Ok(());
        }
        self.member.check_lease_keys(caller, access, id).await.map_err(status)
    }

    /// Renews one lease for Lease.LeaseKeepAlive.
    pub async fn keep_alive_once(&self, request: LeaseKeepAliveRequest) -> Result<LeaseKeepAliveResponse, Status> {
        self.check_lease_keys(KeyAccess::Write, Some(LeaseId(request.id))).await?;
        // As in etcd, the header is made before the renewal.
        let mut header = Some(ResponseHeader::default());
        self.fill(&mut header);
        let _span = self.renewal_span(request.id);
        let ttl = match self.member.renew_lease(LeaseId(request.id)).await {
            Ok(ttl_secs) => ttl_secs,
            Err(Error::LeaseNotFound) => 0,
            Err(error) => return Err(status(error)),
        };
        Ok(LeaseKeepAliveResponse { header, id: request.id, ttl })
    }

    /// Lease.LeaseKeepAlive.
    pub(crate) fn lease_keep_alive(self: Arc<Self>, incoming: RequestStream, leader_lost: LeaderLost) -> Messages {
        let end = self.end_of_renewals(leader_lost, incoming.is_resumed);
        let (requests, waiting) = mpsc::channel(tunable!("renewals-waiting", WAITING_MAX, 1..=64 << 10));
        let remote = incoming.remote.clone();
        self.rt.spawn(Box::pin(read_ahead(Arc::clone(&self), incoming, requests)));
        let call = KeepAliveCall { api: self, remote, waiting, failure: None, end };
        Box::pin(stream::try_unfold(call, |mut call| async move { Ok(call.next().await?.map(|chunk| (chunk, call))) }))
    }
}

/// Receives requests even while the client does not read responses, because a client may send many requests before it
/// reads the first response.
///
/// If many small requests stayed unread in the HTTP/2 library (h2), h2 would end the whole connection. After an error,
/// nothing more is sent to `requests`.
async fn read_ahead(
    api: Arc<Api>,
    mut incoming: RequestStream,
    requests: mpsc::Sender<Result<LeaseKeepAliveRequest, Status>>,
) {
    loop {
        let request = select! {
            biased;
            () = requests.closed() => return,
            request = incoming.next() => request,
        };
        let Some(request) = request.transpose() else { return };
        let is_last = request.is_err();
        // A client that has cancelled the call is not a failure.
        if let Err(error) = &request
            && error.code() != Code::Cancelled
        {
            tracing::warn!(%error, "failed to receive lease keepalive request from gRPC stream");
            api.metrics.lease_receive_failures.inc();
        }
        // `send` yields after a while even if the queue has room, but all requests that have arrived must be read
        // first. So `try_send` comes first.
        let sent = match requests.try_send(request) {
            Err(TrySendError::Full(request)) => requests.send(request).await.is_ok(),
            sent => sent.is_ok(),
        };
        if is_last || !sent {
            return;
        }
    }
}

/// A call of LeaseKeepAlive.
struct KeepAliveCall {
    api: Arc<Api>,
    remote: ClientAddress,
    /// Requests that are received and not renewed yet.
    waiting: mpsc::Receiver<Result<LeaseKeepAliveRequest, Status>>,
    /// The error that ends the call after the responses to all earlier requests.
    failure: Option<Status>,
    /// Completes when the server ends the call.
    end: BoxFuture<'static, Status>,
}

impl KeepAliveCall {
    /// The responses to the next requests. `None` at the end of the call.
    async fn next(&mut self) -> Result<Option<Chunk>, Status> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut batch = Vec::new();
        select! {
            biased;
            error = &mut self.end => return Err(error),
            _ = self.waiting.recv_many(&mut batch, tunable!("renewals-at-once", RENEWALS_PER_TURN, 1..=1024)) => {}
        }
        let begun_at = self.api.top.is_viewed().then(|| self.api.rt.mono_now());
        let (calls, received_bytes) =
            (batch.len() as u64, batch.iter().flatten().map(prost::Message::encoded_len).sum());
        let responses = join_all(batch.into_iter().map(async |request| self.api.keep_alive_once(request?).await));
        let responses = select! {
            biased;
            error = &mut self.end => return Err(error),
            responses = responses => responses,
        };
        let (mut data, mut messages) = (BytesMut::new(), 0);
        for response in responses {
            let response =
                response.inspect_err(|status| self.api.audit_refusal(Method::LeaseKeepAlive, &self.remote, status));
            match response.and_then(|response| frame::append(&mut data, &response)) {
                Ok(()) => messages += 1,
                Err(status) if messages == 0 => return Err(status),
                Err(status) => {
                    // Requests after the failed one get no response.
                    self.failure = Some(status);
                    break;
                }
            }
        }
        if let Some(begun_at) = begun_at {
            let sent_bytes = data.len() - messages as usize * frame::PREFIX_BYTES;
            let one = Counts::call(received_bytes, sent_bytes, self.api.rt.mono_now() - begun_at);
            self.api.count(&self.remote, "renew", None, Counts { calls, nanos: one.nanos * calls, ..one });
        }
        Ok((messages > 0).then(|| Chunk { data: data.freeze(), messages }))
    }
}
