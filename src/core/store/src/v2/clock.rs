//! The time by which v2 keys expire. `v2::apply` sets this time from `SYNC` entries, and the member (`v2::clock` in
//! `src/core/member`) advances it between two such entries.
//!
//! etcd writes dates into the log: the member that gets a request computes when the key expires, by its own clock, and
//! the leader's clock decides when that date is reached. If the two clocks differ, or if one of them is set, keys
//! expire too early or too late.
//!
//! Here the log has a time of its own. No wall clock affects this time:
//!
//! - It runs only while there are keys that expire. As long as there are none, it stands still, and all members agree
//!   on it.
//! - The leader counts it with its monotonic clock. Every 500 ms the leader writes the time to the log, in an entry
//!   with the method `SYNC`. That entry removes the keys that have expired, so all members remove them at the same
//!   index.
//! - The other members take the time of the last such entry, and add the time that has passed since. From this sum, the
//!   member that gets a request computes when the key expires. If the member is behind the log, the expiration is moved
//!   by as much. After an outage the log itself is behind, so such a request waits until the new leader tells the time.
//! - While no member runs, the time stands still.
//!
//! Clients see dates. So the entries also have the date of the member that wrote them, and the store keeps the
//! difference between that date and the cluster's time. The difference changes only if it is wrong by more than a
//! second, so that a key keeps its date.

/// The initial value of the cluster's time: 2001-09-09. The time stays there until a key gets an expiration. It does
/// not start at 0, because an expiration of 0 means that a key does not expire.
const FIRST: i64 = 1_000_000_000 * SECOND;

const SECOND: i64 = 1_000_000_000;

/// The cluster's time, and its relation to the date. All in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterTime {
    /// The time of the last `SYNC` entry.
    pub(super) last: i64,
    /// The difference between the date and the cluster's time.
    pub(super) date_offset: i64,
}

impl Default for ClusterTime {
    fn default() -> Self {
        Self { last: FIRST, date_offset: 0 }
    }
}

impl ClusterTime {
    /// Converts the cluster's time `at` into the date that clients see.
    pub(super) fn shown(self, at: i64) -> i64 {
        at.saturating_add(self.date_offset)
    }

    /// The seconds from `now` to `at`, rounded up; 0 if `at` has passed.
    pub(super) fn left_secs(at: i64, now: i64) -> i64 {
        let left = at.saturating_sub(now).max(0);
        left / SECOND + i64::from(left % SECOND > 0)
    }

    /// Updates `date_offset` from the `date` that a member has written into an entry at the cluster's time `now`. A
    /// date of 0 is ignored. Unless `is_first` is set, the offset changes only if it is wrong by more than a second.
    pub(super) fn dated(&mut self, date: u64, now: i64, is_first: bool) {
        let Some(date) = i64::try_from(date).ok().filter(|date| *date > 0) else { return };
        let offset = date.saturating_sub(now);
        if is_first || offset.abs_diff(self.date_offset) > SECOND.unsigned_abs() {
            self.date_offset = offset;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_is_left_is_rounded_up_and_never_negative() {
        for (left, secs) in [(1, 1), (SECOND, 1), (SECOND + 1, 2), (0, 0), (-5 * SECOND, 0)] {
            assert_eq!(ClusterTime::left_secs(FIRST + left, FIRST), secs);
        }
    }

    #[test]
    fn a_date_changes_only_if_it_is_wrong_by_more_than_a_second() {
        let mut time = ClusterTime::default();
        let date = 1_700_000_000 * SECOND.unsigned_abs();
        time.dated(date, FIRST, true);
        let shown = time.shown(FIRST + 5);
        assert_eq!(shown.unsigned_abs(), date + 5);
        time.dated(date + 900_000_000, FIRST, false);
        time.dated(0, FIRST, false);
        assert_eq!(time.shown(FIRST + 5), shown);
        time.dated(date + 3_000_000_000, FIRST, false);
        assert_eq!(time.shown(FIRST + 5), shown + 3 * SECOND);
    }
}
