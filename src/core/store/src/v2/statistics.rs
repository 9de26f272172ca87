//! Counts requests, for `/v2/stats/store`. `apply` and `removal` count writes, and `state` and `admission` count reads.
//!
//! The counts are this member's own. They begin at 0 when it starts. A write counts on every member that applies it.
//! A read, and a write that is refused before it enters the log, count only on the member that responds.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! statistics {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The numbers of requests since the member has started.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Statistics {
            $($(#[$doc])* pub $name: u64,)*
            /// The number of watchers now.
            pub watchers: u64,
        }

        /// The counts, shared by the writer and all readers.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(super) $name: AtomicU64,)*
        }

        impl Counters {
            pub(super) fn read(&self, watchers: u64) -> Statistics {
                Statistics { $($name: self.$name.load(Ordering::Relaxed),)* watchers }
            }
        }
    };
}

statistics! {
    /// Reads that found their key.
    gets_success,
    /// Reads that did not find their key.
    gets_fail,
    /// Keys that were set.
    sets_success,
    /// Refused requests to set a key.
    sets_fail,
    /// Deleted keys.
    delete_success,
    /// Refused requests to delete a key.
    delete_fail,
    /// Updated keys.
    update_success,
    /// Refused updates.
    update_fail,
    /// Created keys.
    create_success,
    /// Refused requests to create a key.
    create_fail,
    /// Keys that were changed after a comparison.
    compare_and_swap_success,
    /// Refused requests to change a key after a comparison.
    compare_and_swap_fail,
    /// Keys that were deleted after a comparison.
    compare_and_delete_success,
    /// Refused requests to delete a key after a comparison.
    compare_and_delete_fail,
    /// Keys whose time to live has ended.
    expire_count,
}

/// Adds one to a count.
pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
