//! Bounds the bytes of requests that the budget does not cover: of those that are too small to wait for memory, and of those
//! that wait. A request beyond the bound is refused at once, because waiting would take more memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::turns::Asker;

/// These requests may take the memory limit divided by this number.
const MEMORY_PART: usize = 16;
/// A request of at most this size is not counted.
const TINY_BYTES: usize = 2 << 10;
/// A request of at most this size is small.
const SMALL_BYTES: usize = 16 << 10;

/// The requests of all clients, under a memory limit.
#[derive(Debug)]
pub struct Intake {
    counts: Mutex<Counts>,
    bytes_max: usize,
    /// How much of a request may arrive while nobody reads it.
    pub window_bytes: usize,
}

#[derive(Debug, Default)]
struct Counts {
    bytes: usize,
    /// The number of requests of each caller.
    callers: BTreeMap<Option<u64>, usize>,
}

/// One request. It no longer counts when this is dropped.
#[derive(Debug)]
pub struct Taken {
    intake: Arc<Intake>,
    caller: Option<u64>,
    bytes: usize,
}

impl Intake {
    pub fn new(memory_limit_bytes: usize, window_bytes: usize) -> Self {
        Self { counts: Mutex::default(), bytes_max: memory_limit_bytes / MEMORY_PART, window_bytes }
    }

    /// Counts `bytes` of a request of `total_bytes`, instead of what `taken` has counted. False if that is too much.
    ///
    /// An eighth of the bound is kept for small requests, and another one for callers with no other request.
    pub fn take(self: &Arc<Self>, taken: &mut Option<Taken>, asker: &Asker, bytes: usize, total_bytes: usize) -> bool {
        if total_bytes <= TINY_BYTES {
            return true;
        }
        let mut counts = self.counts();
        let own = taken.get_or_insert_with(|| {
            let caller = asker.ticket(0).caller;
            *counts.callers.entry(caller).or_default() += 1;
            Taken { intake: Arc::clone(self), caller, bytes: 0 }
        });
        let (others, grows) = (counts.bytes - own.bytes, bytes > own.bytes);
        (counts.bytes, own.bytes) = (others + bytes, bytes);
        let eighths = 6 + usize::from(total_bytes <= SMALL_BYTES) + usize::from(counts.callers[&own.caller] == 1);
        !grows || others < self.bytes_max / 8 * eighths
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let mut counts = self.intake.counts();
        counts.bytes -= self.bytes;
        if let Some(others) = counts.callers.remove(&self.caller).map(|count| count - 1).filter(|others| *others > 0) {
            counts.callers.insert(self.caller, others);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::net::Address;

    use super::*;

    #[test]
    fn a_flood_leaves_room_for_small_requests_and_other_callers() {
        let intake = Arc::new(Intake::new(16 << 20, 0));
        let take = |port: u16, total_bytes: usize| {
            let (mut taken, remote) = (None, Some(Arc::new(Address::Tcp(([10, 0, 0, 1], port).into()))));
            let asker = Asker { deadline: None, remote };
            intake.take(&mut taken, &asker, total_bytes.min(64 << 10), total_bytes).then_some(taken)
        };
        let flood = |total_bytes| Vec::from_iter((0..100).map_while(|_| take(1, total_bytes)));
        let (large, other) = (flood(1 << 20), take(2, 1 << 20));
        let small = flood(8 << 10);
        assert_eq!((large.len(), other.is_some(), small.len(), flood(100).len()), (12, true, 8, 100));
        assert!(take(3, 8 << 10).is_some() && take(3, 1 << 20).is_none());
        drop((large, other, small));
        let counts = intake.counts();
        assert_eq!((counts.bytes, counts.callers.len()), (0, 0));
    }
}
