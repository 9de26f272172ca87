//! `continueFrom` in a running member. The named member uses a token up, and forces a new cluster only if there is no quorum.
//! The others learn the outcome from any peer.

use super::presence::running_peers;
use crate::config::desired::DesiredState;
use crate::mending::record::{Continued, Record};
use crate::parts::MemberParts;

/// Reads that must time out before the quorum counts as lost.
const TRIES: usize = 2;

/// Takes the next step, if there is one.
pub async fn step(parts: &MemberParts, state: &DesiredState) -> Result<(), String> {
    let (core, mut own) = (&parts.core, parts.intent.borrow().continued.clone());
    let wish = state.continue_from.as_ref().filter(|wish| !own.has_used(&wish.token));
    // A member that has gone on alone refuses the streams of the others.
    if wish.is_none() && parts.transport.status().values().all(|peer| !peer.is_member || peer.reads_messages) {
        return Ok(());
    }
    let (is_named, mut has_quorum) = (wish.is_some_and(|wish| wish.member == core.config.name), false);
    for _ in (0..TRIES).filter(|_| is_named) {
        has_quorum = has_quorum || parts.linearizer.linearize().await.is_ok();
    }
    let peers = running_peers(parts).await;
    if peers.iter().any(|peer| peer.intent.continued.supersedes(&peer.history, &own, &core.history.get())) {
        core.stopping.fail_and_start_again("the cluster has continued from another member".to_owned());
        return Ok(());
    }
    let Some(token) = wish.map(|wish| wish.token.clone()) else { return Ok(()) };
    has_quorum |= is_named && peers.iter().any(|peer| peer.serves_with.contains(&core.own.0));
    if has_quorum || peers.iter().any(|peer| peer.intent.continued.has_used(&token)) {
        tracing::info!(token, "the token of continueFrom is used up; this member keeps its data");
        own.tokens.push(token);
        return note(parts, own, None).await;
    }
    if is_named {
        if !core.reader.view().conf_state().voters.contains(&core.own.0) {
            return Err("this member is no voter, and may lack most of the data".to_owned());
        }
        note(parts, own, Some(token)).await?;
        core.stopping.fail_and_start_again("there is no quorum, and continueFrom names this member".to_owned());
    }
    Ok(())
}

async fn note(parts: &MemberParts, continued: Continued, forces: Option<String>) -> Result<(), String> {
    let write = |rt: &_, config: &_| {
        Record::change(rt, config, |record| (record.continued, record.forces) = (continued, forces))
    };
    let record = parts.defragmenter.disk_room.on_worker(write).await.map_err(|error| error.to_string())?;
    parts.intent.send_modify(|intent| intent.continued = record.continued);
    Ok(())
}
