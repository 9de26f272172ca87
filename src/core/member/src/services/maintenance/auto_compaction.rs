//! Automatic compaction: the leader removes old history, so that it does not grow for ever. `background` spawns the
//! task.
//!
//! *By age* (`periodic`). Let the interval be the period, or an hour if the period is longer. Ten times in an interval,
//! every member records its current revision (a *note*). It keeps the notes of one period. The leader compacts at the
//! oldest note once the first period has passed, and then after each interval. A new leader has notes of its own, so a
//! change of leaders delays nothing.
//!
//! *By number* (`revision`). Every five minutes the leader compacts at its newest revision minus the number of
//! revisions to keep.
//!
//! A compaction that fails is tried again when the next note is due. Each compaction is logged in etcd's words; nothing
//! else distinguishes it from one that a client has asked for.
//!
//! Source: etcd `server/etcdserver/api/v3compactor/periodic.go`, `revision.go`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, bug, mark, select};
use quorate_store::StoreReader;
use quorate_types::{AutoCompaction, Error, GoDuration};

use crate::calls::proposer::Proposer;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// The longest time between two compactions by age.
const COMPACT_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);

/// How many notes are taken between two compactions.
const NOTES: u32 = 10;

/// The shortest time between two notes.
const NOTE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The task that compacts while this member leads.
pub struct AutoCompactor {
    pub rt: Rt,
    /// The history to keep; `None` if automatic compaction is off.
    pub kept: Option<AutoCompaction>,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub proposer: Arc<Proposer>,
    pub stopping: Arc<StopSignal>,
}

impl AutoCompactor {
    /// Runs until the member stops.
    pub async fn run(self) {
        let Some(kept) = self.kept else { return };
        let work = async {
            match kept {
                AutoCompaction::Periodic(period) => self.by_age(period).await,
                AutoCompaction::Revision { kept, interval } => self.by_number(kept, interval).await,
            }
        };
        select! {
            biased;
            () = self.stopping.asked() => {}
            () = work => {}
        }
    }

    async fn by_age(&self, period: Duration) {
        let rt = &self.rt;
        let shown = GoDuration::from(period).to_string();
        let mut notes = RevisionNotes::begin(period, rt.mono_now());
        loop {
            notes.take(self.reader.view().revision().0);
            rt.sleep(notes.interval).await;
            if !self.status.is_leader() {
                continue;
            }
            let Some(revision) = notes.due(rt.mono_now()) else { continue };
            tracing::info!(revision, compact_period = shown, "starting auto periodic compaction");
            let begun_at = rt.mono_now();
            match compact(&self.proposer, revision).await {
                Ok(()) => {
                    let took = GoDuration::from(rt.mono_now() - begun_at).to_string();
                    tracing::info!(revision, compact_period = shown, took, "completed auto periodic compaction");
                    notes.compacted(revision, rt.mono_now());
                }
                Err(error) => {
                    let retry_interval = GoDuration::from(notes.interval).to_string();
                    tracing::warn!(
                        revision,
                        compact_period = shown,
                        retry_interval,
                        %error,
                        "failed auto periodic compaction"
                    );
                }
            }
        }
    }

    async fn by_number(&self, kept: i64, interval: Duration) {
        let rt = &self.rt;
        let mut last = 0;
        loop {
            rt.sleep(interval).await;
            let newest = self.reader.view().revision().0;
            let revision = newest - kept;
            if revision <= 0 || revision == last || !self.status.is_leader() {
                continue;
            }
            tracing::info!(revision, revision_compaction_retention = kept, "starting auto revision compaction");
            let begun_at = rt.mono_now();
            match compact(&self.proposer, revision).await {
                Ok(()) => {
                    last = revision;
                    let took = GoDuration::from(rt.mono_now() - begun_at).to_string();
                    tracing::info!(
                        revision,
                        revision_compaction_retention = kept,
                        took,
                        "completed auto revision compaction"
                    );
                }
                Err(error) => {
                    let retry_interval = GoDuration::from(interval).to_string();
                    tracing::warn!(
                        revision,
                        revision_compaction_retention = kept,
                        retry_interval,
                        %error,
                        "failed auto revision compaction"
                    );
                }
            }
        }
    }
}

