//! The thresholds of the product that a run may change, by name. A run has only a few small rows, so it would hardly
//! ever cross a threshold at its production value, and the code for that case would not be tested.
//!
//! The product asks for a threshold with `tunable!("name", …)` where it uses it (see `quorate_runtime::tunable`), and
//! [`ALL`] has a line for it. In two of five runs all thresholds have their production value. In the other runs some of
//! them differ, and each member has its own value. This tests that members reach the same result even if they split the
//! same work into different steps.
//!
//! The plan of a run calls [`draw`], a scenario can set values with [`ThresholdOverride::new`], and the run applies
//! them with [`switch_to`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use quorate_runtime::tunable;

use crate::world::dice::Dice;
use crate::world::whose;

/// A threshold that a run may change.
#[derive(Clone, Copy, Debug)]
pub struct Threshold {
    /// The name, as in `tunable!`.
    pub name: &'static str,
    /// The lowest value that is drawn. Times are in microseconds.
    pub least: u64,
    /// The highest value that is drawn.
    pub most: u64,
    /// Which members share a value.
    pub of: ThresholdScope,
}

/// Which members share the value of a threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThresholdScope {
    /// Each member has its own value for the whole run.
    Member,
    /// All members have the same value, because the replicated state depends on it, or because code outside the tasks
    /// of a member asks for it too.
    All,
}

const fn of_member(name: &'static str, least: u64, most: u64) -> Threshold {
    Threshold { name, least, most, of: ThresholdScope::Member }
}

const fn time(name: &'static str, least_ms: u64, most_ms: u64) -> Threshold {
    of_member(name, least_ms * 1000, most_ms * 1000)
}

const fn of_all(name: &'static str, least: u64, most: u64) -> Threshold {
    Threshold { name, least, most, of: ThresholdScope::All }
}

