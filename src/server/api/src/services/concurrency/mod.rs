//! The Lock and Election services. Both are queues of keys, ordered by create revision.
//!
//! A caller that wants a lock, or wants to lead, puts the key `<name>/<lease in hex>`, which is attached to its lease.
//! The owner is the caller whose key has the lowest create revision. Each other caller waits until the key right before
//! its own is deleted, so one deletion wakes one caller. The store's transactions alone guarantee that there is only
//! one owner. This module only remembers the calls that wait. If such a call is cancelled or fails, its key is
//! deleted ([`queued_key`]).
//!
//! The handlers in [`lock`] and [`election`] use KV, Lease and Watch of this member. Errors of those services keep
//! their texts, and most get the code [`Code::Unknown`], because in etcd they pass through a client.
//!
//! Source: etcd `client/v3/concurrency`, `server/etcdserver/api/v3lock`, `server/etcdserver/api/v3election`.

mod election;
mod lock;
pub mod queued_key;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_member::WatchStream;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response as OpResponse;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
    ResponseOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::{BoxFuture, select, tunable};
use quorate_store::watch::{HubResponse, NewWatch};
use quorate_types::Error;
use tonic::{Code, Status};

use crate::calls::elsewhere::STALE;
use crate::state::Api;

/// The TTL of the lease that a caller without a lease gets.
const SESSION_TTL_SECS: i64 = 60;

/// The limits for one batch of responses from the store's watch hub. The batch ends with the response that reaches
/// either limit.
const RESPONSES_PER_TURN: usize = 64;
const BYTES_PER_TURN: usize = 64 << 10;

/// Changes the code of an error as etcd's client does. An exceeded deadline keeps its code. So does the error of a
/// member that stops, which tells clients to try another member.
fn client_error(status: Status) -> Status {
    match status.code() == Code::DeadlineExceeded || is_stopped(&status) {
        true => status,
        false => Status::unknown(status.message()),
    }
}

/// Changes the code of an error of a call that has a key in the queue. After `Unavailable`, clients repeat the call.
fn waiter_error(status: Status) -> Status {
    if status.code() == Code::Unavailable { status } else { client_error(status) }
}

/// True if a call has failed because this member stops, or is stale.
fn is_stopped(status: &Status) -> bool {
    [Error::Stopped.message(), STALE].contains(&status.message())
}

/// The prefix of all keys in the queue `name`.
fn queue_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key in the queue for the holder of `lease`.
fn queue_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// The end of the range of all keys with `prefix`, which ends with a slash.
fn prefix_end(prefix: &Bytes) -> Bytes {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("the prefix of a queue ends with a slash") += 1;
    end.into()
}

/// A condition: `key` was created at `revision`. For the revision 0, it must not exist.
fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

/// Reads the key of a queue with the lowest create revision.
fn first_of(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

/// Reads the key of a queue with the highest create revision below `revision`.
fn last_before(prefix: &Bytes, revision: i64) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Descend as i32, max_create_revision: revision - 1, ..first_of(prefix) }
}

fn get(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

fn put_op(put: PutRequest) -> RequestOp {
    RequestOp { request: Some(Op::RequestPut(put)) }
}

fn range_op(range: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Op::RequestRange(range)) }
}

/// The key-values that operation `index` of a transaction has read.
fn read_in(responses: &[ResponseOp], index: usize) -> Result<Vec<KeyValue>, Status> {
    match responses.get(index).and_then(|part| part.response.as_ref()) {
        Some(OpResponse::ResponseRange(range)) => key_values(range),
        other => Err(unexpected_part(other)),
    }
}

/// The error for a response that belongs to another operation. That would be a bug.
fn unexpected_part(part: Option<&OpResponse>) -> Status {
    tracing::error!(?part, "an operation of a transaction got the response of another kind of operation");
    Status::internal("an operation of a transaction got the response of another kind; this is a bug of the server")
}

fn key_values(range: &RangeResponse) -> Result<Vec<KeyValue>, Status> {
    range.kvs.iter().map(decode).collect()
}

fn decode(row: &Bytes) -> Result<KeyValue, Status> {
    KeyValue::decode(row.clone()).map_err(|error| Status::data_loss(format!("a row is not a key-value: {error}")))
}

fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

