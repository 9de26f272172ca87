//! The link from a client to one member: gRPC over a simulated stream (*full* depth), or a direct call of the member's
//! service (*core* depth).
//!
//! In core depth a request travels as a value. It takes the latency of the network there and back, and waits while the
//! network between the two machines is cut. It is lost if the network breaks a connection, or if the member's process
//! dies, because the handler runs in that process.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::Api;
use quorate_client::{ConnectError, KeepAliveStream};
use quorate_member::Credentials;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_runtime::net::Address;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_oracle::history::auth::{AuthRequest, AuthResponse};
use quorate_sim_oracle::history::election::{ElectionRequest, ElectionResponse};
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::lock::{LockCallResponse, LockRequest};
use quorate_sim_oracle::history::operator::{OperatorRequest, OperatorResponse};
use quorate_sim_oracle::history::{KvRequest, KvResponse};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::{World, clock};
use tonic::Status;

use crate::cluster::line::PendingCall;
use crate::cluster::{Depth, MemberMachine, MemberServices};
use crate::workloads::calling::connection::{Connection, SharedToken};
use crate::workloads::calling::{operate, users};

/// The error of a range stream that was refused as compacted after its first piece.
pub(in crate::workloads) const OVERTAKEN: &str = "overtaken by a compaction";

/// A client's link to one member, in either depth.
#[derive(Clone)]
pub enum MemberLink {
    /// In full depth: a connection that carries gRPC.
    Grpc(Connection, Box<KvClient<Connection>>),
    /// In core depth: calls are handed to the member's service as values.
    Direct(DirectLink),
}

/// A client's link to one process of a member, for calls that travel as values.
#[derive(Clone)]
pub struct DirectLink {
    world: Arc<World>,
    from: MachineId,
    to: Arc<MemberMachine>,
    /// The number of the process. After a restart of the member the link is closed.
    process: u64,
    /// True if the requests of the client end late, on connections that it opens for streams. See [`connect`].
    ends_late: bool,
    token: SharedToken,
}

/// With `ends_late`: the delay between a request's message and the end of its stream. It is shorter than a round trip.
/// So a member may serve a read before the end arrives, but the client sends the end before it gets that response.
const ENDS_AFTER: Duration = Duration::from_micros(100);

/// Opens a connection to `address`, on which each call has the `token`. With `ends_late`, the stream of each request
/// ends a moment after its message, as with tonic's clients. The member may then respond before the request has ended.
pub async fn connect(
    rt: &Rt,
    address: Address,
    ends_late: bool,
    token: &SharedToken,
) -> Result<Connection, ConnectError> {
    let connection = quorate_client::Connection::connect(rt, address).await?;
    let connection = if ends_late { connection.with_ends_after(rt, ENDS_AFTER) } else { connection };
    Ok(Connection::new(connection, token.clone()))
}

impl MemberLink {
    /// Opens a link from the machine `from` to the member on `to`. `rt` belongs to a process on `from`. `None` if no
    /// process serves on `to`. Calls have the `token`. For `ends_late` see [`connect`].
    pub async fn open(
        rt: &Rt,
        world: &Arc<World>,
        from: MachineId,
        to: &Arc<MemberMachine>,
        ends_late: bool,
        token: &SharedToken,
    ) -> Option<Self> {
        match to.depth() {
            Depth::Full => {
                let connection = connect(rt, to.client_address(), ends_late, token).await.ok()?;
                let kv = KvClient::with_origin(connection.clone(), connection.origin())
                    .max_decoding_message_size(usize::MAX);
                Some(Self::Grpc(connection, Box::new(kv)))
            }
            Depth::Core => {
                if !world.net.travel(from, to.machine).await {
                    // A machine without power does not even refuse a connection.
                    return std::future::pending().await;
                }
                let process = to.server().map(|server| server.process);
                world.net.travel(to.machine, from).await;
                let (world, to, token) = (Arc::clone(world), Arc::clone(to), token.clone());
                Some(Self::Direct(DirectLink { world, from, to, process: process?, ends_late, token }))
            }
        }
    }

    /// True if the link is known to be closed.
    pub fn is_closed(&self) -> bool {
        match self {
            Self::Grpc(connection, _) => connection.is_closed(),
            Self::Direct(link) => link.server().is_none(),
        }
    }

