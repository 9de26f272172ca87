//! The reconciler of a running member: it asks `decide` whenever the facts may have changed, and stops the member if it must.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use quorate_member::inner::{Started, ask, data_dir};
use quorate_member::{Member, MemberConfig};
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, clock, join, select, tunable};

use crate::decide::{self, Action, Archive, Facts, Files, Peer, PeerResponse, Phase, Reason, Resident, way_out};
use crate::look::Own;
use crate::look::peers::{self, Around};
use crate::parts::Parts;
use crate::record::Record;
use crate::wire::{Intent, Presence};
use crate::{desired, divergence, lineage, monitor, scrub, words};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A refused peer dials again at once.
const PAUSE: Duration = Duration::from_millis(250);
/// How often a member with a desired state asks its peers for the tokens that they have used up.
const TOKENS_INTERVAL: Duration = Duration::from_secs(10);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// An election, or a member's belief in a lost leader, lasts for up to this many election timeouts.
const LEADERLESS_FOR: u32 = 3;

/// Spawns the reconciler's tasks beside the member. `has_flag` is true if the process has `--force-new-cluster`.
pub fn spawn(started: Started, record: Record, has_flag: bool) -> Arc<Parts> {
    let Started { parts, flush_worker, lineage_file, gate, files } = started;
    assert!(record.volume.is_none(), "a volume that makes promises must not show a number");
    let member = Member::from(parts);
    // Until its file is read, a member agrees with nobody.
    let digest = member.config().desired.is_some().into();
    let parts = Arc::new(Parts {
        intent: watch::Sender::new(Intent { digest, continued: record.continued.clone(), ..Intent::default() }),
        desired: watch::Sender::default(),
        was_reached: OnceLock::new(),
        files: Mutex::new(Some(files)),
        member,
        record,
    });
    parts.core.metrics.healing.repaired_at_secs.set(parts.record.repaired_at.last().map_or(0, |at| at.cast_signed()));
    let shared = Arc::clone(&parts);
    parts.core.rt.spawn(Box::pin(async move {
        let parts = &*shared;
        let pursuing = Box::pin(async {
            if let Some((published, ready)) = gate {
                desired::pursue(parts, published, ready).await;
            }
        });
        let scrubbing = Box::pin(async {
            if let Some(interval) = parts.core.config.scrub_interval {
                scrub::run(parts, Arc::clone(&flush_worker), interval).await;
            }
        });
        let (damage, divergence) =
            (Box::pin(monitor::repair_damage(parts)), Box::pin(divergence::repair_divergence(parts)));
        let (breakdown, promotion) =
            (Box::pin(monitor::vote_while_needed(parts)), Box::pin(monitor::promote_itself(parts)));
        let keeping = Box::pin(lineage::keep(&parts.core, lineage_file, &*flush_worker));
        let deciding = Box::pin(keep_deciding(parts, has_flag));
        let all = async { join!(keeping, deciding, pursuing, scrubbing, damage, breakdown, divergence, promotion) };
        select! {
            biased;
            () = parts.core.stopping.asked() => {}
            _ = all => {}
        }
    }));
    parts
}

async fn keep_deciding(parts: &Parts, has_flag: bool) {
    let (core, mut record) = (&parts.core, parts.record.clone());
    let config = MemberConfig { force_new_cluster: has_flag, ..MemberConfig::clone(&core.config) };
    let (leaderless_for, now) = (LEADERLESS_FOR * config.election_timeout(), core.rt.mono_now());
    let (mut led_at, mut refused_at, mut logs_at, mut advised_for, mut callers) =
        (now, now, now, None, BTreeSet::new());
    let mut learns_at = now;
    loop {
        let _ = clock::timeout(
            &*core.rt,
            tunable!("steward-look-interval", LOOK_INTERVAL, ms = 200..=1_500),
            core.lineage.has_refused.notified(),
        )
        .await;
        let (now, refused, is_ready) = (core.rt.mono_now(), core.lineage.take_refused(), *parts.ready.borrow());
        led_at = if core.status.leader().is_some() { now } else { led_at };
        if !refused.is_empty() {
            (refused_at, callers) = (now, refused.iter().cloned().collect());
        } else if now - refused_at >= leaderless_for {
            callers.clear();
        }
        core.metrics.healing.refuses_lineage.set((!callers.is_empty()).into());
        let desired = parts.desired.borrow().clone().filter(|_| parts.intent.borrow().presence == Presence::Stays);
        let (lineage, members) = (core.lineage.get(), core.reader.view().members().to_vec());
        let removed = core.reader.view().removed().to_vec();
        let own = Own {
            config: &config,
            desired: desired.as_ref(),
            record: &record,
            id: core.own.0,
            lineage: &lineage,
            members: &members,
            removed: &removed,
        };
        let (asked, has_leader) = (own.asked(), now - led_at < leaderless_for);
        let learns_tokens = asked.has_desired && now >= learns_at;
        if has_leader && callers.is_empty() && !own.keeps_asking(core.config.force_new_cluster) && !learns_tokens {
            continue;
        }
        learns_at = now + TOKENS_INTERVAL;
        let around =
            peers::ask(&core.rt, own, &Vec::from_iter(callers.iter().cloned()), None, config.peer_dial_timeout()).await;
        let facts = Facts {
            asked,
            disk: own.disk(Some(Files::default()), true, Resident::This),
            peers: Some(&around.peers),
            archive: Archive::Unknown,
            phase: Phase::Running { is_ready, has_leader: has_leader || core.status.leader().is_some() },
        };
        let say = |reason| words::reason(own, &around, "", reason, way_out(&facts));
        match decide::decide(&facts) {
            Action::Serve => {}
            action @ (Action::Wait(reason) | Action::Stop(reason)) => {
                if let Some((url, lineage)) = around.in_the_way(reason) {
                    let _ = parts.note(|record| _ = record.yielded_to.insert(url, lineage)).await;
                }
                return match action {
                    Action::Stop(_) => core.stopping.fail(say(reason)),
                    _ => core.stopping.fail_and_start_again(say(reason)),
                };
            }
            action => {
                assert!(matches!(action, Action::Join(_)), "{action:?} is only for a starting member");
                return core.stopping.fail_and_start_again("the cluster has continued from another member".to_owned());
            }
        }
        let rival = around.peers.iter().position(
            |peer| matches!(peer.response, PeerResponse::Member(told) if told.conflicts && told.is_serving()),
        );
        if !refused.is_empty() && now >= logs_at {
            logs_at = now + LOG_INTERVAL;
            let advice = rival
                .map_or("see the log output of those members, and docs/data-safety.md".to_owned(), |index| {
                    say(Reason::Outvoted(index))
                });
            tracing::error!(urls = ?refused, own = %lineage, advice, "refused peers that have another lineage");
        }
        if now - led_at >= config.request_timeout() && advised_for.replace(led_at) != Some(led_at) {
            tracing::info!(advice = words::way_out(own, way_out(&facts)), "this member finds no quorum");
        }
        let used = use_up(parts, own, &around, is_ready).await;
        if let Some(used) = learn_tokens(parts, &record, &around).await.or(used) {
            parts.intent.send_modify(|intent| intent.continued = used.continued.clone());
            record = used;
        }
        core.rt.sleep(tunable!("steward-pause", PAUSE, ms = 100..=500)).await;
    }
}

