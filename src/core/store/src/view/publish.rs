//! How the writer hands its state to readers on other threads. `Store` is the writer, and `StoreReader` is the handle
//! of the readers.
//!
//! The writer changes its *state* in place. A reader needs a *view*, which never changes. A view is cheap to make, but
//! as long as it shares data with the state, the writer must copy that data before it changes it. So a view is made
//! only if there are readers:
//!
//! 1. The writer changes the state under a lock. After a batch of changes it calls [`PublishedState::announce`]. If a
//!    reader has taken the last view, `announce` makes the next one at once, so frequent readers never wait. If not,
//!    `announce` drops the last view, and the writer changes the state in place from then on.
//! 2. A reader takes the newest view. If there is none, the reader makes one under the lock.
//!
//! So a reader may see a change before it is announced. A reader never sees half of an entry: before the writer starts
//! an entry that may stop halfway, it makes a view of the state before that entry ([`PublishedState::show`]).

use crate::sync::{Arc, ArcSwapOption, AtomicBool, Mutex, MutexGuard, Ordering};

/// A state and the newest view of it. There is one writer, and any number of readers.
pub(crate) struct PublishedState<S, V> {
    state: Mutex<S>,
    view: ArcSwapOption<V>,
    /// True if a reader has taken a view since the last announcement.
    is_read: AtomicBool,
    view_of: fn(&S) -> V,
}

impl<S, V> PublishedState<S, V> {
    /// Wraps `state`, without a view yet. `view_of` makes a view of the state.
    pub(crate) fn new(state: S, view_of: fn(&S) -> V) -> Self {
        Self { state: Mutex::new(state), view: ArcSwapOption::empty(), is_read: AtomicBool::new(false), view_of }
    }

    /// Returns the newest view. It contains every change that was announced before the call.
    pub(crate) fn load(&self) -> Arc<V> {
        if !self.is_read.load(Ordering::Relaxed) {
            self.is_read.store(true, Ordering::Relaxed);
        }
        self.view.load_full().unwrap_or_else(|| self.show(&self.lock()))
    }

    /// Locks the state for the writer. While the lock is held, no reader can make a view.
    pub(crate) fn lock(&self) -> MutexGuard<'_, S> {
        self.state.lock().expect("the writer does not panic while it holds the lock")
    }

    /// Returns the view, and makes it from `state` if there is none. The last entry in `state` must be complete.
    pub(crate) fn show(&self, state: &S) -> Arc<V> {
        self.view.load_full().unwrap_or_else(|| self.replace((self.view_of)(state)))
    }

    /// Returns the view, if there is one.
    pub(crate) fn shown(&self) -> Option<Arc<V>> {
        self.view.load_full()
    }

    /// Makes `view` the newest one, until the next announcement.
    pub(crate) fn replace(&self, view: V) -> Arc<V> {
        let view = Arc::new(view);
        self.view.store(Some(Arc::clone(&view)));
        view
    }

    /// Announces that `state` has changed and that its last entry is complete. Every reader that calls
    /// [`PublishedState::load`] from now on sees the change.
    pub(crate) fn announce(&self, state: &S) {
        if self.is_read.swap(false, Ordering::Relaxed) {
            self.replace((self.view_of)(state));
        } else if self.shown().is_some() {
            self.view.store(None);
        }
    }
}
