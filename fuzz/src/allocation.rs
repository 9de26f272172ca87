//! An allocator that records the largest allocation, and the peak of all together. A length in a damaged file must not
//! decide how much memory is allocated.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static LARGEST_BYTES: Cell<usize> = const { Cell::new(0) };
    /// Since the measurement began. It is negative if older memory was freed.
    static HELD_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: MeasuringAllocator = MeasuringAllocator;

struct MeasuringAllocator;

impl MeasuringAllocator {
    /// Records that an allocation changes its size.
    fn note(old_bytes: usize, new_bytes: usize) {
        LARGEST_BYTES.set(LARGEST_BYTES.get().max(new_bytes));
        HELD_BYTES.set(HELD_BYTES.get().wrapping_add_unsigned(new_bytes).wrapping_sub_unsigned(old_bytes));
        PEAK_BYTES.set(PEAK_BYTES.get().max(HELD_BYTES.get()));
    }
}

// SAFETY: all calls go to the system's allocator unchanged. Recording the size neither allocates nor panics.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for MeasuringAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Self::note(0, layout.size());
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        Self::note(0, layout.size());
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        Self::note(layout.size(), new_size);
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        Self::note(layout.size(), 0);
        // SAFETY: the caller guarantees what the system's allocator demands.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `work`. Returns its result and the size of its largest allocation in bytes.
pub fn largest_during<T>(work: impl FnOnce() -> T) -> (T, usize) {
    LARGEST_BYTES.set(0);
    let result = work();
    (result, LARGEST_BYTES.get())
}

/// Runs `work`. Returns the most bytes that it held at one time.
pub fn peak_during(work: impl FnOnce()) -> usize {
    HELD_BYTES.set(0);
    PEAK_BYTES.set(0);
    work();
    PEAK_BYTES.get().cast_unsigned()
}
