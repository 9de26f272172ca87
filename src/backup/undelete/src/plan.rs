//! Decides what becomes of each earlier key. Nothing is changed here.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::{Error, HumanBytes};

use crate::deletion::Deletion;
use crate::import_locks::is_taken_from_holder;
use crate::kubernetes::{is_container, is_opaque, is_terminating};
use crate::live::{Live, Server, kv};
use crate::namespace::{EarlyDeletions, Namespace};
use crate::past::{FIRST_PAGE_KEYS, KeyRange, Pages, Past, UndeleteError, decoded, pair_at, successor, visit_keys};

/// The most bytes of keys and values in a plan. They are kept in memory, so that a compaction while the operator reads the
/// plan does no harm.
const PLAN_BYTES_MAX: u64 = 2_000_000_000;
/// Keys in a transaction, unless the cluster allows fewer.
pub(crate) const BATCH_KEYS: usize = 128;

/// Which earlier values are wanted.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    /// The last value of each key of a deletion.
    Before(&'a Deletion),
    /// All keys at a revision.
    At(i64),
    /// A namespace with its objects at a revision, and with objects that were marked or deleted before.
    Namespace(&'a Namespace, i64, &'a EarlyDeletions),
}

/// What the operator allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Replace the value of a key that exists with another one.
    pub overwrites: bool,
    /// Write a key whose lease has ended, without a lease.
    pub drops_leases: bool,
    /// In an import: also remove or overwrite a key that a client holds with a lease.
    pub takes_leased: bool,
    /// In an import: do not raise the cluster's revision to that of the file.
    pub keeps_revision: bool,
}

/// What becomes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is missing, and gets its earlier value.
    Restore,
    /// It has another value from this revision, and gets its earlier one.
    Overwrite(i64),
    /// It has its earlier value.
    Unchanged,
    /// It keeps the other value that it has from this revision.
    Newer(i64),
    /// It stays as it is, because its lease has ended.
    LeaseEnded,
    /// It stays as it is, because Kubernetes has marked the earlier value for deletion, and would delete it again.
    Terminating,
    /// It stays as it is, because a client has changed it since the plan was shown.
    Changed,
    /// It keeps its other value, because a client holds it with another lease, as a lock.
    Held,
}

/// A key of a plan.
#[derive(Clone, Debug, PartialEq)]
pub struct Planned {
    /// The key as it was.
    pub pair: KeyValue,
    /// What becomes of it.
    pub fate: Fate,
    /// The lease with which it is written; 0 for none.
    pub lease: i64,
}

impl Planned {
    /// True if the key is written.
    pub fn is_written(&self) -> bool {
        matches!(self.fate, Fate::Restore | Fate::Overwrite(_))
    }

    /// True if Kubernetes would delete the key again.
    pub fn is_terminating(&self) -> bool {
        is_terminating(&self.pair.value)
    }

    /// True if the value cannot be read and is not the key's first one. So Kubernetes may have marked it for deletion.
    pub fn may_be_terminating(&self) -> bool {
        is_opaque(&self.pair.value) && self.pair.version > 1
    }

    /// The revision of the key's last change when the plan was made, if it is written; 0 if it was missing.
    pub(crate) fn seen(&self) -> i64 {
        if let Fate::Overwrite(revision) = self.fate { revision } else { 0 }
    }
}

/// The earlier keys, and what becomes of them.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The keys, in order.
    pub keys: Vec<Planned>,
    /// The number of values that are from before Kubernetes marked them for deletion.
    pub unmarked: usize,
    /// For [`Wanted::At`]: the keys that exist now and did not at that revision, in order. They stay.
    pub later: Vec<Bytes>,
    pub(crate) rules: Rules,
    /// The root of the namespace that is wanted.
    pub(crate) root: Option<Bytes>,
}