    /// A connection to the same member, for streams. They travel as bytes in either depth.
    pub async fn connection(&self, rt: &Rt) -> Option<Connection> {
        match self {
            Self::Grpc(connection, _) => Some(connection.clone()),
            Self::Direct(link) => connect(rt, link.to.client_address(), link.ends_late, &link.token).await.ok(),
        }
    }

    /// Calls the KV service. If the call fails, its outcome is unknown, except for the errors which promise that
    /// nothing was changed. The member is told the time `limit`.
    pub async fn call(&mut self, request: KvRequest, limit: Option<Duration>) -> Result<KvResponse, Status> {
        match self {
            Self::Grpc(_, kv) => Ok(match request {
                KvRequest::Range(range) => KvResponse::Range(kv.range(limited(range, limit)).await?.into_inner()),
                KvRequest::Put(put) => KvResponse::Put(kv.put(limited(put, limit)).await?.into_inner()),
                KvRequest::Delete(delete) => {
                    KvResponse::Delete(kv.delete_range(limited(delete, limit)).await?.into_inner())
                }
                KvRequest::Txn(txn) => KvResponse::Txn(kv.txn(limited(txn, limit)).await?.into_inner()),
                KvRequest::Compact(compact) => {
                    KvResponse::Compact(kv.compact(limited(compact, limit)).await?.into_inner())
                }
            }),
            Self::Direct(link) => link.kv(request, limit).await,
        }
    }

    /// Calls the lease service. A keep-alive opens a stream for its only message.
    pub async fn lease(&mut self, request: LeaseRequest) -> Result<LeaseResponse, Status> {
        let connection = match self {
            Self::Grpc(connection, _) => connection,
            Self::Direct(link) => return link.call(|api| Box::pin(handle_lease(api, request))).await,
        };
        let mut client = LeaseClient::with_origin(connection.clone(), connection.origin());
        Ok(match request {
            LeaseRequest::Grant(grant) => LeaseResponse::Grant(client.lease_grant(grant).await?.into_inner()),
            LeaseRequest::Revoke(revoke) => LeaseResponse::Revoke(client.lease_revoke(revoke).await?.into_inner()),
            LeaseRequest::TimeToLive(question) => {
                LeaseResponse::TimeToLive(client.lease_time_to_live(question).await?.into_inner())
            }
            LeaseRequest::Leases(question) => LeaseResponse::Leases(client.lease_leases(question).await?.into_inner()),
            LeaseRequest::KeepAlive(renewal) => {
                let mut stream = KeepAliveStream::open(&connection.signed()).await?;
                stream.renew(renewal.id);
                let broken = || Status::unavailable("the stream ended without a response");
                LeaseResponse::KeepAlive(stream.next().await?.ok_or_else(broken)?)
            }
        })
    }

    /// Calls the lock service.
    pub async fn lock(&mut self, request: LockRequest) -> Result<LockCallResponse, Status> {
        let connection = match self {
            Self::Grpc(connection, _) => connection,
            Self::Direct(link) => return link.call(|api| Box::pin(handle_lock(api, request))).await,
        };
        let mut client = LockClient::with_origin(connection.clone(), connection.origin());
        Ok(match request {
            LockRequest::Lock(lock) => LockCallResponse::Lock(client.lock(lock).await?.into_inner()),
            LockRequest::Unlock(unlock) => LockCallResponse::Unlock(client.unlock(unlock).await?.into_inner()),
        })
    }

    /// Calls the election service.
    pub async fn elect(&mut self, request: ElectionRequest) -> Result<ElectionResponse, Status> {
        let connection = match self {
            Self::Grpc(connection, _) => connection,
            Self::Direct(link) => return link.call(|api| Box::pin(handle_election(api, request))).await,
        };
        let mut client = ElectionClient::with_origin(connection.clone(), connection.origin());
        Ok(match request {
            ElectionRequest::Campaign(asked) => ElectionResponse::Campaign(client.campaign(asked).await?.into_inner()),
            ElectionRequest::Proclaim(asked) => ElectionResponse::Proclaim(client.proclaim(asked).await?.into_inner()),
            ElectionRequest::Leader(asked) => ElectionResponse::Leader(client.leader(asked).await?.into_inner()),
            ElectionRequest::Resign(asked) => ElectionResponse::Resign(client.resign(asked).await?.into_inner()),
        })
    }

