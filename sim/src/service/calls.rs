//! Clients of the KV service and the lease service whose calls are recorded for the checkers. Unlike the client of a
//! workload they have no timeout and never change their member, and their clones call at the same time.

use std::collections::VecDeque;

use quorate_client::{Connection, KeepAliveStream};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome, Recorder, Ticket};
use tonic::{IntoRequest, Response, Status};

use crate::preset;

#[derive(Clone)]
pub struct RecordedClient {
    pub kv: KvClient<Connection>,
    leases: LeaseClient<Connection>,
    recorder: Recorder,
}

/// Defines each `$method` as that of `$client`. A call that fails or is dropped keeps its unknown outcome.
macro_rules! recorded {
    ($client:ident, $request:ident, $response:ident: $($method:ident($kind:ident, $asked:ident) -> $told:ident;)+) => {$(
        pub async fn $method(&mut self, request: impl IntoRequest<pb::$asked>) -> Result<Response<pb::$told>, Status> {
            let request = request.into_request();
            let ticket = self.recorder.begin(preset::CLIENT, $request::$kind(Clone::clone(request.get_ref())));
            let response = self.$client.$method(request).await?;
            self.recorder.end(ticket, Outcome::Served($response::$kind(Clone::clone(response.get_ref()))));
            Ok(response)
        }
    )+};
}

impl RecordedClient {
    pub fn new(connection: &Connection, recorder: &Recorder) -> Self {
        Self {
            kv: KvClient::with_origin(connection.clone(), connection.origin()).max_decoding_message_size(usize::MAX),
            leases: LeaseClient::with_origin(connection.clone(), connection.origin()),
            recorder: recorder.clone(),
        }
    }

    recorded! { kv, KvRequest, KvResponse:
        range(Range, RangeRequest) -> RangeResponse;
        put(Put, PutRequest) -> PutResponse;
        delete_range(Delete, DeleteRangeRequest) -> DeleteRangeResponse;
        txn(Txn, TxnRequest) -> TxnResponse;
        compact(Compact, CompactionRequest) -> CompactionResponse;
    }

    recorded! { leases, LeaseRequest, LeaseResponse:
        lease_grant(Grant, LeaseGrantRequest) -> LeaseGrantResponse;
        lease_revoke(Revoke, LeaseRevokeRequest) -> LeaseRevokeResponse;
        lease_time_to_live(TimeToLive, LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
    }
}

/// A keep-alive stream whose renewals are recorded.
pub struct RecordedRenewals {
    stream: KeepAliveStream,
    recorder: Recorder,
    /// The renewals without a response. Responses come in their order.
    open: VecDeque<Ticket<LeaseRequest>>,
}

impl RecordedRenewals {
    pub async fn open(connection: &Connection, recorder: &Recorder) -> Result<Self, Status> {
        let stream = KeepAliveStream::open(connection).await?;
        Ok(Self { stream, recorder: recorder.clone(), open: VecDeque::new() })
    }

    pub(crate) fn renew(&mut self, id: i64) {
        let request = LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id });
        self.open.push_back(self.recorder.begin(preset::CLIENT, request));
        self.stream.renew(id);
    }

    pub async fn next(&mut self) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let response = self.stream.next().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
        let ticket = self.open.pop_front().expect("a response follows a renewal");
        self.recorder.end(ticket, Outcome::Served(LeaseResponse::KeepAlive(response)));
        Ok(response)
    }
}
