//! Carries out a plan, in transactions that write only if their keys are still as the plan has seen them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::{Error, Quoted};
use tonic::Code;

use crate::kubernetes::{generations, is_object, is_opaque, is_terminating, resource};
use crate::live::{Live, Server, kv};
use crate::past::{Change, KeyRange, Past as _, Span, UndeleteError, pair_at};
use crate::plan::{BATCH_KEYS, Fate, Plan, Planned, get, present_pairs};

/// The bytes in a transaction, unless one key has more. The default limit of a request is three times as much.
const BATCH_BYTES: usize = 512 << 10;

/// The time for the controllers of Kubernetes to see one stage before the next one is written.
const STAGE_PAUSE: Duration = Duration::from_secs(1);
/// The time in which they delete an object again. They wait five seconds before they empty a namespace.
const OBJECT_PATIENCE: Duration = Duration::from_secs(3);
const NAMESPACE_PATIENCE: Duration = Duration::from_secs(8);

/// What has become of the keys that a plan writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Keys that have their earlier value now.
    pub keys: usize,
    /// Keys that were left alone, because a client has changed them since the plan was made.
    pub changed: usize,
    /// Keys that were left out, because their lease has ended since the plan was made.
    pub lease_ended: usize,
    /// The cluster's revision at the last transaction.
    pub revision: i64,
}

impl Plan {
    /// Writes the keys, and counts them in `written`, which is also right after an error. A new plan then has the rest.
    pub async fn write<S: Server>(&self, cluster: &Live<S>, written: &mut Written) -> Result<(), UndeleteError> {
        let mut too_large = Vec::new();
        for (at, stage) in self.stages().into_iter().enumerate() {
            if at > 0 {
                cluster.0.rt().sleep(STAGE_PAUSE).await;
            }
            self.write_stage(stage, cluster, written, &mut too_large).await?;
        }
        let Some(first) = too_large.first() else { return Ok(()) };
        Err(UndeleteError::Other(format!(
            "the cluster refuses {} of the values as too large, first that of {}: raise the members' --max-request-bytes",
            too_large.len(),
            Quoted(&String::from_utf8_lossy(first))
        )))
    }

    /// Leaves out the keys of [`Plan::came_and_went`], and counts them in `written`. Call it just before [`Plan::write`].
    pub async fn respect_deletions<S: Server>(
        &mut self,
        cluster: &Live<S>,
        keys: &KeyRange,
        revision: i64,
        written: &mut Written,
    ) -> Result<(), UndeleteError> {
        written.revision = cluster.header(keys).await?.revision;
        let deleted: BTreeSet<_> = self.came_and_went(cluster, keys, revision).await?.into_iter().cloned().collect();
        for planned in self.keys.iter_mut().filter(|planned| deleted.contains(&planned.pair.key)) {
            planned.fate = Fate::Changed;
            written.changed += 1;
        }
        Ok(())
    }

    /// The keys to write that were created and deleted after `revision`, as far as that is not compacted. Only the history
    /// shows them: for a transaction, such a key is as missing as before.
    pub async fn came_and_went<S: Server>(
        &self,
        cluster: &Live<S>,
        keys: &KeyRange,
        revision: i64,
    ) -> Result<Vec<&Bytes>, UndeleteError> {
        let (span, mut created, mut deleted) = (cluster.span(keys).await?, BTreeSet::new(), BTreeSet::new());
        let mut note = |Change { is_deletion, pair }| {
            let Ok(at) = self.keys.binary_search_by(|planned| planned.pair.key.cmp(&pair.key)) else { return };
            if is_deletion && created.contains(&at) {
                deleted.insert(at);
            } else if !is_deletion && pair.version == 1 && self.keys[at].is_written() {
                created.insert(at);
            }
        };
        if span.newest > revision {
            match cluster.changes(keys, Span { oldest: span.oldest.max(revision + 1), ..span }, &mut note).await {
                Err(UndeleteError::Compacted { .. }) => {}
                read => read?,
            }
        }
        Ok(deleted.into_iter().map(|at| &self.keys[at].pair.key).collect())
    }

    /// After [`Plan::write`]: the keys, written or already there, that were deleted again or marked for deletion. For
    /// objects of Kubernetes this waits some seconds first. Keys with a lease may end at any time, and do not count.
    pub async fn deleted_again<S: Server>(
        &self,
        cluster: &Live<S>,
        written: Written,
    ) -> Result<Vec<&Bytes>, UndeleteError> {
        let is_kept =
            |planned: &&Planned| (planned.is_written() || planned.fate == Fate::Unchanged) && planned.lease == 0;
        let kept: Vec<_> = self.keys.iter().filter(is_kept).collect();
        let patience = |Planned { pair, .. }: &&Planned| match is_object(&pair.value) {
            true if is_opaque(&pair.value) && self.is_namespace(pair) => NAMESPACE_PATIENCE,
            true => OBJECT_PATIENCE,
            false => Duration::ZERO,
        };
        cluster.0.rt().sleep(kept.iter().map(patience).max().unwrap_or_default()).await;
        let (names, mut deleted) = (Vec::from_iter(kept.iter().map(|planned| &planned.pair.key)), Vec::new());
        let note = |at: usize, found: Option<KeyValue>| {
            let is_lost = |found: KeyValue| found.create_revision > written.revision || is_terminating(&found.value);
            deleted.extend(found.is_none_or(is_lost).then_some(names[at]));
        };
        cluster.read(&names, &RangeRequest::default(), note).await?;
        Ok(deleted)
    }

    fn is_namespace(&self, pair: &KeyValue) -> bool {
        resource(&pair.key, self.root.as_deref()) == Some(b"namespaces")
    }