/// Every threshold. A test compares this list with the sources.
pub const ALL: &[Threshold] = &[
    of_member("answer-read-pieces", 1, 4),
    of_member("apply-gap", 20, 5000),
    of_member("apply-messages", 1, 64),
    of_member("apply-queue-bytes", 16 << 10, 4 << 20),
    of_member("apply-slice-rows", 1, 50),
    of_member("apply-slice-time", 0, 1000),
    of_all("archive-check-interval", 1_000_000, 10_000_000),
    time("archive-check-pause", 200, 2_000),
    time("archive-chunk-time", 20, 250),
    time("archive-doubt-pause", 500, 4_000),
    time("archive-piece-pause", 20, 500),
    time("archive-pieces-awaited", 3_000, 60_000),
    time("archive-snapshot-poll", 20, 300),
    time("archive-stop-limit", 100, 2_000),
    time("archiving-retry-pause", 20, 1_000),
    of_member("at-once-keys", 1, 100),
    time("backup-look-interval", 200, 2_000),
    of_member("base-followers", 1, 63),
    of_member("batch-bytes", 100, 4 << 20),
    of_member("batch-requests", 1, 100),
    time("budget-patience", 10, 1_000),
    of_member("busy-base-followers", 1, 16),
    of_member("cached-read-bytes", 0, 32 << 10),
    of_member("carry-slice-bytes", 1 << 10, 64 << 10),
    time("catch-up-look-interval", 5, 200),
    of_member("checkpoints-at-once", 1, 100),
    of_member("committed-bytes", 100, 1 << 20),
    of_member("compaction-commit-rows", 16, 256),
    of_member("compaction-keys-per-row", 1, 10),
    of_member("compaction-round-rows", 1, 1000),
    of_member("cursor-run-bytes", 0, 128 << 10),
    time("defragment-catch-up-limit", 10, 2_000),
    time("defragment-look-interval", 5, 200),
    time("desired-look-interval", 200, 1_500),
    of_member("encode-at-once-bytes", 100, 64 << 10),
    time("erase-round", 3_000, 60_000),
    time("erase-step-interval", 10, 200),
    of_member("few-listed-keys", 0, 20),
    of_member("few-listed-rows", 0, 4),
    time("files-look-interval", 200, 1_000),
    of_member("forwarded-bytes", 64 << 10, 16 << 20),
    of_member("forwarded-messages", 2, 4096),
    of_member("gathered-bytes", 100, 64 << 10),
    of_member("gathered-entries", 2, 48),
    of_member("gathered-page-bytes", 0, 1 << 20),
    time("give-lagging-pause", 10, 300),
    of_member("hash-slice-bytes", 100, 64 << 10),
    of_member("hashed-unasked-bytes", 0, 64 << 10),
    of_all("history-headers", 0, 1),
    time("history-retry-pause", 20, 500),
    of_member("import-batch-bytes", 24, 64 << 10),
    of_member("index-branch-children", 8, 16),
    of_member("index-leaf-keys", 8, 32),
    of_member("index-node-bytes", 256, 8192),
    of_member("index-recent-runs", 2, 32),
    of_member("index-tail-rows", 2, 32),
    of_member("inline-row-bytes", 8, 980),
    time("job-pause-limit", 10, 1_000),
    time("job-room-pause", 50, 1_000),
    of_member("large-flush-bytes", 16 << 10, 4 << 20),
    of_member("leader-lines", 2, 64),
    time("lease-forward-retry-delay", 5, 200),
    time("lease-look-interval", 50, 500),
    time("lease-revoke-retry-delay", 200, 3_000),
    of_member("leases-ended-at-once", 5, 500),
    of_member("leases-handed-at-once", 5, 100),
    time("lock-leave-limit", 20, 1_000),
    of_member("log-chunk-waiters", 1, 8),
    of_member("log-chunks-kept", 1, 4),
    of_member("log-copy-bytes", 512, 1 << 20),
    of_member("log-fill-bytes", 64 << 10, 1 << 20),
    of_member("log-free-bytes", 16 << 10, 256 << 10),
    time("log-kept-time", 500, 30_000),
    of_member("log-large-entry-bytes", 1, 4 << 10),
    of_member("log-read-bytes", 100, 2 << 20),
    of_member("log-window-bytes", 512, 256 << 10),
    of_member("log-zeros-bytes", 0, 16 << 10),
    of_member("long-readers", 1, 4),
    time("membership-apply-limit", 100, 2_000),
    time("membership-look-interval", 2, 100),
    time("membership-retry-delay", 10, 300),
    time("mending-drain-time", 10, 1_000),
    time("mending-look-interval", 100, 1_000),
    of_member("observed-answers-at-once", 1, 64),
    of_member("packed-from-revision", 20, 1000),
    of_member("packed-snapshots", 0, 0),
    of_member("peer-batch-bytes", 100, 1 << 20),
    of_member("peer-batch-messages", 1, 2048),
    of_member("peer-inbox-messages", 16, 4096),
    of_member("peer-queue-messages", 8, 4096),
    of_all("pending-chunk-rows", 1, 256),
    of_member("pinned-bytes", 0, 64 << 10),
    time("post-idle-limit", 100, 4_000),
    of_member("post-queue-messages", 4, 64),
    of_member("prefix-count-delay", 0, 5_000_000),
    time("prefix-follow-interval", 20, 100),
    time("prefix-look-interval", 50, 500),
    time("prefix-refusal-pause", 1, 100),
    time("probe-interval", 500, 4_000),
    of_member("probe-step-bytes", 32 << 10, 1 << 20),
    of_member("proposal-queue", 4, 8192),
    time("publish-retry-delay", 10, 500),
    of_member("quiet-bytes", 100, 1 << 20),
    of_member("raft-inflight-messages", 4, 128),
    of_member("raft-message-bytes", 1 << 10, 256 << 10),
    of_member("raft-messages", 1, 64),
    of_member("range-stream-keys", 1, 10),
    of_member("range-view-time", 0, 1_000_000),
    of_member("read-turn-bytes", 500, 64 << 10),
    of_member("received-chunk-bytes", 1 << 10, 1 << 20),
    time("redial-interval", 30, 200),
    time("removal-doubt-interval", 1_000, 10_000),
    time("removed-linger-time", 10, 1_000),
    time("removed-stop-delay", 100, 2_000),
    of_member("renewals-at-once", 1, 1024),
    of_member("renewals-in-a-request", 2, 1024),
    of_member("renewals-waiting", 1, 64 << 10),
    of_member("repack-reach-bytes", 0, 8 << 10),
    time("resolve-retry-delay", 100, 2_000),
    time("restored-look-interval", 5, 200),
    time("room-close-look-interval", 20, 100),
    time("scrub-first-delay", 1_000, 60_000),
    of_member("scrub-slice-bytes", 32 << 10, 1 << 20),
    time("scrub-slice-time", 1, 40),
    time("second-dial-delay", 1, 30),
    of_member("shared-row-bytes", 1, 512),
    of_member("short-readers", 1, 16),
    time("short-write-time", 0, 5),
    of_member("shrink-step-bytes", 16 << 10, 64 << 10),
    of_member("snapshot-blob-bytes", 1 << 10, 32 << 10),
    of_member("snapshot-pieces-ahead", 1, 2),
    time("snapshot-ready-limit", 2_000, 25_000),
    time("snapshot-retry-delay", 20, 1_000),
    of_member("spool-memory-bytes", 0, 16 << 10),
    time("steward-look-interval", 200, 1_500),
    time("steward-pause", 100, 500),
    of_member("stream-errors", 10, 1024),
    time("token-forget-interval", 100, 2_000),
    time("transfer-look-interval", 2, 50),
    of_member("trim-bytes", 0, 16 << 10),
    of_member("trim-delay", 0, 5_000_000),
    of_member("trim-step-bytes", 4 << 10, 256 << 10),
    of_member("turn-bytes", 100, 64 << 10),
    time("turn-pause-limit", 5, 500),
    time("turn-pauses-limit", 50, 2_000),
    time("upkeep-pause", 1, 50),
    time("upkeep-room-pause", 200, 2_000),
    time("upload-stall-limit", 3_000, 30_000),
    time("v2-ask-delay", 100, 2_000),
    time("v2-expiry-interval", 100, 500),
    of_all("v2-history-indexes", 5, 1000),
    of_member("v2-recent-bytes", 500, 64 << 10),
    of_member("v2-watch-events", 1, 100),
    time("version-look-interval", 500, 4_000),
    time("waiting-round-pause", 50, 500),
    of_member("watch-answers-at-once", 1, 256),
    of_member("watch-bytes-at-once", 1, 64 << 10),
    of_member("watch-fragment-bytes", 100, 2 << 20),
    of_member("watch-long-cursors", 1, 3),
    of_member("watch-near-revisions", 1, 1000),
    of_member("watch-previous-reads", 0, 8),
    of_member("watch-requests-at-once", 1, 16),
    of_member("watch-shared-bytes", 100, 4 << 10),
    of_member("write-places", 64, 960),
];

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
        (threshold.of == ThresholdScope::Member || values.len() == 1).then_some(Self { name: threshold.name, values })
    }
}

