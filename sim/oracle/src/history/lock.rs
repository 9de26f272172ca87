//! Recorded calls of the lock service, for the checker `locks`. The service writes keys on behalf of its callers, so
//! these writes appear in no KV call.

use bytes::Bytes;
use prost::Message;
use quorate_proto::v3lockpb as pb;

use super::{KvRequest, Operation, Outcome, RecordedHistory, Service, queue, revision_of};

/// A request to the lock service.
#[derive(Clone, Debug, PartialEq)]
pub enum LockRequest {
    /// Lock.
    Lock(pb::LockRequest),
    /// Unlock.
    Unlock(pb::UnlockRequest),
}

/// A response of the lock service.
#[derive(Clone, Debug, PartialEq)]
pub enum LockCallResponse {
    /// The response to a Lock.
    Lock(pb::LockResponse),
    /// The response to an Unlock.
    Unlock(pb::UnlockResponse),
}

/// A call of the lock service with its outcome.
pub type LockCall = Operation<LockRequest, LockCallResponse>;

impl LockCall {
    /// The caller's key in the queue of the lock: the lock's name, a slash, and the lease in hexadecimal. An Unlock
    /// deletes this key.
    pub fn key(&self) -> Bytes {
        match &self.request {
            LockRequest::Lock(lock) => queue::key(&lock.name, lock.lease),
            LockRequest::Unlock(unlock) => unlock.key.clone(),
        }
    }

    /// The writes that the service may have made for this call, each at most once. A Lock that fails deletes its key
    /// again.
    pub fn writes(&self) -> Vec<KvRequest> {
        let key = self.key();
        match &self.request {
            _ if matches!(self.outcome, Outcome::Refused { .. }) => Vec::new(),
            LockRequest::Lock(lock) if self.response().is_some() => vec![queue::enter(&key, &Bytes::new(), lock.lease)],
            LockRequest::Lock(lock) => vec![queue::enter(&key, &Bytes::new(), lock.lease), queue::leave(&key)],
            LockRequest::Unlock(_) => vec![queue::leave(&key)],
        }
    }
}

impl LockCallResponse {
    /// The store's revision in the header, or 0 without a header.
    pub fn revision(&self) -> i64 {
        let header = match self {
            LockCallResponse::Lock(response) => response.header.as_ref(),
            LockCallResponse::Unlock(response) => response.header.as_ref(),
        };
        revision_of(header)
    }
}

impl Service for LockRequest {
    type Response = LockCallResponse;
    const NUMBER: u64 = 2;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<LockCall> {
        &mut recorded.locks
    }

    fn encoded(response: &LockCallResponse) -> Vec<u8> {
        match response {
            LockCallResponse::Lock(response) => response.encode_to_vec(),
            LockCallResponse::Unlock(response) => response.encode_to_vec(),
        }
    }
}
