//! The leases: which exist, how long each was granted for, and which keys are attached to it. `apply` and `mvcc::write`
//! change them, and views read them.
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
//! Readers share the leases in shards. A snapshot of all leases costs one pointer, and a later change copies one shard.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::leasepb;
use quorate_runtime::bug;
use quorate_types::{Error, LeaseId};

use crate::sync::Arc;

/// The longest time to live that can be granted, in seconds. This is etcd's limit.
pub(crate) const TTL_MAX_SECS: i64 = 9_000_000_000;

const SHARDS: usize = 64;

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
#[derive(Clone)]
pub(crate) struct LeaseSnapshot {
    shards: Arc<[Arc<BTreeMap<LeaseId, Grant>>; SHARDS]>,
}

impl Default for LeaseSnapshot {
    fn default() -> Self {
        Self { shards: Arc::new(std::array::from_fn(|_| Arc::default())) }
    }
}

impl LeaseSnapshot {
    fn shard(id: LeaseId) -> usize {
        // An id consists of a member id, a time and a counter. The low bits of the counter differ the most.
        (id.0 as u64 % SHARDS as u64) as usize
    }

    /// The grant of a lease, if the lease exists.
    pub(crate) fn get(&self, id: LeaseId) -> Option<Grant> {
        self.shards[Self::shard(id)].get(&id).copied()
    }

    /// All leases, ordered by id.
    pub(crate) fn all(&self) -> Vec<(LeaseId, Grant)> {
        let mut all: Vec<_> =
            self.shards.iter().flat_map(|shard| shard.iter().map(|(id, grant)| (*id, *grant))).collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }

    fn shard_mut(&mut self, id: LeaseId) -> &mut BTreeMap<LeaseId, Grant> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.shards)[Self::shard(id)])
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
        self.grants.shard_mut(id).insert(id, grant);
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
        let ttl_secs = ttl_secs.max(ttl_min_secs);
        self.grants.shard_mut(id).insert(id, Grant { ttl_secs, remaining_ttl_secs: 0 });
        self.dirty.insert(id);
        Ok(ttl_secs)
    }

    /// Records the remaining time of a lease. Does nothing if the lease is gone.
    pub(crate) fn checkpoint(&mut self, id: LeaseId, remaining_ttl_secs: i64) {
        if self.exists(id)
            && let Some(grant) = self.grants.shard_mut(id).get_mut(&id)
        {
            grant.remaining_ttl_secs = remaining_ttl_secs;
            if !bug!("checkpoint-not-written") {
                self.dirty.insert(id);
            }
        }
    }

    /// The keys that are attached to a lease, in byte order.
    pub(crate) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &[u8]> {
        self.attached.get(&id).into_iter().flatten().map(|key| &key[..])
    }

    /// The keys that are attached to any lease.
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.attached.values().flatten().map(|key| &key[..])
    }

    /// The first `max` keys that are attached to a lease, in byte order.
    pub(crate) fn first_keys(&self, id: LeaseId, max: usize) -> Vec<Box<[u8]>> {
        self.attached.get(&id).into_iter().flatten().take(max).cloned().collect()
    }

    /// Removes a lease. Its keys must be deleted first.
    pub(crate) fn revoke(&mut self, id: LeaseId) {
        assert!(!self.attached.contains_key(&id), "lease {id} is revoked while keys are attached to it");
        self.grants.shard_mut(id).remove(&id);
        self.dirty.insert(id);
    }

    /// Moves `key` from the lease `old` to the lease `new`; either may be [`LeaseId::NONE`].
    pub(crate) fn moved(&mut self, key: &[u8], old: LeaseId, new: LeaseId) {
        if old != new
            && old != LeaseId::NONE
            && !bug!("moved-key-stays-on-its-old-lease")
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
