//! The revision with which a recovered cluster begins.

use quorate_runtime::clock::WallTime;
use quorate_runtime::invariant_in_tests;

/// What even a young cluster can have written since its backup: 14 hours of 1,000 writes a second.
const MARGIN_MIN: u64 = 50_000_000;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// No evidence takes the revision further, so that it cannot overflow.
const REVISION_MAX: i64 = i64::MAX / 2;

/// How far the new revision lies above the last known one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Margin {
    /// The default, for a cluster whose log had this many entries.
    ForEntries(u64),
    /// `--bump-revision`. With 0 the revision stays, whatever the evidence.
    Given(u64),
    /// A restore has added `--bump-revision` already. The entries count only if that was too little.
    Added { entries: u64 },
}

impl Margin {
    /// How much `revision` must rise, if `highest` is the highest revision of which there is evidence.
    pub fn rise(self, revision: i64, highest: i64, now: WallTime) -> i64 {
        let above = |from: i64, margin: u64| from.saturating_add_unsigned(margin).min(REVISION_MAX);
        // The time of day sets two attempts from one backup apart, if the first has left no evidence.
        let default = |entries: u64| entries.saturating_add(MARGIN_MIN + now.unix_millis() % DAY_MS);
        let to = match self {
            Self::Given(0) => revision,
            Self::Given(bump) if highest < above(revision, bump) => above(revision, bump),
            Self::Given(bump) => above(highest, bump),
            Self::Added { .. } if highest < revision => revision,
            Self::Added { entries } | Self::ForEntries(entries) => above(revision.max(highest), default(entries)),
        };
        invariant_in_tests!(
            self == Self::Given(0) || to > highest || to == REVISION_MAX,
            "a raise passes every revision of which there is evidence"
        );
        (to - revision).max(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> WallTime {
        WallTime::from_unix_nanos(ms * 1_000_000)
    }

    #[test]
    fn a_given_bump_is_exact_unless_evidence_reaches_it() {
        let given = [0, 1099, 1100, 5000].map(|highest| Margin::Given(1000).rise(100, highest, at(7)));
        assert_eq!(given, [1000, 1000, 2000, 5900]);
        let added = [1099, 1100].map(|highest| Margin::Added { entries: 3 }.rise(1100, highest, at(7)));
        assert_eq!(added, [0, 50_000_010]);
        assert_eq!(Margin::Given(0).rise(100, 5000, at(7)), 0);
    }

    #[test]
    fn a_quiet_cluster_stays_within_31_bits_through_fifteen_recoveries_with_any_clock() {
        for now in [0, DAY_MS - 1, 200_000 * DAY_MS - 1] {
            let recover = |revision, _| revision + Margin::ForEntries(1_000_000).rise(revision, revision, at(now));
            assert!((0..15).fold(1_000_000, recover) < i64::from(i32::MAX));
        }
    }

    #[test]
    fn the_default_grows_with_the_log_the_evidence_and_the_time_of_day() {
        let rise = |entries, highest, ms| Margin::ForEntries(entries).rise(100, highest, at(DAY_MS + ms));
        let rises = [rise(0, 0, 0), rise(3_000_000_000, 0, 0), rise(0, 900, 0), rise(0, 0, 60_000)];
        assert_eq!(rises, [50_000_000, 3_050_000_000, 50_000_800, 50_060_000]);
        assert_eq!(100 + rise(u64::MAX, i64::MAX, 0), REVISION_MAX);
    }
}
