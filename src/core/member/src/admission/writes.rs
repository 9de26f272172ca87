//! The bound on the writes of keys that this member has proposed and not yet applied.
//!
//! An entry in the log must be applied, also if its caller has given up, and reads and renewals wait behind it. So each
//! write takes permits in a [`Queue`] for what it costs to apply. A write that is given up there costs nothing.
//!
//! Only the apply loop finds out how long it waits for a write's keys. So such a write takes many permits at first. If
//! others of its kind were just applied, it keeps only as many as the last of them needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_runtime::{bug, mark, tunable};
use quorate_store::{ApplyCost, StoreReader};

use super::queue::{Permit, Queue, Ticket};

/// A small put takes one permit. So a member's own writes stay below etcd's limit of 5,000 unapplied entries.
const PERMITS: usize = 4096;
/// The most permits of one write. Four of these leave room for small writes. More would be too many if all members have
/// them.
const PERMITS_EACH_MAX: usize = 960;

/// What takes a further permit.
const PERMIT_BYTES: usize = 16 << 10;
const PERMIT_KEYS: usize = 16;
const PERMIT_TIME: Duration = Duration::from_micros(50);
/// The permits for a key that the apply loop has to wait for.
const AWAITED_KEY_PERMITS: usize = 96;

/// The permits of one write.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteCost {
    known: usize,
    awaited: usize,
}

impl WriteCost {
    /// The cost of a write of `bytes`.
    pub fn new(bytes: usize, ApplyCost { awaited_keys, written_keys }: ApplyCost) -> Self {
        let known = tunable!("write-places", 1_usize, 64..=960) + bytes / PERMIT_BYTES + written_keys / PERMIT_KEYS;
        Self { known, awaited: awaited_keys.min(PERMITS) * AWAITED_KEY_PERMITS }
    }

    /// The cost of `request`, which has `bytes`. Only writes of keys have one: leases and alarms must work under overload.
    pub fn of(request: &InternalRaftRequest, bytes: usize, store: &StoreReader) -> Self {
        match request {
            InternalRaftRequest { put: None, txn: None, delete_range: None, .. } => Self::default(),
            _ => Self::new(bytes, ApplyCost::if_plain(request).unwrap_or_else(|| store.view().apply_cost(request))),
        }
    }
}

/// The permits for writes.
pub struct WriteBound {
    queue: Queue,
    /// The permits that the last write with awaited keys has needed for them.
    last_awaited: Arc<AtomicUsize>,
}

/// The permits of a write that is under way. They are free again when this is dropped.
#[derive(Debug)]
pub struct Admitted {
    _permit: Permit,
    last_awaited: Option<Arc<AtomicUsize>>,
}

impl WriteBound {
    pub fn new() -> Self {
        Self { queue: Queue::new(PERMITS), last_awaited: Arc::default() }
    }

    /// See [`Queue::in_use`].
    pub fn in_use(&self) -> usize {
        self.queue.in_use()
    }

    /// Waits until a write of `caller` may be proposed. Keep the result until the write is applied or lost.
    pub async fn enter(&self, caller: Option<u64>, WriteCost { known, awaited }: WriteCost) -> Option<Admitted> {
        if known == 0 || bug!("writes-enter-the-log-at-any-lag") {
            return None;
        }
        let permits = (known + awaited).min(PERMITS_EACH_MAX);
        let last_awaited = (awaited > 0).then(|| Arc::clone(&self.last_awaited));
        if let Some(permit) = self.queue.try_enter(permits) {
            // An earlier write may have been of quite another kind.
            last_awaited.iter().for_each(|last| last.store(PERMITS, Ordering::Relaxed));
            return Some(Admitted { _permit: permit, last_awaited });
        }
        mark!("write_waits_for_places");
        // Boxed, because each proposal copies this future.
        let mut permit =
            Box::pin(self.queue.enter(Ticket { size_bytes: permits * PERMIT_BYTES, caller }, permits)).await;
        permit.shrink_to(known + self.last_awaited.load(Ordering::Relaxed));
        Some(Admitted { _permit: permit, last_awaited })
    }
}

impl Admitted {
    /// Notes how long the write took to apply.
    pub fn applied_in(self, took: Duration) {
        let permits = (took.div_duration_f64(PERMIT_TIME) as usize).min(PERMITS);
        self.last_awaited.iter().for_each(|last| last.store(permits, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// How many of 1,000 writes are under way at once: at first, and after the first of them has taken `took`.
    fn under_way(cost: ApplyCost, took: Duration) -> (usize, usize) {
        let bound = WriteBound::new();
        let mut waiting = Vec::from_iter((0..1000).map(|_| Box::pin(bound.enter(Some(1), WriteCost::new(100, cost)))));
        let mut admit = |admitted: &mut Vec<Admitted>| {
            waiting.retain_mut(|write| write.now_or_never().map(|it| admitted.extend(it)).is_none());
            admitted.len()
        };
        let mut admitted = Vec::new();
        let first = admit(&mut admitted);
        admitted.remove(0).applied_in(took);
        (first, admit(&mut admitted))
    }

    #[test]
    fn writes_with_awaited_keys_stay_few_only_if_they_prove_slow() {
        let cost = ApplyCost { awaited_keys: 2500, written_keys: 1 };
        assert_eq!(under_way(cost, Duration::from_millis(40)), (4, 4));
        assert_eq!(under_way(cost, Duration::ZERO), (4, 260));
    }

    #[test]
    fn a_transaction_counts_by_the_keys_that_it_writes() {
        assert_eq!(under_way(ApplyCost { awaited_keys: 0, written_keys: 128 }, Duration::ZERO), (455, 455));
    }
}
