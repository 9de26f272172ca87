//! Assertions that only test builds check. They replace `debug_assert!`, which no profile of this workspace enables for
//! the project's own crates.

/// True in builds for the simulator and for the gate's tests.
#[doc(hidden)]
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
