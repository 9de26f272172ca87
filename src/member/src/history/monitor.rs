//! The tasks that save a running member's history, fill its gaps from the peers, and react to peers of another history.

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{bug, clock};
use quorate_types::history::History;

use super::CHOOSE;
use super::file::HistoryFile;
use crate::maintenance::corruption::ask;
use crate::mending::record::Record;
use crate::mending::wire::{self, Running};
use crate::parts::{Core, MemberParts};

/// The pause between two questions to the peers. It doubles while they cannot help, as members of etcd never can.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A member that has lost its quorum can believe in its leader for up to this many election timeouts.
const LEADER_BELIEVED_FOR: u32 = 3;

/// Saves each change on `worker`, and asks the peers for what this member has not seen itself.
pub async fn keep(core: &Core, file: Option<HistoryFile>, worker: &dyn Worker) {
    let (file, mut saved, mut pause) = (file.map(Arc::new), History::default(), PAUSE);
    let (mut told_id, mut has_asked) = (0, false);
    let began_at = core.history.lock().end();
    loop {
        let history = core.history.get();
        if history.id() != std::mem::replace(&mut told_id, history.id()) {
            tracing::info!(%history, "the identity of this member's data");
        }
        if let Some(file) = file.clone().filter(|_| history.outline() != saved) {
            let outline = history.outline();
            match spawn::run_on(worker, move || file.save(&history)).await {
                Ok(Err(error)) => tracing::warn!(%error, "cannot write member/quorate.history; trying again"),
                _ => (saved, pause) = (outline, PAUSE),
            }
        }
        let is_complete = || core.history.lock().is_complete();
        // Only new entries show that this member's log is its leader's.
        let has_followed = core.history.lock().end() > began_at;
        if has_followed && core.status.leader().is_some() && !(has_asked && is_complete()) {
            has_asked = true;
            learn_from_peers(core).await;
        }
        pause = if is_complete() { PAUSE_MAX } else { PAUSE_MAX.min(pause * 2) };
        let _ = clock::timeout(&*core.rt, pause, core.history.changed.notified()).await;
    }
}

async fn learn_from_peers(core: &Core) {
    let (peers, leader) = (ask::peers_of(&core.reader.view(), core.own), core.status.leader());
    let limit = core.config.election_timeout();
    let asking = peers.iter().map(async |peer| {
        let running = wire::running(&core.rt, &peer.urls, limit).await;
        let theirs =
            running.into_iter().find_map(|(_, running)| running.history().filter(|_| running.id == peer.id.0))?;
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
    let knows_all = core.history.lock().end().1 == core.status.raft().term.0;
    let is_member = core.reader.view().members().iter().any(|member| member.id == core.own);
    if let Some(all) = all.filter(|all| knows_all && is_member && all.len() + 1 == core.reader.view().members().len()) {
        change_if_new(core, |own| own.name_with(&all));
    }
}

fn change_if_new(core: &Core, change: impl FnOnce(&mut History)) {
    let mut history = core.history.lock();
    let before = history.clone();
    change(&mut history);
    if *history != before {
        core.history.changed.notify_one();
    }
}

/// A process at one of `urls` that serves another history, and takes this member for one of its cluster. Returns the
/// reason, with true if it is a stranger: no member here, and of another bootstrap.
pub async fn rival(core: &Core, urls: &[String]) -> Option<(bool, String)> {
    // A removed member may still believe in this one as its leader. Being followed alone proves nothing: a new bootstrap
    // with the same flags has the same id.
    let is_left_over = |running: &Running| {
        running.leader == core.own.0
            && core.reader.view().removed().iter().any(|id| id.0 == running.id)
            && !bug!("own-follower-taken-for-a-rival")
    };
    let is_rival = |running: &Running| running.serves_with.contains(&core.own.0) && !is_left_over(running);
    let answers = wire::running(&core.rt, urls, core.config.election_timeout()).await;
    answers.into_iter().filter(|(_, running)| is_rival(running)).find_map(|(url, running)| {
        let (own, theirs) = (core.history.get(), running.history()?);
let why = own.conflict(&theirs)?;
let is_stranger = own.is_unrelated_to(&theirs) && core.reader.view().members().iter().all(|member| member.id.0 != running.id);
        Some((is_stranger, format!("the cluster at {url} serves another history: it has {theirs}, this member has {own}, and {why}. {CHOOSE}")))
    })
}

/// Keeps this member from serving beside a working cluster of another history. A member that is not ready goes on, so
/// that it finds the other members of its own history.
pub async fn yield_to_rivals(parts: &MemberParts) {
    let (core, mut rival_since, mut logs_at) = (&parts.core, None, parts.core.rt.mono_now());
    let believed_for = LEADER_BELIEVED_FOR * core.config.election_timeout();
    loop {
        if clock::timeout(&*core.rt, believed_for, core.history.has_refused.notified()).await.is_err() {
            rival_since = None;
            core.metrics.mending.refuses_history.set(0);
            core.history.has_refused.notified().await;
        }
        core.metrics.mending.refuses_history.set(1);
        let urls = core.history.take_refused();
        let (found, now) = (rival(core, &urls).await, core.rt.mono_now());
        rival_since = found.as_ref().and(rival_since.or(Some(now)));
        if now >= logs_at {
            logs_at = now + LOG_INTERVAL;
            let advice = found
                .as_ref()
                .map_or("see the log output of those members, and docs/data-safety.md", |(_, reason)| reason);
            tracing::error!(?urls, own = %core.history.get(), advice, "refused peers that have another history");
        }
        if let Some((is_stranger, reason)) = found.filter(|_| *parts.ready.borrow()) {
            // A member that does not know its rivals has a quorum without them, and would serve again after a restart.
            if is_stranger {
                let note = |rt: &_, config: &_| Record::change(rt, config, |record| record.rivals = urls);
                let _ = parts.defragmenter.disk_room.on_worker(note).await;
                return core.stopping.fail(reason);
            }
            if core.status.leader().is_none() && rival_since.is_some_and(|since| now - since >= believed_for) {
                return core.stopping.fail_and_start_again(reason);
            }
        }
        core.rt.sleep(PAUSE).await;
    }
}
