//! Notes what members remove from the archive, and what the retention has promised at that moment. It uses the true time and
//! the store's objects, and none of the times that members write.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_archive::names::Stamp;
use quorate_sim_oracle::checkers::{Pruning, judges};
use quorate_sim_world::bucket::SimBucket;
use quorate_sim_world::clock::{self, SimTime};

use crate::cluster::Cluster;
use crate::cluster::archive_tools as tools;

/// Revisions and clocks are seen only at each look.
const SLACK: Duration = Duration::from_secs(1);

pub(in crate::run) struct Retention {
    promised: Duration,
    /// At each look: the highest revision so far. A higher one is younger, also in the history after a forced start.
    reached: Vec<(SimTime, i64)>,
    /// The largest error of a member's date, at the looks that still count. One member may stamp too early, and another one
    /// prune too early.
    skews: Vec<(SimTime, Duration)>,
    restorable: Vec<(String, RangeInclusive<Stamp>)>,
}

impl Retention {
    pub fn new(promised: Duration) -> Self {
        Self { promised, reached: Vec::new(), skews: Vec::new(), restorable: Vec::new() }
    }

    /// Compares `restorable` with that of the last look. Returns what has gone, unless the store itself has lost it.
    pub fn look(
        &mut self,
        cluster: &Cluster,
        bucket: &SimBucket,
        restorable: Vec<(String, RangeInclusive<Stamp>)>,
    ) -> Option<Pruning> {
        let mut gone = std::mem::replace(&mut self.restorable, restorable);
        let applied = cluster.machines.iter().filter_map(|machine| Some(machine.member()?.view().revision().0));
        let known =
            self.restorable.iter().map(|(_, range)| range.end().revision).chain(self.reached.last().map(|last| last.1));
        let at = clock::now();
        self.reached.push((at, applied.chain(known).max().unwrap_or(0)));
        let errors_ms = cluster.machines.iter().map(|of| of.clock.wall_now().unix_millis().abs_diff(tools::now_ms()));
        self.skews.push((at, Duration::from_millis(errors_ms.max().unwrap_or(0))));
        // A wrong stamp misleads until its time has come, and then until it is older than the promise.
        self.skews.retain(|(seen, skew)| at.since(*seen) <= *skew + self.promised + SLACK);
        let skew = self.skews.iter().map(|(_, skew)| *skew).max().unwrap_or_default();

        let remains = |(series, old): &(String, RangeInclusive<Stamp>)| {
            self.restorable.iter().any(|(other, new)| other == series && new.start().revision == old.start().revision)
        };
        gone.retain(|old| !remains(old) && !bucket.has_lost_snapshot(&old.0, old.1.start()));
        // A later snapshot may have lost what should remain.
        let is_harmed = || gone.iter().any(|(series, _)| bucket.faithful_for() <= SLACK && bucket.has_harmed(series));
        if gone.is_empty() || !judges!("archive: prunings", !is_harmed()) {
            return None;
        }
        let age = self.promised.saturating_sub(skew * 2 + SLACK);
        let then = self.reached.iter().find(|(time, _)| at.since(*time) <= age)?;
        let [gone, left] = [&gone, &self.restorable]
            .map(|of| of.iter().map(|(_, range)| range.start().revision..=range.end().revision).collect());
        Some(Pruning { at, promised_after: then.1, gone, left })
    }
}
