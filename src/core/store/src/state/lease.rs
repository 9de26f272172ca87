//! The leases: which exist, how long each was granted for, and which keys are attached to it.
//!
//! A lease is a replicated record. Nothing here measures time: the leader decides when a lease has expired, and then
//! proposes its revocation. The leader also proposes checkpoints, which record the remaining time.
//!
//! - **grant** stores a lease. A time to live below the member's minimum is raised to the minimum.
//! - **put** moves a key from its old lease to its new one (0 is no lease), and **delete** detaches it.
//! - **revoke** deletes all attached keys in byte order under one revision, and then the lease.
//!
//! Attachments are not stored. At the start they are rebuilt from the leases that the newest rows of live keys name. A
//! key that names a missing lease is attached to nothing.
//!
//! Readers share the leases in a tree. A snapshot of all leases costs one pointer, and a later change copies one path.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quorate_proto::leasepb;
use quorate_runtime::invariant_in_tests;
use quorate_types::{Error, LeaseId};

use crate::sync::Arc;

/// The longest time to live that can be granted, in seconds. This is etcd's limit.
pub(crate) const TTL_MAX_SECS: i64 = 9_000_000_000;

/// Each level of the tree tells leases apart by this many bits.
const LEVEL_BITS: u32 = 4;
const CHILDREN: usize = 1 << LEVEL_BITS;
/// A leaf with more leases is divided.
const LEAF_LEASES_MAX: usize = 32;

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The time to live that was granted, in seconds.
    pub ttl_secs: i64,
    /// The remaining time at the last checkpoint, in seconds; 0 if there was none since the last renewal.
    pub remaining_ttl_secs: i64,
}

impl Grant {
    /// The lease as the database and snapshot files store it.
    pub(crate) fn to_record(self, id: LeaseId) -> leasepb::Lease {
        leasepb::Lease { id: id.0, ttl: self.ttl_secs, remaining_ttl: self.remaining_ttl_secs }
    }

    /// Reads the id and the grant from a stored lease.
    pub(crate) fn from_record(record: &leasepb::Lease) -> (LeaseId, Self) {
        (LeaseId(record.id), Self { ttl_secs: record.ttl, remaining_ttl_secs: record.remaining_ttl })
    }
}

/// All leases at one moment, without their keys.
#[derive(Clone, Default)]
pub(crate) struct LeaseSnapshot {
    root: Arc<Node>,
}

/// A node of a tree over the bits of ids, the lowest first: those of a counter differ the most. Whatever ids clients
/// choose, the tree has at most 16 levels.
#[derive(Clone)]
enum Node {
    Leaf(Vec<(LeaseId, Grant)>),
    Branch(Vec<Arc<Node>>),
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

fn child_of(id: LeaseId, level: u32) -> usize {
    (id.0.cast_unsigned() >> (level * LEVEL_BITS)) as usize % CHILDREN
}

impl Node {
    /// Adds, replaces or removes a lease.
    fn set(&mut self, id: LeaseId, grant: Option<Grant>, level: u32) {
        match self {
            Self::Leaf(leases) => {
                leases.retain(|(other, _)| *other != id);
                leases.extend(grant.map(|grant| (id, grant)));
                if leases.len() > LEAF_LEASES_MAX {
                    let leases = std::mem::take(leases);
                    *self = Self::Branch((0..CHILDREN).map(|_| Arc::default()).collect());
                    leases.into_iter().for_each(|(id, grant)| self.set(id, Some(grant), level));
                }
            }
            Self::Branch(children) => {
                Arc::make_mut(&mut children[child_of(id, level)]).set(id, grant, level + 1);
                if children.iter().all(|child| matches!(&**child, Self::Leaf(leases) if leases.is_empty())) {
                    *self = Self::default();
                }
            }
        }
    }

    fn collect(&self, all: &mut Vec<(LeaseId, Grant)>) {
        match self {
            Self::Leaf(leases) => all.extend_from_slice(leases),
            Self::Branch(children) => children.iter().for_each(|child| child.collect(all)),
        }
    }
}

impl LeaseSnapshot {
    /// The grant of a lease, if the lease exists.
    pub(crate) fn get(&self, id: LeaseId) -> Option<Grant> {
        let (mut node, mut level) = (&*self.root, 0);
        loop {
            match node {
                Node::Leaf(leases) => return leases.iter().find(|(other, _)| *other == id).map(|(_, grant)| *grant),
                Node::Branch(children) => (node, level) = (&*children[child_of(id, level)], level + 1),
            }
        }
    }

    /// All leases, ordered by id.
    pub(crate) fn all(&self) -> Vec<(LeaseId, Grant)> {
        let mut all = Vec::new();
        self.root.collect(&mut all);
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }

    fn set(&mut self, id: LeaseId, grant: Option<Grant>) {
        Arc::make_mut(&mut self.root).set(id, grant, 0);
    }
}

/// The writer's leases, with the keys that are attached to them.
#[derive(Default)]
pub(crate) struct LeaseTable {
    grants: LeaseSnapshot,
    attached: BTreeMap<LeaseId, BTreeSet<Box<[u8]>>>,
    /// The leases that have changed since the last flush.
    dirty: BTreeSet<LeaseId>,
}

impl LeaseTable {
    /// Adds a lease that was read from the database.
    pub(crate) fn restore(&mut self, id: LeaseId, grant: Grant) {
        self.grants.set(id, Some(grant));
    }

    /// A snapshot of all leases for readers.
    pub(crate) fn snapshot(&self) -> LeaseSnapshot {
        self.grants.clone()
    }

