//! The thresholds of the product that a run may change, by name. A run has only a few small rows, so it would hardly
//! ever cross a threshold at its production value, and the code for that case would not be tested.
//!
//! The product declares each threshold with its range where it uses it (see `quorate_runtime::tunable`). In two of five
//! runs all thresholds have their production value. In the other runs some of them differ, and each member has its own
//! value. This tests that members reach the same result even if they split the same work into different steps.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use quorate_runtime::tunable::{self, Scope, Threshold};
use quorate_sim_world::process::whose;
use quorate_sim_world::rng::Rng;

/// Every threshold of the product, in the order of their names.
pub static ALL: LazyLock<Vec<Threshold>> = LazyLock::new(tunable::declared);

/// The odds, in percent, that a threshold differs from production. Each run picks one entry of this list.
const CHANGED_PERCENT: &[u64] = &[0, 0, 20, 50, 100];

/// The number of members that have values of their own. Further members use these values again, in turn.
const MEMBERS: usize = 3;

/// A threshold that differs from production.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThresholdOverride {
    /// The name of the threshold.
    pub name: &'static str,
    /// The values for m1, m2 and so on. Further members start again with the first value. `None` is the production
    /// value.
    pub values: Vec<Option<u64>>,
}

impl fmt::Display for ThresholdOverride {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = self.values.iter().map(|value| value.map_or_else(|| "-".to_owned(), |value| value.to_string()));
        write!(f, "{} {}", self.name, values.collect::<Vec<_>>().join("/"))
    }
}

impl ThresholdOverride {
    /// Reads the values as scenarios and reports write them: one value for all members, or one for each in turn, as in
    /// `3/-/7`, where `-` is the production value. `None` if there is no such threshold or it does not allow these
    /// values.
    pub fn new(name: &str, values: &str) -> Option<Self> {
        let threshold = ALL.iter().find(|threshold| threshold.name == name)?;
        let value = |value: &str| match value {
            "-" => Some(None),
            _ => value.parse().ok().filter(|value| *value >= threshold.least).map(Some),
        };
        let values = values.split('/').map(value).collect::<Option<Vec<_>>>()?;
        (threshold.scope == Scope::Member || values.len() == 1).then_some(Self { name: threshold.name, values })
    }
}

/// Draws the thresholds that differ from production in a run.
pub fn draw(rng: &mut Rng) -> Vec<ThresholdOverride> {
    let changed_percent = *rng.pick(CHANGED_PERCENT);
    let mut tuned = Vec::new();
    for threshold in ALL.iter() {
        let count = if threshold.scope == Scope::Member { MEMBERS } else { 1 };
        let mut value = |_| {
            let drawn = rng.magnitude(threshold.least + 1, threshold.most + 1) - 1;
            rng.percent(changed_percent).then_some(drawn)
        };
        let values: Vec<_> = (0..count).map(&mut value).collect();
        if values.iter().any(Option::is_some) {
            tuned.push(ThresholdOverride { name: threshold.name, values });
        }
    }
    tuned
}

thread_local! {
    // A simulation runs on one thread, so these values belong to one simulation.
    static TUNED: RefCell<BTreeMap<&'static str, Vec<Option<u64>>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Applies `tuned` to all members that run on this thread. All other thresholds get their production value.
pub fn switch_to(tuned: &[ThresholdOverride]) {
    TUNED.set(tuned.iter().map(|tuned| (tuned.name, tuned.values.clone())).collect());
    tunable::decide_by((!tuned.is_empty()).then_some(value as tunable::Drawn));
}

/// The value for the member whose code runs now. `None` is the production value.
pub fn value(name: &'static str) -> Option<u64> {
    value_at(whose::machine().unwrap_or(0), name)
}

/// The value for the member on `machine`.
pub(crate) fn value_at(machine: u64, name: &'static str) -> Option<u64> {
    TUNED.with_borrow(|tuned| {
        let values = tuned.get(name)?;
        values[machine.saturating_sub(1) as usize % values.len()]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_values_are_those_of_production_and_the_rest_can_be_written_and_read() {
        let (mut changed, mut runs_as_in_production) = (0, 0);
        for seed in 0..200 {
            let tuned = draw(&mut Rng::new(seed, "thresholds"));
            changed += tuned.iter().flat_map(|tuned| &tuned.values).flatten().count();
            runs_as_in_production += u64::from(tuned.is_empty());
            for tuned in tuned {
                let text = tuned.to_string();
                let (name, values) = text.split_once(' ').unwrap();
                assert_eq!(ThresholdOverride::new(name, values), Some(tuned));
            }
        }
        let values = 200 * ALL.len() * MEMBERS;
        assert!((25..50).contains(&(changed * 100 / values)), "{changed} of {values}");
        assert!((40..120).contains(&runs_as_in_production), "{runs_as_in_production}");
        assert_eq!(ThresholdOverride::new("apply-slice-rows", "0"), None, "less than one row gets nowhere");
        assert_eq!(ThresholdOverride::new("pending-chunk-rows", "3/4"), None, "all have the same");
    }

    #[test]
    fn only_switched_thresholds_differ_from_production() {
        switch_to(&[ThresholdOverride::new("apply-slice-rows", "3/-").unwrap()]);
        assert_eq!(tunable::value("apply-slice-rows", 1000_usize), 3);
        assert_eq!(tunable::value("apply-messages", 64_usize), 64);
        switch_to(&[]);
        assert_eq!(tunable::value("apply-slice-rows", 1000_usize), 1000);
    }
}
