//! Brings a running cluster to its desired state. `decide` has the rules for `restore` and `continueFrom`.
//!
//! A platform changes the members' files one by one, so any file may be outdated. Therefore members and users are changed
//! only while all members that answer want the same. Each step can be repeated, and any member may take it.

mod members;
pub(crate) mod presence;
mod users;

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::sync::watch;
use quorate_runtime::{bug, join, spawn};
use sha2::{Digest as _, Sha256};

use self::presence::running_peers;
use crate::parts::Parts;
use crate::wire::{Presence, Running};
use quorate_member::DesiredState;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for ever. Sets `ready` once the member is `published`, and no client can get in without a login that is desired.
pub async fn pursue(parts: &Parts, published: watch::Receiver<bool>, ready: watch::Sender<bool>) {
    let (core, worker) = (&parts.core, parts.core.rt.worker("desired-state"));
    let Some(source) = &core.config.desired else { return };
    let reading = async {
        let mut told = None;
        loop {
            let source = Arc::clone(source);
            let Ok(read) = spawn::run_on(&*worker, move || source.read()).await else { return };
            tell("cannot read the desired state; the last one stays", read.as_ref().err(), &mut told);
            if let Some(state) = read.ok().filter(|state| Some(state) != parts.desired.borrow().as_ref()) {
                tracing::info!(members = ?state.members, has_users = state.users.is_some(), "read the desired state");
                parts.intent.send_modify(|intent| (intent.digest, intent.password_holders) = digests(&state));
                parts.desired.send_replace(Some(state));
            }
            core.rt.sleep(LOOK_INTERVAL).await;
        }
    };
    let next = async || {
        core.rt.sleep(LOOK_INTERVAL).await;
        parts.desired.borrow().clone().filter(|_| parts.intent.borrow().presence == Presence::Stays)
    };
    let changing = async {
        let (mut users, mut told) = (users::Users::default(), [None, None]);
        loop {
            let Some(state) = next().await.filter(|_| *published.borrow()) else { continue };
            tell(
                "the users are not as desired yet",
                change_users(parts, &state, &mut users).await.err().as_ref(),
                &mut told[0],
            );
            if users::may_serve(&core.reader.auth(), &state) {
                ready.send_if_modified(|ready| !std::mem::replace(ready, true));
            }
            tell("the members are not as desired yet", shrink(parts, &state).await.err().as_ref(), &mut told[1]);
        }
    };
    if bug!("ready-before-authentication") {
        ready.send_replace(true);
    }
    join!(Box::pin(reading), Box::pin(changing));
}

/// Logs a reason that is new.
fn tell(message: &str, reason: Option<&String>, told: &mut Option<String>) {
    if reason.is_some() && reason != told.as_ref() {
        tracing::warn!(reason, "{message}");
    }
    *told = reason.cloned();
}

/// Stand for the members and users, and for the users with a password. Passwords are left out, so that the digests cannot
/// help to guess them.
fn digests(state: &DesiredState) -> (u64, u64) {
    (digest(&(&state.members, &state.users)), digest(&Vec::from_iter(state.passwords.keys())))
}

/// Never 0.
fn digest(value: &impl serde::Serialize) -> u64 {
    let json = serde_json::to_vec(value).expect("texts");
    u64::from_be_bytes(Sha256::digest(json)[..8].try_into().expect("eight bytes")) | 1
}

/// The peers that run, if none of them wants another state. The file of one that stops may never change again.
async fn agreeing(parts: &Parts, state: &DesiredState) -> Result<Vec<Running>, String> {
    parts.linearizer.linearize().await.map_err(|error| error.to_string())?;
    let peers = running_peers(parts).await;
    let (digest, holders) = digests(state);
    let differs = |Running { intent, .. }: &&Running| {
        let agrees = [0, digest].contains(&intent.digest) && [0, holders].contains(&intent.password_holders);
        intent.presence == Presence::Stays && !agrees
    };
    match peers.iter().find(differs).filter(|_| !bug!("outdated-desired-state-followed")) {
        Some(peer) => Err(format!("the member {:x} has another desired state", peer.id)),
        None => Ok(peers),
    }
}

async fn change_users(parts: &Parts, state: &DesiredState, users: &mut users::Users) -> Result<(), String> {
    if users.next_step(parts, state).await?.is_some() {
        agreeing(parts, state).await?;
        users.apply(parts, state).await?;
    }
    Ok(())
}

async fn shrink(parts: &Parts, state: &DesiredState) -> Result<(), String> {
    let now = || parts.core.reader.view().members().to_vec();
    let before = now();
    if before.iter().all(|member| state.members.contains(&member.name)) {
        return Ok(());
    }
    let running = Vec::from_iter(agreeing(parts, state).await?.iter().map(|peer| peer.id).chain([parts.core.own.0]));
    // A member that was added meanwhile was not asked.
    let Some(surplus) = members::surplus(&before, &state.members, &running)?.filter(|_| before == now()) else {
        return Ok(());
    };
    parts.members.remove(surplus.id).await.map_err(|error| format!("cannot remove {}: {error}", surplus.id))?;
    tracing::warn!(name = surplus.name, removed_member_id = %surplus.id, "removed a member that is not in the desired state");
    Ok(())
}
