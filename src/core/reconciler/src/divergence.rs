//! Compares all replicated state between the members, and stops a member that differs from a majority.
//!
//! A member compares after its scrub, unless a peer has just done so. All members hash their states at one barrier (`give`).
//! A member stops only for a comparison of its own, so a peer that finds it outvoted asks it to compare. It first writes the
//! hashes into its database, where each later start finds them until that database is replaced.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use quorate_member::AutoRepair;
use quorate_member::inner::ask;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::{clock, invariant_in_tests, select};
use quorate_store::{Comparison, StateHashes};
use quorate_types::MemberId;

use super::give::{self, hashes_in, hashing_time};
use super::monitor::{ASK_PAUSE, leave};
use super::repair::PeerResponse;
use super::wire::{Refusal, RepairRequest};
use crate::parts::Parts;

/// The number of the barrier that asks `member` to compare.
fn doubt_of(member: u64) -> u64 {
    !member
}

/// Compares the members, unless a peer has done so since the last scrub.
pub async fn compare_after_scrub(parts: &Parts) {
    let was_compared = &parts.core.barriers.was_compared;
    if !was_compared.load(Ordering::Relaxed) {
        Box::pin(compare(parts, false)).await;
    }
    was_compared.store(false, Ordering::Relaxed);
}

/// Compares the members when a peer asks for it. With `--auto-repair=diverged` it also does so while a CORRUPT alarm stands,
/// and the leader takes the alarm back once all members agree.
pub async fn repair_divergence(parts: &Parts) {
    let core = &parts.core;
    let until_alarm = async || loop {
        core.rt.sleep(ASK_PAUSE).await;
        let view = core.reader.view();
        let corrupt = view.alarms().iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
        let accused = Vec::from_iter(corrupt.map(|alarm| MemberId(alarm.member_id)));
        if !accused.is_empty() {
            return accused;
        }
    };
    loop {
        let accused = select! {
            biased;
            _ = core.barriers.expect(doubt_of(core.own.0)) => Vec::new(),
            accused = until_alarm(), if core.config.auto_repair == AutoRepair::Diverged => accused,
        };
        if Box::pin(compare(parts, !accused.is_empty())).await && core.status.is_leader() {
            disarm(parts, &accused).await;
        }
        let pause = hashing_time(&core.reader.view());
        core.rt.sleep(pause).await;
    }
}

/// Compares the members, and acts on the result. Returns true if all of them are known to agree.
async fn compare(parts: &Parts, needs_all: bool) -> bool {
    let core = &parts.core;
    let comparison = match collect(parts, needs_all).await {
        Ok(comparison) => comparison,
        Err(why) => {
            tracing::debug!(reason = %why, "cannot compare the members now");
            return false;
        }
    };
    invariant_in_tests!(comparison.hashes.contains_key(&core.own.0), "a comparison includes this member");
    let (voters, members) = (core.reader.view().conf_state().voters.clone(), core.reader.view().members().len());
    if comparison.hashes.len() > 1 {
        core.metrics.healing.count("compared");
    }
    if comparison.is_unanimous() {
        return comparison.hashes.len() == members;
    }
    let hashes = Vec::from_iter(comparison.hashes.iter().map(|(id, hashes)| format!("{id:x}: {hashes:?}")));
    tracing::error!(index = comparison.index, ?hashes, "the members have different data; see docs/troubleshooting.md");
    for id in comparison.hashes.keys().filter(|id| **id != core.own.0 && comparison.outvotes(**id, &voters).is_some()) {
        // If this fails, the next comparison asks again.
        let _ = give::propose_barrier(parts, doubt_of(*id)).await;
    }
    if let Some(why) = comparison.outvotes(core.own.0, &voters) {
        stop(parts, comparison, format!("found data inconsistency with peers: {why}")).await;
    }
    false
}

/// The hashes of all members that respond. etcd is asked only if `needs_all`, or to decide between members of Quorate.
async fn collect(parts: &Parts, needs_all: bool) -> Result<Comparison, Refusal> {
    let (core, peers) = (&parts.core, ask::peers_of(&parts.core.reader.view(), parts.core.own));
    if peers.is_empty() || core.stopping.damage().is_some() {
        return Err(Refusal::NotNow("this member is alone or damaged".to_owned()));
    }
    let request = RepairRequest { cluster: core.cluster_id.0, id: core.own.0, is_routine: true, ..Default::default() };
    let (view, own, responses) = give::pass_barrier(parts, request, &peers).await?;
    let is_etcd = Vec::from_iter(responses.iter().map(|response| matches!(response, Err(Refusal::NotHere(_)))));
    // A peer whose disk hangs still gives signs of life.
    let limit = 2 * (core.config.request_timeout() + hashing_time(&view));
    let hashes_of = async |response: Result<PeerResponse<'_>, Refusal>| {
        let (its, _) = clock::timeout(&*core.rt, limit, response.ok()?.confirmation()).await.ok()?.ok()?;
        Some(hashes_in(&its))
    };
    let (told, own) = (join_all(responses.into_iter().map(hashes_of)).await, hashes_in(&own));
    let mut hashes = BTreeMap::from_iter(peers.iter().zip(told).filter_map(|(peer, its)| Some((peer.id.0, its?))));
    hashes.insert(core.own.0, own);
    if needs_all || hashes.values().any(|its| its.keys != own.keys) {
        for (etcd, _) in peers.iter().zip(is_etcd).filter(|(_, is_etcd)| *is_etcd) {
            // Its hash depends on its release and on later compactions, so it can only confirm that of another member.
            let keys = give::keys_of_etcd(parts, &view, etcd).await;
            let keys = keys.filter(|keys| hashes.values().any(|its| its.keys == *keys));
            hashes.extend(keys.map(|keys| (etcd.id.0, StateHashes { keys, rest: None })));
        }
    }
    Ok(Comparison { index: view.applied().0.0, hashes })
}

async fn stop(parts: &Parts, comparison: Comparison, reason: String) {
    let core = &parts.core;
    assert!(comparison.hashes.contains_key(&core.own.0), "a member stops only for a comparison of its own");
    if !parts.note_comparison(comparison).await {
        return;
    }
    if core.config.auto_repair == AutoRepair::Diverged {
        leave(parts, reason.clone()).await;
    }
    if !core.stopping.is_asked() {
        core.stopping.set_leaving();
        parts.leadership.transfer_leadership().await;
        core.stopping
            .fail(format!("{reason}. Start it with --auto-repair=diverged, which fetches the majority's data"));
    }
}

async fn disarm(parts: &Parts, accused: &[MemberId]) {
    for id in accused {
        if parts.proposer.propose_alarm(AlarmAction::Deactivate, AlarmType::Corrupt, *id).await.is_ok() {
            parts.core.metrics.healing.count("alarm_disarmed");
            tracing::info!(accused = %id, "all members have the same data again; the CORRUPT alarm is taken back");
        }
    }
}
