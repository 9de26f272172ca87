//! Named thresholds, such as the number of rows in a slice of work or the size of a batch.
//!
//! With the values that are best in production, code beyond a threshold runs rarely. [`tunable!`](crate::tunable!)
//! gives a threshold a name. The simulator can then choose another value for each run and each member. Without the
//! feature `simulation` the macro is the production value.
//!
//! Most thresholds can differ between members, so the effect of a log entry must not depend on them. If the effect does
//! depend on a threshold, it needs `scope = All`.

use std::time::Duration;

/// The named threshold. In production it is the given value; the simulator may draw another one from the given range.
///
/// - `tunable!("batch-rows", BATCH_ROWS, 1..=50)` is a number.
/// - `tunable!("retry-delay", RETRY_DELAY, ms = 5..=200)` is a duration.
/// - With `scope = All` after the range, all members get the same value.
///
/// All uses of one name must have the same range and scope.
#[macro_export]
macro_rules! tunable {
    ($name:literal, $production:expr, ms = $least:literal..=$most:literal $(, scope = $scope:ident)?) => {
        $crate::tunable!($name, $production, $least * 1000..=$most * 1000 $(, scope = $scope)?)
    };
    ($name:literal, $production:expr, $range:expr) => {
        $crate::tunable!($name, $production, $range, scope = Member)
    };
    ($name:literal, $production:expr, $range:expr, scope = $scope:ident) => {{
        $crate::declare!($crate::tunable::Threshold::new($name, $range, $crate::tunable::Scope::$scope));
        $crate::tunable::value($name, $production)
    }};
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
    use std::collections::BTreeMap;
    use std::ops::RangeInclusive;

    use super::Amount;

    /// What a [`tunable!`](crate::tunable!) declares.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Threshold {
        /// Its name.
        pub name: &'static str,
        /// The lowest value that is drawn. Times are in microseconds.
        pub least: u64,
        /// The highest value that is drawn.
        pub most: u64,
        /// Which members share a value.
        pub scope: Scope,
    }

    /// Which members share the value of a threshold.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Scope {
        /// Each member has its own value for the whole run.
        Member,
        /// All members have the same value, because the replicated state depends on it, or because code outside the
        /// tasks of a member asks for it too.
        All,
    }

    impl Threshold {
        /// A threshold whose values are drawn from `range`, which must not be empty.
        pub const fn new(name: &'static str, range: RangeInclusive<u64>, scope: Scope) -> Self {
            assert!(*range.start() <= *range.end());
            Self { name, least: *range.start(), most: *range.end(), scope }
        }
    }

    inventory::collect!(Threshold);

    /// All thresholds in this program. They are sorted by name, so that no seed depends on the linker's order.
    ///
    /// # Panics
    /// If two uses of one name differ.
    pub fn declared() -> Vec<Threshold> {
        let mut by_name = BTreeMap::new();
        for threshold in inventory::iter::<Threshold> {
            assert_eq!(by_name.entry(threshold.name).or_insert(*threshold), threshold);
        }
        by_name.into_values().collect()
    }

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
        fn code_that_is_never_called_declares_its_marks_and_thresholds() {
            fn _never_called() -> Duration {
                crate::mark!("never_reached");
                crate::tunable!("never-asked", Duration::ZERO, ms = 2..=30, scope = All)
            }
            assert!(crate::mark::declared().contains("never_reached"));
            assert!(declared().contains(&Threshold::new("never-asked", 2_000..=30_000, Scope::All)));
        }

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
pub use simulated::{Drawn, Scope, Threshold, decide_by, declared, value};
