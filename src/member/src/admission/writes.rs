//! The bound on the writes of keys that this member has proposed and not yet applied.
//!
//! An entry in the log must be applied, also if its caller has given up, and reads and renewals wait behind it. So each
//! write takes places in a [`Queue`] for what it costs to apply. A write that is given up there costs nothing.

use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_runtime::{bug, mark, tunable};
use quorate_store::{ApplyCost, StoreReader};

use super::queue::{Place, Queue, Ticket};

/// A small put takes one place. So a member's own writes stay below etcd's limit of 5,000 unapplied entries.
const PLACES: usize = 4096;
/// The most places of one write. Four of these leave room for small writes. More would be too many if all members have them.
const PLACES_EACH_MAX: usize = 960;

/// What takes a further place.
const PLACE_BYTES: usize = 16 << 10;
const PLACE_DELETED_KEYS: usize = 16;
/// The places for a key that the apply loop has to wait for.
const AWAITED_KEY_PLACES: usize = 96;

/// The places for writes.
pub struct WriteBound(Queue);

/// The places of a write of `bytes`.
pub fn places(bytes: usize, ApplyCost { awaited_keys, deleted_keys }: ApplyCost) -> usize {
    let awaited = awaited_keys.saturating_mul(AWAITED_KEY_PLACES).min(PLACES);
    let own = tunable!("write-places", 1_usize) + bytes / PLACE_BYTES;
    (own + deleted_keys / PLACE_DELETED_KEYS + awaited).min(PLACES_EACH_MAX)
}

/// The places of `request`, which has `bytes`. Only writes of keys have any: leases and alarms must work under overload.
pub fn places_of(request: &InternalRaftRequest, bytes: usize, store: &StoreReader) -> usize {
    match request {
        InternalRaftRequest { put: Some(put), .. } if !put.ignore_value => places(bytes, ApplyCost::default()),
        InternalRaftRequest { put: None, txn: None, delete_range: None, .. } => 0,
        _ => places(bytes, store.view().apply_cost(request)),
    }
}

impl WriteBound {
    pub fn new() -> Self {
        Self(Queue::new(PLACES))
    }

    /// Waits until a write of `caller` may be proposed. Keep the result until the write is applied or lost.
    pub async fn enter(&self, caller: Option<u64>, places: usize) -> Option<Place> {
        if places == 0 || bug!("writes-enter-the-log-at-any-lag") {
            return None;
        }
        if let Some(place) = self.0.try_enter(places) {
            return Some(place);
        }
        mark!("write_waits_for_places");
        // Boxed, because each proposal copies this future.
        Some(Box::pin(self.0.enter(Ticket { size_bytes: places * PLACE_BYTES, caller }, places)).await)
    }
}
