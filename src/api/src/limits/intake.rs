//! Bounds the bytes of all requests that a member holds under a memory limit: also of those that are too small to wait for
//! memory, and of those that wait. A request beyond the bound is refused at once, because waiting would take more memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Requests may take the memory limit divided by this number. A write needs about three times its size until it is applied.
const MEMORY_PART: usize = 8;
/// A request of at most this size is not counted.
const TINY_BYTES: usize = 2 << 10;
/// A quarter of the bound is kept for requests of at most this size.
const SMALL_BYTES: usize = 16 << 10;

/// The bytes of the requests of all clients.
#[derive(Debug)]
pub struct Intake {
    bytes: AtomicUsize,
    bytes_max: usize,
    /// How much of a request may arrive while nobody reads it.
    window_bytes: usize,
}

/// The bytes of one request. They no longer count when this is dropped.
#[derive(Debug)]
pub struct Taken(Arc<Intake>, usize);

impl Intake {
    pub fn new(memory_limit_bytes: usize, window_bytes: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), bytes_max: memory_limit_bytes / MEMORY_PART, window_bytes }
    }

    /// Raises `taken` to the `came_bytes` of a request, and to what may come while it `waits`. False if that is too much. A
    /// request that is alone always fits.
    pub fn take(
        self: &Arc<Self>,
        taken: &mut Option<Taken>,
        came_bytes: usize,
        total_bytes: usize,
        waits: bool,
    ) -> bool {
        let bytes = total_bytes.min(came_bytes + if waits { self.window_bytes } else { 0 });
        if bytes <= TINY_BYTES {
            return true;
        }
        let Taken(_, own) = taken.get_or_insert_with(|| Taken(Arc::clone(self), 0));
        let more = bytes.saturating_sub(*own);
        let others = self.bytes.fetch_add(more, Ordering::Relaxed) - *own;
        *own += more;
        let bytes_max = if total_bytes <= SMALL_BYTES { self.bytes_max } else { self.bytes_max / 4 * 3 };
        others < bytes_max || more == 0
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.0.bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_leave_room_for_small_ones_and_tiny_ones_always_fit() {
        let intake = Arc::new(Intake::new(8 << 20, 64 << 10));
        let take_all = |came_bytes, total_bytes| {
            let one = || {
                let mut taken = None;
                intake.take(&mut taken, came_bytes, total_bytes, true).then_some(taken)
            };
            Vec::from_iter(std::iter::from_fn(one).take(1000))
        };
        let large = take_all(0, 1 << 20);
        let small = take_all(8 << 10, 8 << 10);
        assert_eq!([large.len(), small.len(), take_all(100, 100).len()], [12, 32, 1000]);
        drop((large, small));
        assert_eq!(intake.bytes.load(Ordering::Relaxed), 0);
    }
}
