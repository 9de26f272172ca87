//! Saves a running member's lineage and fills its gaps from the peers.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::inner::lineage_file::LineageFile;
use quorate_member::inner::{Core, ask};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{clock, tunable};
use quorate_types::lineage::Lineage;

use crate::wire;

/// The pause between two questions to the peers. It doubles while they cannot help, as members of etcd never can.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Saves each change on `worker`, and asks the peers for what this member has not seen itself.
pub async fn keep(core: &Core, file: Option<LineageFile>, worker: &dyn Worker) {
    let first_pause = tunable!("history-retry-pause", PAUSE, ms = 20..=500);
    let (file, mut saved, mut pause) = (file.map(Arc::new), Lineage::default(), first_pause);
    let (mut told_id, mut has_asked) = (0, false);
    let began_at = core.lineage.lock().end();
    loop {
        let lineage = core.lineage.get();
        if lineage.id() != std::mem::replace(&mut told_id, lineage.id()) {
            tracing::info!(history = %lineage, "the identity of this member's data");
        }
        if let Some(file) = file.clone().filter(|_| lineage.outline() != saved) {
            let outline = lineage.outline();
            match spawn::run_on(worker, move || file.save(&lineage)).await {
                Ok(Err(error)) => tracing::warn!(%error, "cannot write member/quorate.history; trying again"),
                _ => (saved, pause) = (outline, first_pause),
            }
        }
        let is_complete = || core.lineage.lock().is_complete();
        // Only new entries show that this member's log is its leader's.
        let has_followed = core.lineage.lock().end() > began_at;
        if has_followed && core.status.leader().is_some() && !(has_asked && is_complete()) {
            has_asked = true;
            learn_from_peers(core).await;
        }
        pause = if is_complete() { PAUSE_MAX } else { PAUSE_MAX.min(pause * 2) };
        let _ = clock::timeout(&*core.rt, pause, core.lineage.changed.notified()).await;
    }
}

async fn learn_from_peers(core: &Core) {
    let (peers, leader) = (ask::peers_of(&core.reader.view(), core.own), core.status.leader());
    let limit = core.config.election_timeout();
    let asking = peers.iter().map(async |peer| {
        let running = wire::running(&core.rt, &peer.urls, limit).await;
        let theirs =
            running.into_iter().find_map(|(_, running)| running.lineage().filter(|_| running.id == peer.id.0))?;
        change_if_new(core, |own| {
            // A follower's committed entries are those of its leader.
            let follows = Some(peer.id) == leader && theirs.end().1 == own.end().1;
            let common_end = if follows { Some(own.end().0) } else { own.common_end(&theirs) };
            if let Some(index) = common_end.filter(|_| own.conflict(&theirs).is_none()) {
                own.adopt(&theirs.up_to(index));
            }
        });
        Some(theirs)
    });
    let all: Option<Vec<_>> = futures_util::future::join_all(asking).await.into_iter().collect();
    // A member that still replays the log does not know all members.
    let knows_all = core.lineage.lock().end().1 == core.status.raft().term.0;
    let is_member = core.reader.view().members().iter().any(|member| member.id == core.own);
    if let Some(all) = all.filter(|all| knows_all && is_member && all.len() + 1 == core.reader.view().members().len()) {
        change_if_new(core, |own| own.name_with(&all));
    }
}

fn change_if_new(core: &Core, change: impl FnOnce(&mut Lineage)) {
    let mut lineage = core.lineage.lock();
    let before = lineage.clone();
    change(&mut lineage);
    if *lineage != before {
        core.lineage.changed.notify_one();
    }
}