/// A quorum makes an instruction to force a new cluster needless, so that it has no effect later either. Returns the new record.
async fn use_up(parts: &Parts, own: Own<'_>, around: &Around, is_ready: bool) -> Option<Record> {
    let asked = own.asked();
    if asked.forces && is_ready {
        tracing::info!("the cluster has a quorum, so --force-new-cluster has had no effect. Remove that flag");
        return parts.note(|record| record.has_used_flag = true).await.ok();
    }
    let token = own.desired?.continue_from.clone().filter(|_| asked.survivor.is_some())?.token;
    let is_used = around
        .peers
        .iter()
        .any(|peer| matches!(peer.response, PeerResponse::Member(told) if told.knows_token && !told.is_other()));
    // An entry and not a read, so that a forced lineage certainly conflicts with that of a quorum.
    if !is_used && (parts.core.status.leader().is_none() || parts.proposer.propose_nothing().await.is_err()) {
        return None;
    }
    tracing::info!(token, "the cluster has a quorum, so the token of continueFrom is used up");
    parts.note(|record| record.continued.tokens.push(token)).await.ok()
}

/// Notes the tokens that members of this cluster have used up, also those that never stood in this member's file. So an outdated
/// file has no effect at any member. Returns the new record.
async fn learn_tokens(parts: &Parts, record: &Record, around: &Around) -> Option<Record> {
    let is_ours = |peer: &Peer| matches!(peer.response, PeerResponse::Member(told) if told.lists_id && !told.is_other() && !told.has_left);
    let ours = around.peers.iter().enumerate().filter(|(_, peer)| is_ours(peer));
    let tokens = ours.filter_map(|(index, _)| around.told(index)).flat_map(|told| &told.intent.continued.tokens);
    let new = BTreeSet::from_iter(tokens.filter(|token| !record.continued.tokens.contains(token)).cloned());
    if new.is_empty() {
        return None;
    }
    parts.note(|record| record.continued.tokens.extend(new)).await.ok()
}

/// Notes for the next start what the member that has stopped has found, and releases the directory.
pub async fn leave_word(parts: &Parts) {
    let Some(files) = parts.files.lock().unwrap_or_else(PoisonError::into_inner).take() else { return };
    let (core, view) = (&parts.core, parts.core.reader.view());
    let voters = Vec::from_iter(view.members().iter().filter(|member| !member.is_learner).map(|voter| voter.id));
    let has_company = decide::has_company(voters.len(), voters.contains(&core.own));
    let is_replaying = view.applied().0 < core.status.raft().committed;
    let can_be_helped = |finding| decide::is_left_to_next_start(finding, has_company, is_replaying);
    let peers = Vec::from_iter(ask::peers_of(&view, core.own).into_iter().flat_map(|peer| peer.urls));
    drop(view);
    if let Some(found) =
        core.stopping.finding().filter(|(finding, _)| core.config.allows(*finding) && can_be_helped(*finding))
    {
        match parts.note(|record| (record.finding, record.peers) = (Some(found), peers)).await {
            Ok(_) => core.stopping.set_starts_again(),
            Err(error) => {
                tracing::warn!(%error, "cannot note what the next start is to repair or replace");
                core.stopping.doubt_removal(&error);
            }
        }
    }
    drop(files);
    // The directory may be another one now. If it is empty, it learns only that it was not always so.
    let note_loss = |rt: &Rt, config: &MemberConfig| match data_dir::has_log(rt, &config.wal_path()) {
        Ok(false) => Record::change(rt, config, |record| record.has_vanished = true).map(drop),
        _ => Ok(()),
    };
    if core.stopping.starts_again()
        && let Err(error) = parts.defragmenter.disk_room.on_worker(note_loss).await
    {
        tracing::warn!(%error, "cannot note that this member's data has disappeared");
    }
}
