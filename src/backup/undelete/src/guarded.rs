//! Writes keys in transactions that take effect only if the keys are still as a plan has seen them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Add;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use quorate_types::{Error, Quoted};
use tonic::Code;

use crate::live::{Live, Server, kv};
use crate::past::{UndeleteError, pair_at, successor};
use crate::plan::{BATCH_KEYS, get, present_pairs};

/// The bytes in a transaction, unless one key has more. The default limit of a request is three times as much.
const BATCH_BYTES: usize = 512 << 10;
/// What a revision of a key takes of a quota, beside the key and its value: a row's overhead, and its numbers with a lease.
const ROW_BYTES: u64 = 64;

/// What has become of the keys that a plan writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Keys that are as planned now.
    pub keys: usize,
    /// Keys that were left alone, because a client has changed them since the plan was made.
    pub changed: usize,
    /// Keys that were left out, because their lease has ended since the plan was made.
    pub lease_ended: usize,
    /// The cluster's revision at the last transaction.
    pub revision: i64,
}

impl Add for Written {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            keys: self.keys + more.keys,
            changed: self.changed + more.changed,
            lease_ended: self.lease_ended + more.lease_ended,
            revision: self.revision.max(more.revision),
        }
    }
}

/// A change of one key.
pub(crate) struct Guarded {
    pub key: Bytes,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    pub lease: i64,
    /// The revision of the key's last change as the plan has seen it; 0 if the key was missing.
    pub seen: i64,
}

/// Several calls of [`Writer::write`] may run at once.
pub(crate) struct Writer<'a, S> {
    cluster: &'a Live<S>,
    /// A key whose lease has ended is written without it.
    drops_leases: bool,
    /// Gets the outcome of each transaction.
    count: &'a dyn Fn(Written),
    /// The first key that the cluster has refused as too large, and the number of such keys.
    too_large: RefCell<Option<(Bytes, usize)>>,
}

impl<'a, S: Server> Writer<'a, S> {
    pub fn new(cluster: &'a Live<S>, drops_leases: bool, count: &'a dyn Fn(Written)) -> Self {
        Self { cluster, drops_leases, count, too_large: RefCell::new(None) }
    }

    /// `is_vacant` says that the changes are in order, and that the plan has seen no key from the first to the last. One
    /// comparison then guards a whole transaction, which saves the cluster much work.
    pub async fn write(
        &self,
        changes: impl Iterator<Item = Guarded>,
        mut is_vacant: bool,
    ) -> Result<(), UndeleteError> {
        let (cluster, mut rest) = (self.cluster, changes.peekable());
        let mut batches: Vec<Vec<Guarded>> = Vec::new();
        while let Some(mut batch) = batches.pop().or_else(|| next_batch(&mut rest)) {
            let response = match cluster.txn(&transaction(&batch, is_vacant)).await {
                Err(error) if is_too_large(&error) && batch.len() == 1 && batch[0].value.is_some() => {
                    Box::pin(put_alone(cluster, &batch[0])).await
                }
                response => response,
            };
            let response = match response {
                Err(error) if is_too_large(&error) && batch.len() == 1 => {
                    self.too_large.borrow_mut().get_or_insert((batch.remove(0).key, 0)).1 += 1;
                    continue;
                }
                Err(error) if is_too_large(&error) => {
                    batches.push(batch.split_off(batch.len() / 2));
                    batches.push(batch);
                    continue;
                }
                Err(error) if error.is(Error::LeaseNotFound) && batch.iter().any(|change| change.lease != 0) => {
                    batches.extend(Some(self.without_ended_leases(batch).await?).filter(|kept| !kept.is_empty()));
                    continue;
                }
                response => response?,
            };
            let mut written = Written { revision: response.header.unwrap_or_default().revision, ..Written::default() };
            if response.succeeded {
                written.keys = batch.len();
            } else if std::mem::take(&mut is_vacant) {
                batches.push(batch);
            } else {
                // A client has changed a key, or this transaction was sent twice.
                let (present, mut again) = (present_pairs(&response, batch.len())?, Vec::new());
                for (change, present) in batch.into_iter().zip(present) {
                    if present.as_ref().map_or(0, |present| present.mod_revision) == change.seen {
                        again.push(change);
                    } else if present.map(|present| present.value) == change.value {
                        written.keys += 1;
                    } else {
                        written.changed += 1;
                    }
                }
                batches.extend(Some(again).filter(|again| !again.is_empty()));
            }
            (self.count)(written);
        }
        Ok(())
    }

    async fn without_ended_leases(&self, batch: Vec<Guarded>) -> Result<Vec<Guarded>, UndeleteError> {
        let (mut leases, mut kept) = (BTreeMap::new(), Vec::new());
        for change in batch {
            match self.cluster.has_lease(change.lease, &mut leases).await? {
                true => kept.push(change),
                false if self.drops_leases => kept.push(Guarded { lease: 0, ..change }),
                false => (self.count)(Written { lease_ended: 1, ..Written::default() }),
            }
        }
        Ok(kept)
    }

    /// Fails if a key was too large for the cluster.
    pub fn finish(self) -> Result<(), UndeleteError> {
        let Some((first, count)) = self.too_large.into_inner() else { return Ok(()) };
        Err(UndeleteError::Other(format!(
            "the cluster refuses {count} of the values as too large, first that of {}: raise the members' --max-request-bytes",
            Quoted(&String::from_utf8_lossy(&first))
        )))
    }
}