    /// True if the lease was granted and is not revoked.
    pub(crate) fn exists(&self, id: LeaseId) -> bool {
        self.grants.get(id).is_some()
    }

    /// Grants a lease. Returns its time to live, which may be raised to the minimum.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl_secs: i64, ttl_min_secs: i64) -> Result<i64, Error> {
        if id == LeaseId::NONE {
            return Err(Error::LeaseNotFound);
        }
        if ttl_secs > TTL_MAX_SECS {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.exists(id) {
            return Err(Error::LeaseExist);
        }
        invariant_in_tests!(!self.attached.contains_key(&id), "a new lease has no keys");
        let ttl_secs = ttl_secs.max(ttl_min_secs);
        self.grants.set(id, Some(Grant { ttl_secs, remaining_ttl_secs: 0 }));
        self.dirty.insert(id);
        Ok(ttl_secs)
    }

    /// Records the remaining time of a lease. Does nothing if the lease is gone.
    pub(crate) fn checkpoint(&mut self, id: LeaseId, remaining_ttl_secs: i64) {
        if let Some(grant) = self.grants.get(id) {
            self.grants.set(id, Some(Grant { remaining_ttl_secs, ..grant }));
            self.dirty.insert(id);
        }
    }

    /// The keys that are attached to a lease, in byte order.
    pub(crate) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &[u8]> {
        self.attached.get(&id).into_iter().flatten().map(|key| &key[..])
    }

    /// The keys that are attached to a lease from `start` on, in byte order.
    pub(crate) fn keys_from<'a>(
        &'a self,
        id: LeaseId,
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let keys = self.attached.get(&id).map(|keys| keys.range::<[u8], _>((start, Bound::Unbounded)));
        keys.into_iter().flatten().map(|key| &key[..])
    }

    /// The leases that have keys from `start` on, ordered by id.
    pub(crate) fn with_keys(&self, start: Bound<LeaseId>) -> impl Iterator<Item = LeaseId> {
        self.attached.range((start, Bound::Unbounded)).map(|(id, _)| *id)
    }

    /// The first `max` keys that are attached to a lease, in byte order.
    pub(crate) fn first_keys(&self, id: LeaseId, max: usize) -> Vec<Box<[u8]>> {
        self.attached.get(&id).into_iter().flatten().take(max).cloned().collect()
    }

    /// Removes a lease. Its keys must be deleted first.
    pub(crate) fn revoke(&mut self, id: LeaseId) {
        invariant_in_tests!(self.exists(id), "only a lease that exists is revoked");
        assert!(!self.attached.contains_key(&id), "lease {id} is revoked while keys are attached to it");
        self.grants.set(id, None);
        self.dirty.insert(id);
    }

    /// Moves `key` from the lease `old` to the lease `new`; either may be [`LeaseId::NONE`].
    pub(crate) fn moved(&mut self, key: &[u8], old: LeaseId, new: LeaseId) {
        if old != new
            && old != LeaseId::NONE
            && let Some(keys) = self.attached.get_mut(&old)
        {
            keys.remove(key);
            if keys.is_empty() {
                self.attached.remove(&old);
            }
        }
        if new != LeaseId::NONE && self.exists(new) {
            let keys = self.attached.entry(new).or_default();
            if !keys.contains(key) {
                keys.insert(key.into());
            }
        }
    }

    /// Returns the leases that have changed since the last call, for a flush; `None` for a revoked one.
    pub(crate) fn take_dirty(&mut self) -> Vec<(LeaseId, Option<Grant>)> {
        std::mem::take(&mut self.dirty).into_iter().map(|id| (id, self.grants.get(id))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANT: Grant = Grant { ttl_secs: 60, remaining_ttl_secs: 0 };

    /// The leases and pointers in the nodes of `new` that it does not share with `old`.
    fn copied(old: Option<&Arc<Node>>, new: &Arc<Node>) -> usize {
        let old_child = |index: usize| match old.map(|old| &**old) {
            Some(Node::Branch(children)) => Some(&children[index]),
            _ => None,
        };
        match &**new {
            _ if old.is_some_and(|old| Arc::ptr_eq(old, new)) => 0,
            Node::Leaf(leases) => leases.len(),
            Node::Branch(children) => (0..CHILDREN).map(|index| 1 + copied(old_child(index), &children[index])).sum(),
        }
    }

    #[test]
    fn a_grant_copies_little_however_many_leases_there_are_and_whatever_their_ids() {
        for (count, step) in [(1_000_000, 1), (20_000, 64), (20_000, -1 << 44)] {
            let mut table = LeaseTable::default();
            (1..count).for_each(|number| table.restore(LeaseId(number * step), GRANT));
            let (before, last) = (table.snapshot(), LeaseId(count * step));
            table.grant(last, 60, 0).unwrap();
            let copied = copied(Some(&before.root), &table.grants.root);
            assert!(copied <= 16 * CHILDREN + LEAF_LEASES_MAX, "{copied} with {count} leases");
            assert_eq!((before.get(last), table.grants.get(last)), (None, Some(GRANT)));
        }
    }

    #[test]
    fn revoked_leases_leave_nothing_behind_and_stay_in_earlier_snapshots() {
        let ids: Vec<LeaseId> = (-500..500).filter(|id| *id != 0).map(|id| LeaseId(id << 7)).collect();
        let mut table = LeaseTable::default();
        ids.iter().for_each(|id| table.restore(*id, GRANT));
        let before = table.snapshot();
        ids.iter().for_each(|id| table.revoke(*id));
        assert_eq!(copied(None, &table.grants.root), 0);
        assert_eq!(before.all(), ids.iter().map(|id| (*id, GRANT)).collect::<Vec<_>>());
    }
}
