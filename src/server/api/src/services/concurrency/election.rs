//! The Election service.
//!
//! A campaign puts a key with the candidate's value, and returns once this key is the first of its queue. The caller
//! then leads until it resigns or its lease ends. It can change its value with a proclamation. Observers get each new
//! leader and each new value.
//!
//! The parent module describes the queue.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use quorate_proto::etcdserverpb::{PutRequest, ResponseHeader, TxnRequest};
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_runtime::{BoxFuture, bug};
use tonic::{Code, Status};

use super::queued_key::QueuedKey;
use super::{
    KeyEvent, KeyWatcher, WatchedKeys, client_error, created_at, decode, delete_if_created_at, first_of, get,
    is_stopped, prefix_end, put_op, queue_key, queue_prefix, range_op, read_in, revision_of, unexpected_part,
    waiter_error,
};
use crate::calls::messages::{Chunk, Messages};
use crate::services::Handled;
use crate::state::Api;

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

impl Api {
    /// Election.Campaign. Returns once the caller leads. For the lease 0, the caller gets a new lease of 60 seconds.
    ///
    /// # Errors
    /// The errors of its transactions and reads, with the code `Unknown` or `Unavailable`.
    pub fn campaign(self: Arc<Self>, request: CampaignRequest) -> Handled<CampaignResponse> {
        Box::pin(async move {
            let lease = self.session(request.lease).await?;
            let prefix = queue_prefix(&request.name);
            let key = queue_key(&prefix, lease);
            let put = PutRequest { key: key.clone(), value: request.value.clone(), lease, ..Default::default() };
            let queue = TxnRequest {
                compare: vec![created_at(&key, 0)],
                success: vec![put_op(put.clone())],
                failure: vec![range_op(get(&key))],
            };
            let queued = Arc::clone(&self).txn(queue).await.map_err(client_error)?;
            let (create_revision, has_value) = match queued.succeeded {
                true => (revision_of(queued.header.as_ref()), true),
                false => {
                    let mine = read_in(&queued.responses, 0)?.pop().ok_or_else(|| unexpected_part(None))?;
                    (mine.create_revision, mine.value == request.value)
                }
            };
            let mut queued_key = QueuedKey::new(&self, key.clone(), create_revision);
            // As in etcd, the response has the revision at which this call entered the queue, or found its key there.
            let header = queued.header;
            if !has_value {
                self.put_as_leader(put, create_revision).await?;
            }
            if !bug!("campaign-won-at-once")
                && let Err(status) = queued_key.wait_for_turn(&prefix).await
            {
                // A key from an earlier call may lead, and then its owner relies on it.
                let may_lead = !queued.succeeded && !queued_key.has_waited();
                // Without a quorum, a deletion could be applied after the client has begun its next campaign.
                let lacks_quorum = status.code() == Code::Unavailable && !is_stopped(&status);
                if may_lead || lacks_quorum {
                    queued_key.keep();
                } else {
                    queued_key.leave().await;
                }
                return Err(waiter_error(status));
            }
            queued_key.keep();
            let leader = LeaderKey { name: request.name, key, rev: create_revision, lease };
            Ok(CampaignResponse { header, leader: Some(leader) })
        })
    }

    /// Election.Proclaim. Sets a new value for the leader.
    ///
    /// # Errors
    /// If the caller does not lead any more, or the request has no leader key.
    pub fn proclaim(self: Arc<Self>, request: ProclaimRequest) -> Handled<ProclaimResponse> {
        Box::pin(async move {
            let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
            let lease = self.session(leader.lease).await?;
            let put = PutRequest { key: leader.key, value: request.value, lease, ..Default::default() };
            Ok(ProclaimResponse { header: self.put_as_leader(put, leader.rev).await? })
        })
    }

    /// Puts a value if its key still has the create revision `create_revision`.
    async fn put_as_leader(
        self: &Arc<Self>,
        put: PutRequest,
        create_revision: i64,
    ) -> Result<Option<ResponseHeader>, Status> {
        let guarded = TxnRequest {
            compare: vec![created_at(&put.key, create_revision)],
            success: vec![put_op(put)],
            failure: Vec::new(),
        };
        let response = Arc::clone(self).txn(guarded).await.map_err(client_error)?;
        if response.succeeded { Ok(response.header) } else { Err(Status::unknown(NOT_LEADER)) }
    }

