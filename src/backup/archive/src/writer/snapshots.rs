//! Writes a snapshot when a series has none, or an old one, or when its last state may need other keys than this member's.
//!
//! A snapshot is written in parts, so it is never in memory as a whole. It counts once its manifest is written. That
//! happens last, and only when the series has the snapshot's last entry.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{invariant_in_tests, mark, tunable};

use super::pieces::LOOK_EVERY;
use super::{Archiver, Position, SnapshotReading};
use crate::error::ArchiveError;
use crate::format::{Manifest, Version};
use crate::names::{SeriesId, Stamp};

/// About the size of a part.
const PART_BYTES: usize = 4 << 20;
/// How often a part is tried, before the whole snapshot is given up.
const PART_ATTEMPTS: u32 = 5;
const POLL: Duration = Duration::from_millis(100);
/// How long finished parts wait for the pieces up to their entry. They may have taken the room that the pieces need.
const PIECES_AWAITED: Duration = Duration::from_secs(60);
/// The pause after which a series that is still in doubt is tended again, because its snapshot may be lost. It doubles.
const DOUBT_PAUSE: Duration = Duration::from_secs(4);
/// The pause after a failure. It doubles up to the time between snapshots, because each attempt reads the whole database.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(300);

pub(super) async fn run(of: &Archiver) {
    let (mut due, mut pause): (Option<(SeriesId, MonoTime)>, _) = (None, FAILURE_PAUSE);
    let first_doubt_pause = tunable!("archive-doubt-pause", DOUBT_PAUSE, ms = 500..=4_000);
    let (mut tended_at, mut doubt_pause) = (of.rt.mono_now(), first_doubt_pause);
    let mut keys = Keys::default();
    loop {
        of.pause().await;
        let writing = of.position().filter(|position| position.has_pieces && of.is_writing.load(Ordering::Relaxed));
        let Some(position) = writing else {
            // Another member writes meanwhile, perhaps with other keys.
            due = None;
            continue;
        };
        if !of.is_in_doubt() {
            doubt_pause = first_doubt_pause;
        }
        if of.is_in_doubt() && of.rt.mono_now() - tended_at >= doubt_pause {
            doubt_pause = FAILURE_PAUSE_MAX.min(doubt_pause * 2);
        } else if due.is_some_and(|(series, at)| series == position.series && of.rt.mono_now() < at) {
            continue;
        }
        let wait = match tend(of, position, &mut keys).await {
            Ok(wait) => {
                pause = FAILURE_PAUSE;
                wait
            }
            Err(error) => {
                of.failed(pause == FAILURE_PAUSE, "snapshot", &error);
                let wait = pause.min(of.settings.snapshot_interval);
                pause = FAILURE_PAUSE_MAX.min(pause * 2);
                wait
            }
        };
        tended_at = of.rt.mono_now();
        due = Some((position.series, tended_at + wait));
    }
}

/// Does what is due. Returns the time until this is needed again.
async fn tend(
    of: &Archiver,
    Position { series, tail, .. }: Position,
    keys: &mut Keys,
) -> Result<Duration, ArchiveError> {
    let every = of.settings.snapshot_interval;
    let newest = of.archive.snapshots(series).await?.pop();
    let (mut has_own_keys, mut wait_max) = (false, every);
    if let Some(newest) = newest {
        let found = keys_of(of, series, newest).await?;
        // After a change of keys the last state must not need the old ones.
        has_own_keys = found == Some(own_keys(of));
        if of.recipients.is_none() && found.is_some_and(|keys| !keys.is_empty()) {
            of.is_encrypted.store(true, Ordering::Relaxed);
            super::secrecy::check(of)?;
        }
        // A piece does not show its keys, and another process may have the old ones.
        if of.recipients.is_some() && keys.have_changed(of).await? {
            let first_own = of.first_written.load(Ordering::Relaxed);
            let pieces = of.archive.pieces(series, newest.index + 1).await?;
            has_own_keys &= pieces.iter().all(|piece| piece.last.writer == of.own && piece.last.index >= first_own);
            wait_max = if of.settings.is_billed() { of.settings.check_interval() } else { LOOK_EVERY };
        }
        let left = every.saturating_sub(of.age_of(newest));
        if has_own_keys && !left.is_zero() {
            return Ok(left.min(wait_max));
        }
    }
    if (!has_own_keys || newest.is_none_or(|newest| newest.index < tail)) && !write(of, series, tail).await? {
        return Ok(Duration::ZERO);
    }
    of.wants_pruning.store(true, Ordering::Relaxed);
    // The first snapshot of a series may follow a change of keys too.
    Ok(every.min(if newest.is_none() && of.recipients.is_some() { LOOK_EVERY } else { wait_max }))
}

/// For each snapshot of this cluster: true if it has other keys than this member.
#[derive(Default)]
struct Keys(BTreeMap<Stamp, bool>);

