//! Assertions that only test builds check. They replace `debug_assert!`, which no profile of this workspace enables for
//! the project's own crates.

/// True in builds with the feature `simulation`, which the simulator and the workspace's tests use.
pub const IS_CHECKED: bool = cfg!(feature = "simulation");

/// Works like `assert!` with the feature `simulation`, also in optimised builds. Does nothing without it.
#[macro_export]
macro_rules! assert_in_tests {
    ($($assertion:tt)+) => {
        if $crate::assertion::IS_CHECKED {
            assert!($($assertion)+);
        }
    };
}

/// Works like `assert!`, also in production. It is silent while a seeded bug is switched on: it would end the run before
/// the checker that the bug is meant to test.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $what:literal $(,)?) => {
        assert!($holds || $crate::bug::is_any_on(), $what)
    };
}

/// Works like [`invariant!`] with the feature `simulation`, and does nothing without it. For conditions that files of other
/// programs, or their members, might break without harm.
#[macro_export]
macro_rules! invariant_in_tests {
    ($holds:expr, $what:literal $(,)?) => {
        $crate::assert_in_tests!($holds || $crate::bug::is_any_on(), $what)
    };
}
