//! Seeded bugs: wrong decisions, placed where a programmer could make them. They test whether the simulator finds such
//! bugs.
//!
//! [`bug!`](crate::bug!) returns true if the simulator has switched on the bug of that name. A run has at most one bug,
//! and the simulator must then report a failure. Without the feature `simulation` the macro is the constant `false`,
//! and the compiler removes the branch.
//!
//! Some bugs show only on real connections. For these, a test can start a server with [`switch_on`].

/// True if the simulator has switched on the seeded bug of this name.
#[macro_export]
macro_rules! bug {
    ($name:literal) => {
        $crate::bug::is_wanted($name)
    };
}

/// True if this build has seeded bugs that can be switched on. A release has none.
pub const ARE_BUILT_IN: bool = cfg!(feature = "simulation");

#[cfg(not(feature = "simulation"))]
mod plain {
    /// Always false outside the simulator.
    #[inline(always)]
    pub const fn is_wanted(_name: &'static str) -> bool {
        false
    }

    /// Switches on a bug for the whole process, if this build has seeded bugs. Returns true if the bug is on now.
    #[inline(always)]
    pub const fn switch_on(_name: &str) -> bool {
        false
    }

    /// Does nothing outside the simulator.
    pub const fn switch_to(_name: Option<&'static str>) {}

    /// True if a seeded bug is switched on. Never, outside the simulator.
    #[inline(always)]
    pub const fn is_any_on() -> bool {
        false
    }
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::Cell;
    use std::sync::OnceLock;

    /// The bug that is switched on for all threads, in a process that is not a simulation.
    static EVERYWHERE: OnceLock<String> = OnceLock::new();

    thread_local! {
        // Each simulation has a thread of its own. So this is the simulation's bug, and how often the code has reached
        // it.
        static WANTED: Cell<(Option<&'static str>, u64)> = const { Cell::new((None, 0)) };
    }

    /// True if this bug is switched on.
    pub fn is_wanted(name: &'static str) -> bool {
        let (wanted, reached) = WANTED.get();
        let is_wanted = wanted == Some(name) || EVERYWHERE.get().is_some_and(|everywhere| everywhere == name);
        if is_wanted {
            WANTED.set((wanted, reached + 1));
        }
        is_wanted
    }

    /// Switches on a bug for the whole process, if this build has seeded bugs. Returns true if the bug is on now. Only
    /// the first call counts.
    pub fn switch_on(name: &str) -> bool {
        EVERYWHERE.get_or_init(|| name.to_owned()) == name
    }

    /// Switches on the given bug on this thread, or none.
    pub fn switch_to(name: Option<&'static str>) {
        WANTED.set((name, 0));
    }

    /// How often the code has reached the bug that is switched on.
    pub fn reached() -> u64 {
        WANTED.get().1
    }

    /// True if a seeded bug is switched on.
    pub fn is_any_on() -> bool {
        WANTED.get().0.is_some() || EVERYWHERE.get().is_some()
    }
}

#[cfg(not(feature = "simulation"))]
pub use plain::{is_any_on, is_wanted, switch_on, switch_to};
#[cfg(feature = "simulation")]
pub use simulated::{is_any_on, is_wanted, reached, switch_on, switch_to};