    /// Election.Leader. Returns the leader's key and value.
    ///
    /// # Errors
    /// If there is no leader.
    pub fn leader(self: Arc<Self>, request: LeaderRequest) -> Handled<LeaderResponse> {
        Box::pin(async move {
            let mut first = self.range(first_of(&queue_prefix(&request.name))).await.map_err(client_error)?;
            let kv = first.kvs.pop().ok_or_else(|| Status::unknown(NO_LEADER))?;
            Ok(LeaderResponse { header: first.header, kv })
        })
    }

    /// Election.Resign. It also succeeds if the caller does not lead any more.
    ///
    /// # Errors
    /// If the request has no leader key.
    pub fn resign(self: Arc<Self>, request: ResignRequest) -> Handled<ResignResponse> {
        Box::pin(async move {
            let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
            self.session(leader.lease).await?;
            let response =
                Arc::clone(&self).txn(delete_if_created_at(&leader.key, leader.rev)).await.map_err(client_error)?;
            Ok(ResignResponse { header: response.header })
        })
    }

    /// Election.Observe. Sends the current leader's key and value, and then each change. If the caller may not read the
    /// election, the call ends without an error, as in etcd. If the user loses that right later, the call fails before
    /// its next response.
    pub fn observe(self: Arc<Self>, request: LeaderRequest) -> Result<Messages, Status> {
        let observer = Observer {
            end: self.owned_end_of_waiting(),
            prefix: queue_prefix(&request.name),
            leader: None,
            username: String::new(),
            api: self,
        };
        Ok(Box::pin(stream::try_unfold(observer, |mut observer| async move {
            let Some(response) = observer.next().await? else { return Ok(None) };
            observer.api.require_still_reads(&observer.username, &observer.prefix, &prefix_end(&observer.prefix))?;
            Ok(Some((Chunk::encode(&response)?, observer)))
        })))
    }
}

/// The codes with which a read is refused if the caller has not logged in, or has no right to it.
const FORBIDDEN: [Code; 3] = [Code::PermissionDenied, Code::Unauthenticated, Code::InvalidArgument];

/// A call of Observe.
struct Observer {
    api: Arc<Api>,
    prefix: Bytes,
    /// The caller. Empty as long as authentication was off.
    username: String,
    /// Watches the leader's key. `None` while the next leader has to be found.
    leader: Option<KeyWatcher>,
    /// Completes when the server ends the call.
    end: BoxFuture<'static, Status>,
}

impl Observer {
    /// The next response. `None` if the caller may not read the election.
    async fn next(&mut self) -> Result<Option<LeaderResponse>, Status> {
        loop {
            let Some(leader) = &mut self.leader else {
                let Some((revision, kv)) = self.find().await? else { return Ok(None) };
                let key = decode(&kv)?.key;
                self.leader = Some(KeyWatcher::begin(&self.api, key.into(), revision + 1)?);
                return Ok(Some(self.response(revision, kv)));
            };
            match leader.next(&mut self.end).await? {
                KeyEvent::Put { revision, kv, .. } => return Ok(Some(self.response(revision, kv))),
                KeyEvent::Deleted | KeyEvent::Compacted => self.leader = None,
            }
        }
    }

    /// Waits until there is a leader. Returns the revision for the response, and the leader's encoded key-value. `None`
    /// if the caller may not read the election.
    async fn find(&mut self) -> Result<Option<(i64, Bytes)>, Status> {
        loop {
            let mut first = match Arc::clone(&self.api).range(first_of(&self.prefix)).await {
                Ok(first) => first,
                // The request itself is valid, so each of these codes is about the caller.
                Err(refused) if FORBIDDEN.contains(&refused.code()) => return Ok(None),
                Err(error) => return Err(client_error(error)),
            };
            let Ok(caller) = self.api.caller().await else { return Ok(None) };
            if !caller.username.is_empty() {
                self.username = caller.username;
            }
            let revision = revision_of(first.header.as_ref());
            if let Some(kv) = first.kvs.pop() {
                return Ok(Some((revision, kv)));
            }
            let queue = WatchedKeys { key: self.prefix.clone(), range_end: prefix_end(&self.prefix) };
            let mut candidates = KeyWatcher::begin(&self.api, queue, revision)?;
            loop {
                match candidates.next(&mut self.end).await? {
                    KeyEvent::Put { mod_revision, kv, .. } => return Ok(Some((mod_revision, kv))),
                    KeyEvent::Deleted => {}
                    KeyEvent::Compacted => break,
                }
            }
        }
    }

    fn response(&self, revision: i64, kv: Bytes) -> LeaderResponse {
        let mut header = ResponseHeader { revision, ..Default::default() };
        self.api.fill_without_revision(&mut header);
        LeaderResponse { header: Some(header), kv }
    }
}
