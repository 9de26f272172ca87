//! The global allocator of the program; `main` includes it if the feature `jemalloc` is on. Rows are allocated on one
//! thread and freed on another; jemalloc is the fastest allocator for that pattern.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Settings that jemalloc reads before `main`. They make profiling of the heap possible; sampling begins with
/// [`profile::start`](crate::profile::start).
// SAFETY: jemalloc declares this symbol, with this build's prefix, as a `const char *` to a text that ends with a zero
// byte. This static has that layout, and nothing writes to it.
#[cfg(feature = "profile")]
#[allow(unsafe_code)]
#[used]
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: &[u8; 28] = b"prof:true,prof_active:false\0";
