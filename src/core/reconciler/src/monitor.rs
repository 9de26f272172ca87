//! Tasks of a running member: it leaves for a repair when `decide` says so, and asks for its own promotion.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use quorate_member::inner::Finding;
use quorate_member::inner::ask;
use quorate_member::inner::until_ready;
use quorate_member::peer_http;
use quorate_runtime::{clock, mark, select, tunable};

use super::give::hashing_time;
use super::repair::{self, PeerResponse};
use super::trust;
use super::wire::{self, Confirmation, OWN_PROMOTION, Refusal, RepairRequest, Running, Standing};
use crate::decide::{self, Damage, Remedy};
use crate::parts::Parts;

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after the others were asked in vain. Each time they hash all their rows, which is added to it.
pub(super) const ASK_PAUSE: Duration = Duration::from_secs(2);

/// The time for the calls that are under way when this member leaves.
const DRAIN: Duration = Duration::from_millis(500);

/// A learner that is not promoted says so after this many tries, and again after as many.
const TRIES_TO_WARNING: u32 = 60;

/// What this member tells a peer that asks what it is.
pub fn standing(parts: &Parts) -> Running {
    let core = &parts.core;
    let is_current = parts.member.read_age().is_some_and(|age| age <= core.config.election_timeout());
    let told = Running::of(&core.config, core.own.0, &core.lineage.get(), core.reader.view().members());
    Running {
        first_volumes: parts.record.first_volumes.clone(),
        promises: core.status.promises.borrow().clone().into_iter().collect(),
        is_damaged: core.stopping.damage().is_some(),
        is_spent: check_count(parts).is_err(),
        intent: parts.intent.borrow().clone(),
        ..told.with_leader(core.status.leader(), *parts.ready.borrow(), is_current)
    }
}

/// Waits for damage, and does what [`decide::on_damage`] says.
pub async fn repair_damage(parts: &Parts) {
    let core = &parts.core;
    // After one failure redb refuses each read, and not every caller reports that first failure.
    let unexplained = async {
        let reason = core.stopping.until_read_failed().await;
        core.rt.sleep(ASK_PAUSE).await;
        reason
    };
    let mut reason = select! {
        biased;
        reason = core.stopping.until_damage() => reason,
        reason = unexplained => return core.stopping.fail(reason),
    };
    core.metrics.healing.is_damaged.set(1);
    tracing::error!(reason, "found damage in the database");
    if trust::lacks_credential(parts) {
        tracing::error!(reason = trust::NO_CREDENTIAL, "self-healing cannot repair or replace this member");
    }
    let mut damage = Damage { is_spent: !has_repairs_left(parts), ..Damage::default() };
    loop {
        // Repairs count for a day.
        damage.is_spent &= check_count(parts).is_err();
        damage.is_repairable = can_be_repaired(parts);
        match decide::on_damage(damage) {
            Remedy::Serve => {
                if let Ok(failure) = clock::timeout(&*core.rt, ASK_PAUSE, core.stopping.until_read_failed()).await {
                    (reason, damage.has_failed_read) = (failure, true);
                }
            }
            Remedy::AskPeers => match confirmation(parts).await {
                Some(_) => damage.is_confirmed = true,
                None => core.rt.sleep(ASK_PAUSE + hashing_time(&core.reader.view())).await,
            },
            Remedy::Leave => return leave(parts, reason).await,
            Remedy::Stop => return core.stopping.fail_for(Finding::Damage, reason),
        }
    }
}

fn check_count(parts: &Parts) -> Result<(), String> {
    parts.record.check_count(&parts.core.config, parts.core.rt.wall_now().unix_secs())
}

/// Logs why not.
fn has_repairs_left(parts: &Parts) -> bool {
    let left = check_count(parts);
    left.inspect_err(|reason| tracing::error!(reason, "self-healing cannot repair or replace this member")).is_ok()
}

fn can_be_repaired(parts: &Parts) -> bool {
    let core = &parts.core;
    let voters = core.reader.view().conf_state().voters.clone();
    core.config.allows(Finding::Damage)
        && !trust::lacks_credential(parts)
        && decide::has_company(voters.len(), voters.contains(&core.own.0))
}

