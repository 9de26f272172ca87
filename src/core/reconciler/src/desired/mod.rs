//! Brings a running cluster to its desired state. `decide` has the rules for `restore` and `continueFrom`.
//!
//! A platform changes the members' files one by one, so any file may be outdated. Therefore members and users are changed only while all members that
//! respond want the same (`poll`); `passwords` has the rule for those. Each step can be repeated, and any member may take it.

mod members;
mod passwords;
mod poll;
pub(crate) mod presence;
mod users;

use std::sync::Arc;
use std::time::Duration;

use quorate_member::DesiredState;
use quorate_runtime::sync::watch;
use quorate_runtime::{join, spawn, tunable};
use quorate_types::Error;

use self::passwords::Passwords;
use self::poll::{Poll, digests};
use crate::parts::Parts;
use crate::wire::Presence;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) const UNREADABLE: &str = "cannot read the desired state; the last one stays";

/// Runs for ever. Sets `ready` once the member is `published`, and no client can get in without a login that is desired.
pub async fn pursue(parts: &Parts, published: watch::Receiver<bool>, ready: watch::Sender<bool>) {
    let (core, worker) = (&parts.core, parts.core.rt.worker("desired-state"));
    let Some(source) = &core.config.desired else { return };
    let reading = async {
        let mut told = None;
        loop {
            let source = Arc::clone(source);
            let Ok(read) = spawn::run_on(&*worker, move || source.read()).await else { return };
            tell(UNREADABLE, read.as_ref().err(), &mut told);
            if let Some(state) = read.ok().filter(|state| Some(state) != parts.desired.borrow().as_ref()) {
                tracing::info!(members = ?state.members, has_users = state.users.is_some(), "read the desired state");
                parts.intent.send_modify(|intent| (intent.digest, intent.password_holders) = digests(&state));
                parts.desired.send_replace(Some(state));
            }
            core.rt.sleep(tunable!("desired-look-interval", LOOK_INTERVAL, ms = 200..=1_500)).await;
        }
    };
    let next = async || {
        core.rt.sleep(tunable!("desired-look-interval", LOOK_INTERVAL, ms = 200..=1_500)).await;
        parts.desired.borrow().clone().filter(|_| parts.intent.borrow().presence == Presence::Stays)
    };
    let changing = async {
        let (mut passwords, mut told) = (Passwords::default(), [None, None]);
        loop {
            let Some(state) = next().await.filter(|_| *published.borrow()) else { continue };
            tell(
                "the users are not as desired yet",
                Box::pin(users::change(parts, &state, &mut passwords)).await.err().as_ref(),
                &mut told[0],
            );
            if users::may_serve(&core.reader.auth(), &state) {
                ready.send_if_modified(|ready| !std::mem::replace(ready, true));
            }
            tell("the members are not as desired yet", shrink(parts, &state).await.err().as_ref(), &mut told[1]);
        }
    };
    join!(Box::pin(reading), Box::pin(changing));
}

/// Logs a reason that is new.
pub(crate) fn tell(message: &str, reason: Option<&String>, told: &mut Option<String>) {
    if reason.is_some() && reason != told.as_ref() {
        tracing::warn!(reason, "{message}");
    }
    *told = reason.cloned();
}

/// Records a step in the audit log.
fn audit(parts: &Parts, step: &str, error: Option<&Error>) {
    let failed = error.map(|error| ("Failed", error));
    parts.core.config.audit_outcome(&parts.core.rt, "DesiredState", format_args!("{step}"), failed);
}

async fn shrink(parts: &Parts, state: &DesiredState) -> Result<(), String> {
    let now = || parts.core.reader.view().members().to_vec();
    let before = now();
    if before.iter().all(|member| state.members.contains(&member.name)) {
        return Ok(());
    }
    let running = Poll::take(parts, state).await?.running();
    // A member that was added meanwhile was not asked.
    let Some(surplus) = members::surplus(&before, &state.members, &running)?.filter(|_| before == now()) else {
        return Ok(());
    };
    let removed = parts.members.remove(surplus.id).await;
    audit(parts, &format!("MemberRemove ID:{} name:{:?}", surplus.id, surplus.name), removed.as_ref().err());
    removed.map_err(|error| format!("cannot remove {}: {error}", surplus.id))?;
    tracing::warn!(name = surplus.name, removed_member_id = %surplus.id, "removed a member that is not in the desired state");
    Ok(())
}
