//! Tells the simulator how much work a thread does, so that the work takes simulated time and holds up the thread.
//!
//! Code calls these functions where its work grows with the data. Without the feature `simulation` they do nothing.

#[cfg(not(feature = "simulation"))]
mod plain {
    /// Does nothing outside the simulator.
    #[inline(always)]
    pub fn on_key() {}

    /// Does nothing outside the simulator.
    #[inline(always)]
    pub fn on_bytes(_count: usize) {}
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::Cell;
    use std::time::Duration;

    const KEY_NS: u64 = 100;
    const BYTE_NS: u64 = 1;

    thread_local! {
        // Each simulation has a thread of its own, and polls one task at a time.
        static SPENT_NS: Cell<u64> = const { Cell::new(0) };
    }

    /// Counts the look at one key.
    #[inline]
    pub fn on_key() {
        SPENT_NS.set(SPENT_NS.get().wrapping_add(KEY_NS));
    }

    /// Counts bytes that are copied, unpacked or checked.
    #[inline]
    pub fn on_bytes(count: usize) {
        SPENT_NS.set(SPENT_NS.get().wrapping_add(count as u64 * BYTE_NS));
    }

    /// The time of all work since the last call.
    pub fn take() -> Duration {
        Duration::from_nanos(SPENT_NS.take())
    }
}

#[cfg(not(feature = "simulation"))]
pub use plain::{on_bytes, on_key};
#[cfg(feature = "simulation")]
pub use simulated::{on_bytes, on_key, take};
