//! Responds to questions about the keys of leases in slices, so that a million keys or leases delay no heartbeat.
//!
//! Other tasks run between two slices, but the apply loop applies no entry. So a response describes one state.

use bytes::Bytes;
use quorate_runtime::{Rt, invariant_in_tests, tunable};
use quorate_store::{AuthInfo, KeyAccess, Store};
use quorate_types::{Error, LeaseId};

/// The keys or leases of one slice.
const SLICE_ITEMS: usize = 1000;

fn slice_items() -> usize {
    tunable!("apply-slice-rows", SLICE_ITEMS, 1..=50)
}

/// The keys that are attached to a lease, in byte order.
pub async fn list(rt: &Rt, store: &Store, id: LeaseId) -> Vec<Bytes> {
    let (mut keys, max) = (Vec::<Bytes>::new(), slice_items());
    loop {
        let slice = store.lease_keys_after(id, keys.last().map(|key| &key[..]), max);
        let is_last = slice.len() < max;
        keys.extend(slice);
        if is_last {
            invariant_in_tests!(keys.is_sorted_by(|one, next| one < next), "the slices list each key once");
            return keys;
        }
        rt.yield_now().await;
    }
}

/// Returns an error unless the user has this `access` to all keys that are attached to a lease, or to any lease if `id`
/// is `None`.
pub async fn check(
    rt: &Rt,
    store: &Store,
    info: &AuthInfo,
    access: KeyAccess,
    id: Option<LeaseId>,
) -> Result<(), Error> {
    if id.is_some() {
        return store.check_lease_keys(info, access, id);
    }
    let (mut after, max) = (None, slice_items());
    loop {
        let slice = store.leases_with_keys_after(after, max);
        slice.iter().try_for_each(|id| store.check_lease_keys(info, access, Some(*id)))?;
        if slice.len() < max {
            return Ok(());
        }
        after = slice.last().copied();
        rt.yield_now().await;
    }
}