/// Compacts at `revision`. Succeeds also if a client has compacted as much meanwhile.
pub(super) async fn compact(proposer: &Proposer, revision: i64) -> Result<(), Error> {
    let compaction = CompactionRequest { revision, physical: false };
    let request = InternalRaftRequest { compaction: Some(compaction), ..Default::default() };
    match proposer.propose(request).await {
        Ok(_) => {
            mark!("compacted_by_itself");
            proposer.config.audit_own(&proposer.rt, "AutoCompact", format_args!("revision:{revision}"));
            Ok(())
        }
        Err(Error::Compacted) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The revisions that were noted in the last period. Decides when to compact, and at which revision.
struct RevisionNotes {
    period: Duration,
    /// Time between two notes.
    interval: Duration,
    /// The number of notes in a period, including the notes at its beginning and at its end.
    notes_max: usize,
    /// The noted revisions, the oldest first.
    notes: VecDeque<i64>,
    last_revision: i64,
    last_success: MonoTime,
    /// Time from the last successful compaction to the next one. The first compaction comes after a whole period.
    wait: Duration,
}

impl RevisionNotes {
    fn begin(period: Duration, now: MonoTime) -> Self {
        let interval = (period.min(COMPACT_INTERVAL_MAX) / NOTES).max(NOTE_INTERVAL_MIN);
        let notes_max =
            usize::try_from(period.as_nanos() / interval.as_nanos()).unwrap_or(usize::MAX).saturating_add(1);
        Self { period, interval, notes_max, notes: VecDeque::new(), last_revision: 0, last_success: now, wait: period }
    }

    fn take(&mut self, revision: i64) {
        self.notes.push_back(revision);
        if self.notes.len() > self.notes_max {
            self.notes.pop_front();
        }
    }

    /// The revision to compact at; `None` if no compaction is due.
    fn due(&mut self, now: MonoTime) -> Option<i64> {
        let note = if bug!("newest-note-is-compacted") { self.notes.back() } else { self.notes.front() };
        let revision = *note?;
        if now - self.last_success < self.wait || revision == self.last_revision {
            return None;
        }
        self.wait = self.period.min(COMPACT_INTERVAL_MAX);
        Some(revision)
    }

    fn compacted(&mut self, revision: i64, now: MonoTime) {
        self.last_revision = revision;
        self.last_success = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The minutes after which something is compacted, and the revisions, if the revision rises by one each minute and
    /// every compaction succeeds.
    fn story(period: Duration, minutes: u64) -> Vec<(u64, i64)> {
        let start = MonoTime::from_nanos(0);
        let mut notes = RevisionNotes::begin(period, start);
        let (mut passed, mut compacted) = (Duration::ZERO, Vec::new());
        while passed < minutes as u32 * MINUTE {
            notes.take(1 + passed.as_secs() as i64 / 60);
            passed += notes.interval;
            let now = start + passed;
            if let Some(revision) = notes.due(now) {
                compacted.push((passed.as_secs() / 60, revision));
                notes.compacted(revision, now);
            }
        }
        compacted
    }

    #[test]
    fn a_short_period_is_compacted_once_a_period() {
        assert_eq!(story(10 * MINUTE, 40), [(10, 1), (20, 10), (30, 20), (40, 30)]);
    }

    #[test]
    fn a_long_period_is_compacted_every_hour() {
        assert_eq!(story(180 * MINUTE, 400), [(180, 1), (240, 55), (300, 115), (360, 175)]);
    }

    #[test]
    fn a_failed_compaction_is_tried_again_with_the_next_note() {
        let start = MonoTime::from_nanos(0);
        let mut notes = RevisionNotes::begin(10 * MINUTE, start);
        (1..=11).for_each(|revision| notes.take(revision));
        assert_eq!(notes.due(start + 9 * MINUTE), None);
        assert_eq!(notes.due(start + 10 * MINUTE), Some(1));
        notes.take(12);
        assert_eq!(notes.due(start + 11 * MINUTE), Some(2));
        notes.compacted(2, start + 11 * MINUTE);
        assert_eq!(notes.due(start + 30 * MINUTE), None, "nothing new is old enough");
        notes.take(13);
        assert_eq!(notes.due(start + 30 * MINUTE), Some(3));
    }

    #[test]
    fn a_tiny_period_still_has_a_pause_between_notes() {
        let notes = RevisionNotes::begin(Duration::from_nanos(3), MonoTime::from_nanos(0));
        assert_eq!((notes.interval, notes.notes_max), (NOTE_INTERVAL_MIN, 1));
    }
}