/// Stops a member that damage keeps from applying entries or serving watches. One compaction can show the damage of several
/// members, so it votes for as long as the quorum needs it during the repair of another one.
pub async fn vote_while_needed(parts: &Parts) {
    let core = &parts.core;
    core.stopping.leaving().await;
    let Some((Finding::Damage, reason)) = core.stopping.finding() else { return };
    let (voters, mut peers) =
        (core.reader.view().conf_state().voters.clone(), ask::peers_of(&core.reader.view(), core.own));
    peers.retain(|peer| voters.contains(&peer.id.0));
    let (limit, mut repair_seen_at) = (core.config.election_timeout(), core.rt.mono_now());
    // A peer is silent for a moment before and after its repair.
    while can_be_repaired(parts) && core.rt.mono_now() - repair_seen_at < ASK_PAUSE {
        let (urls, mut staying) = (Vec::from_iter(peers.iter().filter_map(|peer| peer.urls.first().cloned())), 0);
        let is_spent = check_count(parts).is_err();
        for standing in join_all(urls.iter().map(|url| wire::standing(&core.rt, url, limit))).await {
            match standing {
                Ok(Standing::Repairing { .. }) => repair_seen_at = core.rt.mono_now(),
                Ok(Standing::Running(its)) if !its.is_damaged || its.leaves_after(core.own.0, is_spent) => staying += 1,
                Err(Refusal::NotHere(_)) => staying += 1,
                _ => {}
            }
        }
        if decide::can_be_spared(voters.len(), staying) {
            break;
        }
        core.rt.sleep(tunable!("mending-look-interval", LOOK_INTERVAL, ms = 100..=1_000)).await;
    }
    core.stopping.fail(reason);
}

/// The first confirmation of a state that a majority of the others has.
pub(super) async fn confirmation(parts: &Parts) -> Option<Confirmation> {
    let core = &parts.core;
    let (is_damaged, is_spent) = (core.stopping.damage().is_some(), check_count(parts).is_err());
    let request =
        RepairRequest { cluster: core.cluster_id.0, id: core.own.0, is_damaged, is_spent, ..RepairRequest::default() };
    let peers = ask::peers_of(&core.reader.view(), core.own);
    let is_own = |confirmation: &Confirmation| repair::judge(&core.lineage.get(), confirmation).is_ok();
    for url in peers.into_iter().flat_map(|peer| peer.urls) {
        let request = RepairRequest { proof: trust::proof_of_running(parts, &url), ..request };
        match PeerResponse::to(&core.rt, &core.config, &url, request).await {
            Ok((confirmation, _)) if is_own(&confirmation) => return Some(confirmation),
            Ok(_) => {}
            Err(why) => tracing::debug!(url, reason = %why, "a peer cannot repair this member now"),
        }
    }
    None
}

pub(super) async fn leave(parts: &Parts, reason: String) {
    let core = &parts.core;
    if !has_repairs_left(parts) {
        return;
    }
    mark!("left_for_a_repair");
    parts.leadership.transfer_leadership().await;
    core.stopping.set_leaving();
    core.rt.sleep(tunable!("mending-drain-time", DRAIN, ms = 10..=1_000)).await;
    core.stopping.fail_for(Finding::Damage, reason);
}

/// Asks the leader to make this learner a voter, once it has applied its own name and so has the data.
pub async fn promote_itself(parts: &Parts) {
    let core = &parts.core;
    until_ready(parts.ready.clone()).await;
    note_instance(parts).await;
    let is_learner = || core.reader.view().members().iter().any(|member| member.id == core.own && member.is_learner);
    let path = format!("/members/promote/{}", core.own.0);
    for tries in (1..).take_while(|_| core.config.auto_promote && is_learner()) {
        let leader =
            ask::peers_of(&core.reader.view(), core.own).into_iter().find(|of| Some(of.id) == core.status.leader());
        for url in leader.into_iter().flat_map(|leader| leader.urls) {
            let proof = trust::proof_of_running(parts, &url).unwrap_or_default().to_string();
            let headers = HeaderMap::from_iter([(OWN_PROMOTION, HeaderValue::try_from(proof).expect("digits"))]);
            let limit = core.config.request_timeout();
            let response = peer_http::call(&core.rt, &url, Method::POST, &path, headers, Bytes::new(), limit).await;
            if matches!(response, Ok((StatusCode::OK, ..))) {
                mark!("promoted_itself");
                core.metrics.healing.count("promoted");
                return tracing::info!(local_member_id = %core.own, "this learner has the data, and is a voter now");
            }
        }
        if tries % TRIES_TO_WARNING == 0 {
            tracing::warn!(
                "the leader does not promote this learner; if clients must log in, it needs --auto-promote too, and \
                 both need --peer-client-cert-auth or the same --peer-secret-file. Or use `quoratectl member promote`"
            );
        }
        core.rt.sleep(tunable!("mending-look-interval", LOOK_INTERVAL, ms = 100..=1_000)).await;
    }
}

async fn note_instance(parts: &Parts) {
    let instance = parts.core.config.auto_join_instance.clone();
    if instance != parts.record.instance && !parts.core.stopping.is_asked() {
        let _ = parts.note(|record| record.instance = instance).await.inspect_err(|error| {
            tracing::warn!(%error, "cannot note --auto-join-instance; if this member is removed, it will join again");
        });
    }
}