    /// Raises alarms, takes them back or lists them.
    pub async fn alarm(&mut self, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Status> {
        let connection = match self {
            Self::Grpc(connection, _) => connection,
            Self::Direct(link) => return link.call(|api| Box::pin(handle_alarm(api, request))).await,
        };
        let mut client = MaintenanceClient::with_origin(connection.clone(), connection.origin());
        Ok(client.alarm(request).await?.into_inner())
    }

    /// Calls the Auth service.
    pub async fn auth(&mut self, request: AuthRequest) -> Result<AuthResponse, Status> {
        match self {
            Self::Grpc(connection, _) => users::call(connection, request).await,
            Self::Direct(link) => link.call(|api| Box::pin(users::handle(api, request))).await,
        }
    }

    /// Calls the maintenance or cluster service, as an operator does. The link must lead to the member of `machine`.
    pub async fn operate(
        &mut self,
        machine: &MemberMachine,
        request: OperatorRequest,
    ) -> Result<OperatorResponse, Status> {
        match self {
            Self::Grpc(connection, _) => operate::operate(connection, machine, request).await,
            Self::Direct(link) => {
                let to = Arc::clone(&link.to);
                link.call(|api| Box::pin(operate::handle(api, to, request))).await
            }
        }
    }

    /// Reads a range with RangeStream, and joins the pieces of the response. In core depth this is a normal range,
    /// because values travel in one piece.
    pub async fn stream(&mut self, range: pb::RangeRequest) -> Result<KvResponse, Status> {
        let kv = match self {
            Self::Grpc(_, kv) => kv,
            Self::Direct(link) => return link.call(|api| Box::pin(handle(api, KvRequest::Range(range)))).await,
        };
        let is_of_now = range.revision <= 0;
        join_pieces(kv.range_stream(range).await?.into_inner(), is_of_now).await.map(KvResponse::Range)
    }
}

fn limited<Q>(message: Q, limit: Option<Duration>) -> tonic::Request<Q> {
    let mut request = tonic::Request::new(message);
    limit.into_iter().for_each(|limit| request.set_timeout(limit));
    request
}

/// Joins the pieces of a RangeStream. `is_of_now` is true if the request names no revision.
pub(crate) async fn join_pieces(
    mut chunks: tonic::Streaming<pb::RangeStreamResponse>,
    is_of_now: bool,
) -> Result<pb::RangeResponse, Status> {
    let mut whole = pb::RangeResponse::default();
    // As in etcd, a compaction may overtake a stream after its first piece. The revision that it had is never told.
    let told = |status: Status, has_begun: bool| match status.message() == quorate_types::Error::Compacted.message() {
        true if is_of_now && has_begun => Status::aborted(OVERTAKEN),
        _ => status,
    };
    while let Some(chunk) = chunks.message().await.map_err(|status| told(status, !whole.kvs.is_empty()))? {
        let Some(chunk) = chunk.range_response else { continue };
        whole.kvs.extend(chunk.kvs);
        whole.header = chunk.header.or(whole.header);
        whole.more |= chunk.more;
        whole.count = whole.count.max(chunk.count);
    }
    Ok(whole)
}

impl DirectLink {
    /// The server at the other end, if it is still the process to which the link leads.
    fn server(&self) -> Option<MemberServices> {
        self.to.server().filter(|server| server.process == self.process)
    }

    /// Calls the KV service. As over gRPC, the member drops the call when its `limit` has passed.
    async fn kv(&self, request: KvRequest, limit: Option<Duration>) -> Result<KvResponse, Status> {
        let (world, from, to) = (Arc::clone(&self.world), self.from, Arc::clone(&self.to));
        let line = self.server().map(|server| server.line).unwrap_or_default();
        let kind = match &request {
            KvRequest::Put(put) if put.key.starts_with(b"k") => Some(Some((put.key.len() + put.value.len()) as u64)),
            KvRequest::Range(range) if !range.serializable => Some(None),
            _ => None,
        };
        let handling = move |api| -> BoxFuture<'static, _> {
            Box::pin(async move {
                let pending = kind.map(|put_bytes| line.enter(world, to, from, put_bytes));
                let response = match limit {
                    Some(limit) => clock::by(clock::now().plus(limit), handle(api, request)).await,
                    None => Some(handle(api, request).await),
                };
                pending.filter(|_| matches!(response, Some(Ok(_)))).into_iter().for_each(PendingCall::served);
                response.unwrap_or_else(|| Err(Status::deadline_exceeded("context deadline exceeded")))
            })
        };
        self.call(handling).await
    }

