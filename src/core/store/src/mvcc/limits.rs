//! Limits what one read of keys may take: memory for its response, and on a reactor also the disk and the processor.

use std::cell::Cell;

use quorate_runtime::{bug, tunable};

use crate::database::cached_read::CachedBudget;

/// The number of rows that one slice of an entry may write before other tasks run.
pub(crate) const SLICE_ROWS: usize = if cfg!(test) { 3 } else { 1000 };

/// A read on a reactor looks at no more keys than this. That takes some hundred microseconds.
const AT_ONCE_KEYS: usize = if cfg!(test) { 8 } else { 2000 };

/// What a read has left.
pub(crate) struct ReadLimits {
    room_bytes: Cell<usize>,
    keys: Cell<usize>,
    may_wait: bool,
    pub(super) cached: CachedBudget,
    is_exceeded: Cell<bool>,
}

impl ReadLimits {
    /// For a thread that may block: only the rows of the response are limited.
    pub(crate) fn of_room(room_bytes: usize) -> Self {
        Self {
            room_bytes: Cell::new(room_bytes),
            keys: Cell::new(usize::MAX),
            may_wait: true,
            cached: CachedBudget::empty(),
            is_exceeded: false.into(),
        }
    }

    /// For the apply loop: few keys, and no row from the file.
    pub(crate) fn at_once(room_bytes: usize) -> Self {
        let (keys, may_wait) = (tunable!("at-once-keys", AT_ONCE_KEYS, 1..=100).into(), bug!("reactor-reads-the-file"));
        Self { keys, may_wait, ..Self::of_room(room_bytes) }
    }

    /// For a client's reactor: also a few rows that the kernel has cached.
    pub(crate) fn for_client(room_bytes: usize) -> Self {
        Self { cached: CachedBudget::full(), ..Self::at_once(room_bytes) }
    }

    pub(super) fn may_wait(&self) -> bool {
        self.may_wait
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }

    /// Notes that the read needs more than it may take. Always `None`.
    pub(super) fn exceed<T>(&self) -> Option<T> {
        self.is_exceeded.set(true);
        None
    }

    pub(super) fn take_room(&self, bytes: usize) -> bool {
        self.take(&self.room_bytes, bytes)
    }

    pub(super) fn take_keys(&self, count: usize) -> bool {
        self.may_wait || self.take(&self.keys, count)
    }

    fn take(&self, left: &Cell<usize>, amount: usize) -> bool {
        left.set(left.get().checked_sub(amount).or_else(|| self.exceed()).unwrap_or(0));
        !self.is_exceeded()
    }
}
