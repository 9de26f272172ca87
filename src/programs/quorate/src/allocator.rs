//! The global allocator of the program; `main` includes it if the feature `jemalloc` is on. Rows are allocated on one
//! thread and freed on another; jemalloc is the fastest allocator for that pattern.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Settings that jemalloc reads before `main`. By default it keeps free memory in four arenas for each core, and an arena
/// whose threads are idle never gives it back. So there are few arenas, and a thread empties them. Large buffers share
/// one arena, and each thread keeps few rows for itself: otherwise 65 reactors hold 30 MB that nothing uses.
macro_rules! settings {
    ($more:literal) => {
        concat!(
            "narenas:8,background_thread:true,max_background_threads:1,dirty_decay_ms:2000,",
            "oversize_threshold:262144,tcache_nslots_large:4,tcache_nslots_small_min:4",
            $more,
            "\0"
        )
        .as_bytes()
    };
}

/// The further settings make profiling of the heap possible; sampling begins with `profile::start`.
const TEXT: &[u8] = if cfg!(feature = "profile") { settings!(",prof:true,prof_active:false") } else { settings!("") };

// SAFETY: jemalloc declares this symbol, with this build's prefix, as a `const char *` to a text that ends with a zero
// byte. This static has that layout, and nothing writes to it.
#[allow(unsafe_code)]
#[used]
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: &[u8; TEXT.len()] = TEXT.first_chunk().expect("it has its own length");
