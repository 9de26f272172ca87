//! What a member does when its data differs from that of a majority.

use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_store::HashKv;
use quorate_types::{MemberId, Revision};

use super::give::hashing_time;
use super::monitor::{ASK_PAUSE, confirmation, leave};
use super::wire::Confirmation;
use crate::parts::Parts;
use quorate_member::AutoRepair;
use quorate_member::inner::ask;

/// While a CORRUPT alarm stands: leaves if this member differs from a majority. The leader takes the alarm back once all
/// members agree.
pub async fn repair_divergence(parts: &Parts) {
    let core = &parts.core;
    if core.config.auto_repair != AutoRepair::Diverged {
        return;
    }
    loop {
        core.rt.sleep(ASK_PAUSE).await;
        let view = core.reader.view();
        let corrupt = view.alarms().iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
        let (accused, pause) = (Vec::from_iter(corrupt.map(|alarm| MemberId(alarm.member_id))), hashing_time(&view));
        drop(view);
        if accused.is_empty() {
            continue;
        }
        if let Some(own) = newest_hash(parts).await {
            if differs_from_majority(parts, &own).await == Some(true) {
                return leave(parts, "the corruption check shows that this member differs from a majority".into())
                    .await;
            }
            if core.status.is_leader() && all_agree(parts, &own).await {
                disarm(parts, &accused).await;
            }
        }
        core.rt.sleep(pause).await;
    }
}

async fn newest_hash(parts: &Parts) -> Option<HashKv> {
    parts.linearizer.linearize().await.ok()?;
    parts.hasher.hash_kv(Revision(0)).await.ok()
}

async fn differs_from_majority(parts: &Parts, own: &HashKv) -> Option<bool> {
    let Confirmation { revision, compact_revision, hash, .. } = confirmation(parts).await?;
    // The two can be compared only if nothing was written in between.
    parts.linearizer.linearize().await.ok()?;
    let (view, hashed) = (parts.core.reader.view(), (own.hash_revision, own.compact_revision));
    let is_same = (Revision(revision), Revision(compact_revision)) == hashed && hash == own.hash;
    ((view.revision(), view.compact_revision()) == hashed).then_some(!is_same)
}

async fn all_agree(parts: &Parts, own: &HashKv) -> bool {
    let (core, view) = (&parts.core, parts.core.reader.view());
    let (peers, limit) = (ask::peers_of(&view, core.own), core.config.request_timeout() + hashing_time(&view));
    drop(view);
    let wanted = (own.hash_revision.0, own.compact_revision.0, own.hash);
    let answers = ask::ask_all(&core.rt, core.cluster_id, &peers, Revision(0), limit).await;
    let agrees = |answer: ask::HashAnswer| (answer.current_revision(), answer.compact_revision, answer.hash) == wanted;
    !answers.is_empty() && answers.into_iter().all(|peer| peer.answer.is_ok_and(agrees))
}

async fn disarm(parts: &Parts, accused: &[MemberId]) {
    for id in accused {
        if parts.proposer.propose_alarm(AlarmAction::Deactivate, AlarmType::Corrupt, *id).await.is_ok() {
            parts.core.metrics.mending.count("alarm_disarmed");
            tracing::info!(accused = %id, "all members have the same data again; the CORRUPT alarm is taken back");
        }
    }
}
