//! Named thresholds, such as the number of rows in a slice of work or the size of a batch.
//!
//! With the values that are best in production, code beyond a threshold runs rarely. [`tunable!`](crate::tunable!)
//! gives a threshold a name. The simulator can then choose another value for each run and each member. Without the
//! feature `simulation` the macro is the production value.
//!
//! Most thresholds can differ between members, so the effect of a log entry must not depend on them. If the effect does
//! depend on a threshold, the simulator must give all members the same value for it.

use std::time::Duration;

/// The named threshold. In production it is the given value; the simulator may choose another one.
#[macro_export]
macro_rules! tunable {
    ($name:literal, $production:expr) => {
        $crate::tunable::value($name, $production)
    };
}

/// A type that a threshold can have.
pub trait Amount: Copy {
    /// Converts a number that the simulator has chosen. For a duration, the number is in microseconds.
    fn from_drawn(number: u64) -> Self;
}

impl Amount for usize {
    fn from_drawn(number: u64) -> Self {
        usize::try_from(number).unwrap_or(usize::MAX)
    }
}

impl Amount for u64 {
    fn from_drawn(number: u64) -> Self {
        number
    }
}

impl Amount for i64 {
    fn from_drawn(number: u64) -> Self {
        i64::try_from(number).unwrap_or(i64::MAX)
    }
}

impl Amount for Duration {
    fn from_drawn(number: u64) -> Self {
        Duration::from_micros(number)
    }
}

#[cfg(not(feature = "simulation"))]
mod plain {
    use super::Amount;

    /// Returns the production value.
    #[inline(always)]
    pub const fn value<T: Amount>(_name: &'static str, production: T) -> T {
        production
    }
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::Cell;

    use super::Amount;

    /// Returns the chosen value of a threshold for the member whose code is running. `None` means the production value.
    pub type Drawn = fn(&'static str) -> Option<u64>;

    thread_local! {
        // Each simulation has a thread of its own, so this belongs to one simulation.
        static DRAWN: Cell<Option<Drawn>> = const { Cell::new(None) };
    }

    /// Returns the chosen value, or the production value.
    pub fn value<T: Amount>(name: &'static str, production: T) -> T {
        DRAWN.get().and_then(|drawn| drawn(name)).map_or(production, T::from_drawn)
    }

    /// Makes `drawn` choose all thresholds on this thread. With `None` they have their production values.
    pub fn decide_by(drawn: Option<Drawn>) {
        DRAWN.set(drawn);
    }

    #[cfg(test)]
    mod tests {
        use std::time::Duration;

        use super::*;

        #[test]
        fn thresholds_without_a_chosen_value_keep_that_of_production() {
            assert_eq!(value("rows", 1000_usize), 1000);
            decide_by(Some(|name| (name == "rows").then_some(3)));
            assert_eq!(value("rows", 1000_usize), 3);
            assert_eq!(value("rows", Duration::from_secs(1)), Duration::from_micros(3));
            assert_eq!(value("bytes", 1000_i64), 1000);
            decide_by(None);
            assert_eq!(value("rows", 1000_usize), 1000);
        }
    }
}

#[cfg(not(feature = "simulation"))]
pub use plain::value;
#[cfg(feature = "simulation")]
pub use simulated::{Drawn, decide_by, value};