/// Draws the thresholds that differ from production in a run.
pub fn draw(dice: &mut Dice) -> Vec<ThresholdOverride> {
    let changed_percent = *dice.pick(CHANGED_PERCENT);
    let mut tuned = Vec::new();
    for threshold in ALL {
        let count = if threshold.of == ThresholdScope::Member { MEMBERS } else { 1 };
        let mut value = |_| {
            let drawn = dice.magnitude(threshold.least + 1, threshold.most + 1) - 1;
            dice.percent(changed_percent).then_some(drawn)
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
    TUNED.with_borrow(|tuned| {
        let values = tuned.get(name)?;
        let place = whose::machine().map_or(0, |machine| machine.saturating_sub(1) as usize);
        values[place % values.len()]
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::names_after;

    #[test]
    fn every_threshold_of_the_product_may_be_drawn_and_no_other() {
        let known: Vec<_> = ALL.iter().map(|threshold| threshold.name).collect();
        let used = names_after("tunable!(\"");
        assert_eq!(used.iter().map(String::as_str).collect::<Vec<_>>(), known);
        assert!(ALL.iter().all(|threshold| threshold.least <= threshold.most));
    }

    #[test]
    fn half_of_the_values_are_those_of_production_and_the_rest_can_be_written_and_read() {
        let (mut changed, mut runs_as_in_production) = (0, 0);
        for seed in 0..200 {
            let tuned = draw(&mut Dice::new(seed, "thresholds"));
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