impl Api {
    /// The lease for a caller's key: `lease`, or a new one if that is 0.
    async fn session(self: &Arc<Self>, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let grant = LeaseGrantRequest { id: 0, ttl: SESSION_TTL_SECS };
        Ok(Arc::clone(self).lease_grant(grant).await.map_err(client_error)?.id)
    }

    /// [`Api::end_of_waiting`], for a caller that keeps the future.
    fn owned_end_of_waiting(self: &Arc<Self>) -> BoxFuture<'static, Status> {
        let api = Arc::clone(self);
        Box::pin(async move { api.end_of_waiting().await })
    }
}

/// An event of a watched key.
enum KeyEvent {
    /// The key was put. `revision` is the revision of the watch response that contained the event.
    Put { revision: i64, mod_revision: i64, kv: Bytes },
    /// The key was deleted.
    Deleted,
    /// The history was compacted, so events are missing.
    Compacted,
}

/// The keys to watch: one key, or a whole queue.
struct WatchedKeys {
    key: Bytes,
    range_end: Bytes,
}

impl From<Bytes> for WatchedKeys {
    fn from(key: Bytes) -> Self {
        Self { key, range_end: Bytes::new() }
    }
}

/// Watches keys on this member.
struct KeyWatcher {
    api: Arc<Api>,
    stream: WatchStream,
    taken: Vec<HubResponse>,
    waiting: VecDeque<KeyEvent>,
}

impl KeyWatcher {
    /// Watches `keys` from `revision` on.
    fn begin(api: &Arc<Api>, keys: WatchedKeys, revision: i64) -> Result<Self, Status> {
        let stream = api.member.open_watch_stream();
        let (key, range_end) = (keys.key, keys.range_end);
        let new = NewWatch { key, range_end, start_revision: revision, ..Default::default() };
        stream.create(new).map_err(|failure| api.read_failed(failure))?;
        Ok(Self { api: Arc::clone(api), stream, taken: Vec::new(), waiting: VecDeque::new() })
    }

    /// Waits for the next event. Returns an error when `end` completes.
    async fn next(&mut self, end: &mut BoxFuture<'static, Status>) -> Result<KeyEvent, Status> {
        loop {
            if let Some(seen) = self.waiting.pop_front() {
                return Ok(seen);
            }
            let responses_max = tunable!("observed-answers-at-once", RESPONSES_PER_TURN, 1..=64);
            self.stream.take(responses_max, BYTES_PER_TURN, &mut self.taken);
            if self.taken.is_empty() {
                select! {
                    biased;
                    error = &mut *end => return Err(error),
                    () = self.stream.news() => {}
                }
                continue;
            }
            for response in std::mem::take(&mut self.taken) {
                self.note(response)?;
            }
        }
    }

    fn note(&mut self, response: HubResponse) -> Result<(), Status> {
        match response {
            HubResponse::Events { revision, events, .. } => {
                for event in events.iter() {
                    self.waiting.push_back(match event.is_delete() {
                        true => KeyEvent::Deleted,
                        false => KeyEvent::Put { revision, mod_revision: event.revision(), kv: event.kv().clone() },
                    });
                }
            }
            HubResponse::Compacted { .. } => self.waiting.push_back(KeyEvent::Compacted),
            HubResponse::Created { .. } | HubResponse::Progress { .. } => {}
            HubResponse::Refused { .. } | HubResponse::Canceled { .. } => {
                tracing::error!(answer = ?response, member = %self.api.member.id(), "the store refused a watch of a lock or an election");
                return Err(Status::internal(
                    "the store refused a watch of the server itself; this is a bug of the server",
                ));
            }
        }
        Ok(())
    }
}

/// A transaction that deletes `key` if it still has the create revision `revision`.
fn delete_if_created_at(key: &Bytes, revision: i64) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
    TxnRequest {
        compare: vec![created_at(key, revision)],
        success: vec![RequestOp { request: Some(Op::RequestDeleteRange(delete)) }],
        failure: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_keys_have_gos_format() {
        let prefix = queue_prefix(b"door");
        assert_eq!(prefix, "door/");
        assert_eq!(prefix_end(&prefix), "door0");
        for (lease, key) in [(0x7c3, "door/7c3"), (-1, "door/-1"), (i64::MIN, "door/-8000000000000000")] {
            assert_eq!(queue_key(&prefix, lease), key);
        }
        assert_eq!(queue_key(&queue_prefix(b""), 5), "/5");
    }
}