impl Plan {
    /// Reads the wanted values of `keys` from `past`, and compares them with those in `cluster`.
    pub async fn make<S: Server>(
        past: &impl Past,
        cluster: &Live<S>,
        keys: &KeyRange,
        wanted: Wanted<'_>,
        rules: Rules,
    ) -> Result<Self, UndeleteError> {
        let mut pairs = earlier_pairs(past, keys, wanted).await?;
        let mut unmarked = 0;
        if matches!(wanted, Wanted::Before(_)) {
            for pair in &mut pairs {
                unmarked += usize::from(unmark(past, pair).await?);
            }
        }
        let (mut planned, names) =
            (Vec::with_capacity(pairs.len()), Vec::from_iter(pairs.iter().map(|pair| &pair.key)));
        let root = match wanted {
            Wanted::Namespace(namespace, ..) => Some(namespace.root.clone()),
            Wanted::Before(_) | Wanted::At(_) => None,
        };
        let judge = |at: usize, present: Option<KeyValue>| {
            let pair = pairs[at].clone();
            let is_last_value = matches!(wanted, Wanted::Before(_));
            let is_marked_unseen =
                is_last_value && is_opaque(&pair.value) && pair.version > 1 && is_container(&pair.key);
            let fate = match present {
                // An earlier run may have written the value from before the mark, which is not a newer one.
                _ if root.is_some() && is_terminating(&pair.value) => Fate::Terminating,
                Some(present) if present.value != pair.value && !rules.overwrites => Fate::Newer(present.mod_revision),
                _ if is_terminating(&pair.value) || is_marked_unseen => Fate::Terminating,
                Some(present) if present.value == pair.value => Fate::Unchanged,
                Some(present) if is_taken_from_holder(&present, pair.lease) => Fate::Held,
                Some(present) => Fate::Overwrite(present.mod_revision),
                None => Fate::Restore,
            };
            planned.push(Planned { fate, lease: pair.lease, pair });
        };
        cluster.read(&names, &RangeRequest::default(), judge).await?;
        let mut leases = BTreeMap::new();
        for planned in planned.iter_mut().filter(|planned| planned.is_written()) {
            if !cluster.has_lease(planned.lease, &mut leases).await? {
                (planned.lease, planned.fate) = (0, if rules.drops_leases { planned.fate } else { Fate::LeaseEnded });
            }
        }
        let mut later = Vec::new();
        if matches!(wanted, Wanted::At(_)) {
            let mut pages = Pages::new(keys, 0, FIRST_PAGE_KEYS).without_values();
            while let Some(page) = pages.next(cluster).await? {
                for present in &page {
                    let key = decoded(present)?.key;
                    later.extend(Some(key).filter(|key| !key.is_empty() && names.binary_search(&key).is_err()));
                }
            }
        }
        Ok(Self { keys: planned, unmarked, later, rules, root })
    }

    /// A checksum of the earlier keys and their revisions. It does not depend on the present keys.
    pub fn digest(&self) -> u32 {
        self.keys.iter().fold(0, |sum, Planned { pair, .. }| {
            crc32c::crc32c_append(crc32c::crc32c_append(sum, &pair.key), &pair.mod_revision.to_be_bytes())
        })
    }

    /// Leaves out the keys that have changed since `revision`, at which this plan was shown before.
    pub async fn keep_to<S: Server>(&mut self, cluster: &Live<S>, revision: i64) -> Result<(), UndeleteError> {
        let written: Vec<_> = self.keys.iter().filter(|planned| planned.is_written()).collect();
        let names: Vec<_> = written.iter().map(|planned| &planned.pair.key).collect();
        // After a compaction only this can be told, and a key that was deleted meanwhile is written.
        let mut has_changed: Vec<_> = written.iter().map(|planned| planned.seen() > revision).collect();
        let compare = |at: usize, then: Option<KeyValue>| {
            has_changed[at] = then.map_or(0, |then| then.mod_revision) != written[at].seen();
        };
        match cluster
            .read(&names, &RangeRequest { revision, keys_only: true, ..RangeRequest::default() }, compare)
            .await
        {
            Err(error) if error.is(Error::Compacted) => {}
            read => read?,
        }
        for (planned, has_changed) in self.keys.iter_mut().filter(|planned| planned.is_written()).zip(has_changed) {
            if has_changed {
                planned.fate = Fate::Changed;
            }
        }
        Ok(())
    }
}

