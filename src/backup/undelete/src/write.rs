//! Carries out a plan in the order that Kubernetes needs, and checks that its keys have stayed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;

use crate::guarded::{Guarded, Writer, Written, quota_bytes};
use crate::import_locks::is_lock_key;
use crate::kubernetes::{generations, is_object, is_opaque, is_terminating, resource};
use crate::live::{Live, Server};
use crate::past::{Change, KeyRange, Past as _, Span, UndeleteError};
use crate::plan::{Fate, Plan, Planned};

/// The time for the controllers of Kubernetes to see one stage before the next one is written.
const STAGE_PAUSE: Duration = Duration::from_secs(1);
/// The time in which they delete an object again. They wait five seconds before they empty a namespace.
const OBJECT_PATIENCE: Duration = Duration::from_secs(3);
const NAMESPACE_PATIENCE: Duration = Duration::from_secs(8);

impl Plan {
    /// What the writes take of a quota.
    pub fn bytes(&self) -> u64 {
        let written = self.keys.iter().filter(|planned| planned.is_written());
        written.map(|Planned { pair, .. }| quota_bytes(&pair.key, &pair.value)).sum()
    }

    /// Writes the keys, and counts them in `written`, which is also right after an error. A new plan then has the rest.
    pub async fn write<S: Server>(&self, cluster: &Live<S>, written: &mut Written) -> Result<(), UndeleteError> {
        let written = Cell::from_mut(written);
        let count = |more| written.update(|before| before + more);
        let writer = Writer::new(cluster, self.rules.drops_leases, &count);
        for (at, stage) in self.stages().into_iter().enumerate() {
            if at > 0 {
                cluster.0.rt().sleep(STAGE_PAUSE).await;
            }
            let guarded = |planned: &Planned| Guarded {
                key: planned.pair.key.clone(),
                value: Some(planned.pair.value.clone()),
                lease: planned.lease,
                seen: planned.seen(),
            };
            let (mut locks, others): (Vec<&Planned>, Vec<_>) =
                stage.into_iter().partition(|planned| is_lock_key(&planned.pair.key, planned.lease));
            writer.write(others.into_iter().map(guarded), false).await?;
            locks.sort_by_key(|planned| planned.pair.create_revision);
            for lock in locks {
                Box::pin(writer.write(std::iter::once(guarded(lock)), false)).await?;
            }
        }
        writer.finish()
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
}