    async fn call<A: Send + 'static>(
        &self,
        handle: impl FnOnce(Arc<Api>) -> BoxFuture<'static, Result<A, Status>>,
    ) -> Result<A, Status> {
        let broken = || Status::unavailable("the connection broke");
        if !self.world.net.travel(self.from, self.to.machine).await {
            return Err(broken());
        }
        let Some(server) = self.server() else { return Err(broken()) };
        let (mut reply, response) = oneshot::channel();
        let credentials = Credentials { token: self.token.get().map(|token| token.to_string()), ..Default::default() };
        let caller = Address::Unix(self.from.to_string().into());
        let handling = handle(server.api.with_credentials(credentials).with_caller(caller));
        let (net, from, to) = (Arc::clone(&self.world.net), self.from, self.to.machine);
        let call = Box::pin(async move {
            // A client that gives up resets its stream, and the member then drops the handler.
            let is_reset = async {
                reply.closed().await;
                net.travel(from, to).await
            };
            quorate_runtime::select! {
                biased;
                response = handling => drop(reply.send(response)),
                _ = is_reset => {}
            }
        });
        server.rt.spawn_on(from as usize % server.rt.reactor_count(), Box::new(|| call));
        let Ok(response) = response.await else { return Err(broken()) };
        match self.world.net.travel(self.to.machine, self.from).await {
            true => response,
            false => Err(broken()),
        }
    }
}

async fn handle(api: Arc<Api>, request: KvRequest) -> Result<KvResponse, Status> {
    api.admit_call(matches!(&request, KvRequest::Range(range) if range.serializable))?;
    Ok(match request {
        KvRequest::Range(range) => KvResponse::Range(api.range(range).await?),
        KvRequest::Put(put) => KvResponse::Put(api.put(put).await?),
        KvRequest::Delete(delete) => KvResponse::Delete(api.delete_range(delete).await?),
        KvRequest::Txn(txn) => KvResponse::Txn(api.txn(txn).await?),
        KvRequest::Compact(compact) => KvResponse::Compact(api.compact(compact).await?),
    })
}

async fn handle_lease(api: Arc<Api>, request: LeaseRequest) -> Result<LeaseResponse, Status> {
    api.admit_call(false)?;
    Ok(match request {
        LeaseRequest::Grant(grant) => LeaseResponse::Grant(api.lease_grant(grant).await?),
        LeaseRequest::Revoke(revoke) => LeaseResponse::Revoke(api.lease_revoke(revoke).await?),
        LeaseRequest::TimeToLive(question) => LeaseResponse::TimeToLive(api.lease_time_to_live(question).await?),
        LeaseRequest::Leases(question) => LeaseResponse::Leases(api.lease_leases(question).await?),
        LeaseRequest::KeepAlive(renewal) => LeaseResponse::KeepAlive(api.keep_alive_once(renewal).await?),
    })
}

async fn handle_lock(api: Arc<Api>, request: LockRequest) -> Result<LockCallResponse, Status> {
    api.admit_call(false)?;
    Ok(match request {
        LockRequest::Lock(lock) => LockCallResponse::Lock(api.lock(lock).await?),
        LockRequest::Unlock(unlock) => LockCallResponse::Unlock(api.unlock(unlock).await?),
    })
}

async fn handle_alarm(api: Arc<Api>, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Status> {
    api.admit_call(false)?;
    api.alarm(request).await
}

async fn handle_election(api: Arc<Api>, request: ElectionRequest) -> Result<ElectionResponse, Status> {
    api.admit_call(false)?;
    Ok(match request {
        ElectionRequest::Campaign(asked) => ElectionResponse::Campaign(api.campaign(asked).await?),
        ElectionRequest::Proclaim(asked) => ElectionResponse::Proclaim(api.proclaim(asked).await?),
        ElectionRequest::Leader(asked) => ElectionResponse::Leader(api.leader(asked).await?),
        ElectionRequest::Resign(asked) => ElectionResponse::Resign(api.resign(asked).await?),
    })
}
