//! A queue of clients under a common prefix. The commands `lock` and `elect` wait in it for their turn.
//!
//! Each client has a session: a lease that it renews. It puts a key with this lease under the prefix. The client whose
//! key is the oldest holds the lock or leads. The others wait until all older keys are gone. If a client vanishes, its
//! lease expires and takes its key with it. etcd's Go client uses the same keys, so both kinds of clients can share a
//! lock.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_runtime::clock::timeout;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, select};

use super::session::{Deadlines, Loss, Session};
use crate::client::{CallError, GrpcClient};
use crate::failure::Failure;
use crate::signals::Interrupt;
use crate::text::prefix_end;
use crate::watcher::Watcher;

/// How long a client that has lost its turn tries to revoke its lease. The cluster is often out of reach then.
const ABANDON_LIMIT: Duration = Duration::from_millis(200);

/// The pause before the watch of a holder's key begins again.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

/// A client's place in a queue.
pub struct QueuePlace {
    client: GrpcClient,
    session: Session,
    prefix: Vec<u8>,
    /// The client's key.
    pub key: Bytes,
    /// The revision at which the key was created.
    pub revision: i64,
}

impl QueuePlace {
    /// Puts a key with `value` at the end of the queue `name`. The session lasts `ttl` seconds after its last renewal.
    /// Neither this call nor the later wait in the queue has a time limit.
    pub async fn take(client: &GrpcClient, name: &[u8], value: Bytes, ttl: i64) -> Result<Self, Failure> {
        let client = client.within(None);
        let session = Session::begin(&client, ttl).await?;
        let lease = session.lease;
        let prefix = [name, b"/"].concat();
        let key: Bytes = [&prefix[..], format!("{lease:x}").as_bytes()].concat().into();
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let response = client.write(async |link| link.kv().put(put.clone()).await).await?;
        let revision = response.header.unwrap_or_default().revision;
        Ok(Self { client, session, prefix, key, revision })
    }

    /// Waits until this place is at the head of the queue. Returns a revision at which it was there.
    async fn first(&self) -> Result<i64, Failure> {
        let mut has_waited = false;
        while let Some((older, revision)) = self.newest_older().await? {
            wait_for_deletion(&self.client, older, revision + 1).await?;
            has_waited = true;
        }
        // Without the key, an empty queue ahead means nothing.
        let response = self.read().await?;
        if response.kvs.is_empty() {
            return Err(Loss::Taken.into());
        }
        self.session.fresh().await;
        Ok(if has_waited { response.header.unwrap_or_default().revision } else { self.revision })
    }

    /// Waits for this place's turn, and returns a revision at which it had come. A client that waits holds nothing, so
    /// it outlasts any outage that its lease survives. After a failure or an interruption, the place is given up.
    pub async fn wait(&self, interrupt: &Interrupt) -> Result<i64, Failure> {
        let failure = select! {
            first = Box::pin(self.first()) => match first {
                Ok(revision) => return Ok(revision),
                Err(failure) => failure,
            },
            () = interrupt.came() => return self.leave().await.and(Err(Failure::error("context canceled"))),
            () = self.session.keep() => Loss::Taken.into(),
        };
        self.abandon().await;
        Err(failure)
    }

    /// Renews the session during this place's turn. Completes when the holder must stop.
    pub async fn lost(&self) -> Loss {
        let deleted = async {
            loop {
                select! {
                    // A watch at a member that hangs would stay silent.
                    () = self.session.moved.notified() => {}
                    deleted = Box::pin(self.watch_own_key()) => match deleted {
                        Ok(true) => return,
                        Ok(false) | Err(_) => self.rt().sleep(WATCH_PAUSE).await,
                    },
                }
            }
        };
        select! {
            biased;
            () = self.session.keep() => Loss::Taken,
            () = deleted => Loss::Taken,
            () = self.session.overdue() => Loss::Unrenewed,
        }
    }

    /// Returns true when this place's key is deleted, and false if the server cancels the watch.
    async fn watch_own_key(&self) -> Result<bool, Failure> {
        let response = self.read().await?;
        if response.kvs.first().is_none_or(|pair| crate::output::decoded(pair).create_revision != self.revision) {
            return Ok(true);
        }
        wait_for_deletion(&self.client, self.key.clone(), response.header.unwrap_or_default().revision + 1).await
    }

    /// The deadlines of the holder, which each renewal moves.
    pub fn deadlines(&self) -> watch::Receiver<Deadlines> {
        self.session.deadlines.subscribe()
    }

    /// The runtime of the client.
    pub fn rt(&self) -> &Rt {
        self.client.rt()
    }

    /// The key directly ahead of this place in the queue, and the revision at which it was read.
    async fn newest_older(&self) -> Result<Option<(Bytes, i64)>, CallError> {
        let request = RangeRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(&self.prefix).into(),
            limit: 1,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision: self.revision - 1,
            keys_only: true,
            ..RangeRequest::default()
        };
        let response = self.client.read(async |link| link.kv().range(request.clone()).await).await?;
        let revision = response.header.unwrap_or_default().revision;
        Ok(response.kvs.first().map(|pair| (crate::output::decoded(pair).key, revision)))
    }

    /// Reads this place's key.
    pub async fn read(&self) -> Result<RangeResponse, Failure> {
        let request = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        Ok(self.client.read(async |link| link.kv().range(request.clone()).await).await?)
    }

    /// Gives the place up: deletes the key, and ends the session. It tries for as long as the lease could last.
    pub async fn leave(&self) -> Result<(), Failure> {
        let target = TargetUnion::CreateRevision(self.revision);
        let is_ours = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: self.key.clone(),
            target_union: Some(target),
            range_end: Bytes::new(),
        };
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let delete = RequestOp { request: Some(Request::RequestDeleteRange(delete)) };
        let request = TxnRequest { compare: vec![is_ours], success: vec![delete], failure: Vec::new() };
        // Sent with `read`, which repeats it after an election: a repeated transaction has the same result.
        let client = self.client.within(Some(self.session.ttl));
        client.read(async |link| link.kv().txn(request.clone()).await).await?;
        self.revoke(self.session.ttl).await;
        Ok(())
    }

    /// Gives the place up after a failure, if the cluster responds at once.
    pub async fn abandon(&self) {
        self.revoke(ABANDON_LIMIT).await;
    }

    async fn revoke(&self, limit: Duration) {
        let revoke = LeaseRevokeRequest { id: self.session.lease };
        let revoking = self.client.write(async |link| link.lease().lease_revoke(revoke).await);
        // An error is ignored: the lease expires anyway.
        let _ = timeout(&**self.rt(), limit, Box::pin(revoking)).await;
    }
}

/// Returns true when `key` is deleted at or after `revision`. Returns false if the server cancels the watch, for example
/// after a compaction: the caller must then read the keys again.
async fn wait_for_deletion(client: &GrpcClient, key: Bytes, revision: i64) -> Result<bool, Failure> {
    let request = WatchCreateRequest { key, start_revision: revision, ..WatchCreateRequest::default() };
    let mut watcher = Watcher::new(client, request);
    loop {
        let response = watcher.next().await?;
        if response.canceled || response.events.iter().any(|event| event.r#type == EventType::Delete as i32) {
            return Ok(!response.canceled);
        }
    }
}
