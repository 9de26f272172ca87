//! Bounds the bytes of requests that the budget does not cover: of those that are too small to wait for memory, and of those
//! that wait. A request beyond the bound is refused at once, because waiting would take more memory.
//!
//! A caller may take more only while it holds less than is free. So a flood always leaves room for other callers. The large
//! requests of a connection count as a caller of their own, so they also leave room for its small ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_member::shares;
use quorate_runtime::invariant_in_tests;

/// A request of at most this size is not counted: its call takes as much.
const TINY_BYTES: usize = 2 << 10;

/// A connection, and whether these are its large requests.
type Caller = (Option<u64>, bool);

/// The requests of all clients, under a memory limit.
#[derive(Debug)]
pub struct Intake {
    /// The bytes of all callers, and of each.
    held: Mutex<(usize, BTreeMap<Caller, usize>)>,
    bytes_max: usize,
    /// How much of a request may arrive while nobody reads it.
    pub window_bytes: usize,
}

/// One request. It no longer counts when this is dropped.
#[derive(Debug)]
pub struct Taken {
    intake: Arc<Intake>,
    caller: Caller,
    bytes: usize,
}

impl Intake {
    pub fn new(memory_limit_bytes: usize, window_bytes: usize) -> Self {
        Self { held: Mutex::default(), bytes_max: shares::INTAKE.of(Some(memory_limit_bytes)), window_bytes }
    }

    /// Counts `bytes` of a request, instead of what `taken` has counted. False if that is too much.
    pub fn take(self: &Arc<Self>, taken: &mut Option<Taken>, caller: Caller, bytes: usize) -> bool {
        let grows = taken.take().is_none_or(|before| before.bytes < bytes);
        if bytes <= TINY_BYTES {
            return true;
        }
        let (all, callers) = &mut *self.held();
        let own = callers.entry(caller).or_default();
        let has_room = *own < self.bytes_max.saturating_sub(*all);
        (*all, *own) = (*all + bytes, *own + bytes);
        invariant_in_tests!(*own <= *all, "the bytes of a caller are among those of all");
        *taken = Some(Taken { intake: Arc::clone(self), caller, bytes });
        has_room || !grows
    }

    /// The bytes of all callers.
    pub fn held_bytes(&self) -> usize {
        self.held().0
    }

    fn held(&self) -> MutexGuard<'_, (usize, BTreeMap<Caller, usize>)> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let (all, callers) = &mut *self.intake.held();
        *all -= self.bytes;
        if let Some(rest @ 1..) = callers.remove(&self.caller).map(|own| own - self.bytes) {
            callers.insert(self.caller, rest);
        }
        invariant_in_tests!(callers.is_empty() == (*all == 0), "the bytes of the callers add up");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flood_leaves_room_for_other_callers() {
        let intake = Arc::new(Intake::new(32 << 20, 0));
        let take = |caller, bytes| {
            let mut taken = None;
            intake.take(&mut taken, (Some(caller), false), bytes).then_some(taken)
        };
        let floods = [1, 2, 3].map(|caller| Vec::from_iter((0..100).map_while(|_| take(caller, 64 << 10))));
        assert_eq!(floods.each_ref().map(Vec::len), [24, 12, 6]);
        assert!(take(1, TINY_BYTES).is_some());
        drop(floods);
        assert_eq!(*intake.held(), Default::default());
    }
}
