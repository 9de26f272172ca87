//! An allocator that records the largest allocation. A length in a damaged file must not decide how much memory is
//! allocated.
//!
//! Each fuzz target runs the tested code through `largest_during`, and checks the result against a limit.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

static LARGEST_BYTES: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: MeasuringAllocator = MeasuringAllocator;

struct MeasuringAllocator;

impl MeasuringAllocator {
    fn note(size_bytes: usize) {
        LARGEST_BYTES.fetch_max(size_bytes, Ordering::Relaxed);
    }
}

// SAFETY: all calls go to the system's allocator unchanged. Recording the size neither allocates nor panics.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for MeasuringAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Self::note(layout.size());
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        Self::note(layout.size());
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        Self::note(new_size);
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `work`. Returns its result and the size of its largest allocation in bytes.
pub fn largest_during<T>(work: impl FnOnce() -> T) -> (T, usize) {
    LARGEST_BYTES.store(0, Ordering::Relaxed);
    let result = work();
    (result, LARGEST_BYTES.load(Ordering::Relaxed))
}
