//! `continueFrom` in a running member. A quorum uses the token up, and keeps its data. Only without one does the named member
//! force a new cluster. If a quorum turns out to have served behind a partition, the forced side stops serving.

use super::presence::running_peers;
use crate::config::desired::DesiredState;
use crate::history::monitor::rival;
use crate::mending::record::{Continued, Record};
use crate::parts::MemberParts;

/// Takes the next step, if there is one. `mending::continuing` goes on after each restart.
pub async fn step(parts: &MemberParts, state: &DesiredState) -> Result<(), String> {
    let (core, mut own) = (&parts.core, parts.intent.borrow().continued.clone());
    let restart = |reason: &str| {
        core.stopping.fail_and_start_again(reason.to_owned());
        Ok(())
    };
    if !own.forced.is_empty() && rival(core, &absent_urls(parts)).await.is_some() {
        return restart("the members that continueFrom has left behind still serve");
    }
    let wish = state.continue_from.as_ref().filter(|wish| !own.has_used(&wish.token));
    if wish.is_none() && core.status.leader().is_some() {
        return Ok(());
    }
    // An entry and not a read, so that a forced history certainly conflicts with that of a quorum.
    let commits = async || parts.proposer.propose_nothing().await.is_ok();
    let has_quorum = wish.is_some() && (commits().await || commits().await);
    let peers = running_peers(parts).await;
    if !has_quorum && peers.iter().any(|peer| peer.intent.continued.has_left(&own)) {
        return restart("the cluster has continued from another member");
    }
    let Some(wish) = wish else { return Ok(()) };
    if has_quorum || peers.iter().any(|peer| peer.intent.continued.has_used(&wish.token)) {
        tracing::info!(token = wish.token, "the cluster has a quorum, so the token of continueFrom is used up");
        own.tokens.push(wish.token.clone());
        return note(parts, own, None).await;
    }
    if wish.member != core.config.name || peers.iter().any(|peer| peer.serves_with.contains(&core.own.0)) {
        return Ok(());
    }
    if !core.reader.view().conf_state().voters.contains(&core.own.0) {
        return Err("this member is no voter, and may lack most of the data".to_owned());
    }
    note(parts, own, Some(wish.token.clone())).await?;
    restart("there is no quorum, and continueFrom names this member")
}

/// The URLs in `--initial-cluster` at which there is no member.
fn absent_urls(MemberParts { core, .. }: &MemberParts) -> Vec<String> {
    let (view, listed) = (core.reader.view(), core.config.initial_cluster.iter().flat_map(|(_, urls)| urls));
    listed.filter(|url| view.members().iter().all(|member| !member.peer_urls.contains(url))).cloned().collect()
}

async fn note(parts: &MemberParts, continued: Continued, forces: Option<String>) -> Result<(), String> {
    let write = |rt: &_, config: &_| {
        Record::change(rt, config, |record| (record.continued, record.forces) = (continued, forces))
    };
    let record = parts.defragmenter.disk_room.on_worker(write).await.map_err(|error| error.to_string())?;
    parts.intent.send_modify(|intent| intent.continued = record.continued);
    Ok(())
}
