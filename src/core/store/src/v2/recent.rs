//! A cache of the nodes that were most recently written to the database. Most reads find their node here, without the
//! database.
//!
//! Everything here is also in the database. So nothing is lost when nodes are dropped, and the cache is empty after a
//! start.
//!
//! The hash of a key chooses a bucket, and a full bucket drops its oldest nodes. So a look-up reads one short list,
//! whatever the keys are. Views share the buckets; a change copies the bucket only if a view has it.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_runtime::tunable;

use super::nodes::ChangedNodes;
use super::record::NodeRecord;

/// The maximum size of the cache. Small in tests, so that they also read nodes from the database.
const BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 64 << 20 };

/// The maximum size of one bucket. A larger node is always read from the database.
const BUCKET_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 8 << 10 };

/// The memory that a node takes in addition to its key and its value.
const NODE_OVERHEAD_BYTES: usize = size_of::<NodeRecord>() + 64;

/// The nodes, by the keys of their rows. A copy costs one pointer.
#[derive(Clone, Default)]
pub(crate) struct RecentNodes {
    /// Empty until the first node is added. Each bucket has its oldest node first.
    buckets: Arc<Vec<Arc<VecDeque<RecentNode>>>>,
    /// The store's limit for a cache. `None` before the first flush.
    limit_bytes: Option<usize>,
}

#[derive(Clone)]
struct RecentNode {
    hash: u32,
    weight_bytes: u32,
    key: Arc<[u8]>,
    /// `None` for a node that does not exist.
    record: Option<Arc<NodeRecord>>,
}

impl RecentNode {
    fn has_key(&self, hash: u32, key: &[u8]) -> bool {
        self.hash == hash && *self.key == *key
    }
}

fn weight_bytes(key: &[u8], record: Option<&NodeRecord>) -> usize {
    let value = record.and_then(|record| record.value.as_ref());
    NODE_OVERHEAD_BYTES + key.len() + value.map_or(0, String::len)
}

impl RecentNodes {
    /// Looks up a node. `None` if the key is not cached; `Some(None)` if the node is known not to exist.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Arc<NodeRecord>>> {
        let hash = crc32c::crc32c(key);
        let bucket = &self.buckets[(hash as usize).checked_rem(self.buckets.len())?];
        bucket.iter().find(|node| node.has_key(hash, key)).map(|node| &node.record)
    }

    /// Adds changes that have just been written to the database. From now on the cache has at most `limit_bytes`.
    pub(crate) fn with(mut self, changes: &ChangedNodes, limit_bytes: usize) -> Self {
        self.limit_bytes = Some(limit_bytes.max(BUCKET_BYTES_MAX));
        for (key, record) in changes.iter() {
            self.insert(Arc::clone(key), record.clone());
        }
        self
    }

    /// Adds a node. The database must have the same record by the time a reader looks for the node here.
    fn insert(&mut self, key: Arc<[u8]>, record: Option<Arc<NodeRecord>>) {
        let bytes_max =
            tunable!("v2-recent-bytes", BYTES_MAX, 500..=64 << 10).min(self.limit_bytes.unwrap_or(usize::MAX));
        let buckets = Arc::make_mut(&mut self.buckets);
        if buckets.is_empty() {
            buckets.resize_with(bytes_max.div_ceil(BUCKET_BYTES_MAX), Arc::default);
        }
        let (hash, bucket_count) = (crc32c::crc32c(&key), buckets.len());
        let bucket = Arc::make_mut(&mut buckets[hash as usize % bucket_count]);
        bucket.retain(|node| !node.has_key(hash, &key));
        let new_bytes = weight_bytes(&key, record.as_deref());
        let Some(others_bytes_max) = (bytes_max / bucket_count).checked_sub(new_bytes) else { return };
        while bucket.iter().map(|node| node.weight_bytes as usize).sum::<usize>() > others_bytes_max {
            bucket.pop_front();
        }
        let weight_bytes = u32::try_from(new_bytes).expect("the node fits into a bucket");
        bucket.push_back(RecentNode { hash, weight_bytes, key, record });
    }

    /// Adds a node that was found elsewhere, unless it is here already.
    pub(super) fn keep(&mut self, key: &[u8], record: &Arc<NodeRecord>) {
        if self.get(key).is_none() {
            self.insert(key.into(), Some(Arc::clone(record)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(bytes: usize) -> Option<Arc<NodeRecord>> {
        Some(Arc::new(NodeRecord::new(Some("x".repeat(bytes)), 1, None)))
    }

    #[test]
    fn only_the_newest_nodes_are_kept() {
        let mut recent = RecentNodes::default();
        let key = |number: usize| -> Arc<[u8]> { number.to_be_bytes().as_slice().into() };
        let found = |recent: &RecentNodes| -> Vec<usize> {
            (0..100).filter(|number| recent.get(&key(*number)).is_some()).collect()
        };
        for number in 0..100 {
            recent.insert(key(number), record(100));
            recent.keep(&key(7), &record(0).unwrap());
        }
        let kept = found(&recent);
        let fitting = BYTES_MAX / weight_bytes(&key(0), record(100).as_deref());
        assert!(kept.contains(&7) && kept.contains(&99), "{kept:?}");
        assert!((fitting / 2..=fitting + 2).contains(&kept.len()), "{fitting} fit, and {kept:?} are kept");
        recent.insert(key(7), None);
        assert_eq!(recent.get(&key(7)), Some(&None), "it was removed");
    }

    #[test]
    fn a_node_that_is_too_large_removes_its_old_value_but_not_from_copies() {
        let mut recent = RecentNodes::default();
        recent.insert(b"a".as_slice().into(), record(1));
        let copy = recent.clone();
        recent.insert(b"a".as_slice().into(), record(BUCKET_BYTES_MAX));
        assert_eq!((recent.get(b"a"), copy.get(b"a")), (None, Some(&record(1))));
    }
}