fn next_batch(rest: &mut Peekable<impl Iterator<Item = Guarded>>) -> Option<Vec<Guarded>> {
    // A key is named in the comparison and in both branches.
    let size = |change: &Guarded| 3 * change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
    let mut batch = vec![rest.next()?];
    let mut bytes = size(&batch[0]);
    while let Some(next) = rest.next_if(|next| batch.len() < BATCH_KEYS && bytes + size(next) <= BATCH_BYTES) {
        bytes += size(&next);
        batch.push(next);
    }
    Some(batch)
}

/// Does the work of [`transaction`] in two requests, for a value that leaves no room for its guard.
///
/// A client can write the key between them. The history then has the client's value, and the error says where.
async fn put_alone<S: Server>(cluster: &Live<S>, change: &Guarded) -> Result<TxnResponse, UndeleteError> {
    let guard = TxnRequest { success: Vec::new(), ..transaction(std::slice::from_ref(change), false) };
    // One call, so that the guard is checked again before the put is repeated.
    let check_and_put = async |connection| {
        let mut kv = kv(connection);
        let mut response = kv.txn(guard.clone()).await?;
        if response.get_ref().succeeded {
            response.get_mut().header = kv.put(put_request(change)).await?.into_inner().header;
        }
        Ok(response)
    };
    let response = cluster.call(check_and_put).await?;
    if let Some(header) = response.header.filter(|header| response.succeeded && header.revision > 1)
        && let Some(replaced) = pair_at(cluster, &change.key, header.revision - 1).await?
        && replaced.mod_revision != change.seen
        && Some(&replaced.value) != change.value.as_ref()
    {
        return Err(UndeleteError::Other(format!(
            "a client wrote {} at the same moment, and its value was replaced: `undelete --overwrite --rev {}` with this \
             key brings it back",
            Quoted(&String::from_utf8_lossy(&replaced.key)),
            replaced.mod_revision
        )));
    }
    Ok(response)
}

/// What a write of this key takes of a quota. A deletion has an empty value.
pub(crate) fn quota_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + ROW_BYTES
}

/// The size of the request that writes this key alone.
pub(crate) fn put_bytes(key: &Bytes, value: &Bytes, has_lease: bool) -> usize {
    let lease = if has_lease { i64::MAX } else { 0 };
    PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() }.encoded_len()
}

/// Sends a write of `key` with this many bytes, whose comparison is always false. Fails unless the user may write `key`, and
/// returns false if the request is too large. The user must be able to read `readable`.
///
/// It names a deletion, because even a put that is not executed is refused at a full quota, and can raise the alarm.
pub(crate) async fn rehearse<S: Server>(
    cluster: &Live<S>,
    readable: &Bytes,
    key: Bytes,
    bytes: usize,
) -> Result<bool, UndeleteError> {
    let less = |target: CompareTarget, than| Compare {
        result: CompareResult::Less as i32,
        target: target as i32,
        key: readable.clone(),
        target_union: Some(than),
        ..Compare::default()
    };
    let deletion = Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() });
    let padded = |padding: usize| TxnRequest {
        compare: vec![
            less(CompareTarget::Version, TargetUnion::Version(0)),
            less(CompareTarget::Value, TargetUnion::Value(vec![0; padding].into())),
        ],
        success: vec![RequestOp { request: Some(deletion.clone()) }],
        failure: Vec::new(),
    };
    let overhead = padded(bytes).encoded_len() - bytes;
    match cluster.txn(&padded(bytes.saturating_sub(overhead))).await {
        // With `--max-txn-ops=1` nothing can be learned.
        Err(error) if is_too_large(&error) => Ok(error.is(Error::TooManyOps)),
        response => response.map(|_| true),
    }
}

fn put_request(Guarded { key, value, lease, .. }: &Guarded) -> PutRequest {
    PutRequest { key: key.clone(), value: value.clone().unwrap_or_default(), lease: *lease, ..PutRequest::default() }
}

fn transaction(batch: &[Guarded], is_vacant: bool) -> TxnRequest {
    let compare = |change: &Guarded| Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: change.key.clone(),
        target_union: Some(TargetUnion::ModRevision(change.seen)),
        ..Compare::default()
    };
    let operation = |change: &Guarded| match change.value {
        Some(_) => Request::RequestPut(put_request(change)),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key: change.key.clone(), ..Default::default() }),
    };
    let success = batch.iter().map(|change| RequestOp { request: Some(operation(change)) }).collect();
    match batch {
        [first, .., last] if is_vacant => {
            let all = Compare { range_end: successor(&last.key), ..compare(first) };
            TxnRequest { compare: vec![all], success, failure: Vec::new() }
        }
        _ => TxnRequest {
            compare: batch.iter().map(compare).collect(),
            success,
            failure: batch.iter().map(|change| get(&change.key, &RangeRequest::default())).collect(),
        },
    }
}

fn is_too_large(error: &UndeleteError) -> bool {
    let is_refused_by_grpc = |status: &tonic::Status| {
        status.code() == Code::ResourceExhausted && status.message().contains("larger than max")
    };
    error.is(Error::TooManyOps)
        || error.is(Error::RequestTooLarge)
        || matches!(error, UndeleteError::Call(status) if is_refused_by_grpc(status))
}
