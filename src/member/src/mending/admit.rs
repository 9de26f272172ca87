//! Adds a process without a log as a learner (`join`), and removes the member that it has been before.
//!
//! The learner's id follows from the number of its volume. So a request can be repeated, and no id ever belongs to two
//! logs.

use quorate_runtime::{bug, mark};
use quorate_store::Member as StoredMember;
use quorate_types::{MemberId, Url};

use super::wire::{self, Admission, JoinRequest, Refusal, Standing};
use crate::ids;
use crate::parts::MemberParts;

/// Answers the request in `body`.
pub async fn answer(parts: &MemberParts, body: &[u8]) -> Result<Admission, Refusal> {
    let (core, request) = (&parts.core, wire::decode::<JoinRequest>(body)?);
    let (config, JoinRequest { name, peer_urls, volume, .. }) = (&core.config, &request);
    let admission = |id: u64, members| Admission {
        cluster: core.cluster_id.0,
        id,
        members,
        continued: parts.intent.borrow().continued.clone(),
        history: core.history.lock().encode(),
    };
    let is_here = |member: &&StoredMember| member.peer_urls.iter().any(|url| peer_urls.contains(url));
    let members = core.reader.view().members().to_vec();
    let id = ids::founding_member_id(peer_urls, &format!("volume {volume}"));
    if let Some(added) = members.iter().find(is_here).filter(|added| is_awaited(parts, &members, added, id)) {
        return Ok(admission(added.id.0, members.clone()));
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
    // The members are read before the call back. So none of them can be what that process has become since.
    let view = core.reader.view();
    let members = view.members().to_vec();
    match members.iter().find(|member| member.id == id) {
        Some(added) if added.name.is_empty() => return Ok(admission(id.0, members)),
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
    let as_learner = learners < config.max_learners;
    // It joins as a voter only if the quorum is then no larger than it is now. Two at once can raise it: see `is_awaited`.
    let keeps_quorum = (others.len() - learners) % 2 == 0 || old.first().is_some_and(|old| !old.is_learner);
    if !(as_learner || (request.wants_vote && keeps_quorum)) {
        return Err(Refusal::NotNow("the cluster has as many learners as --max-learners allows".to_owned()));
    }
    let is_it = |standing: &Standing| matches!(standing, Standing::Joining { volume: shown, .. } if shown == volume);
    let reached_at = old.first().map_or(peer_urls, |old| &old.peer_urls);
    wire::call_back(&core.rt, reached_at, config.peer_dial_timeout(), is_it).await?;
    if request.is_trial {
        return Ok(admission(id.0, members));
    }
    if let Some(old) = old.first() {
        if bug!("empty-member-keeps-its-id") {
            return Ok(admission(old.id.0, members.clone()));
        }
        parts.members.remove(old.id).await?;
        mark!("old_self_removed");
        core.metrics.mending.count("member_removed");
        tracing::warn!(name, removed_member_id = %old.id, "removed a member that has lost its log, as it has asked");
    }
    let (_, members) = parts.members.add_as(id, peer_urls.clone(), as_learner, !old.is_empty()).await?;
    core.metrics.mending.count("member_admitted");
    tracing::info!(name, added_member_id = %id, ?peer_urls, as_learner, "added a learner, as it has asked");
    Ok(admission(id.0, members))
}

/// True if the voter `added` has never served, and there is no quorum without such voters. Then no majority can confirm its id.
///
/// It may take the id that follows from its volume, `its_id`: voters that were admitted at once may have missed their answers.
/// A second voter keeps any id, even if it has lost a log: each vote and each commit has needed this member too.
fn is_awaited(parts: &MemberParts, members: &[StoredMember], added: &StoredMember, its_id: MemberId) -> bool {
    let (core, status) = (&parts.core, parts.core.status.raft());
    let voters = || members.iter().filter(|member| !member.is_learner);
    let is_second = voters().all(|voter| [core.own, added.id].contains(&voter.id));
    let lack_a_quorum = voters().filter(|voter| !voter.name.is_empty()).count() <= voters().count() / 2;
    // A volume that has gone back has its number again, and this member's view may be old.
    let is_unheard = status.leader.is_none() && !core.status.promises.borrow().contains_key(&added.id.0);
    let is_admitted =
        added.id == its_id && lack_a_quorum && is_unheard && !bug!("admitted-voters-wait-for-their-quorum");
    status.applied >= status.committed && !added.is_learner && added.name.is_empty() && (is_second || is_admitted)
}
