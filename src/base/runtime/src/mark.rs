//! Marks: names for rare branches, to prove that tests reach them.
//!
//! [`mark!`](crate::mark!) records that a branch was taken. A large run of the simulator fails if one of these
//! marks was never reached. So a rare branch cannot silently stop being tested. Without the feature `simulation` the
//! macro does nothing. The simulator also injects faults at marks, because a rare branch often opens a narrow window.

/// Records that the branch with this name was taken.
#[macro_export]
macro_rules! mark {
    ($name:literal) => {{
        $crate::declare!($crate::mark::Mark($name));
        $crate::mark::fired($name)
    }};
}

#[cfg(not(feature = "simulation"))]
mod plain {
    /// Does nothing outside the simulator.
    #[inline(always)]
    pub fn fired(_name: &'static str) {}
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::RefCell;
    use std::collections::{BTreeMap, BTreeSet};

    /// The name in a [`mark!`](crate::mark!).
    pub struct Mark(pub &'static str);

    inventory::collect!(Mark);

    /// The names of all marks in this program, reached or not.
    pub fn declared() -> BTreeSet<&'static str> {
        inventory::iter::<Mark>().map(|mark| mark.0).collect()
    }

    thread_local! {
        // Each simulation has a thread of its own, so these are the marks of one simulation.
        static FIRED: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
        static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
    }

    /// Gets the name of a mark, and how often it has been reached.
    type Listener = Box<dyn FnMut(&'static str, u64)>;

    /// Calls `listener` at each mark on this thread, inside the code that reaches it. It must reach no mark itself.
    pub fn listen(listener: Option<Listener>) {
        LISTENER.set(listener);
    }

    /// Counts a mark.
    pub fn fired(name: &'static str) {
        let count = FIRED.with_borrow_mut(|fired| *fired.entry(name).and_modify(|count| *count += 1).or_insert(1));
        LISTENER.with_borrow_mut(|listener| listener.iter_mut().for_each(|listener| listener(name, count)));
    }

    /// How often the mark was reached on this thread.
    pub fn count(name: &str) -> u64 {
        FIRED.with_borrow(|fired| fired.get(name).copied().unwrap_or(0))
    }

    /// Returns the marks that were reached on this thread since the last call, with their counts.
    pub fn take() -> BTreeMap<&'static str, u64> {
        FIRED.take()
    }
}

#[cfg(not(feature = "simulation"))]
pub use plain::fired;
#[cfg(feature = "simulation")]
pub use simulated::{Mark, count, declared, fired, listen, take};
