//! Assertions that are silent while a seeded bug is switched on: they would end the run before the checker that the bug is
//! meant to test. They replace `debug_assert!`, which no profile of this workspace enables for the project's own crates.
//!
//! A condition must have no side effect. So it makes no view, and calls no `tunable!` or `bug!`.

/// True in builds with the feature `simulation`, which the simulator and the workspace's tests use.
pub const IS_CHECKED: bool = cfg!(feature = "simulation");

/// Works like `assert!`, also in production. Only for a check that takes constant time, where going on would lose or corrupt
/// data, and which no client, peer or damaged file can make false.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $what:literal $(,)?) => {
        assert!($holds || $crate::bug::is_any_on(), $what)
    };
}

/// Works like [`invariant!`] with the feature `simulation`, also in optimised builds. Without it the condition is not
/// evaluated.
#[macro_export]
macro_rules! invariant_in_tests {
    ($holds:expr, $what:literal $(,)?) => {
        if $crate::assertion::IS_CHECKED {
            $crate::invariant!($holds, $what);
        }
    };
}
