//! Removes the objects that no state within the retention needs: after each snapshot, and whenever a write fails, because
//! the store may be full.
//!
//! Snapshots go before the parts and pieces that they need, so an interruption leaves nothing that looks restorable and
//! is not. Nothing goes unless a later snapshot of the same lineage is complete. A series stays as it is unless this member's
//! lineage is proven to contain it. Times decide only how long a superseded state is kept, and no
//! wall clock alone makes a state old: see [`Ages`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{invariant_in_tests, mark};

use super::{ArchiveSettings, Archiver, checks, ownership};
use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::names::{self, SeriesId, Stamp};
use crate::order::Order;

const REMOVED_AT_ONCE: usize = 2;
/// Parts without a manifest are given up when this member has known them for so long.
const UNFINISHED_FOR: Duration = Duration::from_secs(60 * 60);

pub(super) async fn run(of: &Archiver) {
    let (mut failures, mut not_before, mut has_failed) = (0, of.rt.mono_now(), false);
    let mut ages = Ages::default();
    loop {
        of.pause().await;
        let may_be_full = of.failures.load(Ordering::Relaxed) > failures && of.rt.mono_now() >= not_before;
        if of.is_writing.load(Ordering::Relaxed) && (of.wants_pruning.swap(false, Ordering::Relaxed) || may_be_full) {
            failures = of.failures.load(Ordering::Relaxed);
            let pruned = prune(of, &mut ages).await;
            let was_failing = std::mem::replace(&mut has_failed, pruned.is_err());
            pruned.unwrap_or_else(|error| of.failed(!was_failing, "retention", &error));
            not_before = of.rt.mono_now() + of.settings.check_interval();
        }
    }
}

/// When this member has first seen each snapshot. The times in names are by other clocks, and the own clock may be ahead.
#[derive(Default)]
struct Ages(BTreeMap<Stamp, MonoTime>);

impl Ages {
    fn known_for(&mut self, snapshot: Stamp, now: MonoTime) -> Duration {
        now - *self.0.entry(snapshot).or_insert(now)
    }

    /// The least age of `snapshot`: the time for which this member has known it, or the least age of the `next` snapshot and
    /// the time between them. That counts for at most one `interval`, so a wrong clock costs no more.
    fn at_least(
        &mut self,
        snapshot: Stamp,
        next: Option<(Stamp, Duration)>,
        interval: Duration,
        now: MonoTime,
    ) -> Duration {
        let until = |next: Stamp| Duration::from_millis(next.time_ms.saturating_sub(snapshot.time_ms)).min(interval);
        self.known_for(snapshot, now).max(next.map_or(Duration::ZERO, |(next, age)| age + until(next)))
    }
}

/// True if this member's log is proven to have the entries of `series` up to `last`.
async fn is_contained(of: &Archiver, series: SeriesId, last: u64) -> Result<bool, ArchiveError> {
    let lineage = of.archive.lineage_up_to(series, last).await?;
    Ok(lineage.end().0 > 0 && of.source.claimant().lineage.contains(&lineage))
}

/// Prunes the series of this member's lineage, up to its own.
async fn prune(of: &Archiver, ages: &mut Ages) -> Result<(), ArchiveError> {
    ownership::read(of).await?;
    if !ownership::owns(of) {
        return Ok(());
    }
    let ArchiveSettings { retention, snapshot_interval, .. } = of.settings;
    let cutoff_ms =
        of.rt.wall_now().unix_millis().saturating_sub(u64::try_from(retention.as_millis()).unwrap_or(u64::MAX));
    let (archive, own) = (&of.archive, of.position().map(|position| position.series));
    // The last entry of which a later series has a complete snapshot from before the cutoff.
    let (mut superseded_to, mut next) = (None, None);
    let (mut all, order) = (archive.series().await?, Order::read(archive).await?);
    all.sort_by_key(|name| (order.turn(name.id), Some(name.id) == own));
    for name in all.into_iter().rev() {
        // A higher number stays in use, so that a new series comes after all turns.
        let is_later = |own: SeriesId| name.id.number > own.number || order.turn(name.id) > order.turn(own);
        if name.cluster != of.cluster || own.is_some_and(is_later) {
            continue;
        }
        let mut turns = Vec::from_iter(order.records(name.id).map(|turn| format!("{}/{turn}", names::ORDER)));
        let last_turn = turns.pop();
        for earlier in turns {
            archive.delete(earlier).await?;
        }
        let snapshots = archive.snapshots(name.id).await?;
        let mut end = snapshots.last().copied();
        if Some(name.id) != own {
            let piece = archive.pieces(name.id, end.map_or(0, |last| last.index)).await?.pop().map(|piece| piece.last);
            let ends = [end, piece, archive.head(name.id).await?];
            end = ends.into_iter().flatten().max_by_key(|end| (end.index, end.time_ms));
            if let Some(end) = end
                && !is_contained(of, name.id, end.index).await?
            {
                tracing::info!(series = %name.id, "this cluster is not proven to contain a series of the archive; it stays until you remove it");
                continue;
            }
        }
        let has_ended = |index| end.is_none_or(|end| end.index <= index && end.time_ms < cutoff_ms);
        if superseded_to.is_some_and(has_ended) {
            invariant_in_tests!(Some(name.id) != own, "the series that this member writes is never removed");
            invariant_in_tests!(
                end.is_none_or(|end| Some(end.index) <= superseded_to),
                "a later snapshot has all entries of a removed series"
            );
            mark!("archive_series_removed");
            archive.delete(name.id.head()).await?;
            remove_before(archive, name.id, &snapshots, u64::MAX).await?;
            for folder in [name.id.heads(), name.id.lineages()] {
                remove_in(archive, &folder, 0, u64::MAX).await?;
                archive.forget_folder(folder).await;
            }
            archive.delete(format!("{}/{name}", names::SERIES)).await?;
            if let Some(turn) = last_turn {
                archive.delete(turn).await?;
            }
            for folder in [name.id.snapshots(), name.id.parts(), name.id.changes(), name.id.to_string()] {
                archive.forget_folder(folder).await;
            }
            continue;
        }
        let mut old = snapshots.iter().take_while(|snapshot| snapshot.time_ms <= cutoff_ms).count();
        for (at, snapshot) in snapshots.iter().enumerate().rev() {
            // Two series may overlap.
            let later = next.filter(|(next, _): &(Stamp, _)| next.index >= snapshot.index);
            let age = ages.at_least(*snapshot, later, snapshot_interval, of.rt.mono_now());
            (next, old) = (Some((*snapshot, age)), if age < retention { old.min(at) } else { old });
        }
        invariant_in_tests!(
            snapshots[..old].iter().all(|snapshot| snapshot.time_ms <= cutoff_ms),
            "every state within the retention stays"
        );
        superseded_to = superseded_to.max(shorten(archive, name.id, &snapshots, old).await?);
        remove_unfinished(of, name.id, &snapshots, ages).await?;
        for head in archive.heads(name.id, 0).await?.iter().rev().skip(1).filter(|head| head.time_ms < cutoff_ms) {
            archive.delete(format!("{}/{head}", name.id.heads())).await?;
        }
    }
    ages.0.retain(|snapshot, _| Some(snapshot.index) >= superseded_to);
    Ok(())
}

