//! Stops the member if its files are removed or replaced while it runs.
//!
//! Writes to a removed file succeed, and are gone with the process. So the member would go on voting and acknowledging
//! writes that no restart can find.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_runtime::disk::PinnedDir;
use quorate_runtime::{Rt, select, tunable};

use crate::config::MemberConfig;
use crate::data::files::data_dir;
use crate::services::maintenance::disk_room::DiskRoom;
use crate::stopping::{Finding, StopSignal};

/// Time between two looks at the files.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// While these exist, the runtime changes nothing in a volume that is mounted over the member's directories.
pub type PinnedDirs = Vec<(PathBuf, Box<dyn PinnedDir>)>;

/// Runs until the member stops. The files are looked at on the worker of `room`.
pub async fn guard(room: DiskRoom, pinned: Weak<PinnedDirs>, stopping: Arc<StopSignal>) {
    let looking = async {
        loop {
            room.rt.sleep(tunable!("files-look-interval", LOOK_INTERVAL, ms = 200..=1_000)).await;
            let pinned = Weak::clone(&pinned);
            // An error of the disk is no proof of a loss, and the next write will report it.
            if let Ok(Some(path)) = room
                .on_worker(move |rt, config| Ok(pinned.upgrade().and_then(|pinned| lost(rt, config, &pinned))))
                .await
            {
                return path;
            }
        }
    };
    select! {
        biased;
        () = stopping.asked() => {}
        path = looking => {
            let reason = format!(
                "{} was removed or replaced while this member ran, so its writes would be lost. Bring the files back, or \
                 remove this member from the cluster and add it anew with an empty directory",
                path.display()
            );
            // The directory may be another volume now, so nothing about the old one is written into it.
            let has_log = room.on_worker(|rt, config| Ok(data_dir::has_log(rt, &config.wal_path()))).await;
            let may_go_on = room.config.initial_cluster.len() > 2 || matches!(has_log, Ok(Ok(true)));
            if path == room.config.database_path() {
                stopping.fail_for(Finding::Damage, reason);
            } else if room.config.allows(Finding::LostLog) && may_go_on {
                stopping.fail_and_start_again(reason);
            } else {
                stopping.fail(reason);
            }
        }
    }
}

/// Blocking.
pub fn pin(rt: &Rt, config: &MemberConfig) -> io::Result<PinnedDirs> {
    let mut pinned = Vec::new();
    for dir in [config.snap_dir(), config.wal_path(), config.member_dir()] {
        pinned.extend(rt.pin_dir(&dir)?.map(|pin| (dir, pin)));
    }
    Ok(pinned)
}

/// The first part of the member's data that is no longer in its place.
fn lost(rt: &Rt, config: &MemberConfig, pinned: &PinnedDirs) -> Option<PathBuf> {
    if matches!(data_dir::has_log(rt, &config.wal_path()), Ok(false)) {
        return Some(config.wal_path());
    }
    let replaced = pinned.iter().find(|(_, pin)| pin.is_replaced()).map(|(dir, _)| dir.clone());
    replaced.or_else(|| Some(config.database_path()).filter(|path| matches!(rt.exists(path), Ok(false))))
}
