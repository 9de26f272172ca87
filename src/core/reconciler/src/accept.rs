//! Adds a process without a log as a learner (`join`), and removes the member that it has been before.
//!
//! The learner's id follows from the number of its volume. So a request can be repeated, and no id ever belongs to two
//! logs.

use quorate_member::ids;
use quorate_member::inner::{Seat, standbys};
use quorate_runtime::{bug, invariant_in_tests, mark};
use quorate_store::Member as StoredMember;
use quorate_types::Url;

use super::trust;
use super::wire::{self, JoinGrant, JoinRequest, Refusal, Standing};
use crate::parts::Parts;

/// Responds to the request in `body`.
pub async fn handle(parts: &Parts, body: &[u8]) -> Result<JoinGrant, Refusal> {
    let request = wire::decode::<JoinRequest>(body);
    let caller = request.as_ref().map_or_else(
        |_| String::new(),
        |it| format!("name:{:?} peerURLs:{:?} isTrial:{}", it.name, it.peer_urls, it.is_trial),
    );
    let accepted = accept(parts, request).await;
    let refused = accepted.as_ref().err().map(|refusal| ("Failed", refusal));
    parts.core.config.audit_outcome(&parts.core.rt, "PeerJoin", format_args!("{caller}"), refused);
    accepted
}

async fn accept(parts: &Parts, request: Result<JoinRequest, Refusal>) -> Result<JoinGrant, Refusal> {
    trust::check(parts, request.as_ref().ok().and_then(|request| request.proof))?;
    let (core, request) = (&parts.core, request?);
    let (config, JoinRequest { name, peer_urls, volume, .. }) = (&core.config, &request);
    let grant = |id: u64, members| JoinGrant {
        cluster: core.cluster_id.0,
        id,
        members,
        continued: parts.intent.borrow().continued.clone(),
        lineage: core.lineage.lock().encode(),
    };
    let is_here = |member: &&StoredMember| member.peer_urls.iter().any(|url| peer_urls.contains(url));
    let members = core.reader.view().members().to_vec();
    if let Some(added) = members.iter().find(is_here).filter(|added| is_awaited(parts, &members, added)) {
        return Ok(grant(added.id.0, members.clone()));
    }
    if !config.auto_join {
        return Err(Refusal::NotHere("it runs without --auto-join".to_owned()));
    }
    if request.cluster_token != config.initial_cluster_token {
        return Err(Refusal::NotHere("it has another --initial-cluster-token".to_owned()));
    }
    let is_desired = parts.desired.borrow().as_ref().is_some_and(|state| state.members.contains(name));
    if config.desired.is_some() && !(is_desired && parts.intent.borrow().presence == wire::Presence::Stays) {
        return Err(Refusal::NotNow("its desired state does not list this member, or it is stopping".to_owned()));
    }
    if let Some(error) = peer_urls.iter().find_map(|url| Url::parse(url).err()) {
        return Err(Refusal::Never(format!("a peer URL is not valid: {error}")));
    }
    let is_listed_here = |own: &StoredMember| own.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url));
    if config.force_new_cluster && members.iter().any(|own| own.id == core.own && !is_listed_here(own)) {
        let why = "it was forced, and is still listed at its old peer URL: run `quoratectl member update` against it";
        return Err(Refusal::NotNow(why.to_owned()));
    }
    parts.linearizer.linearize().await.map_err(Refusal::no_majority)?;
    // The new member would serve the old revisions.
    if core.status.awaits_raise() {
        return Err(Refusal::NotNow("it has yet to raise the revision after its recovery".to_owned()));
    }
    trust::check(parts, request.proof)?;
    // The members are read before the call back. So none of them can be what that process has become since.
    let view = core.reader.view();
    let (members, id) = (view.members().to_vec(), ids::initial_member_id(peer_urls, &format!("volume {volume}")));
    match members.iter().find(|member| member.id == id) {
        Some(added) if added.name.is_empty() => return Ok(grant(id.0, members)),
        None if !view.removed().contains(&id) => drop(view),
        _ => return Err(Refusal::Removed),
    }
    let (old, others): (Vec<_>, Vec<_>) = members.iter().partition(is_here);
    if let Some(namesake) = others.iter().find(|member| member.name == *name).or(old.get(1)) {
        return Err(Refusal::Never(format!(
            "the member {} at {} has this name or a URL of this process. Choose another one, or remove that member with \
             `quoratectl member remove {0}`",
            namesake.id,
            namesake.peer_urls.join(",")
        )));
    }
    let learners = others.iter().filter(|member| member.is_learner).count();
    let staying = Vec::from_iter(others.iter().copied().cloned());
    let as_learner = learners < config.max_learners
        || Box::pin(standbys::for_a_new_learner(&core.rt, config, &staying)).await.is_some();
    // It joins as a voter only if the quorum is then no larger than it is now.
    let (voters, was_voter) = (others.len() - learners, old.first().is_some_and(|old| !old.is_learner));
    let keeps_quorum = voters % 2 == 0 || was_voter;
    if !(as_learner || (request.wants_vote && keeps_quorum)) {
        return Err(Refusal::NotNow("the cluster has as many learners as --max-learners allows".to_owned()));
    }
    let is_it = |standing: &Standing| matches!(standing, Standing::Joining { volume: shown, .. } if shown == volume);
    let reached_at = old.first().map_or(peer_urls, |old| &old.peer_urls);
    wire::call_back(&core.rt, reached_at, config.peer_dial_timeout(), is_it).await?;
    if request.is_trial {
        return Ok(grant(id.0, members));
    }
    assert!(old.len() <= 1 && others.iter().all(|member| member.id != id), "one new ID replaces at most one member");
    if let Some(old) = old.first() {
        if bug!("empty-member-keeps-its-id") {
            return Ok(grant(old.id.0, members.clone()));
        }
        parts.members.remove(old.id).await?;
        mark!("old_self_removed");
        core.metrics.healing.count("member_removed");
        tracing::warn!(name, removed_member_id = %old.id, "removed a member that has lost its log, as it has asked");
    }
    // Other voters may be replaced at the same time, and be missing for a moment.
    let beside = if was_voter { 0 } else { voters }..=voters;
    let seat = if as_learner { Seat::Learner } else { Seat::VoterBeside(beside) };
    let (_, members) = parts.members.add_as(id, peer_urls.clone(), seat, !old.is_empty()).await?;
    invariant_in_tests!(members.iter().any(|member| member.id == id), "a grant lists the member that it admits");
    invariant_in_tests!(
        old.iter().all(|old| members.iter().all(|member| member.id != old.id)),
        "a process never has two seats"
    );
    core.metrics.healing.count("member_admitted");
    tracing::info!(name, added_member_id = %id, ?peer_urls, as_learner, "added a learner, as it has asked");
    Ok(grant(id.0, members))
}

/// True if an operator has added `added` as the second voter, and it has never served. There is no quorum without it, so it
/// keeps its id. That is safe even if it has lost a log: each vote and each commit has needed this member too.
fn is_awaited(parts: &Parts, members: &[StoredMember], added: &StoredMember) -> bool {
    let (core, status) = (&parts.core, parts.core.status.raft());
    let mut other_voters = members.iter().filter(|member| !member.is_learner && member.id != added.id);
    let is_current = status.applied >= status.committed;
    is_current && !added.is_learner && added.name.is_empty() && other_voters.all(|voter| voter.id == core.own)
}