/// Removes everything before the last complete one of the first `old` snapshots. Returns its index.
async fn shorten(
    archive: &Archive,
    series: SeriesId,
    snapshots: &[Stamp],
    old: usize,
) -> Result<Option<u64>, ArchiveError> {
    for kept in snapshots[..old].iter().rev() {
        if checks::is_complete(archive, series, *kept).await? {
            remove_before(archive, series, snapshots, kept.index).await?;
            let newest = archive.lineage(series).await?.end().0;
            remove_in(archive, &series.lineages(), 0, newest.min(kept.index)).await?;
            return Ok(Some(kept.index));
        }
    }
    Ok(None)
}

/// Removes the parts that a member left behind when it ended during a snapshot.
async fn remove_unfinished(
    of: &Archiver,
    series: SeriesId,
    snapshots: &[Stamp],
    ages: &mut Ages,
) -> Result<(), ArchiveError> {
    for (snapshot, number) in of.archive.parts(series, snapshots.first().map_or(0, |first| first.index)).await? {
        let is_left = !snapshots.contains(&snapshot) && ages.known_for(snapshot, of.rt.mono_now()) > UNFINISHED_FOR;
        // The listing may have left out the manifest.
        if is_left && of.archive.manifest(series, snapshot).await.is_err_and(|error| error.is_damage()) {
            of.archive.delete(format!("{}/{}", series.parts(), snapshot.part(number))).await?;
        }
    }
    Ok(())
}

async fn remove_before(
    archive: &Archive,
    series: SeriesId,
    snapshots: &[Stamp],
    index: u64,
) -> Result<(), ArchiveError> {
    invariant_in_tests!(
        index == u64::MAX || snapshots.iter().any(|kept| kept.index == index),
        "what remains of a series begins with a snapshot"
    );
    for folder in [series.snapshots(), series.parts(), series.changes()] {
        // Some servers end a listing among the markers of the objects that were removed earlier.
        if !remove_in(archive, &folder, 0, index).await?
            && let Some(first) = snapshots.first()
        {
            remove_in(archive, &folder, first.index, index).await?;
        }
    }
    Ok(())
}

/// Removes the objects whose names begin with an index from `from` to before `end`, also unfinished ones. Returns true if
/// the listing has reached `end`.
async fn remove_in(archive: &Archive, folder: &str, from: u64, end: u64) -> Result<bool, ArchiveError> {
    let limit = names::from_index(end);
    let listed = archive.names(folder, names::from_index(from), |name| *name >= *limit).await?;
    let has_index = |name: &str| name.get(..limit.len()).is_some_and(|index| u64::from_str_radix(index, 16).is_ok());
    let old = listed.iter().filter(|name| **name < limit && has_index(name));
    let old: Vec<_> = old.map(|name| format!("{folder}/{name}")).collect();
    stream::iter(old).map(|path| archive.delete(path)).buffered(REMOVED_AT_ONCE).try_collect::<()>().await?;
    Ok(listed.last().is_some_and(|last| *last >= limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_days_ahead_ages_a_snapshot_by_one_interval() {
        const HOUR: Duration = Duration::from_secs(3600);
        let (fingerprint, writer) = (crate::Fingerprint::default(), quorate_types::MemberId(1));
        let at = |hours: u64| Stamp { index: hours, fingerprint, revision: 7, time_ms: hours * 3_600_000, writer };
        let (mut ages, boot) = (Ages::default(), MonoTime::from_nanos(0));
        let mut hours_after = |uptime: u32| {
            let mut next = None;
            [51, 3, 2, 1].map(|hours| {
                let age = ages.at_least(at(hours), next, HOUR, boot + uptime * HOUR);
                next = Some((at(hours), age));
                age.as_secs() / 3600
            })
        };
        assert_eq!([hours_after(0), hours_after(30)], [[0, 1, 2, 3], [30, 31, 32, 33]]);
    }
}
