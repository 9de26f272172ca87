//! Reads this member's files in the background, so that damage is found before a client or a restart needs them.
//!
//! The slices of the database run on the worker that writes it, so no write disturbs them. A damaged database is left to
//! `monitor`. Damaged segments of the log are removed, once the database holds their entries. Intact files may still hold
//! wrong data, so `divergence` then compares the members.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::wal::{self, WalError};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{mark, tunable};
use quorate_store::{ScrubPass, StoreError};

use super::divergence;
use crate::parts::Parts;

/// The first pass begins no later than this after the start.
const FIRST_AFTER: Duration = Duration::from_secs(60);

/// A slice ends after this many bytes or this time, because a flush may wait for it.
const SLICE_BYTES: usize = 4 << 20;
const SLICE_TIME: Duration = Duration::from_millis(20);

/// The pause after a slice is this many times as long as the slice, within the limits below.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// A disk that has hung is the likeliest to be damaged, so a hang must not suspend the scrub.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Makes a pass each `interval`, until one finds the database damaged.
pub async fn run(parts: &Parts, flush_worker: Arc<dyn Worker>, interval: Duration) {
    let core = &parts.core;
    let mut pause = interval.min(tunable!("scrub-first-delay", FIRST_AFTER, ms = 1_000..=60_000));
    while core.stopping.damage().is_none() {
        core.rt.sleep(std::mem::replace(&mut pause, interval)).await;
        // This replaces a damaged copy of the record, while the other one is still whole.
        if let Err(error) = parts.note(|_| {}).await {
            tracing::warn!(%error, "cannot write member/quorate.mending");
        }
        match database(parts, &*flush_worker).await {
            Ok(()) if log(parts).await => {
                core.metrics.healing.scrubbed(core.rt.wall_now().unix_secs());
                divergence::compare_after_scrub(parts).await;
            }
            Ok(()) => pause = interval.min(tunable!("scrub-first-delay", FIRST_AFTER, ms = 1_000..=60_000)),
            // A member that stops closes its database on another thread.
            Err(_) if core.stopping.is_asked() => return,
            Err(error) if error.is_damage() => core.stopping.note_damage(&error),
            Err(error) => tracing::warn!(%error, "cannot read the database in the background"),
        }
    }
}

async fn database(parts: &Parts, worker: &dyn Worker) -> Result<(), StoreError> {
    let (rt, mut pass) = (&parts.core.rt, ScrubPass::default());
    while !pass.is_complete() {
        let (job_rt, path) = (rt.clone(), parts.core.config.database_path());
        let slice = spawn::run_on(worker, move || {
            let (began_at, mut read_bytes) = (job_rt.mono_now(), 0);
            let mut goes_on = |bytes| {
                read_bytes += bytes;
                read_bytes < tunable!("scrub-slice-bytes", SLICE_BYTES, 32 << 10..=1 << 20)
                    && job_rt.mono_now() - began_at < tunable!("scrub-slice-time", SLICE_TIME, ms = 1..=40)
            };
            pass.step(&*job_rt, &path, &mut goes_on).map(|()| (pass, job_rt.mono_now() - began_at))
        });
        let took;
        (pass, took) = slice.await.map_err(|_gone| StoreError::Poisoned)??;
        if pass.awaits_flush() {
            // An idle member has nothing to flush. If the request fails, the next step asks again.
            let _ = parts.proposer.propose_nothing().await;
            rt.sleep(PAUSE_MAX).await;
        }
        rt.sleep((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
    // The v2 keys can be checked only as a whole, in one view.
    let reader = parts.core.reader.clone();
    let hashed = spawn::run_on(&*parts.hasher.worker, move || reader.view().hash_beside_kv().map(drop));
    hashed.await.map_err(|_gone| StoreError::Poisoned)?
}

/// True if the log is whole.
async fn log(parts: &Parts) -> bool {
    // The log is written meanwhile, so its end may seem damaged. Real damage stays in its place.
    let Some((place, _)) = fault_in_log(parts).await else { return true };
    let Some((_, error)) = fault_in_log(parts).await.filter(|(again, _)| *again == place) else { return true };
    let shed = parts.eraser.shed_log().await;
    match &shed {
        Ok(()) => {
            mark!("damaged_log_shed");
            parts.core.metrics.healing.count("log_repaired");
            tracing::warn!(
                error,
                "the log was damaged; its segments were removed, because the database has their entries"
            );
        }
        Err(why) => tracing::error!(error, reason = %why, "the log is damaged, and this member would not start again"),
    }
    false
}

/// The place of the first damage in the log, and its description.
async fn fault_in_log(parts: &Parts) -> Option<((PathBuf, u64), String)> {
    let (rt, dir) = (parts.core.rt.clone(), parts.core.config.wal_path());
    let error = spawn::run_on(&*parts.hasher.worker, move || wal::verify_records(&rt, &dir, drop)).await.ok()?.err()?;
    let (place, what) = match &error {
        WalError::Damaged { file, offset_bytes, reason } => ((file.clone(), *offset_bytes), reason.as_str()),
        WalError::IndexGap { file, offset_bytes, .. } => ((file.clone(), *offset_bytes), "an entry is missing"),
        WalError::MetadataMismatch { file, offset_bytes } => ((file.clone(), *offset_bytes), "the metadata differ"),
        WalError::ChainBroken { file, .. } => ((file.clone(), 0), "crc mismatch"),
        WalError::MissingSegment { found, .. } => ((found.clone(), 0), "the segment before it is missing"),
        _ => return None,
    };
    let text = format!("{} at offset {}: {what}", place.0.display(), place.1);
    Some((place, text))
}