    /// The keys to write, in an order that Kubernetes accepts.
    ///
    /// A namespace comes last: as long as it is missing, no controller can create a replacement for an object that is
    /// still to come. It comes first if it owns objects, or if it may have a mark that must go.
    fn stages(&self) -> Vec<Vec<&Planned>> {
        let written: Vec<_> = self.keys.iter().filter(|planned| planned.is_written()).collect();
        if !written.iter().any(|planned| is_object(&planned.pair.value)) {
            return vec![written];
        }
        let pairs = Vec::from_iter(written.iter().map(|planned| &planned.pair));
        let ((generations, is_owner), mut stages) = (generations(&pairs, self.root.as_deref()), BTreeMap::new());
        for (at, planned) in written.into_iter().enumerate() {
            let stage = match self.is_namespace(&planned.pair) {
                true if is_owner[at] || planned.fate != Fate::Restore => 0,
                true => usize::MAX,
                false => 1 + generations[at],
            };
            stages.entry(stage).or_insert_with(Vec::new).push(planned);
        }
        stages.into_values().collect()
    }

    async fn write_stage<S: Server>(
        &self,
        stage: Vec<&Planned>,
        cluster: &Live<S>,
        written: &mut Written,
        too_large: &mut Vec<Bytes>,
    ) -> Result<(), UndeleteError> {
        let mut rest = stage.into_iter().cloned().peekable();
        let mut batches: Vec<Vec<Planned>> = Vec::new();
        while let Some(mut batch) = batches.pop().or_else(|| next_batch(&mut rest)) {
            let answer = match cluster.txn(&transaction(&batch)).await {
                Err(error) if is_too_large(&error) && batch.len() == 1 => Box::pin(put_alone(cluster, &batch[0])).await,
                answer => answer,
            };
            let answer = match answer {
                Err(error) if is_too_large(&error) && batch.len() == 1 => {
                    too_large.push(batch.remove(0).pair.key);
                    continue;
                }
                Err(error) if is_too_large(&error) => {
                    batches.push(batch.split_off(batch.len() / 2));
                    batches.push(batch);
                    continue;
                }
                Err(error) if error.is(Error::LeaseNotFound) && batch.iter().any(|planned| planned.lease != 0) => {
                    let (mut leases, mut kept) = (BTreeMap::new(), Vec::new());
                    for planned in batch {
                        match cluster.has_lease(planned.lease, &mut leases).await? {
                            true => kept.push(planned),
                            false if self.rules.drops_leases => kept.push(Planned { lease: 0, ..planned }),
                            false => written.lease_ended += 1,
                        }
                    }
                    batches.extend(Some(kept).filter(|kept| !kept.is_empty()));
                    continue;
                }
                answer => answer?,
            };
            written.revision = answer.header.unwrap_or_default().revision;
            if answer.succeeded {
                written.keys += batch.len();
                continue;
            }
            // A client has changed a key, or this transaction was sent twice.
            let (present, mut again) = (present_pairs(&answer, batch.len())?, Vec::new());
            for (planned, present) in batch.into_iter().zip(present) {
                match present {
                    _ if present.as_ref().map_or(0, |present| present.mod_revision) == planned.seen() => {
                        again.push(planned)
                    }
                    Some(present) if present.value == planned.pair.value => written.keys += 1,
                    _ => written.changed += 1,
                }
            }
            batches.extend(Some(again).filter(|again| !again.is_empty()));
        }
        Ok(())
    }
}

fn next_batch(rest: &mut std::iter::Peekable<impl Iterator<Item = Planned>>) -> Option<Vec<Planned>> {
    // A key is named in the comparison and in both branches.
    let size = |planned: &Planned| 3 * planned.pair.key.len() + planned.pair.value.len();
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
async fn put_alone<S: Server>(cluster: &Live<S>, planned: &Planned) -> Result<TxnResponse, UndeleteError> {
    let guard = TxnRequest { success: Vec::new(), ..transaction(std::slice::from_ref(planned)) };
    // One call, so that the guard is checked again before the put is repeated.
    let check_and_put = async |connection| {
        let mut kv = kv(connection);
        let mut answer = kv.txn(guard.clone()).await?;
        if answer.get_ref().succeeded {
            answer.get_mut().header = kv.put(put_request(planned)).await?.into_inner().header;
        }
        Ok(answer)
    };
    let answer = cluster.0.call(check_and_put).await?;
    if let Some(header) = answer.header.filter(|header| answer.succeeded && header.revision > 1)
        && let Some(replaced) = pair_at(cluster, &planned.pair.key, header.revision - 1).await?
        && replaced.mod_revision != planned.seen()
        && replaced.value != planned.pair.value
    {
        return Err(UndeleteError::Other(format!(
            "a client wrote {} at the same moment, and its value was replaced: `undelete --overwrite --rev {}` with this \
             key brings it back",
            Quoted(&String::from_utf8_lossy(&replaced.key)),
            replaced.mod_revision
        )));
    }
    Ok(answer)
}

fn put_request(Planned { pair, lease, .. }: &Planned) -> PutRequest {
    PutRequest { key: pair.key.clone(), value: pair.value.clone(), lease: *lease, ..PutRequest::default() }
}

fn transaction(batch: &[Planned]) -> TxnRequest {
    let compare = |planned: &Planned| Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: planned.pair.key.clone(),
        target_union: Some(TargetUnion::ModRevision(planned.seen())),
        ..Compare::default()
    };
    let put = |planned| RequestOp { request: Some(request_op::Request::RequestPut(put_request(planned))) };
    TxnRequest {
        compare: batch.iter().map(compare).collect(),
        success: batch.iter().map(put).collect(),
        failure: batch.iter().map(|planned| get(&planned.pair.key, &RangeRequest::default())).collect(),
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