async fn earlier_pairs(past: &impl Past, keys: &KeyRange, wanted: Wanted<'_>) -> Result<Vec<KeyValue>, UndeleteError> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    let mut keep = |pair: KeyValue| {
        bytes += (pair.key.len() + pair.value.len() + size_of::<KeyValue>() + size_of::<Planned>()) as u64;
        pairs.push(pair);
        if bytes > PLAN_BYTES_MAX {
            let limit = HumanBytes(PLAN_BYTES_MAX);
            return Err(UndeleteError::Other(format!(
                "these keys take more than {limit}: use several longer prefixes"
            )));
        }
        Ok(())
    };
    match wanted {
        Wanted::At(revision) => visit_keys(past, keys, revision, &mut keep).await?,
        Wanted::Namespace(namespace, revision, early) => {
            early.objects.iter().try_for_each(|(_, pair)| keep(pair.clone()))?;
            namespace.visit(past, revision, &mut keep).await?;
        }
        Wanted::Before(deletion) => {
            // The first and the last key that each revision has deleted.
            let mut ends: BTreeMap<i64, (&Bytes, &Bytes)> = BTreeMap::new();
            for (key, revision) in &deletion.keys {
                ends.entry(*revision).or_insert((key, key)).1 = key;
            }
            for (revision, (first, last)) in ends {
                let range =
                    KeyRange { key: first.clone(), end: if first == last { Bytes::new() } else { successor(last) } };
                let keep_deleted =
                    |pair: KeyValue| if deletion.keys.get(&pair.key) == Some(&revision) { keep(pair) } else { Ok(()) };
                visit_keys(past, &range, revision - 1, keep_deleted).await?;
            }
        }
    }
    pairs.sort_by(|one, other| one.key.cmp(&other.key));
    // An object that was marked early is there twice. The sort is stable, so the value without the mark stays.
    pairs.dedup_by(|later, first| later.key == first.key);
    // A restore that raises the revision leaves a key without a name.
    pairs.retain(|pair| !pair.key.is_empty());
    Ok(pairs)
}

/// Replaces a value that Kubernetes has marked for deletion by the last one before the mark, if the history has that.
async fn unmark(past: &impl Past, pair: &mut KeyValue) -> Result<bool, UndeleteError> {
    let mut earlier = pair.clone();
    while is_terminating(&earlier.value) {
        earlier = match pair_at(past, &pair.key, earlier.mod_revision - 1).await {
            Ok(Some(found)) => found,
            Ok(None) | Err(UndeleteError::Compacted { .. }) => return Ok(false),
            Err(error) => return Err(error),
        };
    }
    Ok(std::mem::replace(pair, earlier).mod_revision != pair.mod_revision)
}

/// The operation that reads one key.
pub(crate) fn get(key: &Bytes, shape: &RangeRequest) -> RequestOp {
    let range = RangeRequest { key: key.clone(), ..shape.clone() };
    RequestOp { request: Some(request_op::Request::RequestRange(range)) }
}

/// The results of a transaction with `count` operations of [`get`].
pub(crate) fn present_pairs(response: &TxnResponse, count: usize) -> Result<Vec<Option<KeyValue>>, UndeleteError> {
    let ranges = response.responses.iter().filter_map(|op| match &op.response {
        Some(response_op::Response::ResponseRange(range)) => Some(range),
        _ => None,
    });
    let pairs: Vec<_> =
        ranges.map(|range| range.kvs.first().map(|pair| decoded(pair)).transpose()).collect::<Result<_, _>>()?;
    if pairs.len() != count {
        return Err(UndeleteError::Other(format!("the server has responded to {} of {count} reads", pairs.len())));
    }
    Ok(pairs)
}

impl<S: Server> Live<S> {
    /// Those of `keys` that do not exist.
    pub async fn missing<'a>(&self, keys: &[&'a Bytes]) -> Result<Vec<&'a Bytes>, UndeleteError> {
        let mut missing = Vec::new();
        let shape = RangeRequest { keys_only: true, ..RangeRequest::default() };
        self.read(keys, &shape, |at, found| missing.extend(found.is_none().then_some(keys[at]))).await?;
        Ok(missing)
    }

    /// Reads each of `keys` with a request like `shape`, and calls `visit` with its position.
    pub(crate) async fn read(
        &self,
        keys: &[&Bytes],
        shape: &RangeRequest,
        mut visit: impl FnMut(usize, Option<KeyValue>),
    ) -> Result<(), UndeleteError> {
        let (mut done, mut batch_keys) = (0, BATCH_KEYS);
        while done < keys.len() {
            let batch = &keys[done..keys.len().min(done + batch_keys)];
            let success = batch.iter().map(|key| get(key, shape)).collect();
            match self.txn(&TxnRequest { success, ..TxnRequest::default() }).await {
                Err(error) if error.is(Error::TooManyOps) && batch_keys > 1 => batch_keys /= 2,
                response => {
                    for found in present_pairs(&response?, batch.len())? {
                        visit(done, found);
                        done += 1;
                    }
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, UndeleteError> {
        self.call(async |connection| kv(connection).txn(request.clone()).await).await
    }

    /// True if `id` is 0, or a lease that has not ended. `known` keeps the responses.
    pub(crate) async fn has_lease(&self, id: i64, known: &mut BTreeMap<i64, bool>) -> Result<bool, UndeleteError> {
        if id != 0 && !known.contains_key(&id) {
            known.insert(id, self.lease(id, false).await?.is_some());
        }
        Ok(id == 0 || known[&id])
    }
}
