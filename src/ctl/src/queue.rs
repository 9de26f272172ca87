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
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_runtime::select;

use crate::client::{CallError, GrpcClient};
use crate::commands::lease::{pause_between_renewals, renew};
use crate::failure::Failure;
use crate::signals::Interrupt;
use crate::text::prefix_end;
use crate::watcher::Watcher;

/// A client's place in a queue.
pub struct QueuePlace {
    client: GrpcClient,
    lease: i64,
    ttl: i64,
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
        let grant = LeaseGrantRequest { ttl, id: 0 };
        let granted = client.write(async |link| link.lease().lease_grant(grant).await).await?;
        let lease = granted.id;
        let prefix = [name, b"/"].concat();
        let key: Bytes = [&prefix[..], format!("{lease:x}").as_bytes()].concat().into();
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let answer = client.write(async |link| link.kv().put(put.clone()).await).await?;
        let revision = answer.header.unwrap_or_default().revision;
        Ok(Self { client, lease, ttl: granted.ttl, prefix, key, revision })
    }

    /// Waits until this place is at the head of the queue. Returns a revision at which it was there.
    pub async fn first(&self) -> Result<i64, Failure> {
        let mut has_waited = false;
        while let Some((older, revision)) = self.newest_older().await? {
            wait_for_deletion(&self.client, older, revision + 1).await?;
            has_waited = true;
        }
        if !has_waited {
            return Ok(self.revision);
        }
        let answer = self.read().await?;
        match answer.kvs.is_empty() {
            true => Err(Failure::error("session expired")),
            false => Ok(answer.header.unwrap_or_default().revision),
        }
    }

    /// Completes like [`QueuePlace::first`]. If the user interrupts it or the session expires, the place is given up.
    pub async fn wait(&self, interrupt: &Interrupt) -> Result<i64, Failure> {
        let reason = select! {
            first = self.first() => return first,
            () = interrupt.came() => "context canceled",
            () = self.keep() => "session expired",
        };
        self.leave().await?;
        Err(Failure::error(reason))
    }

    /// Renews the session until `work` is done.
    pub async fn keep_during<T>(&self, work: impl Future<Output = T>) -> T {
        let kept = async {
            self.keep().await;
            std::future::pending().await
        };
        select! {
            done = work => done,
            () = kept => unreachable!("the future above never completes"),
        }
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
        let answer = self.client.read(async |link| link.kv().range(request.clone()).await).await?;
        let revision = answer.header.unwrap_or_default().revision;
        Ok(answer.kvs.first().map(|pair| (crate::output::decoded(pair).key, revision)))
    }

    /// Reads this place's key.
    pub async fn read(&self) -> Result<RangeResponse, Failure> {
        let request = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        Ok(self.client.read(async |link| link.kv().range(request.clone()).await).await?)
    }

    /// Renews the session. Completes only when it has expired.
    pub async fn keep(&self) {
        let client = self.client.within(Some(Duration::from_secs(self.ttl.unsigned_abs())));
        while let Ok(Some(_)) = renew(&client, self.lease).await {
            client.rt().sleep(pause_between_renewals(self.ttl)).await;
        }
    }

    /// Gives the place up: deletes the key, and ends the session.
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
        self.client.write(async |link| link.kv().txn(request.clone()).await).await?;
        let revoke = LeaseRevokeRequest { id: self.lease };
        // An error is ignored: the lease expires anyway.
        let _ = self.client.write(async |link| link.lease().lease_revoke(revoke).await).await;
        Ok(())
    }
}

/// Completes when `key` is deleted at or after `revision`, or when the server cancels the watch.
async fn wait_for_deletion(client: &GrpcClient, key: Bytes, revision: i64) -> Result<(), Failure> {
    let request = WatchCreateRequest { key, start_revision: revision, ..WatchCreateRequest::default() };
    let mut watcher = Watcher::new(client, request);
    loop {
        let response = watcher.next().await?;
        // If the revision is compacted, the caller reads the queue again to find the key before its own.
        if response.canceled || response.events.iter().any(|event| event.r#type == EventType::Delete as i32) {
            return Ok(());
        }
    }
}
