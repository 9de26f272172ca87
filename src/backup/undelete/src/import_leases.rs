//! Finds or grants the leases of an import. Their ids follow from the file and the prefix, so a second run finds the
//! leases of the first.
//!
//! A lease keeps its id where it can, so that its holder can go on renewing it. It must never be shared with the keys of
//! another tenant: they would end together, and with authentication neither holder could renew it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_types::Error;

use crate::export::KNOWN_LEASES_MAX;
use crate::export_file::ExportHead;
use crate::live::{Live, Server, leases};
use crate::past::{KeyRange, UndeleteError};

pub(crate) struct ImportLeases<'a, S> {
    cluster: &'a Live<S>,
    keys: &'a KeyRange,
    keeps_prefix: bool,
    /// The cluster's id for each id of the file.
    granted: RefCell<BTreeMap<i64, i64>>,
    /// The ids of the file for which the cluster has had a lease. `None` once they are too many to remember.
    existed: RefCell<Option<BTreeSet<i64>>>,
}

impl<'a, S: Server> ImportLeases<'a, S> {
    pub fn new(cluster: &'a Live<S>, keys: &'a KeyRange, head: &ExportHead) -> Self {
        let existed = RefCell::new(Some(BTreeSet::new()));
        Self { cluster, keys, keeps_prefix: keys.key == head.prefix, granted: RefCell::default(), existed }
    }

    /// Notes that the cluster has a lease for the file's lease `id`.
    pub fn note_existing(&self, id: i64) {
        let mut existed = self.existed.borrow_mut();
        existed.iter_mut().for_each(|ids| _ = ids.insert(id));
        existed.take_if(|ids| ids.len() > KNOWN_LEASES_MAX);
    }

    /// True if a key with the lease `present` has what the file calls `id`. 0 is no lease.
    pub fn is_same(&self, id: i64, present: i64) -> bool {
        match id {
            0 => present == 0,
            _ => (self.keeps_prefix && present == id) || present == derived(&self.keys.key, id),
        }
    }

    /// The cluster's lease for the file's lease `id`. It is granted for `ttl` seconds if it is missing.
    pub async fn provide(&self, id: i64, ttl: i64) -> Result<i64, UndeleteError> {
        if let Some(known) = self.granted.borrow().get(&id) {
            return Ok(*known);
        }
        let mut chosen = derived(&self.keys.key, id);
        if self.cluster.lease(chosen, false).await?.is_none() {
            if self.keeps_prefix && (self.grant(id, ttl).await? || self.is_own(id).await?) {
                chosen = id;
            } else {
                self.grant(chosen, ttl).await?;
            }
        }
        self.note_existing(id);
        let mut granted = self.granted.borrow_mut();
        if granted.len() > KNOWN_LEASES_MAX {
            granted.clear();
        }
        granted.insert(id, chosen);
        Ok(chosen)
    }

    /// True if the cluster has had a lease for `id`, and that lease has ended since.
    pub async fn has_ended(&self, id: i64, known: &mut BTreeMap<i64, bool>) -> Result<bool, UndeleteError> {
        if self.existed.borrow().as_ref().is_some_and(|ids| !ids.contains(&id)) {
            return Ok(false);
        }
        let provided = self.granted.borrow().get(&id).copied();
        // Of a lease that is forgotten, or that an earlier run has granted, either id may be the right one.
        let ids = provided.map_or([derived(&self.keys.key, id), if self.keeps_prefix { id } else { 0 }], |id| [id, 0]);
        for id in ids.into_iter().filter(|id| *id != 0) {
            if self.cluster.has_lease(id, known).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns false if the lease exists.
    async fn grant(&self, id: i64, ttl: i64) -> Result<bool, UndeleteError> {
        match self.cluster.call(async |link| leases(link).lease_grant(LeaseGrantRequest { id, ttl }).await).await {
            Err(error) if error.is(Error::LeaseExist) => Ok(false),
            granted => granted.map(|_| true),
        }
    }

    /// False if only keys outside the prefix use the lease. The cluster's id cannot tell whose it is: clusters with the same
    /// flags have the same id.
    async fn is_own(&self, id: i64) -> Result<bool, UndeleteError> {
        match self.cluster.lease(id, true).await {
            Err(error) if error.is(Error::PermissionDenied) => Ok(false),
            lease => Ok(lease?
                .is_some_and(|lease| lease.keys.is_empty() || lease.keys.iter().any(|key| self.keys.contains(key)))),
        }
    }
}

/// The id for a lease that cannot keep its own: FNV-1a, made positive. It must stay the same in later releases, which may
/// repeat an import.
fn derived(prefix: &[u8], id: i64) -> i64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = id.to_be_bytes().iter().chain(prefix).fold(0xcbf2_9ce4_8422_2325, step);
    (hash.cast_signed() & i64::MAX).max(1)
}
