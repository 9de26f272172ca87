//! The Lock service.
//!
//! A lock request puts a key for the caller's lease, unless the key exists already. It waits until this key is the
//! first of its queue, and then checks that the key still exists, because the lease may have ended meanwhile. The
//! response has a revision at which the caller owned the lock.
//!
//! The parent module describes the queue.

use std::sync::Arc;

use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_runtime::bug;
use tonic::Status;

use super::queued_key::{QueuedKey, read_queue};
use super::{
    client_error, created_at, first_of, get, key_values, put_op, queue_key, queue_prefix, range_op, read_in,
    revision_of, unexpected_part, waiter_error,
};
use crate::services::Handled;
use crate::state::Api;

/// etcd's error for a caller whose lease ended while it waited.
const SESSION_EXPIRED: &str = "mutex: session is expired";

impl Api {
    /// Lock.Lock. Returns once the caller owns the lock. It owns the lock until it unlocks or its lease ends. If it
    /// already owns the lock with the same lease, the call returns at once. For the lease 0, the caller gets a new
    /// lease of 60 seconds.
    ///
    /// # Errors
    /// The errors of its transactions and reads, with the code `Unknown` or `Unavailable`. It also fails if the lease
    /// has ended meanwhile.
    pub fn lock(self: Arc<Self>, request: LockRequest) -> Handled<LockResponse> {
        Box::pin(async move {
            let lease = self.session(request.lease).await?;
            let prefix = queue_prefix(&request.name);
            let key = queue_key(&prefix, lease);
            let queue = TxnRequest {
                compare: vec![created_at(&key, 0)],
                success: vec![
                    put_op(PutRequest { key: key.clone(), lease, ..Default::default() }),
                    range_op(first_of(&prefix)),
                ],
                failure: vec![range_op(get(&key)), range_op(first_of(&prefix))],
            };
            let queued = Arc::clone(&self).txn(queue).await.map_err(client_error)?;
            let create_revision = match queued.succeeded {
                true => revision_of(queued.header.as_ref()),
                false => read_in(&queued.responses, 0)?.pop().ok_or_else(|| unexpected_part(None))?.create_revision,
            };
            let owner = read_in(&queued.responses, 1)?.pop();
            if owner.is_none_or(|owner| owner.create_revision == create_revision) {
                return Ok(LockResponse { header: queued.header, key });
            }
            let mut queued_key = QueuedKey::new(&self, key.clone(), create_revision);
            let turn = async {
                queued_key.wait_for_turn(&prefix).await?;
                read_queue(&self, get(&key)).await
            };
            let mine = match turn.await {
                Ok(mine) => mine,
                Err(status) => {
                    queued_key.leave().await;
                    return Err(waiter_error(status));
                }
            };
            let is_there = !key_values(&mine)?.is_empty();
            if !is_there && !bug!("lock-given-to-who-lost-its-lease") {
                return Err(Status::unknown(SESSION_EXPIRED));
            }
            queued_key.keep();
            Ok(LockResponse { header: mine.header, key })
        })
    }

    /// Lock.Unlock. Deletes the key that Lock has returned. It also succeeds if the key does not exist.
    ///
    /// # Errors
    /// The errors of the deletion, with the code `Unknown` or `Unavailable`.
    pub fn unlock(self: Arc<Self>, request: UnlockRequest) -> Handled<UnlockResponse> {
        Box::pin(async move {
            let delete = DeleteRangeRequest { key: request.key, ..Default::default() };
            let deleted = self.delete_range(delete).await.map_err(client_error)?;
            Ok(UnlockResponse { header: deleted.header })
        })
    }
}
