//! Checks again and again that the last state can be restored from what the store really has: the series is announced,
//! its newest snapshot has all parts, and pieces lead from there to the last entry that this member has seen. A series
//! that fails twice is left, and a new one begins with a snapshot.
//!
//! Only names are checked. A member has no private key, and reading all bytes is the job of `archive verify`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{mark, tunable};

use super::{Archiver, Position, ownership, pieces, secrecy, turns};
use crate::archive::Archive;
use crate::catalog::Series;
use crate::error::ArchiveError;
use crate::names::{SeriesId, SeriesName, Stamp};

/// The pause before the check that confirms a loss. It doubles with each series that is lost before it was whole, so that
/// a store that keeps nothing does not get a snapshot every few seconds.
const PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE_MAX: Duration = Duration::from_secs(300);
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

enum Verdict {
    /// With the last entry.
    Whole(Stamp),
    /// The first snapshot, or the name of the series, is not there yet.
    Bare,
    /// With the time of the last state that can be restored, if it is known.
    Broken(Option<u64>),
}

pub(super) async fn run(of: &Archiver) {
    // Each names a position by its `taken_at`.
    let (mut due, mut suspected): (Option<(MonoTime, MonoTime)>, _) = (None, None);
    let (mut patience, mut has_failed) = (PATIENCE, false);
    loop {
        of.pause().await;
        let Some(position) =
            of.position().filter(|position| position.has_pieces && !position.is_lost && ownership::owns(of))
        else {
            continue;
        };
        let (began, is_wanted) = (of.rt.mono_now(), of.wants_check.swap(false, Ordering::Relaxed));
        if !is_wanted && due.is_some_and(|(taken_at, at)| taken_at == position.taken_at && began < at) {
            continue;
        }
        let verdict = check(of, position).await;
        let was_failing = std::mem::replace(&mut has_failed, verdict.is_err());
        let next = match verdict {
            Ok(Verdict::Whole(end)) => {
                (suspected, patience) = (None, PATIENCE);
                of.found_whole(position, began);
                if of.is_writing.load(Ordering::Relaxed)
                    && let Err(error) = write_head(of, position.series, end).await
                {
                    of.failed(true, "head", &error);
                }
                began + of.settings.check_interval()
            }
            Ok(Verdict::Bare) => began + pieces::LOOK_EVERY,
            Ok(Verdict::Broken(last_ms)) => {
                let age = |time_ms| Duration::from_millis(of.rt.wall_now().unix_millis().saturating_sub(time_ms));
                let nanos = |age: Duration| u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
                let before = |age| MonoTime::from_nanos(began.as_nanos().saturating_sub(nanos(age)));
                of.doubt(last_ms.map(age).map_or(of.started_at, before));
                if suspected.replace(position.taken_at) == Some(position.taken_at) {
                    patience = PATIENCE_MAX.min(patience * 2);
                    of.change_own(position, |position| position.is_lost = true);
                }
                of.rt.mono_now() + patience
            }
            Err(error) => {
                of.failed(!was_failing, "check", &error);
                of.rt.mono_now() + tunable!("archive-check-pause", FAILURE_PAUSE, ms = 200..=2_000)
            }
        };
        due = Some((position.taken_at, next));
    }
}