impl Keys {
    /// True from a change of keys until the retention has removed the last snapshot with the old ones.
    async fn have_changed(&mut self, of: &Archiver) -> Result<bool, ArchiveError> {
        let mut all = BTreeMap::new();
        for name in of.archive.series().await?.into_iter().filter(|name| name.cluster == of.cluster) {
            for snapshot in of.archive.snapshots(name.id).await? {
                let differs = match self.0.get(&snapshot) {
                    Some(differs) => *differs,
                    None => keys_of(of, name.id, snapshot).await?.is_some_and(|keys| keys != own_keys(of)),
                };
                all.insert(snapshot, differs);
            }
        }
        self.0 = all;
        Ok(self.0.values().any(|differs| *differs))
    }
}

fn own_keys(of: &Archiver) -> String {
    of.recipients.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// The public keys of a snapshot; `None` if its manifest is damaged.
async fn keys_of(of: &Archiver, series: SeriesId, snapshot: Stamp) -> Result<Option<String>, ArchiveError> {
    match of.archive.manifest_and_recipients(series, snapshot).await {
        Err(error) if error.is_damage() => Ok(None),
        read => Ok(Some(read?.1)),
    }
}

/// Writes a snapshot at the entry `tail` or a later one. Returns false if it must be tried again.
async fn write(of: &Archiver, series: SeriesId, tail: u64) -> Result<bool, ArchiveError> {
    let time_ms = of.rt.wall_now().unix_millis();
    let mut reading = of.source.snapshot().await.map_err(unread)?;
    let index = reading.index;
    // Readers may not see the newest entries yet.
    let Some(fingerprint) = of.backlog.fingerprint(index).filter(|_| index >= tail) else { return Ok(false) };
    let stamp = Stamp { index, fingerprint, revision: reading.revision, time_ms, writer: of.own };
    let mut manifest = Manifest { parts: 0, len_bytes: 0, lease_ttl_min_secs: reading.lease_ttl_min_secs };
    let written = write_parts(of, series, stamp, &mut reading, &mut manifest).await;
    if !matches!(written, Ok(true)) {
        // The store may be full. A part that stays is left to the retention.
        for number in 0..manifest.parts {
            if of.archive.delete(format!("{}/{}", series.parts(), stamp.part(number))).await.is_err() {
                break;
            }
        }
        return written;
    }
    invariant_in_tests!(manifest.parts > 0 && manifest.len_bytes > 0, "a manifest follows its parts");
    invariant_in_tests!(
        of.position().is_some_and(|position| position.series == series && position.tail >= index),
        "a snapshot counts only when its series has its entry"
    );
    let (version, body) = match &of.recipients {
        None => (Version::One, vec![manifest.encode()]),
        Some(keys) => (Version::Two, vec![manifest.encode(), keys.to_string().into()]),
    };
    put_patiently(of, format!("{}/{stamp}", series.snapshots()), version, body).await?;
    of.wants_check.store(true, Ordering::Relaxed);
    mark!("archive_snapshot_written");
    tracing::info!(%series, index, revision = stamp.revision, bytes = manifest.len_bytes, "wrote a snapshot to the archive");
    Ok(true)
}

/// Writes the parts, counts them in `manifest`, and waits until the series has the snapshot's entry. Returns false if the
/// snapshot is of no use any more.
async fn write_parts(
    of: &Archiver,
    series: SeriesId,
    stamp: Stamp,
    reading: &mut SnapshotReading,
    manifest: &mut Manifest,
) -> Result<bool, ArchiveError> {
    let position = || of.position().filter(|position| position.series == series);
    let mut has_ended = false;
    while !has_ended {
        let (mut part, mut part_bytes) = (Vec::new(), 0);
        while part_bytes < PART_BYTES && !has_ended {
            let chunk = reading.chunks.next().await.transpose().map_err(unread)?;
            (part_bytes, has_ended) = (part_bytes + chunk.as_ref().map_or(0, Bytes::len), chunk.is_none());
            part.extend(chunk);
        }
        if position().is_none() {
            return Ok(false);
        }
        let (version, body) = of.encrypted(part).await;
        put_patiently(of, format!("{}/{}", series.parts(), stamp.part(manifest.parts)), version, body).await?;
        manifest.parts += 1;
        manifest.len_bytes += part_bytes as u64;
    }
    let deadline = of.rt.mono_now() + tunable!("archive-pieces-awaited", PIECES_AWAITED, ms = 3_000..=60_000);
    while position().is_some_and(|position| position.tail < stamp.index) && of.rt.mono_now() < deadline {
        of.rt.sleep(tunable!("archive-snapshot-poll", POLL, ms = 20..=300)).await;
    }
    Ok(position().is_some_and(|position| position.tail >= stamp.index))
}

fn unread(why: String) -> ArchiveError {
    ArchiveError::Refused(format!("cannot read a snapshot: {why}"))
}

async fn put_patiently(of: &Archiver, path: String, version: Version, body: Vec<Bytes>) -> Result<(), ArchiveError> {
    for attempt in 1..PART_ATTEMPTS {
        if of.put(path.clone(), version, body.clone()).await.is_ok() {
            return Ok(());
        }
        // The retention makes room when it learns of a failure.
        of.failures.fetch_add(1, Ordering::Relaxed);
        of.rt.sleep(FAILURE_PAUSE * attempt).await;
    }
    of.put(path, version, body).await
}