async fn check(of: &Archiver, position: Position) -> Result<Verdict, ArchiveError> {
    let (archive, Position { series, seen, checked_at, base, .. }) = (&of.archive, position);
    // Where requests are billed, a member that does not write relies on the writer's check.
    let may_rely = of.settings.is_billed() && !of.is_writing.load(Ordering::Relaxed) && !of.is_in_doubt();
    let is_fresh = |head: &Stamp| of.age_of(*head) < of.settings.check_interval() * 5 / 4;
    if may_rely && let Some(head) = archive.head(series).await?.filter(is_fresh) {
        return Ok(Verdict::Whole(head));
    }
    if of.is_writing.load(Ordering::Relaxed) {
        secrecy::look(of, &[]).await?;
    }
    let (all, own) = (archive.series().await?, SeriesName { id: series, cluster: of.cluster });
    if all.iter().any(|name| name.cluster == of.cluster && name.id > series) {
        of.wants_look.store(true, Ordering::Relaxed);
    }
    if of.is_writing.load(Ordering::Relaxed) {
        turns::take(of, series, all.iter().map(|name| name.id).collect()).await?;
    }
    let snapshots = archive.snapshots(series).await?;
    let Some(&newest) = snapshots.last() else {
        return Ok(if checked_at.is_none() && all.contains(&own) { Verdict::Bare } else { Verdict::Broken(None) });
    };
    // A lifecycle rule takes the oldest snapshot first.
    for snapshot in BTreeSet::from([snapshots[0], newest]).into_iter().filter(|_| of.settings.is_billed()) {
        if archive.is_cold(series, snapshot).await? {
            let advice = "exempt the archive from the bucket's lifecycle rule";
            tracing::error!(%series, revision = snapshot.revision, advice, "a snapshot of the archive is in cold storage");
            return Ok(Verdict::Broken(None));
        }
    }
    if !is_complete(archive, series, newest).await? {
        return Ok(Verdict::Broken(None));
    }
    let pieces = archive.pieces(series, newest.index).await?;
    let listed = Series {
        id: series,
        cluster: of.cluster,
        turn: series.first_turn(),
        snapshots: vec![newest],
        pieces,
        head: None,
    };
    let (_, end) = listed.stretches()[0];
    let last = listed.pieces.iter().map(|piece| piece.last).rfind(|last| last.index == end.index);
    let Some(last) = last.filter(|last| last.index >= seen) else {
        return Ok(Verdict::Broken(Some(end.time_ms)));
    };
    if !all.contains(&own) {
        mark!("archive_series_announced_again");
        tracing::warn!(%series, "the archive has lost the name of a series; it is written again");
        of.announce(series).await?;
        // The store may drop this name too, so only a listing counts.
        return Ok(Verdict::Bare);
    }
    // A new snapshot makes the last state whole, and would hide what was lost before it.
    if let Some(base) = base.filter(|base| base.index < newest.index)
        && !leads_to(of, series, base, newest).await?
    {
        tracing::error!(%series, before = newest.revision, "the archive has lost objects that earlier states need");
        of.losses.fetch_add(1, Ordering::Relaxed);
    }
    of.change_own(position, |position| position.base = Some(newest));
    Ok(Verdict::Whole(last))
}

/// True if the states from the snapshot `base` to the snapshot `newest` can be restored, or the retention has ended them.
async fn leads_to(of: &Archiver, series: SeriesId, base: Stamp, newest: Stamp) -> Result<bool, ArchiveError> {
    let pieces = of.archive.pieces(series, base.index).await?;
    let listed = Series {
        id: series,
        cluster: of.cluster,
        turn: series.first_turn(),
        snapshots: vec![base],
        pieces,
        head: None,
    };
    if listed.stretches()[0].1.index >= newest.index && is_complete(&of.archive, series, base).await? {
        return Ok(true);
    }
    let ends_base = |later: &Stamp| later.index > base.index && of.age_of(*later) >= of.settings.retention;
    Ok(of.archive.snapshots(series).await?.iter().any(ends_base))
}

/// True if the manifest of `snapshot` can be read, and all its parts are listed.
pub(super) async fn is_complete(archive: &Archive, series: SeriesId, snapshot: Stamp) -> Result<bool, ArchiveError> {
    let manifest = match archive.manifest(series, snapshot).await {
        Err(error) if error.is_damage() => return Ok(false),
        manifest => manifest?,
    };
    let parts = archive.parts(series, snapshot.index).await?;
    Ok((0..manifest.parts).all(|number| parts.binary_search(&(snapshot, number)).is_ok()))
}

/// Tells readers how far the series reaches. If a quorum confirms that `end` is still the last entry, the head has the
/// present time: only this tells an idle cluster from an archive that has stalled.
async fn write_head(of: &Archiver, series: SeriesId, end: Stamp) -> Result<(), ArchiveError> {
    let (now_ms, is_last) = (of.rt.wall_now().unix_millis(), || of.backlog.range().1 == end.index);
    let is_present = is_last() && of.is_confirmed().await && is_last();
    of.put_head(series, Stamp { time_ms: if is_present { now_ms } else { end.time_ms }, ..end }).await
}
